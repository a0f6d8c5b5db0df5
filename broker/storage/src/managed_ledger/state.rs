//! The pure part of a managed ledger: the chain of ledgers, position arithmetic, message indexes, and the
//! decisions to roll over and to trim. It has no I/O and no locks, and takes the time as an argument.
//!
//! Invariants: ledger ids increase along the chain, and the open ledger comes last. Message indexes increase
//! across segments (closed ledgers), and only a mirror leaves gaps. A segment is never empty, because an empty ledger is deleted; position
//! arithmetic relies on this.
//!
//! Older ledgers may be missing from memory. In such a gap, every ledger id counts as a ledger of unknown length, so
//! that no position skips an entry. Estimates there err towards keeping messages.
//!
//! A [`Change`] is applied twice: to a copy of the state, to encode the record to commit, and to the live
//! state once the commit is confirmed. The copy cannot replace the live state, because appends continue in
//! between.

mod trimming;

use super::config::Config;
use super::history::{LayoutChange, LedgerList, Wanted};
pub use super::segment::{Segment, Start, Totals};
use super::side::{ObjectChange, SideLedger, SideObject};
use crate::span::Span;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::rpc::LastEntry;
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, Position, TopicId};
use geminga_offload::state::OffloadState;
use std::collections::BTreeMap;
use std::time::Duration;

/// The largest backward step of the wall clock that counts as jitter. Timestamps then stand still, so that
/// they stay sorted for searches. After a larger step, the earlier time is assumed to have been wrong and the
/// new time is used.
const CLOCK_JITTER_MS: u64 = 60_000;

/// The largest difference between a producer's clock and ours at which its publish time is still used.
const SKEW_MS: u64 = 30_000;

/// The open ledger at the end of the chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenTail {
    /// The open ledger's id.
    pub id: LedgerId,
    /// The topic-wide index of the open ledger's first message.
    pub first_index: MessageIndex,
    /// When the ledger was created, in ms since 1970.
    pub created_ms: u64,
    /// When the ledger was created, on the monotonic clock.
    pub created: Mono,
    /// Timestamp of the ledger's first entry in ms; `None` while the ledger is empty.
    pub first_publish_ms: Option<u64>,
    /// When the last entry was sent to bookies, on the monotonic clock.
    pub last_sent: Mono,
    /// The number of entries sent to this ledger's bookies, including the confirmed ones.
    pub sent: u64,
    /// Bytes of headers and payloads sent to this ledger's bookies.
    pub sent_bytes: u64,
    /// The number of this ledger's entries that are durable on the ack quorum.
    pub confirmed: u64,
    /// Bytes of headers and payloads that are durable on the ack quorum.
    pub confirmed_bytes: u64,
}

impl OpenTail {
    /// An open ledger without entries.
    #[must_use]
    pub fn new(id: LedgerId, first_index: MessageIndex, created_ms: u64, now: Mono) -> Self {
        Self {
            id,
            first_index,
            created_ms,
            created: now,
            first_publish_ms: None,
            last_sent: now,
            sent: 0,
            sent_bytes: 0,
            confirmed: 0,
            confirmed_bytes: 0,
        }
    }
}

/// The changes that one metadata transaction makes to a topic's state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Change {
    /// Closes the open ledger with this final metadata, at this time (ms since 1970).
    pub close: Option<(ClosedLedger, u64)>,
    /// Opens this ledger.
    pub open: Option<OpenTail>,
    /// Removes this many of the oldest closed ledgers.
    pub trim: usize,
    /// Terminates the topic.
    pub terminate: bool,
    /// New properties of the topic.
    pub properties: Option<BTreeMap<String, String>>,
    /// The new topic epoch, with which Pulsar fences earlier exclusive producers.
    pub topic_epoch: Option<u64>,
    /// New offload states of closed ledgers.
    pub offload: Vec<(LedgerId, OffloadState)>,
    /// Adds this side ledger.
    pub side_added: Option<SideLedger>,
    /// Removes these side ledgers.
    pub side_removed: Vec<LedgerId>,
    /// Changes the side objects.
    pub side_objects: Option<Box<ObjectChange>>,
    /// Moves ledgers to pages or to the archive.
    pub layout: Option<LayoutChange>,
}

