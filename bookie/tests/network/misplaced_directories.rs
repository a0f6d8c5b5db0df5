//! Misplaced data directories: one from another cluster, and a copy of a running bookie's directory.

use crate::nodes::{change, config, metadata, parts, record};
use crate::support::{CLUSTER, entry, id};
use geminga_bookie::node::{Node, NodeDeps, NodeError, run};
use geminga_bookie_client::registry::record::{LiveRecord, NodeState};
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped, UnknownReason};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetaFuture, MetadataStore, Op, Record, Txn, list_all};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(30);

async fn start(dir: &Path, metadata: &Arc<MemoryStore>) -> Result<Node, NodeError> {
    Node::start(config("b1", dir), parts(metadata)).await
}

async fn remove(metadata: &MemoryStore, key: String) {
    metadata.txn(Txn { compares: vec![], ops: vec![Op::delete(key)] }).await.unwrap();
}

/// Returns two directories with identical copies of a store that has started once.
async fn twins(metadata: &Arc<MemoryStore>) -> [tempfile::TempDir; 2] {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    start(dirs[0].path(), metadata).await.unwrap().stop().await;
    let copied = Command::new("cp").arg("-R").arg(dirs[0].path().join("b1")).arg(dirs[1].path()).status();
    assert!(copied.unwrap().success());
    dirs
}

