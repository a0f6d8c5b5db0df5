//! The attempts and deadlines of a subscription's messages, as attachments of its cursor.
//!
//! Each attachment is the version byte 1, then varints. Page `n` has the records of 256 indexes from `256 * n` on:
//!
//! | Varints | Field of a record |
//! |---|---|
//! | 1 | index within the page |
//! | 4 | ledger id, entry id, index within the entry, messages in the entry |
//! | 1 | attempts |
//! | 1 | state: 0 ready, 1 held, 2 deferred; to be dead-lettered as 3 rejected, 4 expired, 5 overflow, 6 delivery limit |
//! | 1 | the deadline or the time of the retry, in milliseconds since 1970; 0 for none |
//!
//! Page 2^64 - 1 has the *horizon*: a message at or above this index was never delivered, unless it has a record.
//! From cluster level 8 on, a closed queue puts its counts before the horizon:
//!
//! | Varints | Field |
//! |---|---|
//! | 2 | the index after the log's last message, and the unacknowledged entries; the counts hold only with these |
//! | 3 | ready messages, deferred messages, and the time at which they next change |
//! | 3 | the queue's time to live, and its limits on length and bytes |

use super::places::is_acked;
use bytes::Bytes;
use geminga_broker_queue::{ClosedCounts, DeathReason, NEVER, PAGE_INDEXES, Record, State};
use geminga_broker_rules::Reply;
use geminga_broker_rules::stored_message::Place;
use geminga_broker_storage::cursor::{AckState, AttachmentKey, Attachments, CursorId};
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::encoding::{decode_varint, encode_varint};
use std::collections::{BTreeMap, BTreeSet};

/// The last page, so that a lower horizon is written after the records that justify it.
const HORIZON: u64 = u64::MAX;
const REASONS: [DeathReason; 4] =
    [DeathReason::Rejected, DeathReason::Expired, DeathReason::Overflow, DeathReason::DeliveryLimit];

/// A message's index, place and record.
type Row = (u64, Place, Record);

/// What identifies the contents of a queue that is not running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) end_index: u64,
    pub(crate) unacked_entries: u64,
}

/// The counts with which the queue of a cursor has closed, unless its contents have changed since.
pub(crate) fn closed_counts(
    cursor: CursorId,
    attachments: &Attachments,
    contents: Contents,
) -> Option<ClosedCounts> {
    let numbers = decode(attachments.get(&AttachmentKey::Attempts(cursor, HORIZON))?);
    let [end_index, unacked_entries, ready, deferred, until_ms, ttl_ms, length, bytes, _horizon] =
        numbers[..]
    else {
        return None;
    };
    let counts = ClosedCounts { ready, deferred, until_ms, limits: [ttl_ms, length, bytes] };
    (contents == Contents { end_index, unacked_entries }).then_some(counts)
}

#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) pages: BTreeMap<u64, Bytes>,
    pub(crate) unwritten: BTreeSet<u64>,
    pub(crate) is_stored: bool,
    /// Answered when the next write is durable.
    pub(crate) receipts: Vec<Reply<()>>,
    /// The writes in progress.
    pub(crate) writes: u32,
    /// The horizon that a crash cannot lower.
    pub(crate) safe_horizon: u64,
}

fn encode(numbers: impl IntoIterator<Item = u64>) -> Option<Bytes> {
    let mut bytes = vec![1];
    numbers.into_iter().for_each(|number| encode_varint(number, &mut bytes));
    (bytes.len() > 1).then(|| bytes.into())
}

fn decode(page: &[u8]) -> Vec<u64> {
    let mut rest = page.strip_prefix(&[1]).unwrap_or_default();
    std::iter::from_fn(|| decode_varint(&mut rest).ok()).collect()
}

fn to_numbers((index, Place { position, nth, batch_size }, Record { attempts, state }): Row) -> [u64; 8] {
    let (state, time) = match state {
        State::Ready => (0, 0),
        State::Held(at) => (1, if at == NEVER { 0 } else { at }),
        State::Deferred(at) => (2, at),
        State::Dying(reason) => (3 + REASONS.iter().take_while(|it| **it != reason).count() as u64, 0),
    };
    let [nth, batch_size, attempts] = [nth, batch_size, attempts].map(u64::from);
    [index % PAGE_INDEXES, position.ledger.0, position.entry.0, nth, batch_size, attempts, state, time]
}

fn from_numbers(
    page: u64,
    [offset, ledger, entry, nth, size, attempts, state, time]: [u64; 8],
) -> Option<Row> {
    let state = match state {
        0 => State::Ready,
        1 => State::Held(if time == 0 { NEVER } else { time }),
        2 => State::Deferred(time),
        _ => State::Dying(*REASONS.get(state as usize - 3)?),
    };
    let index = page.checked_mul(PAGE_INDEXES)?.checked_add(offset)?;
    let position = Position::new(LedgerId(ledger), EntryId(entry));
    let place = Place { position, nth: nth as u32, batch_size: size.try_into().ok()? };
    let record = Record { attempts: attempts.try_into().ok()?, state };
    (nth < size && nth <= index && attempts > 0).then_some((index, place, record))
}

impl Journal {
    pub(crate) fn load(cursor: CursorId, attachments: &Attachments) -> Self {
        let stored =
            attachments.range(AttachmentKey::Attempts(cursor, 0)..=AttachmentKey::Attempts(cursor, HORIZON));
        let page = |(key, bytes): (&AttachmentKey, &Bytes)| match key {
            AttachmentKey::Attempts(_, page) => Some((*page, bytes.clone())),
            _ => None,
        };
        let this = Self { pages: stored.filter_map(page).collect(), ..Self::default() };
        Self { is_stored: !this.pages.is_empty(), safe_horizon: this.horizon().unwrap_or(0), ..this }
    }

