//! The transactions of a namespace as a state machine. The first decision is final. No I/O.

use super::record::{Header, Sequence, checker};
use super::requests::Due;
use crate::wire::{Code, Status};
use geminga_common::ids::Position;
use std::collections::{HashMap, HashSet, VecDeque};

const OPEN_MAX: usize = 100_000;
/// The number of ended transactions whose outcome is remembered, for repeated requests.
const ENDED_MAX: usize = 10_000;
const IDLE_PRODUCERS_MAX: usize = 1024;
const DUE_MAX: usize = 256;
/// A transaction is dropped this long after its first check was due.
const AGE_MS_MAX: u64 = 72 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum State {
    Undecided,
    /// The message may or may not be published yet.
    Committing(Sequence),
    Committed,
    RolledBack,
}

pub(super) struct Transaction {
    header: Header,
    /// Its entries. A repeated request can store a second copy.
    pub(super) positions: Vec<Position>,
    pub(super) state: State,
    pub(super) checks: u32,
    next_check_ms: u64,
    /// The brokers that have been given the current check.
    asked: Vec<u64>,
}

impl Transaction {
    fn is_open(&self) -> bool {
        matches!(self.state, State::Undecided | State::Committing(_))
    }
}

#[derive(Default)]
pub(super) struct Table {
    by_id: HashMap<u64, Transaction>,
    /// Oldest first.
    ended: VecDeque<u64>,
    /// The topic and next sequence of producers without a commit in progress. They are reused because a partition
    /// remembers only a limited number of producers.
    idle_producers: VecDeque<(String, Sequence)>,
}

pub(super) fn unknown() -> Status {
    Code::InvalidTransactionId.with("the transaction has ended or does not exist")
}

impl Table {
    pub(super) fn is_full(&self) -> bool {
        self.by_id.len() - self.ended.len() >= OPEN_MAX
    }

    /// Adds a stored entry. Returns `false` if its transaction is already decided.
    pub(super) fn insert(&mut self, header: Header, position: Position, state: State) -> bool {
        let id = header.id;
        let next_check_ms = header.first_check_ms;
        let new =
            Transaction { header, positions: Vec::new(), state, checks: 0, next_check_ms, asked: Vec::new() };
        let transaction = self.by_id.entry(id).or_insert(new);
        transaction.positions.push(position);
        transaction.state == State::Undecided
    }

    /// The transaction with the id of `key`, and with its topic if it has one.
    pub(super) fn get(&mut self, key: &Header) -> Result<&mut Transaction, Status> {
        self.by_id
            .get_mut(&key.id)
            .filter(|it| key.topic.is_empty() || it.header.topic == key.topic)
            .ok_or_else(unknown)
    }

    /// Decides to commit. Returns the message's sequence, or `None` if it is already published.
    pub(super) fn commit(&mut self, key: &Header, new: Sequence) -> Result<Option<Sequence>, Status> {
        match self.get(key)?.state {
            State::Undecided => {}
            State::Committing(sequence) => return Ok(Some(sequence)),
            State::Committed => return Ok(None),
            State::RolledBack => {
                return Err(Code::InvalidTransactionId.with("the transaction was rolled back"));
            }
        }
        let idle =
            self.idle_producers.iter().rposition(|it| it.1.partition == new.partition && it.0 == key.topic);
        let sequence = idle.and_then(|at| self.idle_producers.remove(at)).map_or(new, |it| it.1);
        self.get(key)?.state = State::Committing(sequence);
        Ok(Some(sequence))
    }

    /// Ends a commit whose entries are durably acknowledged. Returns `false` if it had already ended.
    pub(super) fn finish(&mut self, key: &Header, published: Sequence) -> bool {
        let Ok(State::Committing(sequence)) = self.get(key).map(|it| it.state) else { return false };
        if sequence == published && sequence.number < 1 << 30 {
            if self.idle_producers.len() >= IDLE_PRODUCERS_MAX {
                self.idle_producers.pop_front();
            }
            self.idle_producers
                .push_back((key.topic.clone(), Sequence { number: sequence.number + 1, ..sequence }));
        }
        self.end(key.id, State::Committed);
        true
    }

    /// Decides to roll back. Returns `false` if that was already decided.
    pub(super) fn roll_back(&mut self, key: &Header) -> Result<bool, Status> {
        match self.get(key)?.state {
            State::Undecided => self.end(key.id, State::RolledBack),
            State::RolledBack => return Ok(false),
            _ => return Err(Code::InvalidTransactionId.with("the transaction was committed")),
        }
        Ok(true)
    }

    /// Some of the open transactions of a topic.
    pub(super) fn list_open(&self, topic: &str) -> Vec<Due> {
        let open = self.by_id.values().filter(|it| it.is_open() && it.header.topic == topic);
        open.take(DUE_MAX).map(|it| Due { id: it.header.id, ..Due::default() }).collect()
    }

    /// Rolls back whatever was decided. Returns `false` if the transaction had already ended.
    pub(super) fn discard(&mut self, key: &Header) -> Result<bool, Status> {
        let is_open = self.get(key)?.is_open();
        if is_open {
            self.end(key.id, State::RolledBack);
        }
        Ok(is_open)
    }

    /// Removes an unfinished commit whose entry has expired, so that its outcome is unknown.
    pub(super) fn forget(&mut self, id: u64) {
        if self.by_id.get(&id).is_some_and(Transaction::is_open) {
            self.by_id.remove(&id);
        }
    }

