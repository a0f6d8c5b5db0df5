//! The idempotent producers and record times of a topic that clients use by message index.

use super::idempotent_producers::{Producer, Producers};
use super::record_times::RecordTimes;
use crate::log::TopicLog;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AttachmentKey, Attachments, CursorLog};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message as _;
use std::ops::RangeInclusive;

pub(crate) const VERSION: u32 = 1;

/// The stored form, in Protocol Buffers. A position is its ledger id and entry id.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Snapshot {
    #[prost(uint32, tag = "1")]
    pub(crate) version: u32,
    /// The positions `applied`, `since` and `truncated`, then `pinned` if it is set.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) positions: Vec<u64>,
    #[prost(uint64, tag = "3")]
    pub(crate) first_index: u64,
    #[prost(message, repeated, tag = "4")]
    pub(crate) producers: Vec<Producer>,
    #[prost(bool, tag = "5")]
    pub(crate) has_forgotten: bool,
    /// The index after the last message that the snapshot covers. Below cluster level 9, it is 0.
    #[prost(uint64, tag = "6")]
    pub(crate) end_index: u64,
}

#[derive(PartialEq, Eq)]
pub(crate) enum Phase {
    /// The entries from `applied` on are not applied yet.
    Recovering,
    /// No snapshot is durable yet.
    Starting,
    Ready,
}

/// The entry that holds the first index. Its first messages may be deleted.
#[derive(Clone, Copy)]
pub(crate) struct CutBatch {
    pub(crate) position: Position,
    pub(crate) deleted: u32,
    pub(crate) messages: u32,
}

impl CutBatch {
    /// A bit for each message that is not deleted.
    pub(crate) fn kept(self) -> Vec<u64> {
        let mut bits = vec![0; self.messages.div_ceil(64) as usize];
        (self.deleted..self.messages).for_each(|nth| bits[nth as usize / 64] |= 1 << (nth % 64));
        bits
    }
}

/// The idempotent producers, record times and first index of a topic.
pub struct BatchIndex {
    pub(crate) producers: Producers,
    pub(crate) times: RecordTimes,
    /// `times` covers the entries from here on.
    pub(crate) since: Position,
    /// Messages below this index are deleted for readers by index, with the position of its entry. Durable.
    pub(crate) truncated: (u64, Position),
    /// The value of `truncated` for the next snapshot.
    pub(crate) truncating: (u64, Position),
    /// The first index for which `cut` was read.
    pub(crate) cut_at: u64,
    pub(crate) cut: Option<CutBatch>,
    /// The position of the durable snapshot.
    pub(crate) hold: Position,
    /// A protocol recovers its own state from the entries from here on. The stored value may be lower.
    pub(crate) pinned: Option<Position>,
    pub(crate) applied: Position,
    pub(crate) phase: Phase,
    /// The number of reads and writes in progress.
    pub(crate) working: usize,
    /// When the latest snapshot started or the latest read failed, in milliseconds since 1970.
    pub(crate) attempt_ms: u64,
    pub(crate) waiting: Vec<Reply<()>>,
    pub(crate) cursors: CursorLog,
}

impl BatchIndex {
    pub(crate) fn new(cursors: CursorLog, phase: Phase, applied: Position) -> Box<Self> {
        let truncated = (0, Position::new(LedgerId(0), EntryId(0)));
        Box::new(Self {
            producers: Producers::default(),
            times: RecordTimes::default(),
            since: applied,
            truncated,
            truncating: truncated,
            cut_at: 0,
            cut: None,
            hold: applied,
            pinned: None,
            applied,
            phase,
            working: 0,
            attempt_ms: 0,
            waiting: Vec::new(),
            cursors,
        })
    }

    /// Continues from a topic's snapshot, if it has one.
    pub(crate) fn decode(
        attachments: &Attachments,
        cursors: &CursorLog,
    ) -> Result<Option<Box<Self>>, TopicError> {
        let Some(bytes) = attachments.get(&AttachmentKey::BatchIndex) else { return Ok(None) };
        let unreadable =
            || TopicError::Persistence(Code::RECORD_UNREADABLE, "cannot decode the batch index".into());
        let stored = Snapshot::decode(&bytes[..])
            .ok()
            .filter(|it| it.version == VERSION && matches!(it.positions.len(), 6 | 8));
        let Snapshot { positions, first_index, producers, has_forgotten, .. } =
            stored.ok_or_else(unreadable)?;
        let position =
            |nth: usize| Position::new(LedgerId(positions[2 * nth]), EntryId(positions[2 * nth + 1]));
        let mut this = Self::new(cursors.clone(), Phase::Recovering, position(0));
        this.since = position(1);
        this.truncated = (first_index, position(2));
        this.producers = Producers::restore(producers, has_forgotten);
        this.truncating = this.truncated;
        this.pinned = (positions.len() == 8).then(|| position(3));
        for (key, stored) in attachments {
            match *key {
                AttachmentKey::RecordTimes(ledger) => this.times.restore(ledger, stored),
                AttachmentKey::Producers(page) => {
                    this.producers.restore_page(page, stored).ok_or_else(unreadable)?;
                }
                _ => {}
            }
        }
        Ok(Some(this))
    }

    /// The batch of which some messages are deleted, if there is one and it has been read.
    pub(crate) fn cut_batch(&self) -> Option<CutBatch> {
        self.cut.filter(|cut| cut.deleted > 0 && self.cut_at == self.truncated.0)
    }

    /// The first entry that a recovery needs.
    pub(crate) fn trim_floor(&self) -> Position {
        self.pinned.map_or(self.hold, |pinned| pinned.min(self.hold))
    }

    /// Records the bounds of the times of entries that have become durable from `first` on.
    pub(crate) fn stored(&mut self, log: &dyn TopicLog, first: Position, times: RangeInclusive<u64>) {
        if self.phase != Phase::Recovering {
            self.times.add(first, times, |from| log.size_between(from, first));
        }
    }

    pub(crate) fn release(&mut self, result: &Result<(), TopicError>) {
        self.waiting.drain(..).for_each(|reply| reply.send(result.clone()));
    }
}
