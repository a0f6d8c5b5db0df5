//! Tests of the cluster level on the in-memory metadata store: upgrades, rollbacks and races.

use super::*;
use crate::clock::ManualClock;
use crate::metadata::memory::MemoryStore;
use std::sync::Arc;

const CURRENT: Level = Level::SUPPORTED;
const NEXT: Level = Level(CURRENT.0 + 1);

struct Cluster {
    store: MemoryStore,
    keys: Keys,
}

impl Cluster {
    fn new() -> Self {
        Self { store: MemoryStore::new(Arc::new(ManualClock::at_wall_ms(0))), keys: Keys::new("c") }
    }

    async fn write(&self, ops: Vec<Op>) {
        self.store.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    }

    /// Starts a node of a release that supports `level`: a broker if `name` contains a colon, otherwise a
    /// bookie.
    async fn start(&self, name: &str, level: Level) -> Result<(), LevelError> {
        let (member, announcement) = match BookieId::new(name).filter(|_| !name.contains(':')) {
            Some(id) => (self.keys.bookie(&id), self.keys.bookie_level(&id)),
            None => (self.keys.live_broker(name), self.keys.broker_level(name)),
        };
        if level == Level(0) {
            self.write(vec![Op::put(member, "record")]).await;
            return Ok(());
        }
        self.write(vec![Op::put(member, "record"), Op::put(announcement, level.encode())]).await;
        match confirm(&self.store, &self.keys).await {
            // Earlier releases run at any level up to their own.
            Err(LevelError::TooLow(_)) => Ok(()),
            result => result,
        }
    }

    async fn survey(&self) -> Survey {
        survey(&self.store, &self.keys, |record| record == b"removed").await.unwrap()
    }

    async fn blockers(&self) -> Vec<String> {
        self.survey().await.below(CURRENT).map(|node| node.name.clone()).collect()
    }

    async fn raise(&self, survey: &Survey, target: Level) -> Raise {
        raise(&self.store, &self.keys, survey, target).await.unwrap()
    }

    async fn level(&self) -> Level {
        read(&self.store, &self.keys).await.unwrap()
    }
}

#[tokio::test]
async fn only_a_cluster_without_keys_starts_at_the_current_level() {
    let new = Cluster::new();
    let old = Cluster::new();
    new.write(vec![Op::put(Keys::new("c2").cluster_id(), "another cluster's")]).await;
    old.start("b1", Level(0)).await.unwrap();
    for (cluster, expected) in [(new, CURRENT), (old, Level(0))] {
        initialize(&cluster.store, &cluster.keys).await.unwrap();
        assert_eq!(cluster.level().await, expected);
    }
}

#[tokio::test]
async fn the_level_rises_only_after_the_last_node_is_upgraded() {
    let cluster = Cluster::new();
    let names = ["h:1", "b1", "b2"];
    for name in names {
        cluster.start(name, Level(0)).await.unwrap();
    }
    for (upgraded, name) in names.into_iter().enumerate() {
        assert_eq!(cluster.blockers().await, names[upgraded..]);
        assert_eq!(cluster.raise(&cluster.survey().await, CURRENT).await, Raise::Blocked);
        cluster.start(name, CURRENT).await.unwrap();
    }
    assert_eq!(cluster.level().await, Level(0), "it never rises by itself");
    assert_eq!(cluster.raise(&cluster.survey().await, CURRENT).await, Raise::Raised);
    assert_eq!(cluster.raise(&cluster.survey().await, Level(0)).await, Raise::NotNeeded);
    assert_eq!(cluster.level().await, CURRENT);
}

#[tokio::test]
async fn a_rollback_voids_the_announcement() {
    let cluster = Cluster::new();
    for name in ["h:1", "b1"] {
        cluster.start(name, CURRENT).await.unwrap();
        cluster.start(name, Level(0)).await.unwrap();
    }
    assert_eq!(cluster.blockers().await, ["h:1", "b1"]);
}

#[tokio::test]
async fn a_stopped_bookie_blocks_until_it_is_removed() {
    let cluster = Cluster::new();
    let id = BookieId::new("b1").unwrap();
    cluster.start("b1", Level(0)).await.unwrap();
    cluster.start("b2", CURRENT).await.unwrap();
    assert!(cluster.survey().await.nodes.iter().all(|node| !node.running));
    assert_eq!(cluster.blockers().await, ["b1"]);
    cluster.write(vec![Op::put(cluster.keys.bookie(&id), "removed")]).await;
    assert_eq!(cluster.raise(&cluster.survey().await, CURRENT).await, Raise::Raised);
}

#[tokio::test]
async fn a_raise_fails_if_a_node_joined_or_was_rolled_back_after_the_survey() {
    for (name, level) in [("b2", CURRENT), ("h:2", CURRENT), ("b1", Level(0)), ("h:1", Level(0))] {
        let cluster = Cluster::new();
        cluster.start("b1", NEXT).await.unwrap();
        cluster.start("h:1", NEXT).await.unwrap();
        let survey = cluster.survey().await;
        cluster.start(name, level).await.unwrap();
        assert_eq!(cluster.raise(&survey, NEXT).await, Raise::Outdated, "{name}");
        assert_eq!(cluster.level().await, Level(0));
    }
}

#[tokio::test]
async fn a_cluster_with_more_nodes_than_a_transaction_has_conditions_can_be_raised() {
    let cluster = Cluster::new();
    for n in 0..2 * TXN_OPS_MAX {
        cluster.start(&format!("b{n}"), CURRENT).await.unwrap();
    }
    let survey = cluster.survey().await;
    cluster.start("b99", CURRENT).await.unwrap();
    assert_eq!(cluster.raise(&survey, CURRENT).await, Raise::Outdated);
    assert_eq!(cluster.raise(&cluster.survey().await, CURRENT).await, Raise::Raised);
}

#[tokio::test]
async fn a_node_refuses_a_level_that_is_too_high_or_unreadable() {
    let cluster = Cluster::new();
    for (value, code) in
        [(NEXT.encode(), Code::CLUSTER_LEVEL_UNSUPPORTED), ("x".into(), Code::RECORD_UNREADABLE)]
    {
        cluster.write(vec![Op::put(cluster.keys.cluster_level(), value)]).await;
        assert_eq!(cluster.start("b1", CURRENT).await.unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn only_running_nodes_block_the_minimum_level() {
    let cluster = Cluster::new();
    assert_eq!(check(&cluster.store, &cluster.keys).await, Ok(()), "empty metadata has no level");
    cluster.start("b1", Level(6)).await.unwrap();
    cluster.start("h:1", Level(6)).await.unwrap();
    assert_eq!(check(&cluster.store, &cluster.keys).await, Err(LevelError::TooLow(Level(0))));
    let survey = cluster.survey().await;
    assert_eq!(survey.target(), Level::MINIMUM);
    assert_eq!(cluster.raise(&survey, Level::MINIMUM).await, Raise::Blocked);
    cluster.write(vec![Op::delete(cluster.keys.live_broker("h:1"))]).await;
    assert_eq!(cluster.raise(&cluster.survey().await, Level::MINIMUM).await, Raise::Raised);
    assert_eq!(check(&cluster.store, &cluster.keys).await, Ok(()));
    assert_eq!(cluster.raise(&cluster.survey().await, CURRENT).await, Raise::Blocked);
}
