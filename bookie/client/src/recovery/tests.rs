//! Tests of recovery after an accepted loss of the only copy, and of striped ledgers. The simulations in
//! `exploration` cover the rest of the state machine.

use super::member::range_containing;
use super::state::{Effect, State, Verdict};
use crate::entry::{Entry, Header, Kind};
use crate::quorum::QuorumSpec;
use crate::record::{Fragment, LedgerRecord, LedgerState, OpId};
use crate::rpc::{BookieRef, IdRange, Tail};
use crate::test_values;
use bytes::Bytes;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, MessageIndex, Term};
use std::sync::Arc;

fn run(first: u64, last: u64) -> IdRange {
    IdRange { first: EntryId(first), last: EntryId(last) }
}

fn recovering(copies: u32) -> LedgerRecord {
    recovering_with(QuorumSpec::new(copies, copies, copies.div_ceil(2)).unwrap())
}

fn recovering_with(quorum: QuorumSpec) -> LedgerRecord {
    let bookie =
        |n: u32| BookieRef { id: BookieId::new(&format!("b{n}")).unwrap(), incarnation: Incarnation(1) };
    LedgerRecord {
        id: LedgerId(7),
        term: Term(2),
        state: LedgerState::Recovering,
        quorum,
        fragments: vec![Fragment {
            first: EntryId(0),
            ensemble: (0..quorum.ensemble()).map(|n| Some(bookie(n))).collect(),
        }],
        repair: Vec::new(),
        attributes: Arc::new(test_values::attributes()),
        op_id: OpId(0),
        resumable: false,
    }
}

fn tail(present: &[IdRange], doubtful: &[IdRange], lac: Option<u64>, loss_accepted: bool) -> Tail {
    let present = present.to_vec();
    let doubtful = doubtful.to_vec();
    let lac = lac.map(EntryId);
    Tail { lac, lafr: lac, present, doubtful, entries: Vec::new(), attributes: None, loss_accepted }
}

fn entry(id: u64) -> Entry {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(id),
        timestamp_ms: 0,
        bytes_before: 100,
    };
    Entry::new(LedgerId(7), EntryId(id), header, Bytes::from_static(b"left"))
}

fn fenced(copies: u32) -> State {
    let mut out = Vec::new();
    let state = State::start(recovering(copies), &mut out);
    assert_eq!(out.len(), copies as usize, "all are fenced: {out:?}");
    state
}

#[test]
fn accepted_loss_closes_at_the_last_remaining_entry_and_reports_lost_ranges() {
    let mut state = fenced(1);
    let mut out = Vec::new();
    state.on_tail(0, Ok(tail(&[run(0, 3), run(6, 8)], &[], Some(12), true)), &mut out);
    assert_eq!(out, [Effect::ReadLast(EntryId(8))]);
    out.clear();
    state.on_last(Some(entry(8)), &mut out);
    let [Effect::Close(closed)] = &out[..] else { panic!("not closed: {out:?}") };
    let length = 100 + entry(8).size() as u64;
    assert_eq!(closed.state, LedgerState::Closed { last: Some(EntryId(8)), length });
    assert_eq!((closed.fragments.clone(), closed.term), (recovering(1).fragments, Term(2)), "nothing moved");
    assert_eq!(state.lost(), Some(&[run(4, 5), run(9, 12)][..]));
}

#[test]
fn a_ledger_of_which_nothing_is_left_closes_empty() {
    let mut state = fenced(1);
    let mut out = Vec::new();
    state.on_tail(0, Ok(tail(&[], &[], None, true)), &mut out);
    let [Effect::Close(closed)] = &out[..] else { panic!("not closed: {out:?}") };
    assert_eq!(closed.state, LedgerState::Closed { last: None, length: 0 });
    assert_eq!(state.lost(), Some(&[][..]), "nobody knows of anything");
}

