//! The consumer protocol.

use super::harness::{Harness, TOPIC, beat, join, sender};
use crate::groups::state::consumer::Heartbeat;
use crate::groups::state::limits::*;
use crate::groups::state::step::GroupResult;
use kafka_protocol::ResponseError::*;
use std::sync::Arc;
use uuid::Uuid;

/// Sends a heartbeat, and returns the member's epoch and partitions.
fn send(h: &mut Harness, name: &str, epoch: i32, owned: &[i32]) -> GroupResult<(i32, Vec<i32>)> {
    let progress = h.send(beat(name, epoch, owned))?;
    Ok((progress.epoch, progress.assignment.unwrap().iter().map(|it| it.1).collect()))
}

/// `a` was asked to release two partitions to `b`.
fn revoking() -> Harness {
    let mut h = Harness::default();
    assert_eq!(send(&mut h, "a", 0, &[]), Ok((1, vec![0, 1, 2, 3])));
    assert_eq!(send(&mut h, "b", 0, &[]), Ok((2, vec![])));
    assert_eq!(send(&mut h, "a", 1, &[0, 1, 2, 3]), Ok((1, vec![0, 1])));
    h
}

#[test]
fn a_partition_is_revoked_before_it_is_assigned() {
    let mut h = revoking();
    assert_eq!(send(&mut h, "b", 2, &[]), Ok((2, vec![])));
    assert_eq!(h.commit(sender("a", 1), None, 1), Ok(()));
    assert_eq!(send(&mut h, "a", 1, &[0, 1]), Ok((2, vec![0, 1])));
    assert_eq!(send(&mut h, "b", 2, &[]), Ok((2, vec![2, 3])));
    h.reload();
    let written = h.log.len();
    assert_eq!(h.commit(sender("a", 1), None, 1), Err(StaleMemberEpoch));
    assert_eq!(send(&mut h, "a", 1, &[0, 1]), Ok((2, vec![0, 1])), "it missed a response");
    assert_eq!(send(&mut h, "a", 1, &[2]), Err(FencedMemberEpoch));
    assert_eq!(send(&mut h, "a", 3, &[]), Err(FencedMemberEpoch));
    assert_eq!(h.log.len(), written, "a stable group writes nothing");
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_removed() {
    let mut h = revoking();
    h.pass(20);
    assert_eq!(send(&mut h, "b", 2, &[]), Ok((3, vec![0, 1, 2, 3])));
    assert_eq!(send(&mut h, "a", 1, &[0, 1]), Err(UnknownMemberId));
    assert_eq!(h.commit(sender("b", 2), None, 1), Ok(()), "it has lost no partition since that epoch");
}

#[test]
fn a_static_member_is_replaced_only_after_it_has_left() {
    let mut h = Harness::default();
    let first = send(&mut h, "a@x", 0, &[]);
    assert_eq!(send(&mut h, "b@x", 0, &[]), Err(UnreleasedInstanceId));
    h.run(|group, step| group.consumer()?.leave(sender("a@x", -2), step)).unwrap();
    h.reload();
    assert_eq!(send(&mut h, "b@x", 0, &[]), first);
    assert_eq!(send(&mut h, "a@x", 1, &[]), Err(FencedInstanceId));
}

#[test]
fn a_new_topic_is_shared_at_once_but_only_within_a_role() {
    for (role, partitions) in [("", 2), ("other", 4)] {
        let mut h = Harness::default();
        let mut idle = Heartbeat { topics: Some(Arc::default()), ..beat("b", 0, &[]) };
        idle.settings.subscription.role = role.into();
        h.send(idle).unwrap();
        assert_eq!(send(&mut h, "a", 0, &[]).unwrap().1.len(), partitions);
    }
}

#[test]
fn an_empty_group_changes_its_protocol_and_keeps_its_offsets() {
    let mut h = revoking();
    h.commit(sender("a", 1), None, 7).unwrap();
    h.pass(45);
    h.join(join("c")).unwrap();
    h.reload();
    h.pass(10);
    assert_eq!(send(&mut h, "a", 0, &[]), Ok((5, vec![0, 1, 2, 3])));
    assert_eq!(h.committed(), [7, 7]);
}

#[test]
fn the_largest_subscription_fits_in_a_row() {
    let mut h = Harness::default();
    let topics = Some(Arc::new([(TOPIC, PARTITIONS_MAX as u32 + 1)].into()));
    assert_eq!(h.send(Heartbeat { topics, ..beat("a", 0, &[]) }), Err(GroupMaxSizeReached));
    let each = PARTITIONS_MAX as u32 / TOPICS_MAX as u32;
    let topics = Some(Arc::new((0..TOPICS_MAX as u128).map(|id| (Uuid::from_u128(id), each)).collect()));
    for (name, epoch) in [("a", 0), ("b", 0), ("a", 1)] {
        let mut beat = Heartbeat { topics: topics.clone(), owned: None, ..beat(name, epoch, &[]) };
        beat.settings.subscription.names = vec!["x".repeat(TOPIC_NAMES_BYTES_MAX / TOPICS_MAX); TOPICS_MAX];
        h.send(beat).unwrap();
    }
}
