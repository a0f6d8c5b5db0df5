//! The node ids and addresses by which Kafka clients know the brokers.
//!
//! Both records use the versioned JSON format of [`geminga_broker_catalog::encode`]. `kafka_ids` is a list of member ids,
//! and a broker's position in it is its node id. `kafka/{broker}` is a [`Node`], under the broker's lease.
//! A standalone server is node 0 and stores neither.

use geminga_broker_catalog::{NamespaceError, RecordCache, decode, encode};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::topology::{Endpoint, Endpoints, Membership};
use geminga_common::clock::{Clock, Mono};
use geminga_common::metadata::{Compare, MetaError, Op, Txn, TxnOutcome, list_all, session};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Once this many ids are given out, a new broker takes the id of a stopped one.
const REUSE_IDS_FROM: usize = 1024;
/// How long a failed broker is still listed: Kafka's `broker.session.timeout.ms`. librdkafka looks for another
/// coordinator only when a connection attempt ends, and makes no attempts to a broker that is not listed.
const FAILED_LISTED_FOR: Duration = Duration::from_secs(9);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A running broker that has a Kafka port.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Node {
    /// The node id.
    pub(crate) id: i32,
    /// The broker's member id.
    pub(crate) broker: String,
    /// Its ports.
    pub(crate) endpoints: Endpoints,
    /// The addresses of its named listeners.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listeners: BTreeMap<String, Endpoint>,
    /// The broker is shutting down, so the end of its record is no failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_stopping: bool,
}

/// The nodes that run or have failed recently, by id, each with the time at which its record ended.
#[derive(Default)]
struct History(BTreeMap<i32, (Arc<Node>, Option<Mono>)>);

impl History {
    fn update(&mut self, running: Vec<Arc<Node>>, now: Mono) {
        self.0.retain(|_, (node, ended)| {
            !node.is_stopping && now < *ended.get_or_insert(now) + FAILED_LISTED_FOR
        });
        self.0.extend(running.into_iter().map(|node| (node.id, (node, None))));
    }

    fn failed(&self, running: &[Arc<Node>], now: Mono) -> Vec<Arc<Node>> {
        let recent = self.0.values().filter(|(_, ended)| ended.is_none_or(|at| now < at + FAILED_LISTED_FOR));
        let is_missing =
            |node: &Node| running.iter().all(|it| it.id != node.id && it.endpoints != node.endpoints);
        recent.map(|(node, _)| node).filter(|node| !node.is_stopping && is_missing(node)).cloned().collect()
    }
}

/// An in-memory list of the nodes.
pub(crate) struct Nodes {
    own: Arc<Node>,
    registered: Arc<RecordCache<Node>>,
    history: Arc<Mutex<History>>,
    clock: Arc<dyn Clock>,
}

impl Nodes {
    /// Gets this broker's node id and announces its ports. Retries until the metadata store answers.
    pub(crate) async fn join(
        core: &Core,
        endpoints: Endpoints,
        listeners: BTreeMap<String, Endpoint>,
    ) -> Self {
        let membership = Membership::of(core);
        let registered = RecordCache::<Node>::new(membership.keys.broker_kafka(""));
        let mut own =
            Node { id: 0, broker: core.addresses().member().id, endpoints, listeners, is_stopping: false };
        let history = Arc::<Mutex<History>>::default();
        if membership.in_cluster {
            own.id = retry(|| node_id(&membership, &own.broker)).await;
            let generation = retry(|| register(&membership, &own)).await;
            let cache = registered.clone();
            let history = history.clone();
            let clock = core.clock().clone();
            let update = move || {
                history.lock().update(cache.collect_under("", |_, node| Some(node.clone())), clock.mono())
            };
            retry(|| registered.start(&membership.metadata, core.tasks(), update.clone())).await;
            update();
            let stop = core.tasks().token();
            let draining = membership.draining.clone();
            let node = own.clone();
            let announce = async move {
                draining.run_until_cancelled(stay_registered(&membership, &node, generation)).await;
                let _best_effort = register(&membership, &Node { is_stopping: true, ..node }).await;
            };
            core.tasks().spawn("kafka registration", OnFailure::StopProcess, async move {
                stop.run_until_cancelled(announce).await;
            });
        }
        Self { own: Arc::new(own), registered, history, clock: core.clock().clone() }
    }

