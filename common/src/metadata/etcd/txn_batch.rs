//! Commits several independent transactions in one request, as nested etcd transactions.
//!
//! Each keeps its own conditions and outcome, and those that commit share a revision. etcd evaluates all
//! conditions before it applies any write, so no transaction of a batch may write a key that another one uses.

use super::call::Calls;
use super::failure::Failure;
use super::quota::Quota;
use super::txn::{Guesses, request};
use crate::batching::{Answer, Batch};
use crate::metadata::{Compare, MetaError, Op, Revision, TXN_BYTES_MAX, TXN_OPS_MAX, Txn, TxnOutcome};
use etcd_client::{self as etcd, TxnOp, TxnOpResponse};
use std::collections::HashSet;
use std::sync::Arc;

/// The most calls in a batch. etcd allows 128 operations per request, and counts the calls plus the operations
/// of the largest one.
pub(super) const BATCH_MAX: usize = 64;

pub(super) struct TxnBatch {
    pub(super) calls: Calls,
    pub(super) quota: Arc<Quota>,
}

/// Whether a full batch of such transactions stays within etcd's limits, and cannot fail because of one lease.
pub(super) fn is_batchable(txn: &Txn) -> bool {
    let count = txn.ops.len().max(txn.compares.len());
    let is_small = count <= TXN_OPS_MAX - BATCH_MAX && txn.bytes() + 32 * count <= TXN_BYTES_MAX / BATCH_MAX;
    is_small && !txn.ops.is_empty() && txn.leases().next().is_none()
}

impl Batch for TxnBatch {
    type Call = (Txn, Guesses);
    type Output = TxnOutcome;
    type Error = MetaError;
    const NAME: &'static str = "etcd batch";
    const CALLS_MAX: usize = BATCH_MAX;

    fn overloaded() -> MetaError {
        MetaError::Unavailable("etcd does not keep up with the calls of this process".to_owned())
    }

    fn stopped() -> MetaError {
        MetaError::Unknown("shutting down".to_owned())
    }

    fn selector() -> impl FnMut(&Self::Call) -> bool {
        let mut compared = HashSet::<String>::new();
        let mut written = HashSet::<String>::new();
        move |(txn, _)| {
            let reads = txn.compares.iter().map(Compare::key);
            let writes = txn.ops.iter().map(Op::key);
            let conflicts = reads.clone().chain(writes.clone()).any(|key| written.contains(key))
                || writes.clone().any(|key| compared.contains(key));
            if !conflicts {
                compared.extend(reads.map(str::to_owned));
                written.extend(writes.map(str::to_owned));
            }
            !conflicts
        }
    }

    async fn send(&self, txns: &[Self::Call]) -> Vec<Answer<Self>> {
        let call = |client: &etcd::Client| {
            let nested = txns
                .iter()
                .map(|(txn, guesses)| TxnOp::txn(request(txn, guesses, &self.calls.members.prefix)));
            let mut kv = client.kv_client();
            let request = etcd::Txn::new().and_then(nested.collect::<Vec<_>>());
            async move { kv.txn(request).await }
        };
        let unknown = |why: &str| Some(Err(MetaError::Unknown(why.to_owned())));
        let response = match self.calls.at_most_once(call).await {
            Ok(response) => response,
            Err(Failure::NotSent(why)) => return vec![Some(Err(MetaError::Unavailable(why))); txns.len()],
            Err(Failure::NoSpace) => return vec![Some(Err(self.quota.exceeded())); txns.len()],
            Err(failure) if failure.is_refusal() => return vec![None; txns.len()],
            Err(failure) => return vec![unknown(&failure.to_string()); txns.len()],
        };
        let revision = response.header().map(|header| Revision(header.revision() as u64));
        let mut responses = response.op_responses().into_iter();
        let outcome = |(_, guesses): &Self::Call| match (responses.next(), revision) {
            (Some(TxnOpResponse::Txn(own)), Some(revision)) if own.succeeded() => {
                Some(Ok(TxnOutcome::Committed(revision)))
            }
            // A wrong guess may have failed it; see `txn.rs`.
            (Some(TxnOpResponse::Txn(_)), Some(_)) => {
                guesses.is_empty().then_some(Ok(TxnOutcome::CompareFailed))
            }
            _ => unknown("etcd's response is incomplete"),
        };
        txns.iter().map(outcome).collect()
    }
}
