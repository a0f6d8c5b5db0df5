//! Which messages are parked, and what removes them.

use super::harness::World;
use crate::state::{Member, Subscription, offline};
use geminga_broker_gateway::inventory::Page;
use std::sync::Arc;

/// An offline session whose messages are the first of partition 0.
fn offline(queued: usize, noise: usize) -> World {
    let mut world = World::new();
    let handle = world.connect();
    world.subscribe(&handle);
    world.state.disconnect(&handle, false, world.now_ms);
    (0..queued).for_each(|_| world.append(0, "a", 1));
    world.add_noise(0, noise);
    world
}

fn pending(world: &mut World, expired_ms: u64) -> u64 {
    let page = Page { from: String::new(), limit: 1, filter: None };
    world.state.apply_floors(&page, &world.floors(expired_ms));
    world.state.sessions.list(&page)[0].pending
}

#[test]
fn rows_match_their_golden_bytes_and_end_with_their_log() {
    let mut world = offline(2, 98);
    world.park();
    assert_eq!(world.rows[&b"M0/1"[..]], b"\x01\x10\x01\x1a\x0b\x01\x0a\x08\x0a\x01a\x12\x01\0\x18\x01"[..]);
    assert_eq!(world.rows[&b"P"[..]], b"\x01\x08\x07\x12\x02\x64\0\x1a\x01\x63\x20\xe8\x07"[..]);
    world.commit(|state| state.adopt(8, 0));
    assert_eq!((world.parked_rows(), world.state.parked.boundary(0)), (0, 0));
}

#[test]
fn a_dense_backlog_stays_in_the_log_until_it_is_sparse() {
    let mut world = offline(10, 90);
    for (held, parked) in [(0, 0), (199, 10), (299, 10)] {
        world.park();
        world.crash(0);
        assert_eq!((world.held[0], world.parked_rows(), pending(&mut world, 0)), (held, parked, 10));
        world.add_noise(0, 100);
    }
}

#[test]
fn the_log_keeps_the_messages_that_do_not_fit() {
    let mut world = offline(10, 200);
    for stored in &mut world.log[0][..10] {
        Arc::make_mut(stored).message.payload = vec![0; 1 << 20].into();
    }
    world.park();
    assert_eq!((world.held[0], world.parked_rows(), pending(&mut world, 0)), (8, 8, 10));
}

#[test]
fn parked_messages_expire_one_by_one() {
    let mut world = offline(2, 100);
    Arc::make_mut(&mut world.log[0][1]).message.time_ms = 5;
    world.park();
    assert_eq!([0, 5, 6].map(|expired_ms| pending(&mut world, expired_ms)), [2, 1, 0]);
}

#[test]
fn a_backlog_that_is_cleared_at_any_step_stays_empty_and_holds_nothing() {
    for steps in 0..9 {
        let mut world = offline(2, 100);
        (0..steps).for_each(|_| _ = world.park_step());
        world.held = world.ends();
        world.park();
        world.crash(0);
        world.add_noise(0, 100);
        world.park();
        assert_eq!((world.held[0], world.parked_rows(), pending(&mut world, 0)), (202, 0, 0), "{steps}");
    }
}

#[test]
fn a_group_keeps_a_parked_message_that_a_session_no_longer_needs() {
    let mut world = offline(0, 0);
    world.state.join("$share/g/a", &Member::default(), 1, &[]).unwrap();
    (0..2).for_each(|_| world.append(0, "a", 1));
    world.add_noise(0, 98);
    world.park();
    assert!(world.state.delete("c", 0));
    for _ in 0..2 {
        world.park();
        assert_eq!((world.held[0], world.parked_rows()), (99, 2));
        world.crash(0);
    }
}

#[test]
fn a_range_that_a_new_subscription_left_unread_is_listed_and_parked() {
    let mut world = offline(0, 10);
    world.park();
    world.append(0, "c", 1);
    world.add_noise(0, 289);
    let handle = world.connect();
    let new = Subscription { filter: "c".into(), qos: 1, ..Subscription::default() };
    world.state.subscribe(&handle, new, &[Some(0)], None).unwrap();
    world.state.disconnect(&handle, false, world.now_ms);
    world.park();
    let queues = offline::unlisted(&world.state);
    assert_eq!((world.held[0], queues.len()), (10, 1));
    while let Some(read) = offline::next_read(&world.state, queues[0]) {
        let fetched = world.fetch(vec![read]).remove(0);
        offline::list(&mut world.state, queues[0], fetched);
    }
    world.park();
    assert_eq!((world.held[0], world.parked_rows(), pending(&mut world, 0)), (299, 1, 1));
}