    /// The nodes that have failed in the last few seconds. `running` is the result of [`Self::all`].
    pub(crate) fn recently_failed(&self, running: &[Arc<Node>]) -> Vec<Arc<Node>> {
        self.history.lock().failed(running, self.clock.mono())
    }

    /// This broker.
    pub(crate) fn own(&self) -> &Node {
        &self.own
    }

    /// All nodes in the order of their ids, always including this one.
    pub(crate) fn all(&self) -> Vec<Arc<Node>> {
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
async fn node_id(membership: &Membership, broker: &str) -> Result<i32, NamespaceError> {
    let store = &*membership.metadata;
    let keys = &membership.keys;
    let key = membership.keys.kafka_node_ids();
    loop {
        let (mut brokers, unchanged): (Vec<String>, _) = match store.get(&key).await? {
            Some(found) => (decode(&found.value)?, Compare::ModRevision(key.clone(), found.mod_revision)),
            None => (Vec::new(), Compare::Absent(key.clone())),
        };
        if let Some(id) = brokers.iter().position(|known| known == broker) {
            return Ok(id as i32);
        }
        let mut compares = vec![unchanged];
        let mut id = brokers.len();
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
async fn register(membership: &Membership, node: &Node) -> Result<u64, MetaError> {
    let not_held = || MetaError::Unavailable("the lease is not held".to_owned());
    let (lease, generation) = membership.lease.held().ok_or_else(not_held)?;
    let put =
        Op::Put { key: membership.keys.broker_kafka(&node.broker), value: encode(node), lease: Some(lease) };
    session::write_keys(&*membership.metadata, vec![put]).await.map(|()| generation)
}

/// Registers the node again under each new lease.
async fn stay_registered(membership: &Membership, node: &Node, mut registered: u64) {
    let mut generations = membership.lease.generations();
    while generations.wait_for(|generation| *generation > registered).await.is_ok() {
        registered = retry(|| register(membership, node)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_node::testing::TestCluster;
    use geminga_broker_rules::Config;

    #[test]
    fn the_stored_form_of_a_node_does_not_change() {
        let endpoints = Endpoints { plain: Some(Endpoint { host: "a".into(), port: 2 }), tls: None };
        assert_eq!(
            encode(&Node {
                id: 3,
                broker: "a:1".into(),
                endpoints,
                listeners: [].into(),
                is_stopping: false
            }),
            r#"{"v":1,"r":{"id":3,"broker":"a:1","endpoints":{"plain":{"host":"a","port":2},"tls":null}}}"#
        );
    }

    #[test]
    fn a_failed_node_is_listed_for_a_while_and_a_stopped_one_is_not() {
        let endpoints = Endpoints { plain: None, tls: None };
        let node = |id, is_stopping| {
            Arc::new(Node {
                id,
                broker: String::new(),
                endpoints: endpoints.clone(),
                listeners: [].into(),
                is_stopping,
            })
        };
        let mut history = History::default();
        let at = Duration::from_secs;
        history.update(vec![node(0, false), node(1, true)], at(0));
        assert_eq!(history.failed(&[node(0, false)], at(50)), []);
        history.update(Vec::new(), at(100));
        history.update(Vec::new(), at(105));
        assert_eq!(history.failed(&[], at(108)), [node(0, false)]);
        assert_eq!(history.failed(&[], at(109)), []);
    }

    #[tokio::test]
    async fn node_ids_are_stable_and_only_those_of_stopped_brokers_are_reused() {
        let cluster = TestCluster::new(1);
        let server = cluster.start(Config::default()).await;
        let membership = &Membership::of(&server.core);
        for (broker, id) in [("a", 0), ("b", 1), ("a", 0)] {
            assert_eq!(node_id(membership, broker).await.unwrap(), id);
        }
        let key = membership.keys.kafka_node_ids();
        assert_eq!(cluster.metadata.get(&key).await.unwrap().unwrap().value, r#"{"v":1,"r":["a","b"]}"#);

        let full: Vec<String> = (0..REUSE_IDS_FROM).map(|id| id.to_string()).collect();
        let ops = vec![Op::put(key, encode(&full)), Op::put(membership.keys.live_broker("0"), "live")];
        cluster.metadata.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        assert_eq!(node_id(membership, "new").await.unwrap(), 1);
    }
}
