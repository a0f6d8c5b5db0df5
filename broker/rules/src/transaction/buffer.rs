//! The transactions that use one topic, as a state machine. `R` is the driver's token for answering a request.
//!
//! - A transaction may write only after its enrolment is durable. The enrolment has a position at or before its
//!   first entry, so after a crash readers stop there without any read of the log.
//! - Deleting the enrolment ends the transaction. Its aborted entries, or its committed acknowledgements, are
//!   stored first.

use super::aborted::Aborted;
use super::messages::{
    Answer, BufferCounts, BufferRequest, OpenTransaction, Outcome, Output, Response, TransactionError,
};
use super::pending_acks::{Claims, Cursor, PendingAcks};
use super::producer::ProducerTransaction;
use super::recorded::UNDONE;
use crate::injected_bugs::{InjectedBug, active};
use geminga_broker_storage::cursor::transactions::{Key, Value};
use geminga_broker_storage::cursor::{AckState, Batch, Holes};
use geminga_common::ids::{LedgerId, Position, TransactionId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// How many ids of aborted transactions a topic keeps for its stats.
const ABORTED_IDS_MAX: usize = 1000;

/// Work that a buffer leaves to its topic.
pub enum Effect<R> {
    /// Answers a request.
    Reply(R, Answer),
    /// Call [`Buffer::enrolment_stored`].
    EnrolmentStored(TransactionId, u64),
    /// Find the entries of transactions in this range of the log, then call [`Buffer::scanned`].
    Scan(Range<Position>),
    /// On commit, apply these acknowledgements and queue their write. On abort, redeliver their messages.
    Acks(Cursor, Claims, Outcome),
    /// These entries will never be delivered.
    Aborted(Holes),
}

struct Open<R> {
    info: OpenTransaction,
    /// Distinguishes this enrolment from an earlier one of the same transaction.
    incarnation: u64,
    writes_from: Option<Position>,
    may_write: bool,
    entries: Holes,
    /// It may have written before the topic was loaded, and `entries` lacks those entries.
    needs_scan: bool,
    /// Groups of sends whose results are not known yet.
    writing: usize,
    /// The index and cursor of each acknowledgement request.
    acks: Vec<(u64, Cursor)>,
    decision: Option<Outcome>,
    waiting: Vec<R>,
}

/// The transactions of one topic. `R` is the type of a reply.
pub struct Buffer<R> {
    open: BTreeMap<TransactionId, Open<R>>,
    /// The position at which each transaction stops readers.
    holds: BTreeSet<(Position, TransactionId)>,
    aborted: Aborted,
    aborted_ids: VecDeque<TransactionId>,
    pending_acks: BTreeMap<Cursor, PendingAcks>,
    /// The end of the log when the topic was loaded, until a scan has started.
    unscanned_end: Option<Position>,
    incarnations: u64,
    counts: BufferCounts,
    /// The topic applies and clears this.
    pub output: Output<Effect<R>>,
}

impl<R> Buffer<R> {
    /// Continues from the stored values, which must be in key order. `end` is the end of the log.
    pub fn recover(stored: Vec<(Key, Value)>, end: Position) -> Self {
        let mut this = Self {
            open: BTreeMap::new(),
            holds: BTreeSet::new(),
            aborted: Aborted::default(),
            pending_acks: BTreeMap::new(),
            unscanned_end: Some(end),
            incarnations: 0,
            aborted_ids: VecDeque::new(),
            counts: BufferCounts::default(),
            output: Output::default(),
        };
        for record in stored {
            match record {
                (Key::Enrolment(id), Value::Enrolment { owner, enrolled_ms, writes_from }) => {
                    let open = this.insert(id, owner, enrolled_ms);
                    let first = writes_from.filter(|from| *from < end);
                    open.writes_from = writes_from;
                    open.may_write = writes_from.is_some();
                    open.needs_scan = first.is_some();
                    open.needs_scan &= !active(InjectedBug::AbortWithoutScan);
                    open.info.first = first;
                    this.holds.extend(first.map(|first| (first, id)));
                }
                (Key::PendingAck(id, index, cursor), Value::PendingAck { is_cumulative, entries }) => {
                    this.insert_acks(id, (index, Cursor::Durable(cursor)), is_cumulative, entries);
                }
                (_, Value::Aborted(entries)) => this.aborted.entries.merge(&entries),
                _ => {}
            }
        }
        let undone: Vec<_> = this.open().filter(|it| it.owner == UNDONE).map(|it| it.id).collect();
        undone.into_iter().for_each(|id| this.end(id, Outcome::Abort));
        this
    }

    fn insert(&mut self, id: TransactionId, owner: String, enrolled_ms: u64) -> &mut Open<R> {
        self.incarnations += 1;
        self.open.entry(id).or_insert(Open {
            info: OpenTransaction { id, owner, enrolled_ms, first: None },
            incarnation: self.incarnations,
            writes_from: None,
            may_write: false,
            entries: Holes::default(),
            needs_scan: false,
            writing: 0,
            acks: Vec::new(),
            decision: None,
            waiting: Vec::new(),
        })
    }

    /// `end` is the end of the log.
    pub fn handle(&mut self, request: BufferRequest, reply: R, end: Position, now_ms: u64) {
        match request {
            BufferRequest::Enrol { id, owner, writes } => {
                if let Err(error) = self.replace_earlier(id) {
                    return self.output.now.push(Effect::Reply(reply, Err(error)));
                }
                let open = self.insert(id, owner.clone(), now_ms);
                open.writes_from = open.writes_from.or(writes.then_some(end));
                let value = Value::Enrolment {
                    owner,
                    enrolled_ms: open.info.enrolled_ms,
                    writes_from: open.writes_from,
                };
                let stored = writes.then_some(Effect::EnrolmentStored(id, open.incarnation));
                self.output.changes.push((Key::Enrolment(id), Some(value)));
                self.output.when_durable.extend(stored);
            }
            BufferRequest::End(id, outcome) => {
                if let Some(open) = self.open.get_mut(&id) {
                    open.waiting.push(reply);
                    return self.end(id, outcome);
                }
                // A replaced owner of the topic does not know newer transactions. Its log is fenced, so a write
                // stops it from confirming them.
                self.output.changes.push((Key::Enrolment(id), None));
            }
        }
        self.output.when_durable.push(Effect::Reply(reply, Ok(Response::Done)));
    }

    /// Keeps a producer to one transaction. It starts the next only after all topics have ended the last, so the
    /// earlier of two was enrolled by a delayed request.
    fn replace_earlier(&mut self, id: TransactionId) -> Result<(), TransactionError> {
        match ProducerTransaction::of(id).and_then(|it| self.of_producer(it.producer)).map(|open| open.id) {
            Some(other) if other > id => Err(TransactionError::NotFound(id)),
            Some(other) if other < id => {
                self.end(other, Outcome::Abort);
                Err(TransactionError::Unavailable(format!("transaction {other} is still being aborted")))
            }
            _ => Ok(()),
        }
    }

    /// The open transaction of an idempotent producer.
    pub fn of_producer(&self, producer: u64) -> Option<&OpenTransaction> {
        let lowest = ProducerTransaction::any_of(producer);
        let (id, open) = self.open.range(lowest..).next()?;
        (id.coordinator == lowest.coordinator).then_some(&open.info)
    }

    /// Reports that an enrolment is durable.
    pub fn enrolment_stored(&mut self, id: TransactionId, incarnation: u64) {
        if let Some(open) = self.open.get_mut(&id).filter(|open| open.incarnation == incarnation) {
            open.may_write = true;
        }
    }

    fn find(&self, id: TransactionId, owner: &str) -> Result<&Open<R>, TransactionError> {
        let open = self
            .open
            .get(&id)
            .filter(|open| open.info.owner == owner)
            .ok_or(TransactionError::NotFound(id))?;
        open.decision.map_or(Ok(open), |decision| Err(TransactionError::Decided(id, decision)))
    }

    /// Fails unless `owner` may publish in this transaction.
    pub fn check_write(&self, id: TransactionId, owner: &str) -> Result<(), TransactionError> {
        self.find(id, owner)?.may_write.then_some(()).ok_or(TransactionError::NotFound(id))
    }

    /// Records that entries which have passed [`Self::check_write`] are going to be appended at or after `end`.
    pub fn write_started(&mut self, id: TransactionId, end: Position) {
        let Some(open) = self.open.get_mut(&id) else { return };
        open.writing += 1;
        self.holds.insert((*open.info.first.get_or_insert(end), id));
    }

    /// Records that `count` entries of a transaction are durable from `first` on.
    pub fn written(&mut self, id: TransactionId, first: Position, count: u64) {
        let Some(open) = self.open.get_mut(&id) else { return };
        if open.entries.is_empty()
            && !open.needs_scan
            && let Some(estimate) = open.info.first.replace(first)
        {
            self.holds.remove(&(estimate, id));
            self.holds.insert((first, id));
        }
        open.entries.insert_range(first.ledger, first.entry.0..first.entry.0 + count);
    }

    /// Records that each entry of a started write was passed to [`Self::written`], or is certainly not stored.
    pub fn write_finished(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.writing -= 1;
            self.finish(id);
        }
    }

    /// Records acknowledgements of a transaction, all or none. `acks` is the state of their subscription.
    pub fn acknowledge(
        &mut self,
        id: TransactionId,
        owner: &str,
        cursor: Cursor,
        acks: &AckState,
        is_cumulative: bool,
        entries: Vec<(Position, Batch)>,
    ) -> Result<(), TransactionError> {
        let index = self.find(id, owner)?.acks.last().map_or(0, |(index, _)| index + 1);
        let none = PendingAcks::default();
        let pending = self.pending_acks.get(&cursor).unwrap_or(&none);
        if let Some((position, _)) =
            entries.iter().find(|entry| !pending.allows(id, is_cumulative, entry, acks))
        {
            return Err(TransactionError::Conflict(*position));
        }
        if !entries.is_empty() {
            if let Cursor::Durable(cursor) = cursor {
                let value = Value::PendingAck { is_cumulative, entries: entries.clone() };
                self.output.changes.push((Key::PendingAck(id, index, cursor), Some(value)));
            }
            self.insert_acks(id, (index, cursor), is_cumulative, entries);
        }
        Ok(())
    }

    fn insert_acks(
        &mut self,
        id: TransactionId,
        key: (u64, Cursor),
        is_cumulative: bool,
        entries: Vec<(Position, Batch)>,
    ) {
        let Some(open) = self.open.get_mut(&id) else { return };
        open.acks.push(key);
        let pending = self.pending_acks.entry(key.1).or_default();
        entries.into_iter().for_each(|entry| pending.insert(id, is_cumulative, entry));
    }

    /// Applies a decision, as soon as all entries of the transaction are known.
    pub fn end(&mut self, id: TransactionId, outcome: Outcome) {
        let Some(open) = self.open.get_mut(&id) else { return };
        if *open.decision.get_or_insert(outcome) == Outcome::Abort
            && open.needs_scan
            && let Some((from, end)) = self.first_open().zip(self.unscanned_end.take())
        {
            self.output.now.push(Effect::Scan(from..end));
        }
        self.finish(id);
    }

    /// Takes the entries that a scan has found for each transaction.
    pub fn scanned(&mut self, found: &BTreeMap<TransactionId, Holes>) {
        let recovered: Vec<_> =
            self.open.iter().filter(|(_, open)| open.needs_scan).map(|(id, _)| *id).collect();
        for id in recovered {
            let Some(open) = self.open.get_mut(&id) else { continue };
            found.get(&id).into_iter().for_each(|entries| open.entries.merge(entries));
            // A late enrolment of a committed transaction is aborted, which must not hide its earlier entries.
            open.writes_from.into_iter().for_each(|from| open.entries.remove_below(from));
            open.needs_scan = false;
            self.finish(id);
        }
    }

    fn finish(&mut self, id: TransactionId) {
        let ready = |open: &Open<R>| {
            open.decision.filter(|it| open.writing == 0 && (*it == Outcome::Commit || !open.needs_scan))
        };
        let Some(outcome) = self.open.get(&id).and_then(ready) else { return };
        let Some(open) = self.open.remove(&id) else { return };
        if let Some(first) = open.info.first {
            self.holds.remove(&(first, id));
            if outcome == Outcome::Commit {
                self.counts.committed += 1;
            } else {
                self.counts.aborted += 1;
                self.aborted_ids.truncate(ABORTED_IDS_MAX - 1);
                self.aborted_ids.push_front(id);
                self.aborted.add(&open.entries, &mut self.output.changes);
                self.output.now.push(Effect::Aborted(open.entries));
            }
        }
        for (index, cursor) in open.acks {
            if let Cursor::Durable(cursor) = cursor {
                self.output.changes.push((Key::PendingAck(id, index, cursor), None));
            }
            let Some(pending) = self.pending_acks.get_mut(&cursor) else { continue };
            self.output.now.extend(pending.remove(id).map(|claims| Effect::Acks(cursor, claims, outcome)));
            if pending.by_transaction.is_empty() {
                self.pending_acks.remove(&cursor);
            }
        }
        self.output.changes.push((Key::Enrolment(id), None));
        self.output
            .when_durable
            .extend(open.waiting.into_iter().map(|reply| Effect::Reply(reply, Ok(Response::Done))));
    }

    /// Hides one entry like those of an aborted transaction, and answers when that is durable.
    pub fn hide(&mut self, position: Position, reply: R) {
        let mut entries = Holes::default();
        entries.insert_range(position.ledger, position.entry.0..position.entry.0 + 1);
        self.aborted.add(&entries, &mut self.output.changes);
        self.output.when_durable.push(Effect::Reply(reply, Ok(Response::Done)));
    }

    /// Forgets the aborted entries in ledgers before `first`.
    pub fn trim(&mut self, first: LedgerId) {
        self.aborted.trim(first, &mut self.output.changes);
    }

    /// The position at which readers must stop, if a transaction is open.
    pub fn first_open(&self) -> Option<Position> {
        self.holds.first().map(|(position, _)| *position)
    }

    /// The transaction at [`Self::first_open`].
    pub fn blocking(&self) -> Option<&OpenTransaction> {
        self.get(self.holds.first()?.1)
    }

    /// A position at or before the first entry of an open transaction, if it may have written any.
    pub fn writes_from(&self, id: TransactionId) -> Option<Position> {
        self.open.get(&id)?.writes_from
    }

    /// Whether readers of committed messages skip an entry.
    pub fn hides(&self, position: Position) -> bool {
        self.aborted.hides(position)
    }

    /// The aborted entries.
    pub fn aborted(&self) -> &Holes {
        &self.aborted.entries
    }

    /// Whether the buffer remembers that a transaction was aborted.
    pub fn was_recently_aborted(&self, id: TransactionId) -> bool {
        self.aborted_ids.contains(&id)
    }

    /// A subscription's acknowledgements in open transactions.
    pub fn pending_acks(&self, cursor: Cursor) -> Option<&PendingAcks> {
        self.pending_acks.get(&cursor)
    }

    /// An open transaction.
    pub fn get(&self, id: TransactionId) -> Option<&OpenTransaction> {
        self.open.get(&id).map(|open| &open.info)
    }

    /// All open transactions.
    pub fn open(&self) -> impl ExactSizeIterator<Item = &OpenTransaction> {
        self.open.values().map(|open| &open.info)
    }

    /// The counts for stats.
    pub fn counts(&self) -> BufferCounts {
        BufferCounts { open: self.holds.len() as u64, ..self.counts }
    }
}
