//! The state of a Shared subscription whose consumers accept only some messages.
//!
//! Reads *pass over* an entry that no available consumer accepts, and keep nothing about it. A consumer that
//! would have accepted it, or that joins later, is *behind*: it has a read position of its own, and catches up
//! when it has permits. So neither an idle consumer nor any number of unwanted entries blocks the others.
//!
//! Consumers may hold disjoint *parts* of one batch at the same time. Such an entry is not in `core.pending`.

use std::collections::BTreeMap;

use geminga_common::ids::Position;

use crate::consumers::Slot;
use crate::members::Members;
use crate::multi_consumer::MultiConsumer;
use crate::types::{ConsumerKey, Decision, Delivery, EntryMeta, LogView};

/// A consumer with few permits must still cross unwanted entries quickly.
const CATCH_UP_MESSAGES_MIN: u64 = 32;

/// The messages of an entry that a consumer accepts or holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Share {
    /// None of its messages.
    Nothing,
    /// All of its messages.
    Whole,
    /// A part of a batch, and the number of its messages that the client does not skip.
    Part(Members, u32),
}

/// Returns what a consumer accepts of the offered entry with an index.
pub type Shares<'a> = &'a dyn Fn(usize, ConsumerKey) -> Share;

/// An entry that is being placed.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) index: usize,
    pub(crate) entry: &'a EntryMeta,
    pub(crate) shares: Option<Shares<'a>>,
}

struct Part {
    slot: Slot,
    members: Members,
    unacked: u32,
}

#[derive(Default)]
pub(crate) struct Selective {
    /// The first entry that each consumer which is behind may have missed.
    behind: BTreeMap<Slot, Position>,
    /// The first and the last entry that was passed over.
    passed: Option<(Position, Position)>,
    parts: BTreeMap<Position, Vec<Part>>,
    /// The consumers that are behind take turns, followed by one forward read.
    next_turn: Slot,
}

impl Selective {
    /// Whether plain round robin is correct for consumers that accept everything.
    pub(crate) fn is_idle(&self) -> bool {
        self.behind.is_empty() && self.parts.is_empty()
    }

    pub(crate) fn join(&mut self, slot: Slot) {
        self.behind.extend(self.passed.map(|(first, _)| (slot, first)));
    }

    pub(crate) fn leave(&mut self, slot: Slot) {
        self.behind.remove(&slot);
    }

    /// Whether the consumer's own reads have yet to reach the entry.
    pub(crate) fn is_behind(&self, slot: Slot, position: Position) -> bool {
        self.behind.get(&slot).is_some_and(|from| *from <= position)
    }

    /// Forgets the positions that the floor or a rewind has made obsolete. Returns whether any are left to read.
    pub(crate) fn has_unread(&mut self, read_position: Position, log: &LogView) -> bool {
        self.behind.retain(|_, from| {
            *from = log.floor.max(*from);
            *from < read_position
        });
        self.behind.values().any(|from| *from < log.end)
    }

    /// Starts a read for the next available consumer that is behind, unless it is a forward read's turn.
    pub(crate) fn catch_up(
        &mut self,
        core: &mut MultiConsumer,
        end: Position,
        may_forward: bool,
    ) -> Option<Decision> {
        let first_from = |turn: Slot| {
            self.behind.range(turn..).find(|(slot, from)| **from < end && core.consumers.is_available(**slot))
        };
        let found = first_from(self.next_turn).or_else(|| first_from(0).filter(|_| !may_forward));
        self.next_turn = found.map_or(0, |(slot, _)| slot + 1);
        let (slot, from) = found?;
        Some(core.reader.catch_up(*from, core.consumers.permits(*slot).max(CATCH_UP_MESSAGES_MIN)))
    }

    /// Advances the consumers whose positions a read has covered. Placing its entries may move them back.
    pub(crate) fn covered(&mut self, from: Position, next: Position) {
        self.behind.values_mut().filter(|at| (from..next).contains(&**at)).for_each(|at| *at = next);
    }