fn add_offline_group(world: &mut World, name: &str) {
    let signal = world.state.join(name, &Member::default(), 1, &[]).unwrap();
    world.state.groups.named(name).unwrap().disconnect(&signal);
}

#[test]
fn queues_keep_everything_until_they_are_abandoned_and_then_release_the_log() {
    let mut world = offline(0, 0);
    add_offline_group(&mut world, "$share/g/a");
    world.hold_ms = Some(10);
    for (now_ms, expected) in [
        (1000, (0, 5000, 0)),
        (1009, (0, 10_000, 0)),
        (1010, (14_999, 4096, 10_904)),
        (1011, (19_999, 4096, 15_904)),
    ] {
        world.now_ms = now_ms;
        (0..5000).for_each(|_| world.append(0, "a", 1));
        world.add_noise(0, 0);
        world.park();
        world.crash(0);
        assert_eq!((world.held[0], pending(&mut world, 0), world.dropped / 2), expected);
    }
    assert!(world.rows.values().any(|row| row.ends_with(b"\x12\0\x18\xe8\x07")), "the group's golden time");
    world.connect();
    add_offline_group(&mut world, "$share/g/a");
    world.append(0, "a", 1);
    world.add_noise(0, 1);
    world.park();
    assert_eq!((pending(&mut world, 0), world.dropped), (4097, 2 * 15_904));
}

#[test]
fn the_largest_abandoned_queue_makes_room_even_if_its_messages_are_in_flight() {
    for qos in [1, 2] {
        let mut world = offline(0, 0);
        add_offline_group(&mut world, "$share/g/small");
        world.append(0, "small", 1);
        for index in 1..=10 {
            world.append(0, "a", qos);
            Arc::make_mut(&mut world.log[0][index]).message.payload = vec![0; 2 << 20].into();
        }
        world.append(0, "small", 1);
        world.add_noise(0, 288);
        let handle = world.connect();
        let fetched = world.fetch(vec![(0, (1..=10).collect())]);
        let session = world.state.sessions.attached(&handle).unwrap();
        session.fill(fetched);
        (0..5).for_each(|_| assert_eq!(session.take(0, None).0.len(), 1));
        world.state.disconnect(&handle, false, world.now_ms);
        world.park();
        assert_eq!(offline::make_room(&mut world.state).messages, 0);
        world.hold_ms = Some(0);
        world.park();
        let dropped = offline::make_room(&mut world.state);
        assert_eq!((dropped.messages, dropped.newly_full), (8, vec!["c".to_owned()]));
        world.park();
        world.crash(0);
        assert_eq!((world.held[0], world.state.parked.indexes(0)), (299, [0, 1, 2, 11].into()));
        assert_eq!(world.state.sessions.named("c").unwrap().outbound.count(), if qos == 1 { 2 } else { 5 });
        assert_eq!(world.state.quiet_ends(), [(0, 299)]);
    }
}

#[test]
fn a_queue_that_holds_too_much_is_abandoned_after_a_grace_and_until_its_client_returns() {
    let mut world = offline(0, 0);
    world.hold_bytes = Some(6000);
    for (now_ms, added, expected) in
        [(1000, 5000, 5000), (1999, 2000, 7000), (2000, 1, 4096), (2001, 9, 4096)]
    {
        world.now_ms = now_ms;
        (0..added).for_each(|_| world.append(0, "a", 1));
        world.add_noise(0, 0);
        world.park();
        assert_eq!(pending(&mut world, 0), expected);
    }
    assert_eq!((world.held[0], world.dropped), (7009, 7010 - 4096));
    world.connect();
    world.append(0, "a", 1);
    world.add_noise(0, 1);
    world.park();
    assert_eq!(pending(&mut world, 0), 4097);
}

#[test]
fn a_queue_below_the_size_limit_keeps_everything() {
    let mut world = offline(5000, 0);
    world.hold_bytes = Some(6000);
    for now_ms in [2000, 1_000_000] {
        world.now_ms = now_ms;
        world.park();
    }
    assert_eq!((pending(&mut world, 0), world.dropped), (5000, 0));
}

#[test]
fn the_time_before_an_upgrade_does_not_count() {
    let mut world = offline(5000, 0);
    for (now_ms, expected) in [(2000, 5000), (2010, 4096)] {
        world.hold_ms = Some(10);
        world.now_ms = now_ms;
        world.park();
        world.crash(0);
        assert_eq!(pending(&mut world, 0), expected);
    }
}
