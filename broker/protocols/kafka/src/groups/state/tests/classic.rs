//! The classic protocol.

use super::harness::{Harness, join, rejoin, sender};
use crate::groups::state::classic::Join;
use geminga_api::groups::GroupState;
use kafka_protocol::ResponseError::*;

/// A stable group in generation 1, with the leader `a` and the follower `b`.
fn stable(leader: &str) -> Harness {
    let mut h = Harness::default();
    let tickets = [h.join(join(leader)), h.join(join("b"))];
    assert!(h.replies.is_empty(), "the first rebalance waits for more members");
    h.pass(1);
    assert_eq!(tickets.map(|it| h.reply(it).unwrap().members.len()), [2, 0]);
    assert_eq!(h.commit(sender("b", 1), None, 1), Err(RebalanceInProgress));
    let tickets = [h.sync("b", 1, &[]), h.sync(leader, 1, &[("a", "A"), ("b", "B")])];
    assert_eq!(tickets.map(|it| h.reply(it).unwrap().assignment), ["B", "A"]);
    h
}

#[test]
fn a_new_member_gets_its_id_first_and_must_fit_the_group() {
    let mut h = stable("a");
    assert_eq!(h.join(rejoin("c")), Err(UnknownMemberId));
    assert_eq!(h.join(Join { protocol_type: "connect".into(), ..join("c") }), Err(InconsistentGroupProtocol));
    let mut other = join("c");
    other.row.protocols[0].name = "sticky".into();
    assert_eq!(h.join(other), Err(InconsistentGroupProtocol));
    assert_eq!(h.join(Join { version: 4, ..join("c") }), Err(MemberIdRequired));
    assert_eq!(h.heartbeat("a", 1), Ok(()));
    h.join(rejoin("c")).unwrap();
    assert_eq!(h.heartbeat("a", 1), Err(RebalanceInProgress));
    assert_eq!(h.commit(sender("a", 1), None, 1), Ok(()));
}

#[test]
fn a_stable_group_continues_on_a_new_coordinator() {
    let mut h = stable("a");
    h.pass(9);
    h.reload();
    h.pass(9);
    assert_eq!([h.heartbeat("a", 1), h.heartbeat("a", 0)], [Ok(()), Err(IllegalGeneration)]);
    let joined = h.join(rejoin("b"));
    let synced = h.sync("b", 1, &[]);
    assert_eq!((h.reply(joined).unwrap().group.epoch, h.reply(synced).unwrap().assignment), (1, "B".into()));
}

#[test]
fn members_that_do_not_join_or_sync_in_time_are_removed() {
    let mut h = stable("a");
    let ticket = h.join(rejoin("a"));
    for _ in 0..4 {
        assert_eq!(h.heartbeat("b", 1), Err(RebalanceInProgress));
        h.pass(5);
    }
    assert_eq!(h.reply(ticket).unwrap().members.len(), 1);
    assert_eq!(h.commit(sender("b", 1), None, 1), Err(UnknownMemberId));
    for _ in 0..4 {
        assert_eq!(h.heartbeat("a", 2), Ok(()));
        h.pass(5);
    }
    assert_eq!(h.group.state(), GroupState::Empty);
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    for (version, leader, skips) in [(5, "a", false), (9, "a2", true)] {
        let mut h = stable("a@x");
        let ticket = h.join(Join { version, ..join("a2@x") });
        let reply = h.reply(ticket).unwrap();
        assert_eq!((reply.group.epoch, &*reply.group.leader, reply.skip_assignment), (1, leader, skips));
        h.reload();
        let ticket = h.sync("a2@x", 1, &[]);
        assert_eq!(h.reply(ticket).unwrap().assignment, "A");
        assert_eq!(h.heartbeat("a@x", 1), Err(FencedInstanceId));
        h.run(|group, step| group.leave("", Some("x"), step)).unwrap();
        assert_eq!(h.heartbeat("b", 1), Err(RebalanceInProgress));
    }
}

#[test]
fn a_static_member_that_restarts_with_other_topics_causes_a_rebalance() {
    let mut h = stable("a@x");
    let mut restarted = join("a2@x");
    restarted.row.protocols[0].metadata = "\0\0\0\0\0\x01\0\x01u".into();
    h.join(restarted).unwrap();
    assert_eq!(h.heartbeat("b", 1), Err(RebalanceInProgress));
}

#[test]
fn a_full_shard_serves_only_known_members_and_partitions() {
    let mut h = stable("a");
    h.is_full = true;
    assert_eq!(h.join(join("c")), Err(GroupMaxSizeReached));
    assert_eq!(h.commit(sender("a", 1), None, 1), Err(InvalidCommitOffsetSize));
    for is_full in [false, true] {
        h.is_full = is_full;
        h.commit(sender("a", 1), None, 1).unwrap();
    }
    h.join(rejoin("a")).unwrap();
}
