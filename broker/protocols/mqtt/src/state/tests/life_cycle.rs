//! Expiry, wills, groups and packet ids across crashes, and the stored format.

use super::harness::World;
use crate::state::rows::*;
use crate::state::{Admission, Client, Need};

fn with_will(delay_secs: u32) -> Client {
    Client {
        will: Some(Will { id: 9, client_id: "c".into(), delay_secs, ..Will::default() }),
        ..Client::default()
    }
}

fn wills_after(world: &mut World, millis: u64) -> usize {
    world.now_ms += millis;
    world.state.expire(world.now_ms);
    world.sync();
    std::mem::take(&mut world.state.wills.due).len()
}

#[test]
fn a_clean_session_writes_no_row() {
    let mut world = World::new();
    let (handle, _) = world.connect_as(Client::default(), 0);
    world.subscribe(&handle);
    world.append(0, "a", 2);
    world.tail(0, 1);
    world.state.with_flows(&handle, |session| session.take(0, None)).unwrap();
    world.checkpoint();
    assert_eq!(world.rows.keys().collect::<Vec<_>>(), ["P"]);
}

#[test]
fn a_subscription_gets_the_messages_that_arrive_while_it_is_added() {
    let mut world = World::new();
    let handle = world.connect();
    ["a", "a", "c", "b"].into_iter().for_each(|topic| world.append(0, topic, 1));
    world.tail(0, 4);
    for filter in ["a", "b"] {
        let subscription = Subscription { filter: filter.into(), ..Subscription::default() };
        world.state.subscribe(&handle, subscription, &[Some(1), None], None).unwrap();
    }
    let Need::Backlog(wanted) = world.state.sessions.named("c").unwrap().take(0, None).1 else {
        panic!("no read")
    };
    let fetched = world.fetch(wanted);
    let session = world.state.sessions.named("c").unwrap();
    session.fill(fetched);
    assert!(session.take(0, None).0.iter().map(|it| it.0.index).eq([1, 3]));
}

#[test]
fn crashes_do_not_extend_a_session() {
    let mut world = World::new();
    world.connect();
    for (millis, sessions) in [(59_999, 1), (1, 0)] {
        world.crash(0);
        wills_after(&mut world, millis);
        assert_eq!(world.state.sessions.count(), sessions);
    }
    assert_eq!(world.rows.len(), 1);
}

#[test]
fn a_will_waits_for_its_delay_or_the_end_of_its_session() {
    for (delay_secs, expiry_secs) in [(10, 60), (60, 10)] {
        let mut world = World::new();
        let (handle, _) = world.connect_as(with_will(delay_secs), expiry_secs);
        world.state.disconnect(&handle, true, world.now_ms);
        assert_eq!([9999, 1].map(|millis| wills_after(&mut world, millis)), [0, 1]);
        world.crash(0);
        world.connect();
        assert_eq!(wills_after(&mut world, 0), 1, "the append was not confirmed");
    }
}

#[test]
fn after_a_crash_a_will_fires_unless_its_client_returns() {
    for returns in [false, true] {
        let mut world = World::new();
        world.connect_as(with_will(0), 0);
        world.crash(0);
        assert_eq!(wills_after(&mut world, 4999), 0);
        if returns {
            world.connect();
        }
        assert_eq!(wills_after(&mut world, 1), usize::from(!returns));
    }
}

#[test]
fn a_retransmission_keeps_its_sequence_number_across_a_crash() {
    let mut world = World::new();
    let (handle, _) = world.connect_as(Client { producer: 3, ..Client::default() }, 60);
    let inbound = &mut world.state.sessions.attached(&handle).unwrap().inbound;
    inbound.admit(1);
    inbound.admit(2);
    inbound.settle(0, true);
    world.commit(|state| state.save_session(&handle)).unwrap();
    world.crash(0);
    let inbound = &mut world.state.sessions.named("c").unwrap().inbound;
    assert!(matches!(inbound.admit(1), Admission::Appended));
    assert!(matches!(inbound.admit(2), Admission::InDoubt(it) if (it.producer, it.sequence) == (3, 1)));
    assert!(inbound.release(1));
    assert!(matches!(inbound.admit(1), Admission::New(it) if (it.sequence, it.settled) == (2, 1)));
}

#[test]
fn a_group_keeps_unacknowledged_messages_until_its_last_member_ends() {
    let mut world = World::new();
    let name = "$share/g/a";
    let member = Member::default();
    let signal = world.state.join(name, &member, 2, &[]).unwrap();
    [1, 1, 0, 1].into_iter().for_each(|qos| world.append(0, "a", qos));
    world.tail(0, 4);
    world.state.groups.named(name).unwrap().acknowledge(&signal, &[(0, 1)]);
    world.checkpoint();
    world.crash(0);
    let signal = world.state.join(name, &member, 9, &[]).unwrap();
    let wanted = world.state.groups.named(name).unwrap().take(&signal).unwrap().1.unwrap();
    let fetched = world.fetch(wanted);
    let group = world.state.groups.named(name).unwrap();
    group.fill(&signal, fetched);
    assert!(group.take(&signal).unwrap().0.iter().map(|it| it.1.index).eq([0, 3]));
    group.disconnect(&signal);
    world.commit(|state| state.groups.remove_members(name, &[member], &mut state.changes));
    assert!(!world.state.uses_log() && world.rows.len() == 1);
}

