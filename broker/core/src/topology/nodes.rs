//! The node ids and addresses by which Kafka clients know the brokers.
//!
//! Both records use the versioned JSON format of [`geminga_broker_catalog::encode`]. `kafka_ids` is a list of member ids,
//! and a broker's position in it is its node id. `kafka/{broker}` is a [`Node`], under the broker's lease.
//! A standalone server is node 0 and stores neither.

use crate::core::Core;
use crate::storage::Storage;
use geminga_broker_catalog::{NamespaceError, RecordCache, decode, encode};
use geminga_common::metadata::{Compare, MetaError, Op, Txn, TxnOutcome, list_all};
use geminga_common::tasks::OnFailure;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Once this many ids are given out, a new broker takes the id of a stopped one.
const REUSE_IDS_FROM: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The advertised address of a port.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The Kafka ports of a broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoints {
    /// The port without TLS.
    pub plain: Option<Endpoint>,
    /// The port with TLS.
    pub tls: Option<Endpoint>,
}

/// A running broker that has a Kafka port.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The node id.
    pub id: i32,
    /// The broker's member id.
    pub broker: String,
    /// Its ports.
    pub endpoints: Endpoints,
}

/// An in-memory list of the nodes.
pub struct Nodes {
    own: Arc<Node>,
    registered: Arc<RecordCache<Node>>,
}

impl Nodes {
    /// Gets this broker's node id and announces its ports. Retries until the metadata store answers.
    pub async fn join(core: &Core, endpoints: Endpoints) -> Self {
        let storage = core.topics.storage.clone();
        let registered = RecordCache::new(storage.keys.broker_kafka(""));
        let mut own = Node { id: 0, broker: core.cluster.member().id.clone(), endpoints };
        if core.balancing.in_cluster() {
            own.id = retry(|| node_id(&storage, &own.broker)).await;
            let generation = retry(|| register(&storage, &own)).await;
            retry(|| registered.start(&storage.metadata, &storage.tasks, || ())).await;
            let (stop, node) = (core.tasks().token(), own.clone());
            core.tasks().spawn("kafka registration", OnFailure::StopProcess, async move {
                stop.run_until_cancelled(stay_registered(&storage, &node, generation)).await;
            });
        }
        Self { own: Arc::new(own), registered }
    }

    /// This broker.
    #[must_use]
    pub fn own(&self) -> &Node {
        &self.own
    }

    /// All nodes in the order of their ids, always including this one.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Node>> {
        let mut nodes =
            self.registered.collect_under("", |_, node| (node.id != self.own.id).then(|| node.clone()));
        nodes.push(self.own.clone());
        nodes.sort_unstable_by_key(|node| node.id);
        nodes
    }
}

async fn retry<T, E: fmt::Display, F: Future<Output = Result<T, E>>>(attempt: impl Fn() -> F) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => tracing::warn!(%error, "cannot register the Kafka ports; retrying"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Finds or allocates the node id of a broker.
async fn node_id(storage: &Storage, broker: &str) -> Result<i32, NamespaceError> {
    let (store, keys, key) = (&*storage.metadata, &storage.keys, storage.keys.kafka_node_ids());
    loop {
        let (mut brokers, unchanged): (Vec<String>, _) = match store.get(&key).await? {
            Some(found) => (decode(&found.value)?, Compare::ModRevision(key.clone(), found.mod_revision)),
            None => (Vec::new(), Compare::Absent(key.clone())),
        };
        if let Some(id) = brokers.iter().position(|known| known == broker) {
            return Ok(id as i32);
        }
        let (mut compares, mut id) = (vec![unchanged], brokers.len());
        if id >= REUSE_IDS_FROM {
            let live = list_all(store, &keys.live_brokers_prefix()).await?;
            let mut live_keys = brokers.iter().map(|known| keys.live_broker(known));
            id = live_keys.position(|key| live.iter().all(|record| record.key != key)).unwrap_or(id);
        }
        match brokers.get_mut(id) {
            Some(slot) => {
                let stopped = std::mem::replace(slot, broker.to_owned());
                compares.push(Compare::Absent(keys.live_broker(&stopped)));
            }
            None => brokers.push(broker.to_owned()),
        }
        let ops = vec![Op::put(&key, encode(&brokers))];
        if store.txn(Txn { compares, ops }).await? != TxnOutcome::CompareFailed {
            return Ok(id as i32);
        }
    }
}

/// Writes the node's record under the current lease, and returns the lease's generation.
async fn register(storage: &Storage, node: &Node) -> Result<u64, MetaError> {
    let not_held = || MetaError::Unavailable("the lease is not held".to_owned());
    let (lease, generation) = storage.lease.held().ok_or_else(not_held)?;
    let put =
        Op::Put { key: storage.keys.broker_kafka(&node.broker), value: encode(node), lease: Some(lease) };
    storage.metadata.txn(Txn { compares: Vec::new(), ops: vec![put] }).await.map(|_| generation)
}

/// Registers the node again under each new lease.
async fn stay_registered(storage: &Storage, node: &Node, mut registered: u64) {
    let mut generations = storage.lease.generations();
    while generations.wait_for(|generation| *generation > registered).await.is_ok() {
        registered = retry(|| register(storage, node)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::testing::TestCluster;

    #[test]
    fn the_stored_form_of_a_node_does_not_change() {
        let endpoints = Endpoints { plain: Some(Endpoint { host: "a".into(), port: 2 }), tls: None };
        assert_eq!(
            encode(&Node { id: 3, broker: "a:1".into(), endpoints }),
            r#"{"v":1,"r":{"id":3,"broker":"a:1","endpoints":{"plain":{"host":"a","port":2},"tls":null}}}"#
        );
    }

    #[tokio::test]
    async fn node_ids_are_stable_and_only_those_of_stopped_brokers_are_reused() {
        let cluster = TestCluster::new(1);
        let server = cluster.start(Config::default()).await;
        let storage = &server.core.topics.storage;
        for (broker, id) in [("a", 0), ("b", 1), ("a", 0)] {
            assert_eq!(node_id(storage, broker).await.unwrap(), id);
        }
        let key = storage.keys.kafka_node_ids();
        assert_eq!(cluster.metadata.get(&key).await.unwrap().unwrap().value, r#"{"v":1,"r":["a","b"]}"#);

        let full: Vec<String> = (0..REUSE_IDS_FROM).map(|id| id.to_string()).collect();
        let ops = vec![Op::put(key, encode(&full)), Op::put(storage.keys.live_broker("0"), "live")];
        cluster.metadata.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        assert_eq!(node_id(storage, "new").await.unwrap(), 1);
    }
}
