//! The state of one transactional id, which is one row of the table, in Protocol Buffers. No I/O.
//!
//! A participant is durable before it learns of the transaction, and a decision before any participant learns it.
//! The next transaction starts only after all participants have stored that decision.

use geminga_broker_rules::transaction::{Outcome, ProducerTransaction};
use geminga_common::ids::TransactionId;
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;

pub(crate) const VERSION: u32 = 1;
/// A transactional id is forgotten when it has not been used for this long.
const EXPIRY_MS: u64 = 7 * 24 * 3600 * 1000;

/// The variants have the names that Kafka's tools show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum State {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Identity {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int32, tag = "2")]
    pub(crate) epoch: i32,
}

/// The partitions of one topic, each with the name that the core knows it by.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Partitions {
    #[prost(btree_map = "int32, string", tag = "1")]
    pub(crate) names: BTreeMap<i32, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Producer {
    #[prost(uint32, tag = "1")]
    pub(crate) version: u32,
    #[prost(message, required, tag = "2")]
    pub(crate) current: Identity,
    /// The identity that may still ask for `current`, because it missed the answer or its transaction timed out.
    #[prost(message, optional, tag = "3")]
    previous: Option<Identity>,
    /// The first role that used the id, and the role of the current producer. Empty if authentication is off.
    #[prost(string, tag = "4")]
    creator: String,
    #[prost(string, tag = "5")]
    role: String,
    #[prost(uint64, tag = "6")]
    pub(crate) timeout_ms: u64,
    #[prost(enumeration = "State", tag = "7")]
    pub(crate) state: i32,
    /// The identity that started the latest transaction.
    #[prost(message, required, tag = "8")]
    started_by: Identity,
    #[prost(uint64, tag = "9")]
    transactions: u64,
    /// When the latest transaction started, or else when the producer did, in milliseconds since 1970.
    #[prost(uint64, tag = "10")]
    pub(crate) started_ms: u64,
    #[prost(btree_map = "string, message", tag = "11")]
    pub(crate) topics: BTreeMap<String, Partitions>,
    #[prost(string, repeated, tag = "12")]
    pub(crate) groups: Vec<String>,
}

/// A request for a new epoch.
pub(crate) struct Init<'a> {
    pub(crate) role: &'a str,
    /// Administrators may fence the producers of other roles.
    pub(crate) is_admin: bool,
    /// The identity that the client has had so far.
    pub(crate) known: Option<Identity>,
    pub(crate) timeout_ms: u64,
    /// An unused producer id.
    pub(crate) spare_id: i64,
}

impl Producer {
    /// Whether the id was ever initialized.
    pub(crate) fn exists(&self) -> bool {
        self.version != 0
    }

    pub(crate) fn belongs_to(&self, role: &str) -> bool {
        self.creator.is_empty() || self.creator == role
    }

    pub(crate) fn decision(&self) -> Option<Outcome> {
        match self.state() {
            State::PrepareCommit => Some(Outcome::Commit),
            State::PrepareAbort => Some(Outcome::Abort),
            _ => None,
        }
    }

    /// The transaction that participants may still have open.
    pub(crate) fn unfinished(&self) -> Option<TransactionId> {
        (self.state() == State::Ongoing || self.decision().is_some()).then(|| self.latest())
    }

    fn latest(&self) -> TransactionId {
        let Identity { id, epoch } = self.started_by;
        ProducerTransaction { producer: id as u64, epoch: epoch as u16, count: self.transactions }.id()
    }

    pub(crate) fn init(&mut self, init: &Init<'_>, now_ms: u64) -> Result<Identity, ResponseError> {
        if !init.is_admin && !self.belongs_to(init.role) {
            return Err(ResponseError::TransactionalIdAuthorizationFailed);
        }
        match init.known {
            _ if !self.exists() => {
                (self.version, self.current) = (VERSION, Identity { id: init.spare_id, epoch: 0 })
            }
            Some(known) if self.previous == Some(known) => return Ok(self.current),
            Some(known) if self.current != known => return Err(ResponseError::ProducerFenced),
            _ if self.decision().is_some() => return Err(ResponseError::ConcurrentTransactions),
            _ => self.fence(init.spare_id),
        }
        if self.creator.is_empty() {
            init.role.clone_into(&mut self.creator);
        }
        self.previous = init.known;
        self.role = init.role.to_owned();
        self.timeout_ms = init.timeout_ms;
        self.started_ms = now_ms;
        Ok(self.current)
    }

    /// Keeps only the owner and the timeout. The topics of a backup may know later epochs of the old producer id.
    pub(crate) fn restart(&mut self, spare_id: i64, now_ms: u64) {
        let Self { version, creator, role, timeout_ms, .. } = std::mem::take(self);
        let current = Identity { id: spare_id, epoch: 0 };
        *self = Self { version, current, creator, role, timeout_ms, started_ms: now_ms, ..Self::default() };
    }

    /// Raises the epoch, and aborts the open transaction.
    fn fence(&mut self, spare_id: i64) {
        self.current.epoch += 1;
        if self.current.epoch >= i16::MAX.into() {
            self.current = Identity { id: spare_id, epoch: 0 };
        }
        self.set_state(if self.state() == State::Ongoing { State::PrepareAbort } else { State::Empty });
    }

    pub(crate) fn check(&self, role: &str, sender: Identity) -> Result<(), ResponseError> {
        if !self.exists() || sender.id != self.current.id {
            Err(ResponseError::InvalidProducerIdMapping)
        } else if sender != self.current {
            Err(ResponseError::ProducerFenced)
        } else if role != self.role {
            Err(ResponseError::TransactionalIdAuthorizationFailed)
        } else {
            Ok(())
        }
    }

