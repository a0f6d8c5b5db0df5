//! Describes a compacted view from its contents, because a metadata rollback has erased its summary.

use super::{BlockIndex, CompactedEntry, Summary, ViewTimes, abridge, decode_block};
use crate::managed_ledger::side::{ENTRY_BYTES_MAX, Purpose, SideError, SideLedger};
use crate::managed_ledger::side_io::Footer;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::repair::locate::Locator;
use geminga_bookie_client::rpc::IdRange;
use geminga_common::ids::{EntryId, Position};
use std::ops::Range;

/// A complete compacted view that no topic record lists.
#[derive(Debug)]
pub struct UnlistedView {
    /// The view as a topic record would list it.
    pub side: SideLedger,
    /// The position of its last entry.
    pub last: Position,
    /// The header of its last entry.
    pub last_header: Header,
}

/// Reads a whole side ledger. `None` if it is incomplete, empty or no view. Its horizon becomes the position after its
/// last entry, or `known_horizon` if that is later.
///
/// # Errors
/// The ledger cannot be read.
pub async fn describe_unlisted(
    locator: &Locator<'_>,
    ledger: &ClosedLedger,
    known_horizon: Option<Position>,
) -> Result<Option<UnlistedView>, SideError> {
    let Some((first, footer, trailer)) = find_footer(locator, ledger).await? else { return Ok(None) };
    let Ok(index) = BlockIndex::decode(footer, &trailer) else { return Ok(None) };
    let mut summary = Summary::empty(Position::new(ledger.id, EntryId(0)), ViewTimes::default());
    let mut newest = None;
    for (nth, (last, _)) in index.last.iter().enumerate() {
        let block = read(locator, ledger, index.footer.ids(nth).unwrap_or_default()).await?;
        let entries = decode_block(&block).unwrap_or_default();
        let Some(entry) = entries.last().filter(|entry| entry.read.position == *last) else {
            return Ok(None);
        };
        newest = Some((*last, entry.read.entry.header));
        entries.iter().for_each(|entry| summary.push(entry.read.position, last_batch_index(entry)));
    }
    let Some((last, last_header)) = newest else { return Ok(None) };
    let after = Position::new(last.ledger, last.entry.next());
    summary.horizon = known_horizon.map_or(after, |known| known.max(after));
    if index.spans.is_some() {
        abridge(&mut summary, &mut Vec::new());
    }
    let side = SideLedger {
        purpose: Purpose::Compacted,
        ledger: ledger.clone(),
        footer: first,
        summary: summary.encode(),
    };
    Ok(Some(UnlistedView { side, last, last_header }))
}

fn last_batch_index(entry: &CompactedEntry) -> Option<u32> {
    let messages = entry.read.entry.header.messages;
    match entry.kept.iter().rposition(|word| *word != 0) {
        Some(word) => Some(word as u32 * u64::BITS + entry.kept[word].ilog2()),
        None => (messages > 1).then(|| messages - 1),
    }
}

/// Searches backwards for the footer's first entry. All its entries but the last are full.
async fn find_footer(
    locator: &Locator<'_>,
    ledger: &ClosedLedger,
) -> Result<Option<(EntryId, Footer, Bytes)>, SideError> {
    let mut bytes = Bytes::new();
    for first in (0..ledger.last.map_or(0, |last| last.0 + 1)).rev() {
        let entry = read(locator, ledger, first..first + 1).await?;
        if !bytes.is_empty() && entry.len() != ENTRY_BYTES_MAX {
            break;
        }
        bytes = [entry, bytes].concat().into();
        if let Ok((footer, trailer)) = Footer::decode(&bytes, first) {
            return Ok(Some((EntryId(first), footer, trailer)));
        }
    }
    Ok(None)
}

async fn read(locator: &Locator<'_>, ledger: &ClosedLedger, mut ids: Range<u64>) -> Result<Bytes, SideError> {
    let mut bytes = Vec::new();
    while !ids.is_empty() {
        let read =
            locator.read(ledger, IdRange { first: EntryId(ids.start), last: EntryId(ids.end - 1) }).await;
        for entry in read.map_err(|error| SideError::Read(ledger.id, error))? {
            ids.start = entry.id.0 + 1;
            bytes.extend_from_slice(&entry.payload);
        }
    }
    Ok(bytes.into())
}
