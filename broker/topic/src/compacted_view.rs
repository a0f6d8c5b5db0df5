//! A topic's current compacted view, and the log as its readers see it.

use crate::log::TopicLog;
use geminga_broker_storage::compacted::{BlockIndex, CompactedEntry, Summary};
use geminga_broker_storage::cursor::{Log, Span};
use geminga_broker_storage::managed_ledger::ManagedLedger;
use geminga_broker_storage::managed_ledger::side::{Purpose, SideError};
use geminga_broker_storage::managed_ledger::side_io::SideReader;
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A position before all entries.
pub(crate) const START: Position = Position { ledger: LedgerId(0), entry: EntryId(0) };

/// The result of the latest compaction.
pub(crate) struct CompactedView {
    /// The side ledger that holds the view.
    pub(crate) ledger: LedgerId,
    pub(crate) bytes: u64,
    pub(crate) summary: Summary,
    /// Read when it is first needed, or with the topic if the summary is abridged.
    index: OnceCell<BlockIndex>,
}

impl CompactedView {
    /// The view that the topic record lists, if any. `index` is its index, if the caller has just written it.
    pub(crate) fn of(log: &ManagedLedger, index: Option<BlockIndex>) -> Option<Arc<Self>> {
        let side = log.side_ledgers().iter().find(|side| side.purpose == Purpose::Compacted)?;
        // The summary was validated with the topic record.
        let summary = Summary::decode(&side.summary).ok()?;
        Some(Arc::new(Self {
            ledger: side.ledger.id,
            bytes: side.ledger.length,
            summary,
            index: OnceCell::new_with(index),
        }))
    }

    /// The original ledgers of its entries, as far as they are known.
    pub(crate) fn spans(&self) -> &[Span] {
        self.index.get().and_then(BlockIndex::spans).unwrap_or(&self.summary.spans)
    }

    /// Whether the spans between the first and the last have not been read yet.
    pub(crate) fn has_gap(&self) -> bool {
        self.summary.is_abridged && !self.index.initialized()
    }
}

/// Reads a compacted view from any task.
#[derive(Clone)]
pub(crate) struct ViewReader {
    pub(crate) view: Arc<CompactedView>,
    pub(crate) ledger: SideReader,
}

impl ViewReader {
    pub(crate) async fn index(&self) -> Result<&BlockIndex, SideError> {
        self.view.index.get_or_try_init(|| BlockIndex::load(&self.ledger)).await
    }

    /// Some of the entries from `from` on; none if the view has no more.
    pub(crate) async fn read(&self, from: Position) -> Result<Vec<CompactedEntry>, SideError> {
        self.index().await?.read(&self.ledger, from).await
    }

    /// The entry that holds a message index, or else the next one.
    pub(crate) async fn find_by_index(&self, index: u64) -> Result<Option<Position>, SideError> {
        self.index().await?.find_by_index(&self.ledger, index).await
    }

    /// The last entry from which the view has at least `bytes`.
    pub(crate) async fn find_by_size(&self, bytes: u64) -> Result<Option<Position>, SideError> {
        self.index().await?.find_by_offset(&self.ledger, self.view.bytes.saturating_sub(bytes)).await
    }

    /// The first entry that was published at or after a time.
    pub(crate) async fn find_by_time(&self, time_ms: u64) -> Result<Option<Position>, SideError> {
        self.index().await?.find_by_time(&self.ledger, time_ms).await
    }
}

/// A topic's positions. With a compacted view, they include those of trimmed ledgers that the view has entries
/// of, so that cursors can point there.
#[derive(Clone, Copy)]
pub(crate) struct Positions<'a> {
    pub(crate) log: &'a dyn TopicLog,
    /// The original ledgers of the compacted view; empty for a reader of the plain log.
    pub(crate) compacted: &'a [Span],
    /// Any id within the range of `compacted` may be a further ledger of the view, so no cursor may skip it.
    pub(crate) has_gap: bool,
    /// Retention hides the entries below this position from new readers.
    pub(crate) start: Position,
}

impl Positions<'_> {
    pub(crate) fn first(&self) -> Position {
        self.clamp(START)
    }

    /// The nearest position that holds an entry, or the end.
    pub(crate) fn clamp(&self, position: Position) -> Position {
        let position = position.max(self.start);
        let settled = self.settle(position);
        if self.holds(settled) { settled } else { self.log.clamp(position) }
    }
}

impl Log for Positions<'_> {
    fn span_from(&self, from: LedgerId) -> Option<Span> {
        let stored = self.log.span_from(from);
        let nth = self.compacted.partition_point(|span| span.ledger < from);
        let compacted = self.compacted.get(nth).map(|next| {
            let is_unknown = self.has_gap && nth > 0 && from < next.ledger;
            if is_unknown { Span { ledger: from, entries: Span::UNKNOWN } } else { *next }
        });
        compacted.filter(|span| stored.is_none_or(|stored| span.ledger < stored.ledger)).or(stored)
    }

    fn end(&self) -> Position {
        self.log.end()
    }

    fn entries_between(&self, from: Position, to: Position) -> u64 {
        let first = self.log.span_from(LedgerId(0));
        let trimmed =
            self.compacted.iter().take_while(|span| first.is_none_or(|first| span.ledger < first.ledger));
        let in_view = |span: &Span| {
            let [start, end] = [0, span.entries].map(|entry| Position::new(span.ledger, EntryId(entry)));
            to.clamp(start, end).entry.0.saturating_sub(from.clamp(start, end).entry.0)
        };
        trimmed.map(in_view).sum::<u64>() + self.log.entries_between(from, to)
    }
}