/// The content of the topic record, plus the progress of the open ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct State {
    /// The topic's own id.
    pub topic_id: TopicId,
    /// The bundle epoch of the broker that last wrote the topic record.
    pub writer_epoch: OwnerEpoch,
    /// The topic epoch, with which Pulsar fences exclusive producers; `None` before the first such producer.
    pub topic_epoch: Option<u64>,
    /// The topic takes no more entries.
    pub terminated: bool,
    /// Properties, as the admin API sets them.
    pub properties: BTreeMap<String, String>,
    /// When the topic was created, ms since 1970.
    pub created_ms: u64,
    /// The topic-wide index that the next message sent to bookies gets.
    pub next_index: MessageIndex,
    /// The position of the topic's last durable entry, even if it has been trimmed.
    pub last: Option<Position>,
    /// The position of an entry and its batch size, with 0 for an unbatched message. Only used while that
    /// entry is the last one.
    pub batch: Option<(Position, u32)>,
    /// The next ledger's sequence number within this topic.
    pub next_ordinal: u64,
    /// The timestamp that was given to the topic's newest entry, in ms since 1970.
    pub last_stamp_ms: u64,
    /// The topic's side ledgers, oldest first.
    pub side: Vec<SideLedger>,
    /// The copies of the topic's derived state in the object store.
    pub side_objects: Vec<SideObject>,
    /// Set for a restored topic. Its cursors may name ledgers up to this one, so new ledgers need higher ids.
    pub restored_through: Option<LedgerId>,
    /// When a metadata rollback last removed a ledger after one that stayed, in ms since 1970. Zero if none has.
    pub gap_ms: u64,
    /// The closed ledgers.
    pub list: LedgerList,
    open: Option<OpenTail>,
}

impl State {
    /// A topic without a ledger.
    #[must_use]
    pub fn new(topic_id: TopicId, properties: BTreeMap<String, String>, created_ms: u64) -> Self {
        Self {
            topic_id,
            writer_epoch: OwnerEpoch(0),
            topic_epoch: None,
            terminated: false,
            properties,
            created_ms,
            next_index: MessageIndex(0),
            last: None,
            batch: None,
            next_ordinal: 0,
            last_stamp_ms: 0,
            side: Vec::new(),
            side_objects: Vec::new(),
            restored_through: None,
            gap_ms: 0,
            list: LedgerList::default(),
            open: None,
        }
    }

    /// Sets the topic's ledger list from a stored record. Returns false if the ledger ids do not increase,
    /// which means that the record is corrupt.
    #[must_use]
    pub fn set_chain(&mut self, segments: Vec<Segment>, open: Option<OpenTail>) -> bool {
        self.set_list(LedgerList::of(segments), open)
    }

    pub(super) fn set_list(&mut self, list: LedgerList, open: Option<OpenTail>) -> bool {
        let segments = list.segments();
        let rising = segments.windows(2).all(|w| w[0].id() < w[1].id());
        let open_last = open.as_ref().is_none_or(|o| segments.last().is_none_or(|s| s.id() < o.id));
        self.list = list;
        self.open = open;
        rising && open_last
    }

    /// Copies the ensembles and repair ranges (entries that lack a copy) of the closed ledgers from a
    /// repaired version of this record. If the closed ledgers differ in any other way, changes nothing and
    /// returns false.
    #[must_use]
    pub fn adopt(&mut self, stored: &State) -> bool {
        let sizes = |state: &State| (state.list.count(), state.list.inline().len(), state.side.len());
        let same = sizes(self) == sizes(stored)
            && self.closed_ledgers().zip(stored.closed_ledgers()).all(|(a, b)| a.differs_only_by_repair(b));
        if same {
            self.side
                .iter_mut()
                .zip(&stored.side)
                .for_each(|(own, moved)| own.ledger.clone_from(&moved.ledger));
            for moved in stored.list.inline() {
                self.list.get_mut(moved.id()).into_iter().for_each(|own| own.set_repaired(moved.ledger()));
            }
            self.list.invalidate_pages();
        }
        same
    }

    /// The closed ledgers that the topic record itself lists, including side ledgers.
    pub fn closed_ledgers(&self) -> impl Iterator<Item = &ClosedLedger> {
        self.list.inline().iter().map(Segment::ledger).chain(self.side.iter().map(|side| &side.ledger))
    }

    /// Names the topic's pages. The id is not enough, because a rebuilt topic may share it with another.
    #[must_use]
    pub fn list_id(&self) -> (TopicId, u64) {
        (self.topic_id, self.created_ms)
    }

    /// Whether a ledger id lies in a gap of the list in memory.
    #[must_use]
    pub fn is_unlisted(&self, ledger: LedgerId) -> bool {
        self.list.gap(Wanted::Ledger(ledger)).is_some()
    }