    /// What the consumer could take now if it were available. A share that overlaps a held part must wait for
    /// the replay that follows the release of that part.
    fn free_share(
        &self,
        slot: Slot,
        key: ConsumerKey,
        Candidate { index, entry, shares }: Candidate<'_>,
    ) -> Share {
        let share = shares.map_or(Share::Whole, |shares| shares(index, key));
        let conflicts = |part: &Part| match &share {
            Share::Part(members, _) => part.slot == slot || part.members.overlaps(members),
            Share::Nothing | Share::Whole => true,
        };
        let is_taken = self.parts.get(&entry.position).is_some_and(|parts| parts.iter().any(conflicts));
        if is_taken || self.is_behind(slot, entry.position) { Share::Nothing } else { share }
    }

    /// Returns the consumer to which the caller must deliver the whole entry. Without one, delivers the parts
    /// that consumers can take, and passes over the rest.
    pub(crate) fn place(
        &mut self,
        core: &mut MultiConsumer,
        candidate: Candidate<'_>,
        out: &mut Vec<Delivery>,
    ) -> Option<Slot> {
        while !core.is_blocked()
            && let Some(slot) =
                core.consumers.pick(|slot, key| self.free_share(slot, key, candidate) != Share::Nothing)
        {
            let Share::Part(members, unacked) =
                self.free_share(slot, core.consumers.at(slot).spec.key, candidate)
            else {
                return Some(slot);
            };
            let entry = EntryMeta {
                messages: unacked,
                acked_messages: members.count() - unacked,
                ..*candidate.entry
            };
            core.send(slot, candidate.index, &entry, out);
            self.parts.entry(entry.position).or_default().push(Part { slot, members, unacked });
        }
        self.pass_over(core, candidate);
        None
    }

    pub(crate) fn record_passed(&mut self, position: Position) {
        let (first, last) = self.passed.unwrap_or((position, position));
        self.passed = Some((first.min(position), last.max(position)));
    }

    fn pass_over(&mut self, core: &MultiConsumer, candidate: Candidate<'_>) {
        let position = candidate.entry.position;
        self.record_passed(position);
        for &slot in core.consumers.order() {
            if self.free_share(slot, core.consumers.at(slot).spec.key, candidate) != Share::Nothing {
                self.behind.insert(slot, position);
            }
        }
    }

    pub(crate) fn held(&self, slot: Slot, position: Position) -> Share {
        let part = self.parts.get(&position).and_then(|parts| parts.iter().find(|part| part.slot == slot));
        part.map_or(Share::Nothing, |part| Share::Part(part.members.clone(), part.unacked))
    }

    /// Releases the parts of an entry that `is_done` selects, and returns whether there were any.
    fn release(
        &mut self,
        core: &mut MultiConsumer,
        position: Position,
        is_done: impl Fn(&Part) -> bool,
    ) -> bool {
        let Some(parts) = self.parts.get_mut(&position) else { return false };
        let before = parts.len();
        for part in parts.extract_if(.., |part| is_done(part)) {
            core.release(part.slot, part.unacked);
        }
        let after = parts.len();
        if after == 0 {
            self.parts.remove(&position);
        }
        after < before
    }

    /// Records that only the messages in `remaining` are unacknowledged. Returns whether that completed a part.
    pub(crate) fn acked(&mut self, core: &mut MultiConsumer, position: Position, remaining: &[u64]) -> bool {
        for part in self.parts.get_mut(&position).into_iter().flatten() {
            let left = part.members.count_in(remaining).min(part.unacked);
            core.release(part.slot, part.unacked - left);
            part.unacked = left;
        }
        self.release(core, position, |part| part.members.count_in(remaining) == 0)
    }

    pub(crate) fn acked_below(&mut self, core: &mut MultiConsumer, floor: Position) {
        self.passed.take_if(|(_, last)| *last < floor);
        while let Some((&position, _)) = self.parts.range(..floor).next() {
            self.release(core, position, |_| true);
        }
    }

    /// Releases a consumer's parts of the listed entries, or all its parts, and returns their positions.
    pub(crate) fn take(
        &mut self,
        core: &mut MultiConsumer,
        slot: Slot,
        positions: Option<&[Position]>,
    ) -> Vec<Position> {
        let mut taken = positions.map_or_else(|| self.parts.keys().copied().collect(), <[Position]>::to_vec);
        taken.retain(|position| self.release(core, *position, |part| part.slot == slot));
        taken
    }

    pub(crate) fn reset(&mut self, core: &mut MultiConsumer) {
        for part in std::mem::take(self).parts.into_values().flatten() {
            core.release(part.slot, part.unacked);
        }
    }
}
