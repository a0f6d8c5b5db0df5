//! Delivers requests to the coordinator of a shard, on this broker or on the shard's owner.
//!
//! Between brokers, a request is [`LINK_PREFIX`], the shard as one line of JSON, and the body. An answer is the byte
//! 1 and the body, or empty after an error.

use super::id::{ShardId, Table};
use crate::slow_store::{self, EXTENDED_MAX};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_rules::TopicError;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The first byte of these requests on the link between brokers. No other control request starts with it.
pub const LINK_PREFIX: &[u8] = b"S";
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// A table, without the type of its coordinators.
pub trait Host: Send + Sync {
    /// The number of shards in memory.
    fn loaded_count(&self) -> usize;

    /// `None` in a standalone server.
    fn assigner(&self) -> Option<&Assigner>;

    /// Handles a request for a shard of this broker.
    fn call_local<'a>(&'a self, id: &'a ShardId, request: Bytes) -> BoxFuture<'a, Result<Bytes, TopicError>>;
}

/// Passes requests to the hosts of state tables.
#[derive(Default)]
pub struct Router(RwLock<HashMap<Table, Weak<dyn Host>>>);

impl Router {
    /// Installs the host of a table.
    pub fn register(&self, table: Table, host: Weak<dyn Host>) {
        self.0.write().insert(table, host);
    }

    /// The number of shards in memory.
    /// Whether this broker runs the coordinators of a table.
    pub fn hosts(&self, table: Table) -> bool {
        self.host(table).is_some()
    }

    /// The number of shards in memory, in all tables.
    pub fn loaded_count(&self) -> usize {
        Table::ALL.into_iter().filter_map(|table| self.host(table)).map(|host| host.loaded_count()).sum()
    }

    fn host(&self, table: Table) -> Option<Arc<dyn Host>> {
        self.0.read().get(&table)?.upgrade()
    }

    /// Sends a request to a shard.
    pub async fn call(&self, id: &ShardId, request: Bytes) -> Result<Bytes, TopicError> {
        let host = self.host(id.table).ok_or(TopicError::NotReady)?;
        match host.call_local(id, request.clone()).await {
            Err(TopicError::NotOwner(owner)) => {
                forward(&*host, &owner.id, id, &request).await.ok_or(TopicError::NotReady)
            }
            result => result,
        }
    }

    /// Answers a request of another broker. It is not forwarded again.
    pub(crate) async fn handle_forwarded(&self, request: Bytes) -> Option<Bytes> {
        let line_end = request.iter().position(|byte| *byte == b'\n')?;
        let id: ShardId = serde_json::from_slice(request.get(LINK_PREFIX.len()..line_end)?).ok()?;
        let answer = self.host(id.table)?.call_local(&id, request.slice(line_end + 1..)).await;
        let body =
            answer.inspect_err(|error| tracing::debug!(?id, %error, "a forwarded request failed")).ok()?;
        Some([&[1][..], &body].concat().into())
    }
}

async fn forward(host: &dyn Host, owner: &str, id: &ShardId, request: &[u8]) -> Option<Bytes> {
    let assigner = host.assigner()?;
    let bytes = [LINK_PREFIX, &serde_json::to_vec(id).ok()?, b"\n", request].concat();
    let peer = assigner.peers.get(owner)?;
    let call = assigner.link.call(&peer.link, bytes.into(), EXTENDED_MAX);
    let answer = slow_store::forwarded(&assigner.link, &peer.link, LINK_TIMEOUT, call).await.ok()?;
    (!answer.is_empty()).then(|| answer.slice(1..))
}