    /// The closed ledgers that are in memory, oldest first. They include the first and the last.
    #[must_use]
    pub fn segments(&self) -> &[Segment] {
        self.list.segments()
    }

    /// The open ledger.
    #[must_use]
    pub fn open(&self) -> Option<&OpenTail> {
        self.open.as_ref()
    }

    /// Removes the open ledger without adding it to the list.
    pub fn forget_open(&mut self) {
        self.open = None;
    }

    /// The highest ledger id that the topic has used. A new ledger needs a higher one.
    #[must_use]
    pub fn highest_ledger(&self) -> Option<LedgerId> {
        let open = self.open.as_ref().map(|o| o.id);
        open.or(self.segments().last().map(Segment::id))
            .max(self.last.map(|p| p.ledger))
            .max(self.restored_through)
    }

    /// Applies a change of the topic record, such as a rollover or a trim, to this state.
    ///
    /// # Panics
    /// If the change opens a second ledger, or a ledger whose id is not above all earlier ones.
    pub fn apply(&mut self, change: &Change) {
        if let Some((closed, closed_ms)) = &change.close {
            self.close(closed.clone(), *closed_ms);
        }
        self.list.trim(change.trim);
        if let Some(open) = &change.open {
            assert!(self.open.is_none(), "one open ledger at most");
            assert!(Some(open.id) > self.highest_ledger(), "ledger ids of a topic must increase");
            self.open = Some(open.clone());
            self.next_ordinal += 1;
        }
        self.terminated |= change.terminate;
        if let Some(properties) = &change.properties {
            self.properties.clone_from(properties);
        }
        if change.topic_epoch.is_some() {
            self.topic_epoch = change.topic_epoch;
        }
        for (ledger, offload) in &change.offload {
            self.list.set_offload(*ledger, offload.clone());
        }
        change.layout.iter().for_each(|layout| self.list.change_layout(layout));
        self.side.retain(|side| !change.side_removed.contains(&side.ledger.id));
        change.side_objects.iter().for_each(|change| change.apply(&mut self.side_objects));
        self.side.extend(change.side_added.clone());
    }

    fn close(&mut self, closed: ClosedLedger, closed_ms: u64) {
        let Some(open) = self.open.take() else { return };
        assert_eq!(open.id, closed.id, "the open ledger is the one that closes");
        if let Some(last) = closed.last {
            self.last = Some(Position::new(closed.id, last));
        }
        let first_publish = open.first_publish_ms.unwrap_or(open.created_ms);
        if let Some(segment) = Segment::new(closed, open.first_index, first_publish, closed_ms) {
            self.list.push(segment);
        }
    }

    /// Continues the message index and the timestamps after the last entry that a former owner has stored.
    pub(super) fn continue_after(&mut self, last: &Header) {
        self.next_index = MessageIndex(last.first_index.0 + u64::from(last.messages));
        self.last_stamp_ms = self.last_stamp_ms.max(last.timestamp_ms);
    }

    /// Takes over the progress of a resumed ledger. It keeps its age, so that it closes in time however often it is resumed.
    pub(super) fn resume(&mut self, last: Option<LastEntry>, wall_ms: u64, now: Mono) {
        let Some(open) = &mut self.open else { return };
        open.created = now.saturating_sub(Duration::from_millis(wall_ms.saturating_sub(open.created_ms)));
        open.last_sent = now;
        let Some(last) = last else { return };
        open.sent = last.id.0 + 1;
        open.sent_bytes = last.ledger_bytes();
        open.confirmed = open.sent;
        open.confirmed_bytes = open.sent_bytes;
        open.first_publish_ms =
            Some(if last.id == EntryId(0) { last.header.timestamp_ms } else { open.created_ms });
        self.last = Some(Position::new(open.id, last.id));
        self.continue_after(&last.header);
    }

    // ---- appends ------------------------------------------------------------------------------------------

    /// Assigns an entry's timestamp: its publish time, adjusted so that timestamps do not decrease along the
    /// topic. A search for the publish time finds this entry or an earlier one, never a later one.
    pub fn stamp(&mut self, publish_ms: u64, wall_ms: u64) -> u64 {
        let at_ms = if publish_ms.abs_diff(wall_ms) <= SKEW_MS { publish_ms } else { wall_ms };
        // Two producers' clocks may be skewed in opposite directions, on top of our own clock's jitter.
        let tolerance_ms = CLOCK_JITTER_MS + 2 * SKEW_MS;
        let jitter = at_ms < self.last_stamp_ms && at_ms + tolerance_ms >= self.last_stamp_ms;
        self.last_stamp_ms = if jitter { self.last_stamp_ms } else { at_ms };
        self.last_stamp_ms
    }

