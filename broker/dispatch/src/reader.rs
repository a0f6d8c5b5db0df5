//! Tracks the read position and the read in flight. All subscription types use it.
//!
//! Invariant: at most one read is in flight. Once a read is finished or cancelled, its id is permanently
//! stale. A late result from storage can therefore neither move the read position back nor deliver an entry
//! twice.

use geminga_common::ids::Position;

use crate::types::{Decision, DispatchConfig, ReadId};

/// The kind of a read.
pub(crate) enum ReadKind {
    /// A read of new entries, from the read position on.
    Forward,
    /// A read from this earlier position on, for Shared consumers that are behind.
    CatchUp(Position),
    /// A repeated read of these earlier positions, in ascending order.
    Replay(Vec<Position>),
}

pub(crate) struct Reader {
    position: Position,
    in_flight: Option<(ReadId, ReadKind)>,
    last_id: u64,
    /// Entries per read. Drops to 1 after a failed read, and doubles with each successful read up to
    /// `batch_max`.
    batch: u32,
    batch_max: u32,
    bytes_max: u32,
    /// Running average of messages in an entry.
    messages_per_entry: f64,
}

impl Reader {
    pub(crate) fn new(position: Position, config: &DispatchConfig) -> Self {
        let batch_max = config.read_entries_max.max(1);
        Self {
            position,
            in_flight: None,
            last_id: 0,
            batch: batch_max,
            batch_max,
            bytes_max: config.read_bytes_max,
            messages_per_entry: 1.0,
        }
    }

    pub(crate) fn position(&self) -> Position {
        self.position
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// The earlier positions that the read in flight reads again; empty if no such read is in flight.
    pub(crate) fn replaying(&self) -> &[Position] {
        match &self.in_flight {
            Some((_, ReadKind::Replay(positions))) => positions,
            _ => &[],
        }
    }

    /// Estimates how many entries contain `permits` messages, up to the current batch size.
    pub(crate) fn entries_for(&self, permits: u64) -> u32 {
        let wanted = (permits as f64 / self.messages_per_entry).ceil();
        // The cast saturates, so a very large value is clamped to the batch size.
        (wanted as u32).clamp(1, self.batch)
    }

    /// Starts a read of at most `entries_max` new entries, from the read position on.
    pub(crate) fn forward(&mut self, permits: u64, entries_max: u32) -> Decision {
        self.read(ReadKind::Forward, self.position, permits, entries_max)
    }

    /// Starts a read at an earlier position, which leaves the read position where it is.
    pub(crate) fn catch_up(&mut self, from: Position, permits: u64) -> Decision {
        self.read(ReadKind::CatchUp(from), from, permits, u32::MAX)
    }

    fn read(&mut self, kind: ReadKind, from: Position, permits: u64, entries_max: u32) -> Decision {
        let read = self.start(kind);
        Decision::Read {
            read,
            from,
            entries: self.entries_for(permits).min(entries_max.max(1)),
            messages: u32::try_from(permits).unwrap_or(u32::MAX),
            bytes: self.bytes_max,
        }
    }

    /// Starts a replay: a read of specific earlier positions that must be sent again or had to wait.
    pub(crate) fn replay(&mut self, positions: Vec<Position>) -> Decision {
        let read = self.start(ReadKind::Replay(positions.clone()));
        Decision::Replay { read, positions, bytes: self.bytes_max }
    }

    fn start(&mut self, kind: ReadKind) -> ReadId {
        debug_assert!(self.in_flight.is_none(), "one read at a time");
        self.last_id += 1;
        let id = ReadId(self.last_id);
        self.in_flight = Some((id, kind));
        id
    }

    /// Completes the read. Returns `None` if it was cancelled or has already completed.
    pub(crate) fn finish(&mut self, read: ReadId) -> Option<ReadKind> {
        let (_, kind) = self.in_flight.take_if(|(id, _)| *id == read)?;
        self.batch = self.batch.saturating_mul(2).min(self.batch_max);
        Some(kind)
    }

    /// Records a failed read. The next read requests one entry.
    pub(crate) fn fail(&mut self, read: ReadId) {
        if self.in_flight.take_if(|(id, _)| *id == read).is_some() {
            self.batch = 1;
        }
    }

    /// Cancels the read in flight, so that its result is ignored.
    pub(crate) fn cancel(&mut self) {
        self.in_flight = None;
    }

    /// Cancels the read in flight if it is a replay, which reads earlier entries again.
    pub(crate) fn cancel_replay(&mut self) {
        self.in_flight.take_if(|(_, kind)| matches!(kind, ReadKind::Replay(_)));
    }

    /// Cancels the read in flight and moves the read position forward or back.
    pub(crate) fn move_to(&mut self, position: Position) {
        self.cancel();
        self.position = position;
    }

    /// Advances the read position after a forward read.
    pub(crate) fn advance(&mut self, position: Position) {
        debug_assert!(position >= self.position, "a read goes forward");
        self.position = self.position.max(position);
    }

    /// Moves the read position up to `floor`, because all earlier entries are acknowledged. If it moves, a
    /// forward read in flight is cancelled.
    pub(crate) fn skip_to(&mut self, floor: Position) {
        if floor > self.position {
            self.in_flight.take_if(|(_, kind)| matches!(kind, ReadKind::Forward));
            self.position = floor;
        }
    }

    pub(crate) fn record_batch_size(&mut self, messages: u32) {
        self.messages_per_entry = (self.messages_per_entry * 0.95 + f64::from(messages) * 0.05).max(1.0);
    }
}
