//! Delivers requests to the coordinator of a shard, on this broker or on the shard's owner.
//!
//! Between brokers, the payload of an answer is the byte 1 and the message, or empty after an error.

use super::id::{ShardId, Table};
use super::requests::ShardRequest;
use crate::slow_store::{self, EXTENDED_MAX};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_rpc::{Call, Encoding, Kind};
use geminga_broker_rules::TopicError;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Starts the payload of a request in JSON.
const JSON_PREFIX: &[u8] = b"S";
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// A call whose payload is the request to a shard.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShardCall {
    /// `None` with [`Encoding::Json`]. The payload then starts with [`JSON_PREFIX`] and the shard as one line.
    shard: Option<ShardId>,
}

impl Call for ShardCall {
    const KIND: Kind = Kind::Table;
}

/// A table, without the type of its coordinators.
pub trait Host: Send + Sync {
    /// The number of shards in memory.
    fn loaded_count(&self) -> usize;

    /// The encoding that all brokers read.
    fn encoding(&self) -> Encoding;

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
    pub async fn call<A: DeserializeOwned>(
        &self,
        id: &ShardId,
        request: &impl ShardRequest,
    ) -> Result<A, TopicError> {
        let host = self.host(id.table).ok_or(TopicError::NotReady)?;
        let answer = deliver(&*host, id, request.encode(host.encoding())).await?;
        Encoding::decode(&answer)
            .ok_or_else(|| TopicError::NotAllowed("the answer of a shard is malformed".into()))
    }

    /// Answers a request of another broker. It is not forwarded again.
    pub(crate) async fn handle_forwarded(&self, call: ShardCall, mut request: Bytes) -> Option<Bytes> {
        let id = match call.shard {
            Some(id) => id,
            None => {
                let line = request.split_to(request.iter().position(|byte| *byte == b'\n')? + 1);
                serde_json::from_slice(line.strip_prefix(JSON_PREFIX)?).ok()?
            }
        };
        let answer = self.host(id.table)?.call_local(&id, request).await;
        let body =
            answer.inspect_err(|error| tracing::debug!(?id, %error, "a forwarded request failed")).ok()?;
        Some([&[1][..], &body].concat().into())
    }
}

async fn deliver(host: &dyn Host, id: &ShardId, request: Bytes) -> Result<Bytes, TopicError> {
    match host.call_local(id, request.clone()).await {
        Err(TopicError::NotOwner(owner)) => {
            forward(host, &owner.id, id, request).await.ok_or(TopicError::NotReady)
        }
        result => result,
    }
}

async fn forward(host: &dyn Host, owner: &str, id: &ShardId, request: Bytes) -> Option<Bytes> {
    let assigner = host.assigner()?;
    let (shard, payload) = match Encoding::of(&request) {
        Encoding::Protobuf => (Some(id.clone()), request),
        Encoding::Json => {
            (None, [JSON_PREFIX, &serde_json::to_vec(id).ok()?, b"\n", &request].concat().into())
        }
    };
    let call = ShardCall { shard };
    let peer = assigner.peers.get(owner)?;
    let call = assigner.link.ask_with(&peer.link, None, &call, &payload, EXTENDED_MAX);
    let ((), answer) = slow_store::forwarded(&assigner.link, &peer.link, LINK_TIMEOUT, call).await.ok()?;
    (!answer.is_empty()).then(|| answer.slice(1..))
}