    /// Starts a transaction unless one is open. The caller then adds participants.
    pub(crate) fn begin(&mut self, now_ms: u64) -> Result<TransactionId, ResponseError> {
        if self.decision().is_some() {
            return Err(ResponseError::ConcurrentTransactions);
        }
        if self.state() != State::Ongoing {
            self.set_state(State::Ongoing);
            self.started_by = self.current;
            self.started_ms = now_ms;
            self.transactions += 1;
        }
        Ok(self.latest())
    }

    /// Decides the open transaction. A repeated request succeeds until the next transaction starts.
    pub(crate) fn end(&mut self, outcome: Outcome) -> Result<(), ResponseError> {
        match (self.state(), outcome) {
            (State::Ongoing, Outcome::Commit) => self.set_state(State::PrepareCommit),
            (State::Ongoing, Outcome::Abort) => self.set_state(State::PrepareAbort),
            (State::PrepareCommit | State::CompleteCommit, Outcome::Commit) => {}
            (State::PrepareAbort | State::CompleteAbort, Outcome::Abort) => {}
            _ => return Err(ResponseError::InvalidTxnState),
        }
        Ok(())
    }

    /// Records that all participants have stored the decision.
    pub(crate) fn complete(&mut self, outcome: Outcome) {
        self.set_state(if outcome == Outcome::Commit { State::CompleteCommit } else { State::CompleteAbort });
        (self.topics, self.groups) = Default::default();
    }

    /// Whether [`Self::expire`] would change the state.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.due_ms().is_some_and(|at| at <= now_ms)
    }

    pub(crate) fn due_ms(&self) -> Option<u64> {
        let allowed_ms =
            if self.state() == State::Ongoing { self.timeout_ms } else { self.timeout_ms + EXPIRY_MS };
        self.decision().is_none().then(|| self.started_ms + allowed_ms)
    }

    /// Aborts a transaction that has timed out, or forgets an unused id.
    pub(crate) fn expire(&mut self, now_ms: u64, spare_id: i64) {
        match self.state() {
            _ if !self.is_due(now_ms) => {}
            State::Ongoing => {
                self.previous = Some(self.current);
                self.fence(spare_id);
            }
            _ => *self = Self::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ResponseError::*;
    use super::*;
    use prost::Message as _;

    const INIT: Init<'static> = Init { role: "a", is_admin: false, known: None, timeout_ms: 10, spare_id: 8 };

    fn ongoing() -> (Producer, Identity, TransactionId) {
        let mut producer = Producer::default();
        let identity = producer.init(&INIT, 0).unwrap();
        let id = producer.begin(5).unwrap();
        (producer, identity, id)
    }

    #[test]
    fn a_decision_is_final_and_can_be_repeated() {
        let (mut producer, _, id) = ongoing();
        producer.end(Outcome::Commit).unwrap();
        producer.expire(u64::MAX, 16);
        assert_eq!(
            (producer.begin(6), producer.init(&INIT, 6)),
            (Err(ConcurrentTransactions), Err(ConcurrentTransactions))
        );
        assert_eq!((producer.unfinished(), producer.decision()), (Some(id), Some(Outcome::Commit)));
        producer.complete(Outcome::Commit);
        assert_eq!(
            (producer.end(Outcome::Commit), producer.end(Outcome::Abort)),
            (Ok(()), Err(InvalidTxnState))
        );
        assert!(producer.begin(7).unwrap() > id);
    }

    #[test]
    fn a_successor_fences_for_good_but_a_timeout_does_not() {
        for by_timeout in [false, true] {
            let (mut producer, old, id) = ongoing();
            if by_timeout {
                producer.expire(15, 16)
            } else {
                assert!(producer.init(&INIT, 6).is_ok())
            }
            assert_eq!((producer.unfinished(), producer.decision()), (Some(id), Some(Outcome::Abort)));
            assert_eq!(producer.check("a", old), Err(ProducerFenced));
            producer.complete(Outcome::Abort);
            assert_eq!(producer.init(&Init { known: Some(old), ..INIT }, 20).is_ok(), by_timeout);
        }
    }

    #[test]
    fn only_an_administrator_fences_another_role_and_the_last_epoch_gets_a_new_id() {
        let (mut producer, identity, _) = ongoing();
        assert_eq!(producer.check("b", identity), Err(TransactionalIdAuthorizationFailed));
        assert_eq!(producer.init(&Init { role: "b", ..INIT }, 6), Err(TransactionalIdAuthorizationFailed));
        producer.init(&Init { role: "b", is_admin: true, ..INIT }, 6).unwrap();
        producer.complete(Outcome::Abort);
        producer.current.epoch = 32766;
        assert_eq!(producer.init(&Init { spare_id: 16, ..INIT }, 7), Ok(Identity { id: 16, epoch: 0 }));
    }

    #[test]
    fn the_format_matches_its_golden_bytes() {
        let (mut producer, ..) = ongoing();
        producer.topics.entry("t".into()).or_default().names.insert(1, "p".into());
        producer.groups.push("g".into());
        let head = [8, 1, 18, 2, 8, 8, 34, 1, 97, 42, 1, 97, 48, 10, 56, 1, 66, 2, 8, 8, 72, 1, 80, 5];
        let participants = [90, 12, 10, 1, 116, 18, 7, 10, 5, 8, 1, 18, 1, 112, 98, 1, 103];
        assert_eq!(producer.encode_to_vec(), [&head[..], &participants].concat());
    }
}
