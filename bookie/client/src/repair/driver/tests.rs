//! Tests of ledger repair over in-memory bookies: lagging or missing ensemble members, bookies that lost
//! their data, unreadable entries and destination bookies that hide a loss.

use super::*;
use crate::entry::{Entry, Header, Kind};
use crate::in_memory_bookies::MemoryBookies;
use crate::placement::StaticPlacement;
use crate::quorum::QuorumSpec;
use crate::record::{Fragment, RepairRange};
use crate::rpc::{Add, IdRange};
use bytes::Bytes;
use futures::FutureExt as _;
use geminga_common::ids::{LedgerId, MessageIndex, Term};

const LEDGER: LedgerId = LedgerId(7);
const LAST: u64 = 49;

fn entry(id: u64) -> Entry {
    let messages = 1;
    let first_index = MessageIndex(id);
    let header =
        Header { kind: Kind::Messages, messages, first_index, timestamp_ms: 0, bytes_before: id * 100 };
    Entry::new(LEDGER, EntryId(id), header, Bytes::from(format!("payload {id} {}", "x".repeat(60))))
}

fn give(bookies: &MemoryBookies, to: &BookieRef, ids: impl Iterator<Item = u64>) {
    let entries = ids.map(entry).collect();
    let add = Add { ledger: LEDGER, term: Term(3), lac: None, lafr: None, attributes: None, entries };
    bookies.with_store(&to.id, |store| store.add(to, add)).unwrap().unwrap();
}

fn ledger(members: Vec<Option<BookieRef>>, repair: Vec<RepairRange>) -> ClosedLedger {
    ClosedLedger {
        id: LEDGER,
        last: Some(EntryId(LAST)),
        length: 1,
        term: Term(3),
        quorum: QuorumSpec::new(3, 3, 2).unwrap(),
        fragments: vec![Fragment { first: EntryId(0), ensemble: members }],
        repair,
        wal: None,
    }
}

fn range(first: u64, last: u64, slot: u32) -> RepairRange {
    RepairRange { first: EntryId(first), last: Some(EntryId(last)), slot }
}

/// Returns repair dependencies in which all bookies are healthy and metadata writes always succeed.
fn deps<'m>(rpc: &'m MemoryBookies, placement: &'m StaticPlacement) -> RepairDeps<'m> {
    RepairDeps {
        rpc,
        placement,
        owner: "",
        status: &|_| MemberStatus::Healthy,
        copied: &|_, _| {},
        throttle: None,
        note: &|_| async { true }.boxed(),
    }
}

/// Runs a repair in which all bookies are healthy except those in `gone`.
async fn go(bookies: &MemoryBookies, ledger: &ClosedLedger, gone: &[BookieRef]) -> Outcome {
    let alive = bookies.refs().into_iter().filter(|bookie| !gone.contains(bookie)).collect();
    let placement = StaticPlacement::new(alive);
    let now = bookies.refs();
    let status = |b: &BookieRef| {
        if gone.contains(b) || !now.contains(b) { MemberStatus::Gone } else { MemberStatus::Healthy }
    };
    repair(&RepairDeps { status: &status, ..deps(bookies, &placement) }, ledger.clone()).await
}

fn holds(bookies: &MemoryBookies, at: &BookieRef, ids: std::ops::RangeInclusive<u64>) -> bool {
    bookies
        .with_store(&at.id, |s| ids.clone().all(|id| s.entry(LEDGER, EntryId(id)) == Some(&entry(id))))
        .unwrap()
}

#[tokio::test]
async fn a_member_that_lagged_gets_what_it_lacks_and_nothing_else_moves() {
    let bookies = MemoryBookies::new(3);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    give(&bookies, &refs[2], (0..20).chain(30..=LAST));
    let members: Vec<_> = refs.iter().cloned().map(Some).collect();
    let before = ledger(members, vec![range(20, 29, 2)]);
    let outcome = go(&bookies, &before, &[]).await;
    assert_eq!(outcome, Outcome { ledger: ClosedLedger { repair: vec![], ..before.clone() }, stuck: None });
    assert!(holds(&bookies, &refs[2], 0..=LAST));
}

#[tokio::test]
async fn a_vacant_slot_and_a_lost_store_get_new_members() {
    let bookies = MemoryBookies::new(4);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    // The third position in the ensemble has no bookie.
    let members = vec![Some(refs[0].clone()), Some(refs[1].clone()), None];
    let outcome = go(&bookies, &ledger(members, vec![range(0, LAST, 2)]), &[]).await;
    assert_eq!(outcome.stuck, None);
    assert!(outcome.ledger.repair.is_empty());
    let third = outcome.ledger.fragments[0].ensemble[2].clone().unwrap();
    assert!(third == refs[2] || third == refs[3]);
    assert!(holds(&bookies, &third, 0..=LAST));
    // A bookie of the ensemble loses its data; it comes back empty under the same name.
    bookies.wipe(&refs[1].id, true);
    let outcome = go(&bookies, &outcome.ledger, &[]).await;
    assert_eq!(outcome.stuck, None);
    let second = outcome.ledger.fragments[0].ensemble[1].clone().unwrap();
    assert_ne!(second, refs[1]);
    assert!(holds(&bookies, &second, 0..=LAST));
}

