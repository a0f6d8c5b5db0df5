//! Tests of reads from bookies that are slow, lack the entry or are down.

use super::*;
use crate::in_memory_bookies::MemoryBookies;
use crate::quorum::QuorumSpec;
use crate::record::Fragment;
use crate::rpc::Add;
use crate::test_values;
use bytes::Bytes;
use geminga_common::ids::{LedgerId, Term};
use std::time::Duration;

const LEDGER: LedgerId = LedgerId(1);
const LONG: Duration = Duration::from_secs(20);

fn entry() -> Entry {
    Entry::new(LEDGER, EntryId(0), test_values::HEADER, Bytes::from_static(b"entry"))
}

/// Creates three bookies and a one-entry ledger. Only the bookies whose index is in `holders` have the entry.
async fn world(holders: &[usize]) -> (MemoryBookies, LedgerView) {
    let bookies = MemoryBookies::new(3);
    for at in holders {
        let (tell, told) = futures::channel::oneshot::channel();
        let ledger = LEDGER;
        let term = Term(1);
        let entries = vec![entry()];
        let add = Add { ledger, term, lac: None, lafr: None, attributes: None, entries };
        bookies.add(&bookies.refs()[*at], add, Box::new(move |result| drop(tell.send(result))));
        told.await.unwrap().unwrap();
    }
    let ensemble = bookies.refs().into_iter().map(Some).collect();
    let quorum = QuorumSpec::new(3, 3, 2).unwrap();
    let view = LedgerView {
        id: LEDGER,
        quorum,
        fragments: vec![Fragment { first: EntryId(0), ensemble }],
        wal: None,
    };
    (bookies, view)
}

async fn read(bookies: &MemoryBookies, view: &LedgerView, hedge: &Hedge) -> Result<Vec<Entry>, ReadError> {
    let plan = plan(view, EntryId(0), EntryId(0), 1 << 20, ReadClass::Tail).unwrap();
    run(bookies, hedge, plan).await
}

fn slow(bookies: &MemoryBookies, at: usize) {
    bookies.faults(&bookies.refs()[at].id, |faults| faults.delay = LONG);
}

#[tokio::test]
async fn slow_bookie_delays_a_read_only_by_the_hedge_delay() {
    let (bookies, view) = world(&[0, 1, 2]).await;
    let hedge = Hedge::default();
    for _ in 0..100 {
        assert_eq!(read(&bookies, &view, &hedge).await, Ok(vec![entry()]));
    }
    slow(&bookies, 0);
    let start = Instant::now();
    assert_eq!(read(&bookies, &view, &hedge).await, Ok(vec![entry()]));
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    slow(&bookies, 1);
    assert_eq!(read(&bookies, &view, &hedge).await, Ok(vec![entry()]), "and of two slow ones, two");
    assert!(start.elapsed() < Duration::from_secs(2));
}

#[tokio::test]
async fn without_budget_the_hedge_waits_for_the_maximum_delay() {
    let (bookies, view) = world(&[0, 1, 2]).await;
    slow(&bookies, 0);
    let hedge = Hedge::default();
    while hedge.spend(ReadClass::Tail) {}
    let start = Instant::now();
    assert_eq!(read(&bookies, &view, &hedge).await, Ok(vec![entry()]));
    assert!(start.elapsed() >= HEDGE_DELAY_MAX);
}

#[tokio::test]
async fn not_found_tries_the_next_bookie_and_absence_needs_a_quorum() {
    let (bookies, view) = world(&[2]).await;
    let hedge = Hedge::default();
    let start = Instant::now();
    assert_eq!(read(&bookies, &view, &hedge).await, Ok(vec![entry()]));
    assert!(start.elapsed() < Duration::from_millis(90), "no percentile was waited for");
    let (bookies, view) = world(&[]).await;
    assert_eq!(read(&bookies, &view, &hedge).await, Err(ReadError::NoSuchEntry(EntryId(0))));
    for at in [0, 1] {
        bookies.faults(&bookies.refs()[at].id, |faults| faults.down = true);
    }
    assert_eq!(read(&bookies, &view, &hedge).await, Err(ReadError::Unavailable(EntryId(0))));
}
