//! A transaction coordinator, as a state machine. `R` is the driver's token for answering a request.
//!
//! - A participant is durable before its topic is enrolled, and a decision before any topic learns it.
//! - A transaction is forgotten only after all of its topics have stored the decision. A topic may therefore
//!   abort a transaction that the coordinator does not know.

use super::messages::{
    Answer, CoordinatorRequest, CoordinatorStats, Outcome, Output, Participant, Response, TransactionError,
    TransactionInfo,
};
use geminga_broker_storage::cursor::transactions::{Change, Key, Value};
use geminga_common::ids::TransactionId;
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How many transaction numbers one write reserves.
const NUMBER_BLOCK: u64 = 1000;
/// The most transactions plus participants that one role may have on one coordinator.
const RECORDS_PER_ROLE_MAX: usize = 100_000;
/// The most transactions in one listing.
const LISTED_MAX: usize = 1000;
/// After this time, the client of a commit may have stopped waiting in order to repeat its request.
const SLOW_COMMIT_MS: u64 = 2000;
/// How long a commit that was slow, or completed after a failover, is remembered for that request.
const REMEMBER_MS: u64 = 60_000;

/// Work that a coordinator leaves to its topic.
pub enum Effect<R> {
    /// Answers a request.
    Reply(R, Answer),
    /// Send the decision to a topic until it succeeds, then call [`Coordinator::topic_ended`].
    EndOn(TopicName, TransactionId, Outcome),
    /// Call [`Coordinator::decision_stored`].
    DecisionStored(u64),
}

struct Transaction<R> {
    owner: String,
    opened_ms: u64,
    deadline_ms: u64,
    decision: Option<Outcome>,
    /// Each participant with the index in its key.
    participants: BTreeMap<Participant, u64>,
    /// Once the decision is durable, the number of topics that have not confirmed it.
    unconfirmed: Option<usize>,
    /// When the decision was sent to the topics.
    sent_ms: u64,
    waiting: Vec<R>,
}

impl<R> Transaction<R> {
    fn new(owner: String, opened_ms: u64, deadline_ms: u64, decision: Option<Outcome>) -> Self {
        let participants = BTreeMap::new();
        let waiting = Vec::new();
        Self { owner, opened_ms, deadline_ms, decision, participants, unconfirmed: None, sent_ms: 0, waiting }
    }

    fn is_finished(&self) -> bool {
        self.unconfirmed == Some(0)
    }

    fn change(&self, number: u64) -> Change {
        let owner = self.owner.clone();
        let opened_ms = self.opened_ms;
        let deadline_ms = self.deadline_ms;
        let is_committed = self.decision.map(|outcome| outcome == Outcome::Commit);
        (Key::Transaction(number), Some(Value::Transaction { owner, opened_ms, deadline_ms, is_committed }))
    }
}

/// A transaction coordinator. `R` is the type of a reply.
pub struct Coordinator<R> {
    id: u64,
    next_number: u64,
    reserved: u64,
    transactions: BTreeMap<u64, Transaction<R>>,
    /// When open transactions time out and finished ones are forgotten, with their numbers.
    deadlines: BTreeSet<(u64, u64)>,
    records_by_role: HashMap<String, usize>,
    stats: CoordinatorStats,
    /// The topic applies and clears this.
    pub output: Output<Effect<R>>,
}

impl<R> Coordinator<R> {
    /// Continues from the stored values, which must be in key order.
    pub fn recover(id: u64, stored: Vec<(Key, Value)>, now_ms: u64) -> Self {
        // Starting from the clock keeps numbers unique even if the coordinator's topic is deleted.
        let first = now_ms * 1000 + 1;
        let mut this = Self {
            id,
            next_number: first,
            reserved: first,
            transactions: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            records_by_role: HashMap::new(),
            stats: CoordinatorStats { loaded_ms: now_ms, ..Default::default() },
            output: Output::default(),
        };
        for record in stored {
            match record {
                (_, Value::Counter(number)) => (this.next_number, this.reserved) = (number, number),
                (
                    Key::Transaction(number),
                    Value::Transaction { owner, opened_ms, deadline_ms, is_committed },
                ) => {
                    let decision = is_committed.map(|yes| if yes { Outcome::Commit } else { Outcome::Abort });
                    this.transactions
                        .insert(number, Transaction::new(owner, opened_ms, deadline_ms, decision));
                }
                (Key::Participant(number, index), Value::Participant { topic, subscription }) => {
                    if let Some(transaction) = this.transactions.get_mut(&number) {
                        let subscription = SubscriptionName::parse(&subscription).ok();
                        transaction.participants.insert(Participant { topic, subscription }, index);
                    }
                }
                _ => {}
            }
        }
        for (number, transaction) in &this.transactions {
            *this.records_by_role.entry(transaction.owner.clone()).or_default() +=
                1 + transaction.participants.len();
            match transaction.decision {
                Some(_) => this.output.now.push(Effect::DecisionStored(*number)),
                None => drop(this.deadlines.insert((transaction.deadline_ms, *number))),
            }
        }
        this
    }