    /// Forgets everything after a seek, which also deletes the attachments.
    pub(crate) fn reset(&mut self) {
        *self = Self { writes: self.writes, ..Self::default() };
    }

    pub(crate) fn page_numbers(&self) -> impl Iterator<Item = u64> {
        self.pages.range(..HORIZON).map(|(page, _)| *page)
    }

    /// The records of unacknowledged messages.
    pub(crate) fn rows(&self, acks: &AckState) -> Vec<Row> {
        let mut rows = Vec::new();
        for (page, bytes) in self.pages.range(..HORIZON) {
            rows.extend(
                decode(bytes).as_chunks().0.iter().filter_map(|numbers| from_numbers(*page, *numbers)),
            );
        }
        rows.retain(|(_, place, _)| !is_acked(acks, place.position, place.nth.into()));
        rows
    }

    pub(crate) fn set_rows(&mut self, page: u64, rows: impl Iterator<Item = Row>) {
        self.set(page, encode(rows.flat_map(to_numbers)));
    }

    pub(crate) fn horizon(&self) -> Option<u64> {
        decode(self.pages.get(&HORIZON)?).pop()
    }

    pub(crate) fn set_horizon(&mut self, index: u64) {
        self.safe_horizon = self.safe_horizon.min(index);
        self.set(HORIZON, encode([index]));
    }

    /// The next [`Self::set_horizon`] deletes them.
    pub(crate) fn set_counts(&mut self, contents: Contents, counts: ClosedCounts) {
        let first =
            [contents.end_index, contents.unacked_entries, counts.ready, counts.deferred, counts.until_ms];
        if let Some(horizon) = self.horizon() {
            self.set(HORIZON, encode(first.into_iter().chain(counts.limits).chain([horizon])));
        }
    }

    fn set(&mut self, page: u64, bytes: Option<Bytes>) {
        if self.pages.get(&page) != bytes.as_ref() {
            self.unwritten.insert(page);
            self.pages.remove(&page);
            self.pages.extend(bytes.map(|bytes| (page, bytes)));
        }
    }

    pub(crate) fn has_changed(&self) -> bool {
        !self.unwritten.is_empty() || !self.receipts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_storage::cursor::Acked;
    use geminga_common::rng::Rng;

    fn rows_of(page: u64, bytes: &[u8]) -> Vec<Row> {
        let attachments =
            [(AttachmentKey::Attempts(CursorId(1), page), Bytes::copy_from_slice(bytes))].into();
        Journal::load(CursorId(1), &attachments)
            .rows(&AckState::new(Acked::below(Position::new(LedgerId(0), EntryId(0)))))
    }

    #[test]
    fn the_format_is_stable() {
        let place = Place { position: Position::new(LedgerId(7), EntryId(8)), nth: 1, batch_size: 3 };
        let states = [
            (State::Ready, 0, 0),
            (State::Held(NEVER), 1, 0),
            (State::Held(9), 1, 9),
            (State::Deferred(9), 2, 9),
        ];
        let mut journal = Journal::default();
        for (state, code, time) in
            states.into_iter().chain((3..).zip(REASONS).map(|(code, it)| (State::Dying(it), code, 0)))
        {
            let row = (517, place, Record { attempts: 4, state });
            let bytes = [1, 5, 7, 8, 1, 3, 4, code, time];
            journal.set_rows(2, [row].into_iter());
            assert_eq!((&journal.pages[&2][..], rows_of(2, &bytes)), (&bytes[..], vec![row]));
        }
        journal.set_horizon(300);
        assert_eq!((&journal.pages[&u64::MAX][..], journal.horizon()), (&[1, 172, 2][..], Some(300)));
    }

    #[test]
    fn counts_precede_the_horizon_and_hold_only_for_the_same_contents() {
        let contents = Contents { end_index: 9, unacked_entries: 8 };
        let counts = ClosedCounts { ready: 7, deferred: 1, until_ms: 6, limits: [3, 4, 5] };
        let mut journal = Journal::default();
        journal.set_horizon(2);
        journal.set_counts(contents, counts);
        let page = journal.pages[&HORIZON].clone();
        assert_eq!((&page[..], journal.horizon()), (&[1, 9, 8, 7, 1, 6, 3, 4, 5, 2][..], Some(2)));
        let attachments = [(AttachmentKey::Attempts(CursorId(1), HORIZON), page)].into();
        assert_eq!(closed_counts(CursorId(1), &attachments, contents), Some(counts));
        for changed in [Contents { end_index: 10, ..contents }, Contents { unacked_entries: 0, ..contents }] {
            assert_eq!(closed_counts(CursorId(1), &attachments, changed), None);
        }
    }

    #[test]
    fn random_pages_give_only_valid_rows() {
        let mut rng = Rng::seeded(1);
        for _ in 0..10_000 {
            let page = encode(
                (0..rng.below(20) + 1).map(|_| rng.next_u64() >> [0, 62, 62, 62][rng.below(4) as usize]),
            )
            .unwrap();
            for (index, place, record) in rows_of(rng.below(2), &page) {
                assert!(place.nth < place.batch_size && u64::from(place.nth) <= index && record.attempts > 0);
            }
        }
    }
}