    /// How many more entries the open ledger takes.
    #[must_use]
    pub fn room(&self, config: &Config) -> usize {
        let full = |o: &OpenTail| o.sent_bytes >= config.roll_bytes;
        match &self.open {
            Some(o) if !full(o) => config.roll_entries.max(1).saturating_sub(o.sent) as usize,
            _ => 0,
        }
    }

    /// Whether the open ledger is full or old. An empty one never rolls.
    #[must_use]
    pub fn roll_due(&self, config: &Config, now: Mono) -> bool {
        let Some(o) = &self.open else { return false };
        o.sent > 0 && (self.room(config) == 0 || now.saturating_sub(o.created) >= config.roll_age)
    }

    /// Whether the open ledger is three quarters full.
    #[must_use]
    pub fn roll_near(&self, config: &Config) -> bool {
        let near = |have: u64, limit: u64| have >= limit - limit / 4;
        let open = self.open.as_ref().filter(|o| o.sent > 0);
        open.is_some_and(|o| near(o.sent, config.roll_entries) || near(o.sent_bytes, config.roll_bytes))
    }

    /// Whether the open ledger has had no append for long enough to be closed.
    #[must_use]
    pub fn idle(&self, config: &Config, now: Mono) -> bool {
        self.open.as_ref().is_some_and(|o| now.saturating_sub(o.last_sent) >= config.idle_close)
    }

    /// Records that an entry was sent to the open ledger. Returns the index of its first message.
    ///
    /// # Panics
    /// Without an open ledger.
    pub fn sent(&mut self, messages: u32, bytes: u64, stamp_ms: u64, now: Mono) -> MessageIndex {
        let open = self.open.as_mut().expect("entries are sent to an open ledger only");
        open.sent += 1;
        open.sent_bytes += bytes;
        open.last_sent = now;
        open.first_publish_ms.get_or_insert(stamp_ms);
        let index = self.next_index;
        self.next_index = MessageIndex(index.0 + u64::from(messages));
        index
    }

    /// Records that the next entry of the open ledger is durable. Returns its position.
    ///
    /// # Panics
    /// When more is confirmed than was sent.
    pub fn confirmed(&mut self, bytes: u64) -> Position {
        let open = self.open.as_mut().expect("entries are confirmed by an open ledger only");
        assert!(open.confirmed < open.sent, "only what was sent is confirmed");
        let position = Position::new(open.id, EntryId(open.confirmed));
        open.confirmed += 1;
        open.confirmed_bytes += bytes;
        self.last = Some(position);
        position
    }

    // ---- positions ----------------------------------------------------------------------------------------

    /// The number of confirmed entries in a ledger; `None` if the ledger does not belong to the topic (any
    /// more).
    #[must_use]
    pub fn entries_of(&self, ledger: LedgerId) -> Option<u64> {
        if let Some(open) = self.open.as_ref().filter(|o| o.id == ledger) {
            return Some(open.confirmed);
        }
        self.segment(ledger).map(Segment::entries)
    }

    /// The first ledger with an id of at least `from` that holds confirmed entries, and how many.
    #[must_use]
    pub fn entries_from(&self, from: LedgerId) -> Option<(LedgerId, u64)> {
        if self.is_unlisted(from) {
            return Some((from, Span::UNKNOWN));
        }
        let at = self.segments().partition_point(|segment| segment.id() < from);
        let closed = self.segments().get(at).map(|segment| (segment.id(), segment.entries()));
        let open =
            || self.open.as_ref().filter(|o| o.id >= from && o.confirmed > 0).map(|o| (o.id, o.confirmed));
        closed.or_else(open)
    }

    /// Looks up one of the topic's closed ledgers by id.
    #[must_use]
    pub fn segment(&self, ledger: LedgerId) -> Option<&Segment> {
        self.list.get(ledger)
    }

    /// The open ledger, once it has a confirmed entry. No position may name it earlier: an empty ledger is
    /// forgotten when it closes, and the next owner may then open one with a lower id.
    fn open_with_entries(&self) -> Option<&OpenTail> {
        self.open.as_ref().filter(|open| open.confirmed > 0)
    }

