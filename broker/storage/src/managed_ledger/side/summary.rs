//! The summary of a compacted view, which the topic record holds. [`crate::compacted`] has its byte table.

use super::SideError;
use crate::codec::{Reader, put_position, put_varint};
use crate::span::Span;
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position};

const VERSION: u8 = 1;
/// The version of a summary that omits spans.
const VERSION_ABRIDGED: u8 = 2;
/// The most spans in a summary.
const SPANS_MAX: usize = 32;

/// What the topic record says about a compacted view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The view replaces all entries below this position.
    pub horizon: Position,
    /// The number of entries in the view.
    pub entries: u64,
    /// The index of the last message in the view's last entry, if that is a batch.
    pub last_batch_index: Option<u32>,
    /// The original ledgers of the view's entries, each up to its last kept entry.
    pub spans: Vec<Span>,
    /// `spans` has only the first and the last span. The view's trailer lists all.
    pub is_abridged: bool,
    /// The times that Kafka's rules for compaction need.
    pub times: ViewTimes,
}

/// When the parts of a view were compacted, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ViewTimes {
    /// The time of the horizon, if Kafka's rules have chosen it.
    pub horizon_ms: Option<u64>,
    /// The tombstones below this position have been in a view since this time. `None` if none waits for its removal.
    pub tombstones: Option<(Position, u64)>,
}

impl Summary {
    pub(crate) fn empty(horizon: Position, times: ViewTimes) -> Self {
        Self { horizon, entries: 0, last_batch_index: None, spans: Vec::new(), is_abridged: false, times }
    }

    /// Counts an entry, which must follow all earlier ones.
    pub(crate) fn push(&mut self, position: Position, last_batch_index: Option<u32>) {
        self.spans.pop_if(|span| span.ledger == position.ledger);
        self.spans.push(Span { ledger: position.ledger, entries: position.entry.0 + 1 });
        self.entries += 1;
        self.last_batch_index = last_batch_index;
    }

    /// The position of the view's last entry.
    #[must_use]
    pub fn last(&self) -> Option<Position> {
        self.spans.last().map(|span| Position::new(span.ledger, EntryId(span.entries - 1)))
    }

    /// Whether it has too many spans for a topic record of bounded size.
    #[must_use]
    pub fn is_oversized(&self) -> bool {
        self.spans.len() > SPANS_MAX
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![if self.is_abridged { VERSION_ABRIDGED } else { VERSION }];
        put_position(&mut out, self.horizon);
        put_varint(&mut out, self.entries);
        put_varint(&mut out, self.last_batch_index.map_or(0, |index| u64::from(index) + 1));
        put_spans(&mut out, &self.spans);
        if self.times != ViewTimes::default() {
            put_varint(&mut out, self.times.horizon_ms.unwrap_or(0));
        }
        if let Some((below, since_ms)) = self.times.tombstones {
            put_position(&mut out, below);
            put_varint(&mut out, since_ms);
        }
        out.into()
    }

    /// Decodes the summary of a side ledger.
    ///
    /// # Errors
    /// It is corrupt or has an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, SideError> {
        let mut reader = Reader(bytes);
        let is_abridged = match reader.byte()? {
            VERSION => false,
            VERSION_ABRIDGED => true,
            _ => return Err(SideError::Corrupt),
        };
        let horizon = reader.position()?;
        let entries = reader.varint()?;
        let last_batch_index = reader.varint()?.checked_sub(1).map(|index| index as u32);
        let spans = read_spans(&mut reader)?;
        let mut times = ViewTimes::default();
        if !reader.is_empty() {
            times.horizon_ms = Some(reader.varint()?).filter(|ms| *ms > 0);
        }
        if !reader.is_empty() {
            times.tombstones = Some((reader.position()?, reader.varint()?));
        }
        Ok(Self { horizon, entries, last_batch_index, spans, is_abridged, times })
    }
}

pub(crate) fn put_spans(out: &mut Vec<u8>, spans: &[Span]) {
    let mut previous = 0;
    put_varint(out, spans.len() as u64);
    for span in spans {
        put_varint(out, span.ledger.0 - std::mem::replace(&mut previous, span.ledger.0));
        put_varint(out, span.entries - 1);
    }
}

pub(crate) fn read_spans(reader: &mut Reader<'_>) -> Result<Vec<Span>, SideError> {
    let mut spans = Vec::new();
    let mut ledger = 0_u64;
    for _ in 0..reader.varint()? {
        ledger = ledger.saturating_add(reader.varint()?);
        spans.push(Span { ledger: LedgerId(ledger), entries: reader.varint()?.saturating_add(1) });
    }
    Ok(spans)
}
