//! Shards leave memory and return with their rows. Time is simulated.

use crate::Node;
use crate::simulated_cluster::{Cluster, elapse};
use crate::testing::TestNode;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::state_table::*;
use geminga_broker_rpc::Encoding;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::table::ShardId;
use geminga_common::names::NamespaceName;
use parking_lot::Mutex;
use std::sync::Arc;

const IDLE_MS: u64 = 600_000;

/// Each request adds a row.
struct Counter {
    shard: Arc<Shard>,
    count: Mutex<usize>,
    due_ms: Mutex<Option<u64>>,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Key(String);

impl geminga_broker_topic::table::ShardRequest for Key {}

impl Coordinator for Counter {
    type Summary = usize;
    type Request = Key;

    fn idle(&self) -> Option<Idle<usize>> {
        Some(Idle { due_ms: *self.due_ms.lock(), summary: *self.count.lock() })
    }

    fn call(self: Arc<Self>, key: Key, encoding: Encoding) -> BoxFuture<'static, Result<Bytes, TopicError>> {
        *self.count.lock() += 1;
        Box::pin(async move {
            self.shard.write(vec![(key.0.into(), Some("row".into()))]).await.map(|()| encoding.encode(&()))
        })
    }
}

async fn start() -> (Arc<Node>, Arc<StateTable<Counter>>, ShardId) {
    let mut cluster = Cluster::new().await;
    let TestNode { node, core, .. } = cluster.add_broker().await.server;
    crate::maintenance::start(&node.topics, &node.usage, true, Arc::default());
    let table = StateTable::register(&core, Table::ALL[0], |shard, rows| {
        Ok(Arc::new(Counter { shard, count: rows.len().into(), due_ms: None.into() }))
    });
    elapse(1).await;
    (node, table, ShardId::of(&NamespaceName::public_default(), Table::ALL[0], ""))
}

#[tokio::test(start_paused = true)]
async fn requests_around_the_release_lose_nothing() {
    let (node, table, id) = start().await;
    for pause_ms in (IDLE_MS - 3..IDLE_MS + 4).chain([4 * IDLE_MS]) {
        let keys = ["a", "b"].map(|it| Key(format!("{it}{pause_ms}")));
        let [one, other] = keys.each_ref().map(|key| table.call::<()>(&id, key));
        tokio::try_join!(one, other).unwrap();
        elapse(pause_ms).await;
    }
    assert_eq!((table.summary(&id), node.topics.cursor_logs.opened().len()), (Some(16), 0));
    assert_eq!(*table.local(&id).await.unwrap().count.lock(), 16);
}

#[tokio::test(start_paused = true)]
async fn a_shard_stays_while_it_is_held_and_returns_for_its_deadline() {
    let (node, table, id) = start().await;
    let held = table.local(&id).await.unwrap();
    elapse(3 * IDLE_MS).await;
    assert!(held.shard.is_live());
    *held.due_ms.lock() = Some(node.core().clock().wall_ms() + 4 * IDLE_MS);
    let old = Arc::clone(&held);
    drop(held);
    elapse(3 * IDLE_MS).await;
    assert!(table.peek(&id).is_none() && old.call(Key("late".into()), Encoding::Protobuf).await.is_err());
    elapse(IDLE_MS - 1).await;
    assert_eq!(*table.peek(&id).unwrap().count.lock(), 0);
}