#[test]
fn a_log_that_was_created_again_ends_all_state() {
    let mut world = World::new();
    let (handle, _) = world.connect_as(with_will(0), 60);
    world.subscribe(&handle);
    world.state.join("$share/g/a", &Member::default(), 1, &[]).unwrap();
    world.state.adopt(8, 0);
    world.state.offer(0, &[], 1);
    assert!(handle.signal.closed.get().is_some() && !world.state.is_bound());
    assert_eq!((wills_after(&mut world, 60_000), world.rows.len()), (0, 1));
}

fn golden<T: prost::Message + Default + PartialEq>(row: &T, hex: &str) {
    let mut changes = Changes::default();
    changes.put(SESSION, "", row);
    let value = changes.0[0].1.clone().unwrap();
    assert_eq!(value.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), hex.replace(' ', ""));
    assert!(decode(&value).as_ref() == Some(row) && decode::<T>(&[2]).is_none());
}

#[test]
fn rows_match_their_golden_bytes() {
    assert_eq!(&[SESSION, FLOWS, BACKLOG, GROUP, GROUP_BACKLOG, WILL, PROGRESS], b"SfbGgWP");
    let a = || "a".to_owned();
    let subscriptions = vec![Subscription {
        filter: a(),
        qos: 2,
        has_own_row: false,
        no_local: true,
        retain_as_published: true,
        id: 5,
        from: vec![6],
        token: 7,
    }];
    let row = SessionRow { role: a(), producer: 2, expiry_secs: 3, disconnected_ms: Some(4), subscriptions };
    golden(&row, "01 0a0161 1002 1803 2004 2a10 0a0161 1002 1801 2001 2805 320106 3807");
    let flights = vec![Flight {
        id: 1,
        qos: 2,
        retain: true,
        subscription_ids: vec![4],
        partition: 5,
        index: 6,
        retained_topic: Some(a()),
        is_released: true,
    }];
    let scans = vec![Scan { filter: a(), below: vec![2], partition: 3, after: Some(a()), generation: 0 }];
    let row = FlowsRow {
        sent: vec![1],
        flights,
        last_id: 3,
        scans,
        received: vec![5],
        in_doubt: [(6, 5)].into(),
        next_sequence: 7,
    };
    golden(
        &row,
        "01 0a0101 1212 0801 1002 1801 220104 2805 3006 3a0161 4001 1803 \
        220b 0a0161 120102 1803 220161 2a0105 3204 0806 1005 3807",
    );
    let partitions =
        vec![PartitionRow { deltas: vec![1], end: 2, overflow_from: Some(3), overflow_count: 4 }];
    golden(
        &BacklogRow { partitions, sized_bytes: 5, sized_messages: 6 },
        "01 0a09 0a0101 1002 1803 2004 1005 1806",
    );
    golden(
        &GroupRow { from: vec![1], members: vec![Member { client_id: a(), token: 2 }], offline_ms: None },
        "01 0a0101 1205 0a0161 1002",
    );
    let row = Will {
        id: 1,
        client_id: a(),
        role: "b".into(),
        caller: "c".into(),
        message: "d".into(),
        delay_secs: 6,
        due_ms: Some(0),
        ..Will::default()
    };
    golden(&row, "01 0801 120161 1a0162 220163 2a0164 3006 3800");
    golden(&ProgressRow { log_id: 1, positions: vec![2], ..ProgressRow::default() }, "01 0801 120102");
}

#[test]
fn queued_messages_that_wait_for_each_other_after_a_restore_are_loaded() {
    let mut world = World::new();
    let handle = world.connect();
    world.append_after(0, "a", 0, crate::message::Ends::new([0, 1].into_iter()));
    world.append_after(1, "a", 0, crate::message::Ends::new([1, 0].into_iter()));
    (0..2).for_each(|partition| world.tail(partition, 1));
    let subscription = Subscription { filter: "a".into(), ..Subscription::default() };
    world.state.subscribe(&handle, subscription, &[Some(0), Some(0)], None).unwrap();
    let Need::Backlog(wanted) = world.state.sessions.named("c").unwrap().take(0, None).1 else {
        panic!("no read")
    };
    let fetched = world.fetch(wanted);
    let session = world.state.sessions.named("c").unwrap();
    session.fill(fetched);
    assert_eq!(session.take(0, None).0.len(), 2);
}
