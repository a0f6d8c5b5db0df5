//! [`DurableFloor`]: how far a topic may be trimmed. No I/O; owned by the topic's task.
//!
//! Trimming follows each cursor's *persisted* position, never the one in memory. Acks that are lost in a
//! crash lead to redelivery, so those entries must still exist. (In Pulsar #24855 and #25087, a ledger was
//! trimmed while the stored cursor still pointed into it.)

use super::id::CursorId;
use geminga_common::ids::Position;
use geminga_common::museum::{Injectable, active};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Floors {
    durable: Position,
    memory: Position,
    /// The target of a seek that is not durable yet. Acks queued before the seek become durable before the
    /// seek does.
    resetting: Option<Position>,
}

/// The floors of a topic's durable cursors.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct DurableFloor {
    floors: BTreeMap<CursorId, Floors>,
    /// The lowest position that each cursor protects.
    protected: BTreeSet<(Position, CursorId)>,
}

impl Floors {
    fn protected(&self) -> Position {
        self.resetting.map_or(self.durable, |to| self.durable.min(to))
    }
}

impl DurableFloor {
    /// Registers a loaded or new cursor at `floor`. Call it *before* queueing a creation, so that the
    /// cursor's entries are not trimmed while the write is in flight.
    pub fn add(&mut self, cursor: CursorId, floor: Position) {
        self.remove(cursor);
        self.protected.insert((floor, cursor));
        self.floors.insert(cursor, Floors { durable: floor, memory: floor, resetting: None });
    }

    /// Forgets a cursor. Call it once the cursor's deletion is durable.
    pub fn remove(&mut self, cursor: CursorId) {
        if let Some(floors) = self.floors.remove(&cursor) {
            self.protected.remove(&(floors.protected(), cursor));
        }
    }

    /// Records that a cursor's floor moved in memory. Trimming does not follow until the move is durable.
    pub fn moved(&mut self, cursor: CursorId, floor: Position) {
        if let Some(floors) = self.floors.get_mut(&cursor) {
            floors.memory = floor;
        }
    }

    /// Records that the acks up to `floor` are durable. A late confirmation never lowers the durable floor.
    pub fn persisted(&mut self, cursor: CursorId, floor: Position) {
        self.update(cursor, |floors| floors.durable = floors.durable.max(floor));
    }

    /// Records that a seek to `to` is about to be queued. Until it is durable, both the old and the new
    /// position are protected from trimming. Only one seek per cursor may be in flight.
    pub fn resetting(&mut self, cursor: CursorId, to: Position) {
        self.update(cursor, |floors| *floors = Floors { memory: to, resetting: Some(to), ..*floors });
    }

    /// Records that the seek to `to` is durable, so the old position is no longer protected.
    pub fn reset(&mut self, cursor: CursorId, to: Position) {
        self.update(cursor, |floors| *floors = Floors { durable: to, resetting: None, ..*floors });
    }

    /// The position below which no cursor needs any entry. `None` without cursors.
    #[must_use]
    pub fn minimum(&self) -> Option<Position> {
        if active(InjectedBug::TrimByMemory) {
            return self.floors.values().map(|floors| floors.memory).min();
        }
        self.protected.first().map(|(floor, _)| *floor)
    }

    /// Like [`Self::minimum`], without some cursors.
    #[must_use]
    pub fn minimum_without(&self, is_left_out: impl Fn(CursorId) -> bool) -> Option<Position> {
        self.protected.iter().find(|(_, cursor)| !is_left_out(*cursor)).map(|(floor, _)| *floor)
    }

    fn update(&mut self, cursor: CursorId, change: impl FnOnce(&mut Floors)) {
        if let Some(floors) = self.floors.get_mut(&cursor) {
            self.protected.remove(&(floors.protected(), cursor));
            change(floors);
            self.protected.insert((floors.protected(), cursor));
        }
    }
}

/// Bugs that tests inject, to show that they are caught.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// Trims by the in-memory floor instead of the durable one.
    TrimByMemory,
}

impl Injectable for InjectedBug {}