    fn end(&mut self, id: u64, state: State) {
        self.by_id.entry(id).and_modify(|it| it.state = state);
        self.ended.push_back(id);
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.by_id.remove(&oldest);
        }
    }

    /// Ends the undecided transactions that are too old or whose last check was not answered. Returns their ids and entries.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<(u64, Vec<Position>)> {
        let is_expired = |it: &&Transaction| {
            let is_exhausted = it.checks >= it.header.max_checks && it.next_check_ms <= now_ms;
            let is_old = now_ms.saturating_sub(it.header.first_check_ms) > AGE_MS_MAX;
            it.state == State::Undecided && (is_exhausted || is_old)
        };
        let expired: Vec<_> =
            self.by_id.values().filter(is_expired).map(|it| (it.header.id, it.positions.clone())).collect();
        expired.iter().for_each(|(id, _)| self.end(*id, State::RolledBack));
        expired
    }

    /// Whether a transaction with this id is known to be decided.
    pub(super) fn is_decided(&self, id: u64) -> bool {
        self.by_id.get(&id).is_some_and(|it| it.state != State::Undecided)
    }

    /// The topics for which checks of these groups have begun or are due. It uses up no check.
    pub(super) fn list_topics(&self, groups: &[String], now_ms: u64) -> Vec<Due> {
        let groups: HashSet<_> = groups.iter().collect();
        let is_due = |it: &&Transaction| {
            it.is_open() && it.header.first_check_ms <= now_ms && groups.contains(&it.header.group)
        };
        let pairs: HashSet<_> =
            self.by_id.values().filter(is_due).map(|it| (&it.header.topic, &it.header.group)).collect();
        pairs
            .into_iter()
            .map(|(topic, group)| Due { topic: topic.clone(), group: group.clone(), ..Due::default() })
            .collect()
    }

    /// Gives each check once to every broker that has producers of the topic. Without producers, none is used up.
    pub(super) fn list_due(&mut self, topics: &[String], broker: u64, now_ms: u64) -> Vec<Due> {
        let topics: HashSet<_> = topics.iter().map(String::as_str).collect();
        let check = |it: &mut Transaction| {
            if it.next_check_ms <= now_ms {
                it.checks += 1;
                it.next_check_ms = now_ms + u64::from(it.header.interval_ms);
                it.asked.clear();
            }
            if it.checks == 0 || it.asked.contains(&broker) {
                return None;
            }
            it.asked.push(broker);
            let is_committed = it.state != State::Undecided;
            let Header { id, topic, group, .. } = it.header.clone();
            Some(Due { topic, id, check: it.checks, is_committed, group })
        };
        let open = self
            .by_id
            .values_mut()
            .filter(|it| it.is_open() && topics.contains(&*checker(&it.header.topic, &it.header.group)));
        open.filter_map(check).take(DUE_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{EntryId, LedgerId};

    fn prepare(table: &mut Table, id: u64) -> Header {
        let header = Header {
            id,
            first_check_ms: 10,
            interval_ms: 5,
            max_checks: 2,
            topic: "t".into(),
            group: String::new(),
        };
        table.insert(header.clone(), Position::new(LedgerId(1), EntryId(id)), State::Undecided);
        header
    }

    fn commit(table: &mut Table, key: &Header) -> Result<Option<Sequence>, Status> {
        table.commit(key, Sequence::first(0, key.id))
    }

    #[test]
    fn the_first_decision_is_final_and_may_be_repeated() {
        let table = &mut Table::default();
        let [kept, dropped] = [2, 4].map(|id| prepare(table, id));
        assert_eq!(commit(table, &Header { topic: "other".into(), ..kept.clone() }), Err(unknown()));
        let sequence = commit(table, &kept).unwrap().unwrap();
        assert_eq!(table.commit(&kept, Sequence::first(1, 8)), Ok(Some(sequence)));
        assert!(table.roll_back(&kept).is_err());
        assert!(table.finish(&kept, sequence) && !table.finish(&kept, sequence));
        assert_eq!(commit(table, &kept), Ok(None));
        assert_eq!([table.roll_back(&dropped), table.roll_back(&dropped)], [Ok(true), Ok(false)]);
        prepare(table, dropped.id);
        assert!(commit(table, &dropped).is_err());
    }

    #[test]
    fn a_producer_is_reused_only_after_its_commit_has_finished() {
        let table = &mut Table::default();
        let [a, b, c] = [2, 4, 6].map(|id| prepare(table, id));
        let [first, second] = [&a, &b].map(|key| commit(table, key).unwrap().unwrap());
        assert_ne!(first.producer, second.producer);
        table.finish(&a, first);
        assert_eq!(commit(table, &c), Ok(Some(Sequence { number: 1, ..first })));
    }

    #[test]
    fn each_broker_gets_each_check_and_only_undecided_transactions_run_out() {
        let table = &mut Table::default();
        let [undecided, committing] = [2, 4].map(|id| prepare(table, id));
        commit(table, &committing).unwrap();
        assert!(table.list_due(&["other".into()], 1, 100).is_empty() && table.expire(100).is_empty());
        let polls = [(1, 9), (1, 10), (1, 11), (2, 11), (2, 15)];
        assert_eq!(
            polls.map(|(broker, ms)| table.list_due(&["t".into()], broker, ms).len()),
            [0, 2, 0, 2, 2]
        );
        assert_eq!([19, 20].map(|ms| table.expire(ms).len()), [0, 1]);
        assert!(commit(table, &undecided).is_err());
        assert!(table.list_due(&["t".into()], 1, 20)[0].is_committed);
        assert!(table.expire(2 * AGE_MS_MAX).is_empty());
    }

    #[test]
    fn old_outcomes_are_forgotten() {
        let table = &mut Table::default();
        for id in 0..=ENDED_MAX as u64 {
            let key = prepare(table, id);
            table.roll_back(&key).unwrap();
        }
        assert_eq!(table.by_id.len(), ENDED_MAX);
    }
}
