//! Translates transactions to etcd's API.
//!
//! Two conditions have no etcd equivalent. `ModRevision(0)` never holds and becomes "version < 0".
//! `ValueBelow` means "less than this value, or absent", but etcd can only combine conditions with AND. The
//! store therefore guesses one of the two checks and reads the key in the transaction's failure branch. If
//! the guess was wrong, nothing was written, and the transaction is resent with the other check. The correct
//! guess is remembered for next time.

use super::super::{Compare, LeaseId, MetaError, Op, Revision, Txn, TxnOutcome};
use super::EtcdStore;
use super::failure::Failure;
use super::txn_batch::is_batchable;
use etcd_client as etcd;
use etcd_client::{CompareOp, GetOptions, PutOptions, TxnOp, TxnOpResponse};
use std::collections::BTreeMap;

/// The most times that one transaction is sent to etcd. It is resent when the store guessed wrongly whether
/// the key of a `Compare::ValueBelow` condition exists.
const ATTEMPTS: usize = 16;

/// Which half of a `Compare::ValueBelow` condition ("absent, or below this value") is sent to etcd, which
/// cannot express OR.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Guess {
    Absent,
    Below,
}

pub(super) type Guesses = BTreeMap<String, Guess>;

fn compare(compare: &Compare, guesses: &Guesses) -> etcd::Compare {
    match compare {
        Compare::Absent(key) => etcd::Compare::version(key.as_str(), CompareOp::Equal, 0),
        Compare::Exists(key) => etcd::Compare::version(key.as_str(), CompareOp::Greater, 0),
        // In etcd an absent key has revision 0, but our `ModRevision(0)` must never hold.
        Compare::ModRevision(key, Revision(0)) => etcd::Compare::version(key.as_str(), CompareOp::Less, 0),
        Compare::ModRevision(key, revision) => {
            etcd::Compare::mod_revision(key.as_str(), CompareOp::Equal, revision.0 as i64)
        }
        Compare::ValueIs(key, value) => etcd::Compare::value(key.as_str(), CompareOp::Equal, value.to_vec()),
        Compare::ValueBelow(key, _) if guesses.get(key) == Some(&Guess::Absent) => {
            etcd::Compare::version(key.as_str(), CompareOp::Equal, 0)
        }
        Compare::ValueBelow(key, bound) => {
            etcd::Compare::value(key.as_str(), CompareOp::Less, bound.to_vec())
        }
    }
}

fn op(op: &Op) -> TxnOp {
    match op {
        Op::Put { key, value, lease } => {
            let options = lease.map(|lease| PutOptions::new().with_lease(lease.0 as i64));
            TxnOp::put(key.as_str(), value.to_vec(), options)
        }
        Op::Delete { key } => TxnOp::delete(key.as_str(), None),
    }
}

/// Builds the etcd transaction. `readable` is any key that the etcd user may read.
pub(super) fn request(txn: &Txn, guesses: &Guesses, readable: &str) -> etcd::Txn {
    let read = |key: &str| TxnOp::get(key, Some(GetOptions::new().with_keys_only()));
    let mut ops: Vec<TxnOp> = txn.ops.iter().map(op).collect();
    let mut otherwise: Vec<TxnOp> = guesses.keys().map(|key| read(key)).collect();
    if ops.is_empty() {
        // etcd may serve a transaction without operations from stale data, so add a read.
        ops.push(read(readable));
        otherwise.push(read(readable));
    }
    let compares: Vec<_> = txn.compares.iter().map(|c| compare(c, guesses)).collect();
    etcd::Txn::new().when(compares).and_then(ops).or_else(otherwise)
}

/// Updates `guesses`, which predict whether the key of each `Compare::ValueBelow` condition exists, from the
/// reads of a failed transaction. Returns whether any prediction was wrong.
fn correct_guesses(guesses: &mut Guesses, seen: &[TxnOpResponse]) -> bool {
    let mut corrected = false;
    for (guess, answer) in guesses.values_mut().zip(seen) {
        let TxnOpResponse::Get(answer) = answer else { continue };
        let right = if answer.kvs().is_empty() { Guess::Absent } else { Guess::Below };
        corrected |= *guess != right;
        *guess = right;
    }
    corrected
}

impl EtcdStore {
    fn first_guesses(&self, txn: &Txn) -> Guesses {
        let absent = self.absent_bounds.lock();
        let below = txn.compares.iter().filter_map(|compare| match compare {
            Compare::ValueBelow(key, _) => Some(key),
            _ => None,
        });
        below
            .map(|key| (key.clone(), if absent.contains(key) { Guess::Absent } else { Guess::Below }))
            .collect()
    }

    fn remember(&self, guesses: &Guesses) {
        let mut absent = self.absent_bounds.lock();
        for (key, guess) in guesses {
            match guess {
                Guess::Absent => absent.insert(key.clone()),
                Guess::Below => absent.remove(key),
            };
        }
    }

    pub(super) async fn run(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        self.quota.admit(&txn)?;
        let guesses = self.first_guesses(&txn);
        let bytes = super::pacing::history_bytes(&txn);
        let outcome = if is_batchable(&txn) {
            self.txns.call((txn, guesses), |(txn, _)| self.run_alone(txn)).await
        } else {
            self.run_alone(txn).await
        };
        if matches!(outcome, Ok(TxnOutcome::Committed(_)) | Err(MetaError::Unknown(_))) {
            self.pacer.count_write(bytes);
        }
        outcome
    }

    async fn run_alone(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        let mut guesses = self.first_guesses(&txn);
        for _ in 0..ATTEMPTS {
            let call = |client: &etcd::Client| {
                let mut kv = client.kv_client();
                let request = request(&txn, &guesses, &self.calls.members.prefix);
                async move { kv.txn(request).await }
            };
            let answer = self.calls.at_most_once(call).await.map_err(|f| self.error_of(f, &txn))?;
            if answer.succeeded() {
                let header = answer.header().ok_or_else(no_header)?;
                return Ok(TxnOutcome::Committed(Revision(header.revision() as u64)));
            }
            if guesses.is_empty() || !correct_guesses(&mut guesses, &answer.op_responses()) {
                return Ok(TxnOutcome::CompareFailed);
            }
            self.remember(&guesses);
        }
        Err(MetaError::Unavailable("the transaction cannot be decided, because a key that it compares is repeatedly created and deleted".to_owned()))
    }

    fn error_of(&self, failure: Failure, txn: &Txn) -> MetaError {
        match failure {
            Failure::Indeterminate(why) => MetaError::Unknown(why),
            Failure::NoSpace => self.quota.exceeded(),
            Failure::LeaseGone => MetaError::LeaseGone(txn.leases().next().unwrap_or(LeaseId(0))),
            Failure::OutOfRange => MetaError::Unknown("the transaction's response is too large".to_owned()),
            Failure::NotSent(why)
            | Failure::Refused(why)
            | Failure::StaleToken(why)
            | Failure::Denied(why) => MetaError::Unavailable(why),
        }
    }
}

fn no_header() -> MetaError {
    MetaError::Unknown("etcd's response has no header".to_owned())
}
