//! Reads several keys in one linearizable request.

use super::call::Calls;
use super::failure::Failure;
use super::txn_batch::{BATCH_MAX, TxnBatch};
use crate::batching::{Answer, Batch};
use crate::metadata::{MetaError, Record};
use etcd_client::{Client, Txn, TxnOp, TxnOpResponse};

pub(super) struct ReadBatch(pub(super) Calls);

impl Batch for ReadBatch {
    type Call = String;
    type Output = Option<Record>;
    type Error = MetaError;
    const NAME: &'static str = "etcd batch";
    const CALLS_MAX: usize = BATCH_MAX;
    const MAY_WAIT: bool = true;

    fn overloaded() -> MetaError {
        TxnBatch::overloaded()
    }

    fn stopped() -> MetaError {
        TxnBatch::stopped()
    }

    fn selector() -> impl FnMut(&String) -> bool {
        |_| true
    }

    async fn send(&self, keys: &[String]) -> Vec<Answer<Self>> {
        let call = |client: &Client| {
            let reads: Vec<TxnOp> = keys.iter().map(|key| TxnOp::get(key.as_str(), None)).collect();
            let mut kv = client.kv_client();
            async move { kv.txn(Txn::new().and_then(reads)).await }
        };
        let parse = |response| match response {
            TxnOpResponse::Get(found) => Some(found.kvs().first().map(super::record).transpose()),
            _ => None,
        };
        match self.0.idempotent(call).await {
            Ok(response) => response.op_responses().into_iter().map(parse).collect(),
            Err(failure @ (Failure::NotSent(_) | Failure::Indeterminate(_))) => {
                vec![Some(Err(failure.of_read())); keys.len()]
            }
            // The response is too large, or one key was refused.
            Err(_) => vec![None; keys.len()],
        }
    }
}
