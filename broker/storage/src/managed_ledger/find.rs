//! Searches by publish time, by message index and by size.
//!
//! All increase along the topic. A binary search over the first entries of the ledgers, which the ledger
//! list describes, finds the ledger. A second binary search, with single-entry reads, finds the entry. For
//! a ledger that is only in the object store, the object's index gives the block instead, so the search takes
//! two requests whatever the ledger's size. That index has no sizes.

use super::entry::ReadEntry;
use super::error::ReadError;
use super::event::{Event, EventKind, Token};
use super::history::Wanted;
use super::read_source::{LedgerSource, Sources};
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, Position};
use geminga_common::tasks::OnFailure;
use geminga_offload::format::footer::Footer;

/// The target of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Goal {
    /// The first entry at or after a time, ms since 1970.
    Time(u64),
    /// The entry that holds a message index, or the first above it.
    Index(u64),
    /// The entry that holds a byte of the topic, or during the search a byte of the ledger.
    Byte(u64),
}

impl Goal {
    /// The ledger in which the search starts.
    pub(super) fn wanted(self) -> Wanted {
        match self {
            Goal::Time(ms) => Wanted::Time(ms.saturating_sub(1)),
            Goal::Index(index) => Wanted::Index(index),
            Goal::Byte(byte) => Wanted::Byte(byte),
        }
    }

    fn is_reached(self, read: &ReadEntry) -> bool {
        let header = &read.entry.header;
        match self {
            Goal::Time(ms) => header.timestamp_ms >= ms,
            Goal::Index(index) => header.first_index.0 + u64::from(header.messages) > index,
            Goal::Byte(offset) => header.bytes_before + read.entry.size() as u64 > offset,
        }
    }

    /// Whether a ledger or block with this first entry is known to start before the target.
    fn is_after(self, first_ms: u64, first_index: MessageIndex) -> bool {
        match self {
            Goal::Time(ms) => first_ms < ms,
            Goal::Index(index) => first_index.0 <= index,
            Goal::Byte(..) => false,
        }
    }

    /// The entry range of the offloaded object's last block that starts before the target. The target is in
    /// that block, or is the first entry of the next one.
    fn block(self, index: &Footer) -> (u64, u64) {
        let behind = index.rows.partition_point(|row| self.is_after(row.first_publish_ms, row.first_index));
        let low = behind.checked_sub(1).map_or(0, |nth| index.rows[nth].first.0);
        (low, index.rows.get(behind).map_or(index.entries, |row| row.first.0))
    }
}

/// Starts a search. The result arrives as an event with `token`.
pub(super) fn start(sources: Sources<'_>, token: Token, mut goal: Goal) {
    let spans = match goal {
        Goal::Byte(byte) => {
            let (ledger, offset) = sources.state.locate_byte(byte);
            goal = Goal::Byte(offset);
            Vec::from_iter(sources.state.entries_from(ledger))
        }
        _ => sources.state.search_span(|first_ms, first_index| goal.is_after(first_ms, first_index)),
    };
    let spans: Vec<_> = spans.into_iter().map(|(id, n)| (id, n, sources.of(id))).collect();
    let events = sources.cx.events.clone();
    sources.cx.deps.tasks.spawn("topic search", OnFailure::StopProcess, async move {
        let result = search(spans, goal).await;
        events(Event(EventKind::Found(token, result)));
    });
}

async fn search(
    spans: Vec<(LedgerId, u64, LedgerSource)>,
    goal: Goal,
) -> Result<Option<Position>, ReadError> {
    for (id, entries, source) in spans {
        let found = match source.object_index().await?.filter(|_| !matches!(goal, Goal::Byte(..))) {
            Some(index) => search_block(&source, goal, goal.block(&index)).await?,
            None => binary_search(&source, goal, entries).await?,
        };
        if found < entries {
            return Ok(Some(Position::new(id, EntryId(found))));
        }
    }
    Ok(None)
}

/// Returns the id of the target entry, or `entries` if the target lies after this ledger.
async fn binary_search(source: &LedgerSource, goal: Goal, entries: u64) -> Result<u64, ReadError> {
    let mut low = 0;
    let mut high = entries;
    while low < high {
        let middle = low + (high - low) / 2;
        match first_not_lost(source, middle, high).await? {
            Some(found) if !goal.is_reached(&found) => low = found.position.entry.0 + 1,
            // If the probed entries are lost, continue in the lower half. A reader that starts there skips
            // them.
            _ => high = middle,
        }
    }
    Ok(low)
}

/// The first entry in `id..high` that is not permanently lost.
async fn first_not_lost(source: &LedgerSource, id: u64, high: u64) -> Result<Option<ReadEntry>, ReadError> {
    let mut next = id;
    while next < high {
        match source.read(EntryId(next), EntryId(high - 1), 1, ReadClass::CatchUp).await {
            Ok(found) => return Ok(found.into_iter().next()),
            Err(ReadError::Lost(_, last)) => next = last.0 + 1,
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Roughly the size of the largest block in an offloaded object. A larger read would look sequential and
/// trigger prefetching.
const BLOCK_BYTES: usize = 1 << 20;

/// Finds the target entry within one block of an offloaded object. Reads the whole block at once, because
/// repeated single reads would look sequential and trigger prefetching.
async fn search_block(source: &LedgerSource, goal: Goal, (low, high): (u64, u64)) -> Result<u64, ReadError> {
    let mut next = low;
    while next < high {
        let run = source.read(EntryId(next), EntryId(high - 1), BLOCK_BYTES, ReadClass::CatchUp).await?;
        if let Some(hit) = run.iter().find(|read| goal.is_reached(read)) {
            return Ok(hit.position.entry.0);
        }
        next += run.len() as u64;
    }
    Ok(high)
}
