//! The change of a running group between the two protocols, and share groups.

use super::harness::{Harness, TOPIC, beat, join, partitions, rejoin, sender};
use crate::groups::state::assignor::Partitions;
use crate::groups::state::classic::{Join, Resolved};
use crate::groups::state::consumer::Heartbeat;
use crate::groups::state::step::GroupResult;
use kafka_protocol::ResponseError::*;

/// All four partitions of topic `t`.
const ALL: &str = "\0\0\0\0\0\x01\0\x01t\0\0\0\x04\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\x03\0\0\0\0";

fn upgrade(h: &mut Harness) -> GroupResult<Option<Partitions>> {
    let known = [("t".to_owned(), Some((TOPIC, 4)))].into();
    h.run(|group, step| group.upgrade(&known, step))?;
    Ok(h.send(beat("new", 0, &[]))?.assignment)
}

/// A classic group whose member `old` has all partitions in generation 1.
fn stable() -> Harness {
    let mut h = Harness::default();
    h.join(join("old")).unwrap();
    assert_eq!(upgrade(&mut h), Err(CoordinatorLoadInProgress));
    h.pass(1);
    h.sync("old", 1, &[("old", ALL)]).unwrap();
    h
}

/// Joins and syncs, and returns the generation and the partitions.
fn rebalance(h: &mut Harness, owned: &[i32]) -> (i32, Partitions) {
    let resolved =
        Resolved { subscription: Default::default(), topics: [(TOPIC, 4)].into(), owned: partitions(owned) };
    let ticket = h.join(Join { resolved: Some(resolved), ..rejoin("old") });
    let epoch = h.reply(ticket).unwrap().group.epoch;
    let ticket = h.sync("old", epoch, &[]);
    (epoch, h.reply(ticket).unwrap().partitions.unwrap())
}

#[test]
fn a_classic_member_gives_up_partitions_before_another_gets_them() {
    let mut h = stable();
    assert_eq!(upgrade(&mut h), Ok(Some(partitions(&[]))));
    assert_eq!(
        (h.heartbeat("old", 1), h.commit(sender("old", 1), None, 5)),
        (Err(RebalanceInProgress), Ok(()))
    );
    assert_eq!(rebalance(&mut h, &[0, 1, 2, 3]), (1, partitions(&[0, 1])));
    h.reload();
    assert_eq!(h.send(beat("new", 0, &[])).unwrap().assignment, Some(partitions(&[])));
    let (epoch, kept) = rebalance(&mut h, &[0, 1]);
    assert_eq!((kept, h.commit(sender("old", 1), None, 5)), (partitions(&[0, 1]), Err(IllegalGeneration)));
    assert_eq!(h.send(beat("new", 0, &[])).unwrap().assignment, Some(partitions(&[2, 3])));
    h.run(|group, step| group.leave("new", None, step)).unwrap();
    h.pass(1);
    assert_eq!(
        (h.heartbeat("old", epoch), h.group.row().uses_consumer_protocol),
        (Err(RebalanceInProgress), true)
    );
    let (epoch, _) = rebalance(&mut h, &[0, 1]);
    h.pass(1);
    h.reload();
    assert_eq!(
        (h.heartbeat("old", epoch), h.group.row().uses_consumer_protocol),
        (Err(RebalanceInProgress), false)
    );
}

#[test]
fn a_crash_during_the_upgrade_leaves_the_classic_member_its_partitions() {
    for lost in 0..=4 {
        let mut h = stable();
        upgrade(&mut h).unwrap();
        h.crash(h.log.len() - lost);
        assert!(matches!(h.heartbeat("old", 1), Ok(()) | Err(RebalanceInProgress)));
        assert_eq!(upgrade(&mut h), Ok(Some(partitions(&[]))), "{lost} changes were lost");
    }
}

#[test]
fn a_classic_member_that_does_not_join_again_is_removed() {
    let mut h = stable();
    upgrade(&mut h).unwrap();
    for _ in 0..4 {
        assert_eq!(h.heartbeat("old", 1), Err(RebalanceInProgress));
        h.pass(5);
    }
    assert_eq!(h.heartbeat("old", 1), Err(UnknownMemberId));
}

#[test]
fn every_member_of_a_share_group_gets_a_partition_and_every_partition_a_member() {
    let mut h = Harness::default();
    let mut send = |name: &str| {
        let beat = Heartbeat { owned: Some(Partitions::new()), ..beat(name, 0, &[]) };
        h.run(|group, step| group.share_heartbeat(beat, step)).unwrap().assignment.unwrap()
    };
    for count in 1..10 {
        let names: Vec<_> = (0..count).map(|it| it.to_string()).collect();
        send(&names[count - 1]);
        let all: Vec<_> = names.iter().map(|it| send(it)).collect();
        assert!(all.iter().all(|it| (1..=4_usize.div_ceil(count).max(2)).contains(&it.len())), "{all:?}");
        assert_eq!(all.into_iter().flatten().collect::<Partitions>(), partitions(&[0, 1, 2, 3]));
    }
    h.reload();
    assert_eq!(
        (h.send(beat("a", 0, &[])), h.join(join("a"))),
        (Err(GroupIdNotFound), Err(InconsistentGroupProtocol))
    );
}