    /// The position after the last confirmed entry. After a rollover, [`Self::clamp`] maps it to the new
    /// ledger.
    #[must_use]
    pub fn end(&self) -> Position {
        match (self.open_with_entries(), self.last) {
            (Some(open), _) => Position::new(open.id, EntryId(open.confirmed)),
            (None, Some(last)) => Position::new(last.ledger, last.entry.next()),
            (None, None) => Position::new(LedgerId(0), EntryId(0)),
        }
    }

    /// The first stored entry, or the end position if there is none.
    #[must_use]
    pub fn first(&self) -> Position {
        match self.segments().first() {
            Some(segment) => Position::new(segment.id(), EntryId(0)),
            None => self.open_with_entries().map_or_else(|| self.end(), |o| Position::new(o.id, EntryId(0))),
        }
    }

    /// The first stored entry at or after `p`, or the end position. Skips ledger boundaries and trimmed
    /// ledgers.
    #[must_use]
    pub fn clamp(&self, p: Position) -> Position {
        let at = self.segments().partition_point(|s| s.id() < p.ledger);
        match self.segments().get(at) {
            Some(_) if self.is_unlisted(p.ledger) => p,
            Some(s) if s.id() > p.ledger => Position::new(s.id(), EntryId(0)),
            Some(s) if p.entry <= s.last() => p,
            Some(_) if self.is_unlisted(p.ledger.next()) => Position::new(p.ledger.next(), EntryId(0)),
            Some(_) => match self.segments().get(at + 1) {
                Some(next) => Position::new(next.id(), EntryId(0)),
                None => self.clamp_open(LedgerId(0), p.entry),
            },
            None => self.clamp_open(p.ledger, p.entry),
        }
    }

    fn clamp_open(&self, ledger: LedgerId, entry: EntryId) -> Position {
        match self.open_with_entries() {
            Some(o) if ledger < o.id => Position::new(o.id, EntryId(0)),
            Some(o) if ledger == o.id && entry.0 < o.confirmed => Position::new(ledger, entry),
            _ => self.end(),
        }
    }

    /// The position after `p`.
    #[must_use]
    pub fn next(&self, p: Position) -> Position {
        self.clamp(Position::new(p.ledger, p.entry.next()))
    }

    /// The last stored entry before `p`, unless its ledger is not in memory.
    #[must_use]
    pub fn previous(&self, p: Position) -> Option<Position> {
        let within = |last: u64| p.entry.previous().map(|e| Position::new(p.ledger, e.min(EntryId(last))));
        if let Some(open) = &self.open {
            if p.ledger == open.id && p.entry.0 > 0 && open.confirmed > 0 {
                return within(open.confirmed - 1);
            }
            if p.ledger > open.id && open.confirmed > 0 {
                return Some(Position::new(open.id, EntryId(open.confirmed - 1)));
            }
        }
        if let Some(segment) = self.segment(p.ledger).filter(|_| p.entry.0 > 0) {
            return within(segment.last().0);
        }
        if self.is_unlisted(ledger_before(p)) {
            return None;
        }
        let before = self.segments().partition_point(|s| s.id() < p.ledger);
        before.checked_sub(1).map(|i| Position::new(self.segments()[i].id(), self.segments()[i].last()))
    }

    /// The entries and bytes before `p`. Within a ledger, bytes are estimated from the mean entry size.
    #[must_use]
    pub fn rank(&self, p: Position) -> (u64, u64) {
        let p = self.clamp(p);
        let at = self.segments().partition_point(|s| s.id() < p.ledger);
        let share = |bytes: u64, entries: u64| {
            (u128::from(bytes) * u128::from(p.entry.0) / u128::from(entries.max(1))) as u64
        };
        if let Some((before, after)) = self.list.gap(Wanted::Ledger(p.ledger)) {
            let is_at_start = p == Position::new(before.id().next(), EntryId(0));
            let bytes = if is_at_start { before.after().bytes } else { after.before.bytes };
            return self.since_start(Totals { bytes, ..before.after() });
        }
        if let Some(s) = self.segments().get(at).filter(|s| s.id() == p.ledger) {
            let (entries, bytes) = self.since_start(s.before);
            let into = p.entry.0.min(s.entries());
            return (entries + into, bytes + share(s.bytes(), s.entries()).min(s.bytes()));
        }
        let (entries, bytes) = self.totals_closed();
        match self.open.as_ref().filter(|o| o.id == p.ledger) {
            Some(o) => (entries + p.entry.0, bytes + share(o.confirmed_bytes, o.confirmed)),
            None => (entries, bytes),
        }
    }