    /// Handles a request. Its answer appears in `output`, perhaps later.
    pub fn handle(&mut self, request: CoordinatorRequest, reply: R, now_ms: u64) {
        self.expire(now_ms);
        let answer = match request {
            CoordinatorRequest::Begin { owner, timeout_ms } => self.begin(owner, timeout_ms, now_ms),
            CoordinatorRequest::Add { number, owner, participant } => self.add(number, owner, participant),
            CoordinatorRequest::End { number, owner, outcome } => {
                match self.end(number, owner.as_deref(), outcome) {
                    Ok(transaction) if !transaction.is_finished() => return transaction.waiting.push(reply),
                    result => result.map(|_| Response::Done),
                }
            }
            CoordinatorRequest::Finished(mut numbers) => {
                numbers.retain(|number| self.transactions.get(number).is_none_or(Transaction::is_finished));
                Ok(Response::Finished(numbers))
            }
            CoordinatorRequest::Describe(number) => {
                Ok(self.describe(self.transactions.range(number..=number)))
            }
            CoordinatorRequest::List { age_ms } => Ok(self.describe(
                self.transactions.iter().filter(|(_, it)| now_ms.saturating_sub(it.opened_ms) >= age_ms),
            )),
            CoordinatorRequest::Stats => Ok(Response::Coordinator(self.stats())),
        };
        // A replaced coordinator does not know newer transactions. Its log is fenced, so a write stops it from
        // denying them.
        match &answer {
            Ok(Response::Finished(numbers)) if !numbers.is_empty() => self.store_counter(),
            Err(TransactionError::NotFound(_)) => self.store_counter(),
            _ => {}
        }
        self.output.when_durable.push(Effect::Reply(reply, answer));
    }

    fn id_of(&self, number: u64) -> TransactionId {
        TransactionId { coordinator: self.id, number }
    }

    fn store_counter(&mut self) {
        self.output.changes.push((Key::Counter, Some(Value::Counter(self.reserved))));
    }

    fn charge(&mut self, owner: String) -> Result<(), TransactionError> {
        let records = self.records_by_role.entry(owner).or_default();
        if *records >= RECORDS_PER_ROLE_MAX {
            return Err(TransactionError::NotAllowed(format!(
                "the role has {RECORDS_PER_ROLE_MAX} open transactions and participants on one coordinator. End some transactions"
            )));
        }
        *records += 1;
        Ok(())
    }

    fn begin(&mut self, owner: String, timeout_ms: u64, now_ms: u64) -> Answer {
        self.charge(owner.clone())?;
        let number = self.next_number;
        self.next_number += 1;
        if number >= self.reserved {
            self.reserved = number + NUMBER_BLOCK;
            self.store_counter();
        }
        let transaction = Transaction::new(owner, now_ms, now_ms.saturating_add(timeout_ms), None);
        self.output.changes.push(transaction.change(number));
        self.deadlines.insert((transaction.deadline_ms, number));
        self.transactions.insert(number, transaction);
        self.stats.created += 1;
        Ok(Response::Begun(self.id_of(number)))
    }

    fn find(&mut self, number: u64, owner: Option<&str>) -> Result<&mut Transaction<R>, TransactionError> {
        let id = self.id_of(number);
        let found = self.transactions.get_mut(&number);
        found.filter(|it| owner.is_none_or(|owner| owner == it.owner)).ok_or(TransactionError::NotFound(id))
    }

    fn add(&mut self, number: u64, owner: String, participant: Participant) -> Answer {
        let transaction = self.find(number, Some(&owner))?;
        if let Some(decision) = transaction.decision {
            return Err(TransactionError::Decided(self.id_of(number), decision));
        }
        if !transaction.participants.contains_key(&participant) {
            let index = transaction.participants.len() as u64;
            self.charge(owner)?;
            let subscription = participant.subscription.as_ref().map(ToString::to_string).unwrap_or_default();
            let value = Value::Participant { topic: participant.topic.clone(), subscription };
            self.output.changes.push((Key::Participant(number, index), Some(value)));
            self.find(number, None)?.participants.insert(participant, index);
        }
        Ok(Response::Done)
    }

