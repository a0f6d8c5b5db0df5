//! Entries and settings for tests.

use crate::Config;
use crate::single_threaded::Steps;
use bytes::Bytes;
use geminga_bookie_client::entry::{Entry, Header, Kind};
use geminga_bookie_client::rpc::Add;
use geminga_common::ids::{BookieId, EntryId, LedgerId, MessageIndex, Term};

/// An entry of one message, whose index is the entry's id.
#[must_use]
pub fn entry(ledger: u64, id: u64, payload: impl Into<Bytes>) -> Entry {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(id),
        timestamp_ms: 0,
        bytes_before: 0,
    };
    Entry::new(LedgerId(ledger), EntryId(id), header, payload.into())
}

/// An entry with a `size`-byte payload that varies by offset, entry id and ledger.
#[must_use]
pub fn patterned(ledger: u64, id: u64, size: usize) -> Entry {
    let payload: Vec<u8> = (0..size).map(|at| (at as u64 * 31 + id * 7 + ledger) as u8).collect();
    entry(ledger, id, payload)
}

/// Adds entries of one ledger in its first term and makes them durable.
///
/// # Panics
/// When the store refuses them.
pub fn add(steps: &mut Steps, ledger: u64, entries: Vec<Entry>) {
    let ledger = LedgerId(ledger);
    let term = Term(1);
    let add = Add { ledger, term, lac: None, lafr: None, attributes: None, entries };
    assert!(steps.add(add, Box::new(|result| assert_eq!(result, Ok(())))));
    steps.write_all();
}

/// Settings of a small test store whose data directory is `/d`.
#[must_use]
pub fn config(refuse_losses: bool) -> Config {
    let mut config = Config::new(BookieId::new("b").expect("a name"), "/d".into(), "c");
    config.ballast = 0;
    config.entry_bytes_max = 8 << 10;
    config.control_reserve = 4096;
    config.journal_file_size = 64 << 10;
    config.journal_file_size_first = 64 << 10;
    config.refuse_losses = refuse_losses;
    config
}
