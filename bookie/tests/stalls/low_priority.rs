//! Catch-up reads and the scrub run on low-priority threads. These tests block such a thread, and check that
//! adds, tail reads and control requests still complete.

use crate::blocking_disk::{Gate, niceness};
use crate::{PATIENCE, add, config, entry, until};
use geminga_bookie::Bookie;
use geminga_bookie_client::rpc::{IdRange, Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::clock::SystemClock;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::tasks::TaskGroup;
use std::time::Duration;

async fn read(bookie: &Bookie, ledger: u64, id: u64, class: ReadClass) -> ReadAnswer {
    let first = EntryId(id);
    let last = EntryId(id);
    bookie
        .read(Read { ledger: LedgerId(ledger), first, last, bytes_max: 1, class, skipped: Skipped::NONE })
        .await
}

/// Runs the requests that must not wait for low-priority threads: adds, a tail read, a deletion and a fence.
/// The adds exceed the write cache, so they need flushes.
async fn everything_else(bookie: &Bookie) {
    for round in 0..50 {
        add(bookie, 2, round * 20..round * 20 + 20).await.unwrap();
    }
    add(bookie, 1, 5..6).await.expect("a duplicate, which segments are asked about");
    assert_eq!(read(bookie, 1, 5, ReadClass::Tail).await, ReadAnswer::Found(vec![entry(1, 5)]));
    let ids = IdRange { first: EntryId(0), last: EntryId(19) };
    assert_eq!(bookie.presence(LedgerId(1), ids).await.unwrap().present, [ids]);
    bookie.delete(LedgerId(2)).await.unwrap();
    assert_eq!(bookie.fence_tail(LedgerId(1), Term(2), EntryId(0)).await.unwrap().entries.len(), 20);
}

#[tokio::test]
async fn blocked_low_priority_thread_delays_no_other_request() {
    for scrub in [false, true] {
        let (gate, disk) = Gate::for_threads("far-");
        let tasks = TaskGroup::new();
        let mut config = config();
        if scrub {
            config.scrub_period = Duration::from_secs(1);
        }
        let bookie = Bookie::open(config, disk, SystemClock::shared(), &tasks).unwrap();
        add(&bookie, 1, 0..20).await.unwrap();
        gate.set(true);
        bookie.flush_soon();
        until("all is flushed", || bookie.stats().cached_bytes == 0).await;
        let far = async {
            if !scrub {
                let answer = read(&bookie, 1, 7, ReadClass::CatchUp).await;
                assert_eq!(answer, ReadAnswer::Found(vec![entry(1, 7)]));
            }
        };
        let others = async {
            assert!(gate.somebody_stands().await > niceness(), "it is nicer than others");
            let done = tokio::time::timeout(PATIENCE, everything_else(&bookie)).await;
            assert!(gate.standing().is_some(), "it still stands there");
            gate.set(false);
            done.expect("somebody waits for it");
        };
        tokio::join!(far, others);
        assert_eq!(read(&bookie, 1, 9, ReadClass::Repair).await, ReadAnswer::Found(vec![entry(1, 9)]));
        tasks.stop();
        assert_eq!(tasks.join(Duration::from_secs(10)).await, Vec::<String>::new());
    }
}
