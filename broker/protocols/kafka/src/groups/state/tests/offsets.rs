//! Offsets: transactions, deletion and expiry.

use super::harness::{Harness, TOPIC, join, sender};
use crate::groups::state::group::Group;
use geminga_broker_gateway::groups::Deletion;
use geminga_broker_rules::transaction::Outcome::{self, Abort, Commit};
use geminga_common::ids::TransactionId;
use kafka_protocol::ResponseError::*;

const ID: TransactionId = TransactionId { coordinator: 1, number: 2 };
const DAY: u64 = 24 * 60 * 60;

/// Offset 1 is committed, and offset 2 is pending.
fn pending() -> Harness {
    let mut h = Harness::default();
    h.commit(sender("", -1), None, 1).unwrap();
    h.commit(sender("", -1), Some(ID), 2).unwrap();
    h
}

fn end(h: &mut Harness, outcome: Outcome) {
    let written = h.log.len();
    h.run(|group, step| group.offsets.end_transaction(ID, outcome, step));
    assert!(h.log.len() > written, "only a write proves ownership");
}

#[test]
fn an_interrupted_transaction_leaves_each_offset_final_or_unstable() {
    for (outcome, result) in [(Commit, 2), (Abort, 1)] {
        for kept in 0..=4 {
            let mut h = pending();
            let written = h.log.len();
            end(&mut h, outcome);
            h.crash(written + kept);
            let offsets = &h.group.offsets;
            assert!(
                offsets.committed.iter().all(|(key, row)| row.offset == result || offsets.is_unstable(key))
            );
            end(&mut h, outcome);
            h.reload();
            assert_eq!((h.committed(), h.group.offsets.pending.len()), (vec![result; 2], 0));
        }
    }
}

#[test]
fn a_transaction_does_not_overwrite_a_later_commit() {
    let mut h = pending();
    h.reload();
    h.commit(sender("", -1), None, 3).unwrap();
    end(&mut h, Commit);
    assert_eq!(h.committed(), [3, 3]);
}

#[test]
fn offsets_expire_seven_days_after_the_last_member_has_left() {
    let mut h = pending();
    end(&mut h, Commit);
    h.join(join("a")).unwrap();
    h.pass(30 * DAY);
    h.pass(10);
    h.pass(6 * DAY);
    h.reload();
    assert_eq!(h.committed(), [2, 2]);
    h.pass(DAY);
    assert!(h.rows().is_empty() && !h.group.exists());
}

#[test]
fn members_protect_a_group_and_its_offsets_from_tools() {
    let mut h = pending();
    let topics = [("t", (TOPIC, [0].into()))].into();
    h.join(join("a")).unwrap();
    assert_eq!(h.commit(sender("", -1), None, 9), Err(UnknownMemberId));
    assert_eq!(h.run(|group, step| group.delete_offsets(&topics, step)), Ok([TOPIC].into()));
    assert_eq!((h.run(Group::delete), h.committed()), (Deletion::HasMembers, vec![1, 1]));
    h.run(|group, step| group.leave("a", None, step)).unwrap();
    h.run(|group, step| group.delete_offsets(&topics, step)).unwrap();
    assert_eq!(h.committed(), [1]);
    assert_eq!([h.run(Group::delete), h.run(Group::delete)], [Deletion::Deleted, Deletion::NotFound]);
    assert_eq!(h.commit(sender("a", 1), None, 9), Err(GroupIdNotFound));
    assert!(h.rows().is_empty());
}

#[test]
fn a_stable_group_keeps_only_the_old_offsets_of_its_topics() {
    for (metadata, kept) in [("\0\0\0\0\0\x01\0\x01t", 2), ("\0\0\0\0\0\x01\0\x01u", 0), ("malformed", 2)] {
        let mut h = Harness::default();
        let mut member = join("a");
        h.commit(sender("", -1), None, 1).unwrap();
        h.pass(7 * DAY - 8);
        member.row.protocols[0].metadata = metadata.into();
        h.join(member).unwrap();
        h.pass(4);
        h.sync("a", 1, &[]).unwrap();
        h.pass(3);
        assert_eq!(h.committed().len(), 2);
        h.pass(1);
        assert_eq!(h.committed().len(), kept, "{metadata:?}");
    }
}