    fn end(
        &mut self,
        number: u64,
        owner: Option<&str>,
        outcome: Outcome,
    ) -> Result<&mut Transaction<R>, TransactionError> {
        match self.find(number, owner)?.decision {
            None => self.decide(number, outcome),
            Some(other) if other != outcome => {
                return Err(TransactionError::Decided(self.id_of(number), other));
            }
            Some(_) => {}
        }
        self.find(number, None)
    }

    fn decide(&mut self, number: u64, outcome: Outcome) {
        let Some(transaction) = self.transactions.get_mut(&number) else { return };
        transaction.decision = Some(outcome);
        self.deadlines.remove(&(transaction.deadline_ms, number));
        self.output.changes.push(transaction.change(number));
        self.output.when_durable.push(Effect::DecisionStored(number));
        match outcome {
            Outcome::Commit => self.stats.committed += 1,
            Outcome::Abort => self.stats.aborted += 1,
        }
    }

    /// Reports that a transaction's outcome is durable.
    pub fn decision_stored(&mut self, number: u64, now_ms: u64) {
        let id = self.id_of(number);
        let Some(transaction) = self.transactions.get_mut(&number) else { return };
        let Some(outcome) = transaction.decision else { return };
        let topics: BTreeSet<_> =
            transaction.participants.keys().filter_map(|it| TopicName::parse(&it.topic).ok()).collect();
        transaction.unconfirmed = Some(topics.len());
        transaction.sent_ms = now_ms;
        self.output.now.extend(topics.into_iter().map(|topic| Effect::EndOn(topic, id, outcome)));
        self.finish(number, now_ms);
    }

    /// Records that one more topic has stored the decision.
    pub fn topic_ended(&mut self, number: u64, now_ms: u64) {
        if let Some(unconfirmed) = self.transactions.get_mut(&number).and_then(|it| it.unconfirmed.as_mut()) {
            *unconfirmed -= 1;
            self.finish(number, now_ms);
        }
    }

    fn finish(&mut self, number: u64, now_ms: u64) {
        let Some(transaction) = self.transactions.get_mut(&number).filter(|it| it.is_finished()) else {
            return;
        };
        let may_be_repeated =
            transaction.waiting.is_empty() || now_ms >= transaction.sent_ms + SLOW_COMMIT_MS;
        self.output
            .now
            .extend(transaction.waiting.drain(..).map(|reply| Effect::Reply(reply, Ok(Response::Done))));
        if may_be_repeated && transaction.decision == Some(Outcome::Commit) {
            self.deadlines.insert((now_ms + REMEMBER_MS, number));
        } else {
            self.forget(number);
        }
    }

    fn forget(&mut self, number: u64) {
        let Some(Transaction { owner, participants, .. }) = self.transactions.remove(&number) else {
            return;
        };
        self.output
            .changes
            .extend(participants.values().map(|index| (Key::Participant(number, *index), None)));
        self.output.changes.push((Key::Transaction(number), None));
        if let Some(records) = self.records_by_role.get_mut(&owner) {
            *records -= 1 + participants.len();
            if *records == 0 {
                self.records_by_role.remove(&owner);
            }
        }
    }

    /// When [`Self::expire`] has work to do, in milliseconds since 1970.
    pub fn wake_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(at_ms, _)| *at_ms)
    }

    /// Aborts the transactions that have timed out.
    pub fn expire(&mut self, now_ms: u64) {
        while let Some(&(_, number)) = self.deadlines.first().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.deadlines.pop_first();
            if self.transactions.get(&number).is_some_and(Transaction::is_finished) {
                self.forget(number);
            } else {
                self.stats.timed_out += 1;
                self.decide(number, Outcome::Abort);
            }
        }
    }

    fn describe<'a>(&'a self, selected: impl Iterator<Item = (&'a u64, &'a Transaction<R>)>) -> Response {
        let listed = selected.filter(|(_, it)| !it.is_finished()).take(LISTED_MAX).map(|(number, it)| {
            TransactionInfo {
                id: self.id_of(*number),
                owner: it.owner.clone(),
                opened_ms: it.opened_ms,
                deadline_ms: it.deadline_ms,
                decision: it.decision,
                participants: it.participants.keys().cloned().collect(),
            }
        });
        Response::Transactions(listed.collect())
    }

    /// Whether it has no transaction.
    pub fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }

    /// The counts for stats.
    pub fn stats(&self) -> CoordinatorStats {
        let active = || self.transactions.iter().filter(|(_, it)| !it.is_finished());
        CoordinatorStats {
            last_number: self.next_number - 1,
            low_water_mark: active().next().map_or(self.next_number, |(number, _)| *number) - 1,
            active: active().count() as u64,
            ..self.stats
        }
    }
}