#[test]
fn corrupt_entries_are_not_treated_as_an_accepted_loss() {
    let mut state = fenced(1);
    let mut out = Vec::new();
    state.on_tail(0, Ok(tail(&[run(0, 3)], &[run(4, 6)], Some(6), true)), &mut out);
    assert_eq!(out, [Effect::Stop(Verdict::Undecided)]);
    let mut state = fenced(1);
    let mut out = Vec::new();
    state.on_tail(0, Ok(tail(&[run(0, 1), run(4, 6)], &[run(2, 3)], Some(6), true)), &mut out);
    assert_eq!(out, [Effect::ReadLast(EntryId(6))]);
    assert_eq!(state.lost(), Some(&[][..]), "2 and 3 may be put right");
}

#[test]
fn accepted_loss_counts_as_unknown_when_other_copies_exist() {
    let mut state = fenced(3);
    let mut out = Vec::new();
    state.on_tail(0, Ok(tail(&[run(0, 1)], &[], Some(1), true)), &mut out);
    state.on_tail(1, Ok(tail(&[run(0, 1)], &[], Some(1), true)), &mut out);
    state.on_tail(2, Ok(tail(&[run(0, 1)], &[], Some(1), false)), &mut out);
    assert_eq!(out, [Effect::Stop(Verdict::Undecided)], "one \"not found\" of three proves nothing");
    assert_eq!(state.lost(), None);
}

/// With striping, a bookie reports about as many ranges as entries. A linear search per entry would make this
/// test quadratic.
#[test]
fn a_long_striped_tail_is_decided() {
    const COUNT: u64 = 30_000;
    let record = recovering_with(QuorumSpec::new(3, 2, 2).unwrap());
    let quorum = record.quorum;
    let mut out = Vec::new();
    let mut state = State::start(record, &mut out);
    let entries: Vec<Entry> = (0..COUNT).map(entry).collect();
    let tails: Vec<Tail> = (0..3)
        .map(|slot| {
            let held = entries.iter().filter(|e| quorum.write_set(e.id).contains(slot));
            let entries: Vec<Entry> = held.cloned().collect();
            let runs = entries.chunk_by(|a, b| a.id.next() == b.id);
            let runs: Vec<IdRange> = runs.map(|ids| run(ids[0].id.0, ids[ids.len() - 1].id.0)).collect();
            Tail { entries, ..tail(&runs, &[], None, false) }
        })
        .collect();
    out.clear();
    (0..).zip(tails).for_each(|(slot, tail)| state.on_tail(slot, Ok(tail), &mut out));
    let [Effect::Close(closed)] = &out[..] else { panic!("not closed: {} effects", out.len()) };
    assert!(
        matches!(closed.state, LedgerState::Closed { last: Some(EntryId(last)), .. } if last == COUNT - 1)
    );
    assert_eq!(closed.repair, [], "every copy was found");
}

#[test]
fn range_lookup_matches_linear_search() {
    let runs = [run(2, 4), run(6, 6), run(9, 12)];
    for id in (0..15).map(EntryId) {
        let held = runs.iter().find(|run| run.first <= id && id <= run.last);
        assert_eq!(range_containing(&runs, id), held, "{id}");
        assert_eq!(range_containing(&[], id), None);
    }
}

#[test]
fn entries_above_the_lafr_need_repair_only_where_the_fence_response_lacks_them() {
    let mut state = fenced(3);
    let mut out = Vec::new();
    for (slot, last) in [(0, 9), (1, 9), (2, 6)] {
        let tail = tail(&[run(0, last)], &[], Some(9), false);
        let tail = Tail { lafr: Some(EntryId(4)), entries: vec![entry(last)], ..tail };
        state.on_tail(slot, Ok(tail), &mut out);
    }
    let [Effect::Close(closed)] = &out[..] else { panic!("not closed: {out:?}") };
    assert_eq!(closed.repair.iter().map(|range| range.slot).collect::<Vec<_>>(), [2]);
}
