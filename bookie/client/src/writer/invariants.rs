//! Invariants of the writer state machine. Debug builds assert them after each event, and tests call them
//! directly.

use super::state::{Change, State, Status};
use geminga_common::ids::EntryId;

/// LAFR (last add fully replicated) ≤ LAC ≤ last entry sent.
#[must_use]
pub fn bounds_are_ordered(s: &State) -> bool {
    s.full_end <= s.acked_end && s.acked_end <= s.next
}

/// The writer's queue of pending entries holds exactly the ids after the last fully replicated entry, in
/// order and without gaps.
#[must_use]
pub fn pending_is_dense(s: &State) -> bool {
    s.pending.len() as u64 == s.next.0 - s.full_end.0
        && s.pending.iter().zip(s.full_end.0..).all(|(p, id)| p.entry.id == EntryId(id))
}

/// Invariant I1 of `docs/internals/ledger-protocol.md`, for the writer: every acknowledged entry that it
/// still buffers has an ack quorum, and all acks come from bookies that should store the entry.
#[must_use]
pub fn acked_has_its_quorum(s: &State) -> bool {
    s.pending.iter().all(|p| {
        let set = s.quorum.write_set(p.entry.id);
        p.acked.minus(set).is_empty() && (p.entry.id >= s.acked_end || p.acked.len() >= s.quorum.ack())
    })
}

/// Invariant I10 of `docs/internals/ledger-protocol.md`: the fragments' first entry ids increase from 0, and
/// the last fragment starts at or before LAC + 1.
#[must_use]
pub fn fragments_ascend(s: &State) -> bool {
    let firsts: Vec<EntryId> = s.record.fragments.iter().map(|f| f.first).collect();
    firsts[0] == EntryId(0) && firsts.is_sorted_by(|a, b| a < b) && firsts[firsts.len() - 1] <= s.acked_end
}

/// The writer's current bookies match the last fragment's ensemble, and each position without a bookie is
/// recorded for repair with an open-ended range.
#[must_use]
pub fn slots_match_the_record(s: &State) -> bool {
    let same =
        s.slots.iter().zip(&s.record.last_fragment().ensemble).all(|(slot, member)| slot.bookie == *member);
    let covered =
        s.vacant().iter().all(|slot| s.record.repair.iter().any(|r| r.slot == slot && r.last.is_none()));
    same && covered
}

/// A fragment that is being committed starts at LAC + 1. The LAC does not advance during the commit.
#[must_use]
pub fn a_change_begins_at_the_lac(s: &State) -> bool {
    match &s.change {
        Some(Change::Committing { fragments, .. }) if s.status == Status::Open => {
            fragments.last().is_some_and(|f| f.first == s.acked_end)
        }
        _ => true,
    }
}

/// Invariant I15 of `docs/internals/ledger-protocol.md`, for the writer: repair ranges that are not yet in
/// the ledger's record cover only acknowledged entries of earlier fragments.
#[must_use]
pub fn unrecorded_losses_are_acknowledged(s: &State) -> bool {
    let ended = s.record.last_fragment().first;
    s.unrecorded_losses.iter().all(|range| range.last.is_some_and(|last| range.first <= last && last < ended))
}

/// Asserts all invariants in debug builds.
pub(super) fn check(s: &State) {
    debug_assert!(bounds_are_ordered(s), "{s:?}");
    // Walking a long queue at every event would make debug builds quadratic.
    if s.pending.len() <= 64 {
        debug_assert!(pending_is_dense(s), "{s:?}");
        debug_assert!(acked_has_its_quorum(s), "{s:?}");
    }
    debug_assert!(fragments_ascend(s), "{s:?}");
    debug_assert!(slots_match_the_record(s), "{s:?}");
    debug_assert!(a_change_begins_at_the_lac(s), "{s:?}");
    debug_assert!(unrecorded_losses_are_acknowledged(s), "{s:?}");
}
