//! Tests that block one thread of a running store in disk I/O and observe the other threads.

#![allow(clippy::unwrap_used)] // a test

mod blocking_disk;
mod low_priority;
mod wakeups;

use geminga_bookie::test_values::patterned;
use geminga_bookie::{Bookie, Config};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{Add, AddError};
use geminga_common::ids::{BookieId, LedgerId, Term};
use std::time::Duration;
use tokio::sync::oneshot;

/// Timeout for events that must happen.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the configuration of a store whose write cache holds about sixty entries.
fn config() -> Config {
    let defaults = Config::new(BookieId::new("b1").unwrap(), "/sim".into(), "test");
    Config { write_cache: 64 << 10, block_bytes: 900, ballast: 0, ..defaults }
}

fn entry(ledger: u64, id: u64) -> Entry {
    patterned(ledger, id, 900)
}

async fn add(bookie: &Bookie, ledger: u64, ids: std::ops::Range<u64>) -> Result<(), AddError> {
    let entries = ids.map(|id| entry(ledger, id)).collect();
    let add =
        Add { ledger: LedgerId(ledger), term: Term(1), lac: None, lafr: None, attributes: None, entries };
    let (tell, told) = oneshot::channel();
    bookie.add(add, Box::new(move |result| tell.send(result).unwrap()));
    told.await.unwrap()
}

async fn until(what: &str, done: impl Fn() -> bool) {
    let watch = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, watch).await.expect(what);
}
