//! The invariant checks of the exhaustive model. They can inspect every bookie's disk.

use super::bookie::LEDGER;
use super::world::{BOOKIES, SLOTS, State, index_of};
use crate::entry::HEADER_LEN;
use crate::quorum::SlotSet;
use crate::record::{LedgerRecord, LedgerState, RepairRange};
use geminga_common::ids::EntryId;

/// The result of an invariant check. The error names the violated invariant.
pub(super) type CheckResult = Result<(), String>;

fn up_to(last: Option<EntryId>) -> impl Iterator<Item = EntryId> {
    (0..last.map_or(0, |last| last.0 + 1)).map(EntryId)
}

/// Returns the indexes of the bookies that hold the entry durably.
fn copies(state: &State, id: EntryId) -> SlotSet {
    (0..BOOKIES).filter(|index| state.bookies[*index as usize].durable.entry(LEDGER, id).is_some()).collect()
}

/// Returns the slots (ensemble positions) from which a reader could get the entry: the bookie holds it
/// durably, and the entry's fragment lists that bookie.
pub(super) fn holders(state: &State, id: EntryId) -> SlotSet {
    let fragment = state.record.fragments.iter().rfind(|f| f.first <= id).expect("the first begins at 0");
    let copies = copies(state, id);
    let holds = |slot: &u32| {
        fragment.ensemble[*slot as usize].as_ref().is_some_and(|it| copies.contains(index_of(*slot, it)))
    };
    (0..SLOTS).filter(holds).collect()
}

/// Checks the entries with an id below `entries`, after a bookie has stored one.
pub(super) fn check_contents(state: &State, entries: u8) -> CheckResult {
    for id in (0..entries.into()).map(EntryId) {
        let mut contents = state.bookies.iter().filter_map(|bookie| bookie.durable.entry(LEDGER, id));
        if contents.next().is_some_and(|first| contents.any(|other| other.crc != first.crc)) {
            return Err(format!("I4: {id} has two contents"));
        }
    }
    Ok(())
}

/// Checks the invariants after the LAC has advanced.
pub(super) fn check_acks(state: &State) -> CheckResult {
    match up_to(state.acked).find(|id| copies(state, *id).len() < state.record.quorum.ack()) {
        Some(id) => Err(format!("I1: {id} is acknowledged below its ack quorum")),
        None => check_end(state),
    }
}

fn check_end(state: &State) -> CheckResult {
    match state.record.state {
        LedgerState::Closed { last, .. } if last < state.acked => {
            Err(format!("I2: closed at {last:?}, acknowledged {:?}", state.acked))
        }
        _ => Ok(()),
    }
}

/// Checks the protocol's invariants after a write of the ledger's metadata record.
pub(super) fn check_record(before: &LedgerRecord, state: &State) -> CheckResult {
    let record = &state.record;
    if matches!(before.state, LedgerState::Closed { .. }) && before.state != record.state {
        return Err("I3: a closed ledger was written over".into());
    }
    if !record.fragments.is_sorted_by(|a, b| a.first < b.first) {
        return Err("I10: fragments out of order".into());
    }
    check_end(state)?;
    let LedgerState::Closed { last, length } = record.state else { return Ok(()) };
    if length != (up_to(last).count() * (HEADER_LEN + 1)) as u64 {
        return Err(format!("closed at {last:?} with a length of {length}"));
    }
    for id in up_to(last) {
        let held = holders(state, id);
        if held.len() < record.quorum.ack() {
            return Err(format!("I1: {id} is closed with {} copies", held.len()));
        }
        let covers = |r: &&RepairRange| r.first <= id && r.last.is_none_or(|last| id <= last);
        let listed: SlotSet = record.repair.iter().filter(covers).map(|range| range.slot).collect();
        if held.or(listed) != record.quorum.all() {
            return Err(format!("I15: {id} is below its write quorum and not in repair"));
        }
    }
    Ok(())
}