    /// The index of the first message at `p`. Within a ledger, it is estimated from the mean batch size.
    #[must_use]
    pub fn index_rank(&self, p: Position) -> u64 {
        let p = self.clamp(p);
        let at = self.segments().partition_point(|s| s.id() < p.ledger);
        let open_first = self.open.as_ref().map(|o| o.first_index.0);
        let share = |from: u64, to: u64, entries: u64| {
            let messages = u128::from(to.saturating_sub(from));
            from + (messages * u128::from(p.entry.0.min(entries)) / u128::from(entries.max(1))) as u64
        };
        if let Some((before, _)) = self.list.gap(Wanted::Ledger(p.ledger)) {
            return before.first_index.0 + before.entries();
        }
        if let Some(s) = self.segments().get(at).filter(|s| s.id() == p.ledger) {
            let next =
                self.segments().get(at + 1).map(|n| (n.first_index.0, n.before.entries - s.before.entries));
            let (to, entries) = next.unwrap_or((open_first.unwrap_or(self.next_index.0), s.entries()));
            return share(s.first_index.0, to, entries);
        }
        match self.open.as_ref().filter(|o| o.id == p.ledger) {
            Some(o) => share(o.first_index.0, self.next_index.0, o.sent),
            None => self.next_index.0,
        }
    }

    fn totals_closed(&self) -> (u64, u64) {
        self.since_start(self.list.end())
    }

    fn since_start(&self, totals: Totals) -> (u64, u64) {
        let start = self.list.start();
        (totals.entries - start.entries, totals.bytes - start.bytes)
    }

    /// The entry that follows this many others, unless its ledger is not in memory.
    #[must_use]
    pub fn entry_after(&self, entries: u64) -> Option<Position> {
        let rank = self.list.start().entries.saturating_add(entries);
        let (ledger, before) =
            match self.segments().get(self.segments().partition_point(|s| s.after().entries <= rank)) {
                Some(segment) => (segment.id(), segment.before),
                None => (self.open.as_ref().filter(|_| entries < self.totals().0)?.id, self.list.end()),
            };
        Some(Position::new(ledger, EntryId(rank.checked_sub(before.entries)?)))
    }

    /// The total stored entries and bytes.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let (entries, bytes) = self.totals_closed();
        self.open.as_ref().map_or((entries, bytes), |o| (entries + o.confirmed, bytes + o.confirmed_bytes))
    }

    /// The bytes of all ledgers, including side ledgers.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.totals().1 + self.side.iter().map(|side| side.ledger.length).sum::<u64>()
    }

    /// The store of the newest offloaded ledger in memory, or else of the newest side object.
    #[must_use]
    pub fn latest_store(&self) -> Option<geminga_offload::StoreName> {
        let side = self.side_objects.iter().map(|it| &it.offload);
        let all = side.chain(self.segments().iter().map(|it| &it.offload));
        all.rev().find_map(OffloadState::object).map(|object| object.store)
    }

    /// The bytes of the ledgers that have a verified copy in the object store.
    #[must_use]
    pub fn offloaded_bytes(&self) -> u64 {
        self.list.layout().offloaded_bytes
    }

    /// The ledgers to search, with their entry counts: the last ledger whose first entry satisfies `before`,
    /// and the ledger after it. `before` gets the first entry's timestamp and index, and must be true for a
    /// prefix of the chain. Empty ledgers are omitted.
    #[must_use]
    pub fn search_span(&self, before: impl Fn(u64, MessageIndex) -> bool) -> Vec<(LedgerId, u64)> {
        let open = self.open_with_entries();
        let mut spans: Vec<(LedgerId, u64)> = Vec::with_capacity(2);
        let k = self.segments().partition_point(|s| before(s.first_publish_ms, s.first_index));
        let from = k.saturating_sub(1);
        let open_before = k == self.segments().len()
            && open.is_some_and(|o| before(o.first_publish_ms.unwrap_or(o.created_ms), o.first_index));
        if !open_before {
            spans.extend(self.segments()[from..].iter().take(2).map(|s| (s.id(), s.entries())));
        }
        if spans.len() < 2 {
            spans.extend(open.map(|o| (o.id, o.confirmed)));
        }
        spans
    }
}

/// The highest ledger id that an entry before `p` can have.
pub(super) fn ledger_before(p: Position) -> LedgerId {
    LedgerId(p.ledger.0.saturating_sub(u64::from(p.entry.0 == 0)))
}