async fn asked_for_nothing(node: &Node) -> ReadAnswer {
    let ledger = LedgerId(9);
    let first = EntryId(0);
    node.bookie()
        .read(Read {
            ledger,
            first,
            last: first,
            bytes_max: 1,
            class: ReadClass::Tail,
            skipped: Skipped::NONE,
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_of_another_cluster_with_the_same_name_is_refused() {
    let [(home, own), (dir, other)] = [(); 2].map(|()| (tempfile::tempdir().unwrap(), metadata()));
    for (dir, metadata) in [(&home, &own), (&dir, &other)] {
        let node = start(dir.path(), metadata).await.unwrap();
        node.bookie().store_copies(LedgerId(2), vec![entry(2, 0, 100)]).await.unwrap();
        node.stop().await;
    }
    let before = list_all(&*other, "").await.unwrap();
    let refused = timeout(PATIENCE, start(home.path(), &other)).await.unwrap().err().unwrap();
    assert!(matches!(refused, NodeError::OtherCluster { .. }), "{refused}");
    assert_eq!(refused.code(), Code::DATA_DIRECTORY_FOREIGN);
    assert_eq!(list_all(&*other, "").await.unwrap(), before);
    let node = timeout(PATIENCE, start(home.path(), &own)).await.unwrap().unwrap();
    assert_eq!((node.state(), node.bookie().boot()), (NodeState::ReadWrite, 2), "as if it had not been away");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::disallowed_methods)] // edits the real file directly
async fn missing_cluster_id_is_restored_from_store_or_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let key = Keys::new(CLUSTER).cluster_id();
    let file = dir.path().join("b1/CLUSTER");
    let both = async || {
        start(dir.path(), &metadata).await.unwrap().stop().await;
        (std::fs::read(&file).unwrap(), metadata.get(&key).await.unwrap().unwrap().value)
    };
    let first = both().await;
    remove(&metadata, key.clone()).await;
    assert_eq!(both().await, first, "metadata of a version without ids");
    std::fs::remove_file(&file).unwrap();
    assert_eq!(both().await, first, "a store of that version");
    let mut flipped = first.0.clone();
    flipped[9] ^= 1;
    std::fs::write(&file, flipped).unwrap();
    let refused = start(dir.path(), &crate::nodes::metadata()).await.err().unwrap();
    assert!(matches!(refused, NodeError::ClusterUnknown), "{refused}");
    assert_eq!(both().await, first, "its own cluster knows it by its incarnation");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_running_store_is_refused_and_the_original_is_unharmed() {
    let metadata = metadata();
    let [first, copy] = twins(&metadata).await;
    let node = start(first.path(), &metadata).await.unwrap();

    let before = record(&metadata, "b1").await;
    let refused = start(copy.path(), &metadata).await.err().unwrap();
    assert_eq!(refused.code(), Code::BOOKIE_NAME_TAKEN);
    assert!(refused.to_string().contains(&format!("already running at {}", node.address())), "{refused}");
    assert_eq!(record(&metadata, "b1").await, before);
    assert!(matches!(asked_for_nothing(&node).await, ReadAnswer::NotFound(_)));
    node.stop().await;
}

/// A metadata store that simulates an outage on the key that marks a bookie as live. The second read of the
/// key fails after three lease periods, and the fourth read deletes the key.
struct Outage {
    inner: Arc<MemoryStore>,
    looks: AtomicU32,
    ttl: Duration,
}

impl MetadataStore for Outage {
    geminga_common::delegate_store!(inner: list txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        Box::pin(async move {
            match key.contains("/live/").then(|| self.looks.fetch_add(1, Ordering::Relaxed)) {
                Some(1) => {
                    tokio::time::sleep(self.ttl * 3).await;
                    return Err(MetaError::Unavailable("away".to_owned()));
                }
                Some(3) => remove(&self.inner, key.to_owned()).await,
                _ => {}
            }
            self.inner.get(key).await
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_prolonged_by_a_metadata_outage_is_not_a_duplicate_node() {
    let dir = tempfile::tempdir().unwrap();
    let inner = metadata();
    start(dir.path(), &inner).await.unwrap().stop().await;
    let somebody = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let incarnation = record(&inner, "b1").await.incarnation;
    let address = somebody.local_addr().unwrap().to_string();
    let dead = Op::put(
        Keys::new(CLUSTER).live_bookie(&id("b1")),
        LiveRecord { incarnation, address, process: 1 }.encode(),
    );
    inner.txn(Txn { compares: vec![], ops: vec![dead] }).await.unwrap();
    let config = config("b1", dir.path());
    let metadata = Arc::new(Outage { inner: inner.clone(), looks: AtomicU32::new(0), ttl: config.lease_ttl });
    Node::start(config, NodeDeps { metadata, ..parts(&inner) }).await.unwrap().stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_liveness_key_blocks_the_name() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let newer = Op::put(Keys::new(CLUSTER).live_bookie(&id("b1")), "of a newer version");
    metadata.txn(Txn { compares: vec![], ops: vec![newer] }).await.unwrap();
    assert!(matches!(start(dir.path(), &metadata).await, Err(NodeError::NameTaken(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_stops_when_another_store_takes_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let node = start(dir.path(), &metadata).await.unwrap();
    change(&metadata, "b1", |record| record.incarnation.0 ^= 1).await;
    let ended = timeout(PATIENCE, node.failure()).await.unwrap();
    assert!(matches!(ended, NodeError::Replaced(_)), "{ended}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_node_puts_both_stores_in_data_loss() {
    // Test a copied data directory that has been started as often as the original, and once more.
    for more_starts in [0, 1] {
        let metadata = metadata();
        let [first, copy] = twins(&metadata).await;
        // With this lease TTL, the bookie does not rewrite the key that marks it as live during the test, as
        // if it were paused.
        let mut paused = config("b1", first.path());
        paused.lease_ttl = Duration::from_secs(600);
        let node = Node::start(paused, parts(&metadata)).await.unwrap();
        let key = Keys::new(CLUSTER).live_bookie(&id("b1"));

        remove(&metadata, key).await;
        for _ in 0..more_starts {
            start(copy.path(), &metadata).await.unwrap().stop().await;
        }
        let second = start(copy.path(), &metadata).await.unwrap();
        let ended = timeout(PATIENCE, node.failure()).await.unwrap();
        assert!(matches!(ended, NodeError::CloneStarted { .. }), "{ended}");
        assert_eq!(asked_for_nothing(&node).await, ReadAnswer::Unknown(UnknownReason::DataLoss));
        assert_eq!(record(&metadata, "b1").await.state, NodeState::DataLoss);
        let ended = timeout(PATIENCE, second.failure()).await.unwrap();
        assert!(matches!(ended, NodeError::MarkedDataLoss(_)), "{ended}");
        tokio::join!(node.stop(), second.stop());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_restarts_in_data_loss_when_its_record_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let shutdown = CancellationToken::new();
    let (tell, mut told) = tokio::sync::mpsc::channel(4);
    let ready = |node: &Node| tell.try_send(node.state()).unwrap();
    let story = async {
        assert_eq!(timeout(PATIENCE, told.recv()).await.unwrap(), Some(NodeState::ReadWrite));
        change(&metadata, "b1", |record| record.state = NodeState::DataLoss).await;
        assert_eq!(timeout(PATIENCE, told.recv()).await.unwrap(), Some(NodeState::DataLoss));
        shutdown.cancel();
    };
    let (ended, ()) =
        tokio::join!(run(config("b1", dir.path()), parts(&metadata), ready, shutdown.clone()), story);
    ended.unwrap();
}

#[tokio::test]
async fn a_node_is_marked_as_live_when_its_start_returns() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let node = start(dir.path(), &metadata).await.unwrap();
    assert!(metadata.get(&Keys::new(CLUSTER).live_bookie(&id("b1"))).await.unwrap().is_some());
    node.stop().await;
}