#[tokio::test]
async fn without_a_spare_nothing_is_published_and_the_reason_is_named() {
    let bookies = MemoryBookies::new(3);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    let before = ledger(refs.iter().cloned().map(Some).collect(), vec![]);
    let gone = [refs[2].clone()];
    let outcome = go(&bookies, &before, &gone).await;
    assert_eq!(outcome, Outcome { ledger: before, stuck: Some(Stuck::NoPlace) });
}

#[tokio::test]
async fn unreadable_entry_stops_its_job_and_corruption_is_not_copied() {
    let bookies = MemoryBookies::new(4);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    for one in &refs[..2] {
        bookies.with_store(&one.id, |s| s.damage(LEDGER, EntryId(33)));
    }
    let members = vec![Some(refs[0].clone()), Some(refs[1].clone()), None];
    let before = ledger(members, vec![range(0, LAST, 2)]);
    let outcome = go(&bookies, &before, &[refs[3].clone()]).await;
    assert_eq!(outcome, Outcome { ledger: before.clone(), stuck: Some(Stuck::Unreadable(EntryId(33))) });
    // The earlier entries stay copied, and the next attempt continues after them.
    assert!(holds(&bookies, &refs[2], 0..=32));
    // Once one source has an intact copy, the corrupt source is skipped.
    give(&bookies, &refs[0], 33..=33);
    let outcome = go(&bookies, &before, &[refs[3].clone()]).await;
    assert_eq!(outcome.stuck, None);
    assert!(holds(&bookies, &refs[2], 0..=LAST));
}

#[tokio::test]
async fn repair_keeps_terms_and_detects_a_hidden_loss_on_the_destination() {
    let bookies = MemoryBookies::new(3);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    // A late recovery has fenced the destination. It still accepts copies, and the fence stays in effect.
    bookies
        .with_store(&refs[2].id, |s| s.fence_tail(&refs[2], LEDGER, Term(9), EntryId(0)))
        .unwrap()
        .unwrap();
    let members: Vec<_> = refs.iter().cloned().map(Some).collect();
    let before = ledger(members, vec![range(0, LAST, 2)]);
    let outcome = go(&bookies, &before, &[]).await;
    assert_eq!(outcome.stuck, None);
    assert_eq!(bookies.with_store(&refs[2].id, |s| s.term(LEDGER)), Some(Term(9)));
    // The destination loses its data but keeps its incarnation, so verification fails.
    let job = Job {
        fragment: 0,
        slot: 2,
        ids: IdRange { first: EntryId(0), last: EntryId(LAST) },
        keep: None,
        copies: 2,
    };
    bookies.wipe(&refs[2].id, false);
    let placement = StaticPlacement::new(refs.clone());
    let deps = deps(&bookies, &placement);
    let proof = verify(&deps, &before, &job, &refs[2]).await;
    assert_eq!(proof, Err(Stuck::Unproven(refs[2].clone(), EntryId(0))));
}

#[tokio::test]
async fn a_destination_that_cannot_be_reached_leaves_the_ledger_as_it_is() {
    let bookies = MemoryBookies::new(3);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], 0..=LAST);
    bookies.faults(&refs[2].id, |faults| faults.down = true);
    let before = ledger(refs.iter().cloned().map(Some).collect(), vec![range(3, 5, 2)]);
    let outcome = go(&bookies, &before, &[]).await;
    assert_eq!(outcome.ledger, before);
    assert!(matches!(outcome.stuck, Some(Stuck::Unreachable(..))), "{:?}", outcome.stuck);
}

#[tokio::test]
async fn a_member_that_found_damage_fetches_what_it_lost_and_the_ledger_stays_as_it_is() {
    let bookies = MemoryBookies::new(3);
    let refs = bookies.refs();
    give(&bookies, &refs[0], 0..=LAST);
    give(&bookies, &refs[1], (0..20).chain(25..=LAST));
    give(&bookies, &refs[2], 0..=LAST);
    let whole = ledger(refs.iter().cloned().map(Some).collect(), vec![]);
    let placement = StaticPlacement::new(refs.clone());
    let deps = deps(&bookies, &placement);
    // The ledger's record does not show that bookie 1 lacks entries, so ordinary repair copies nothing.
    assert_eq!(repair(&deps, whole.clone()).await, Outcome { ledger: whole.clone(), stuck: None });
    assert_eq!(restore_corrupt_copies(&deps, &whole, |member| *member == refs[0]).await, Ok(false));
    assert!(!holds(&bookies, &refs[1], 20..=24));
    assert_eq!(restore_corrupt_copies(&deps, &whole, |member| *member == refs[1]).await, Ok(true));
    assert!(holds(&bookies, &refs[1], 0..=LAST));
    assert_eq!(restore_corrupt_copies(&deps, &whole, |member| *member == refs[1]).await, Ok(false));
}
