//! Searches: the first entry at or after a time, the entry that holds an index. Both rise along the topic, so a binary search
//! over ledgers (by what the record says of their first entries) and then within one (by reading single entries) finds them. Of a
//! ledger that lies in an object store alone its index names the block first: two requests, however large it is.

use super::entry::ReadEntry;
use super::error::ReadError;
use super::event::{Event, EventKind, Token};
use super::source::{LedgerSource, Sources};
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::tasks::OnFailure;
use geminga_offload::format::footer::Footer;

/// What is looked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Goal {
    /// The first entry at or after a time, ms since 1970.
    Time(u64),
    /// The entry that holds a message index, or the first above it.
    Index(u64),
}

impl Goal {
    fn is_reached(self, header: &Header) -> bool {
        match self {
            Goal::Time(ms) => header.timestamp_ms >= ms,
            Goal::Index(index) => header.first_index.0 + u64::from(header.messages) > index,
        }
    }

    /// Where it lies: within the last block that begins before it, or at the beginning of the next.
    fn block(self, index: &Footer) -> (u64, u64) {
        let behind = index.rows.partition_point(|row| match self {
            Goal::Time(ms) => row.first_publish_ms < ms,
            Goal::Index(index) => row.first_index.0 <= index,
        });
        let low = behind.checked_sub(1).map_or(0, |nth| index.rows[nth].first.0);
        (low, index.rows.get(behind).map_or(index.entries, |row| row.first.0))
    }
}

/// Starts a search. Its result arrives as an event with `token`.
pub(super) fn start(sources: Sources<'_>, token: Token, goal: Goal) {
    let spans = sources.state.search_span(|first_ms, first_index| match goal {
        Goal::Time(ms) => first_ms < ms,
        Goal::Index(index) => first_index.0 <= index,
    });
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
        let found = match source.object_index().await? {
            Some(index) => search_block(&source, goal, goal.block(&index)).await?,
            None => binary_search(&source, goal, entries).await?,
        };
        if found < entries {
            return Ok(Some(Position::new(id, EntryId(found))));
        }
    }
    Ok(None)
}

/// The entry of a ledger that is looked for; how many it has if it is behind them.
async fn binary_search(source: &LedgerSource, goal: Goal, entries: u64) -> Result<u64, ReadError> {
    let (mut low, mut high) = (0, entries);
    while low < high {
        let middle = low + (high - low) / 2;
        match first_not_lost(source, middle, high).await? {
            Some(found) if !goal.is_reached(&found.entry.header) => low = found.position.entry.0 + 1,
            // Where entries are lost the search leans to the earlier side: who reads from there passes them.
            _ => high = middle,
        }
    }
    Ok(low)
}

/// The first entry from `id` on, below `high`, that is not lost for good.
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

/// No block has many more bytes: who asks for more at once is taken for one who reads on.
const BLOCK_BYTES: usize = 1 << 20;

/// The same within one block, which is read as a whole: single reads in it would look like a reader who reads on.
async fn search_block(source: &LedgerSource, goal: Goal, (low, high): (u64, u64)) -> Result<u64, ReadError> {
    let mut next = low;
    while next < high {
        let run = source.read(EntryId(next), EntryId(high - 1), BLOCK_BYTES, ReadClass::CatchUp).await?;
        if let Some(hit) = run.iter().find(|read| goal.is_reached(&read.entry.header)) {
            return Ok(hit.position.entry.0);
        }
        next += run.len() as u64;
    }
    Ok(high)
}
