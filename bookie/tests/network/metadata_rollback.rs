//! Metadata rollback detection: after metadata is restored from an old backup, bookies stop serving until the
//! rollback is accepted.

use crate::nodes::{config, metadata, parts};
use crate::support::{CLUSTER, entry, id, send};
use geminga_bookie::InProcess;
use geminga_bookie::node::{Node, NodeError};
use geminga_bookie_client::ledgers::raise_ids;
use geminga_bookie_client::registry::rollback_detection::{self, RollbackRecord, Waiting};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, Op, Record, Txn, list_all};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

async fn copy_of(metadata: &MemoryStore) -> Vec<Record> {
    list_all(metadata, Keys::new(CLUSTER).root()).await.unwrap()
}

async fn put_back(copy: &[Record]) -> Arc<MemoryStore> {
    let metadata = metadata();
    let ops = copy.iter().map(|stored| Op::put(stored.key.clone(), stored.value.clone())).collect();
    metadata.txn(Txn { compares: vec![], ops }).await.unwrap();
    metadata
}

/// Starts a node, writes one entry to `ledger`, and stops the node.
async fn writes(dir: &Path, metadata: &Arc<MemoryStore>, ledger: u64) {
    let node = Node::start(config("b1", dir), parts(metadata)).await.unwrap();
    write(&node, ledger).await;
    node.stop().await;
}

/// Starts and stops a node.
async fn once(dir: &Path, metadata: &Arc<MemoryStore>) {
    Node::start(config("b1", dir), parts(metadata)).await.unwrap().stop().await;
}

async fn write(node: &Node, ledger: u64) {
    let rpc = InProcess::new([node.bookie().clone()]);
    send(&rpc, &rpc.refs()[0], ledger, vec![entry(ledger, 0, 10)]).await.unwrap().unwrap();
}

/// Waits until at least one bookie reports that the metadata was rolled back, and returns the reports.
async fn waits(metadata: &MemoryStore) -> Vec<Waiting> {
    loop {
        let all = rollback_detection::waiting(metadata, &Keys::new(CLUSTER)).await.unwrap();
        if !all.is_empty() {
            return all;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_serves_only_after_a_rollback_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let first = metadata();
    writes(dir.path(), &first, 7).await;
    let copy = copy_of(&first).await;
    let keys = Keys::new(CLUSTER);
    writes(dir.path(), &first, 8).await;
    let older = put_back(&copy).await;
    let mut starting = std::pin::pin!(once(dir.path(), &older));
    let all = tokio::select! {
        () = &mut starting => panic!("it serves"),
        all = waits(&older) => all,
    };
    assert_eq!(all[0].bookie, id("b1"));
    assert!(all[0].saw.count > all[0].known, "{all:?}");
    let registered = older.get(&keys.bookie(&id("b1"))).await.unwrap().unwrap().value;
    assert!(copy.iter().any(|stored| stored.value == registered), "it registered");
    // A new bookie must also wait until the rollback is accepted, although it did not detect it. A normal
    // start takes a tenth of the two seconds allowed here.
    let mut beside = std::pin::pin!(Node::start(config("b2", dir.path()), parts(&older)));
    tokio::select! {
        () = &mut starting => panic!("it serves"),
        _ = &mut beside => panic!("another one serves"),
        () = tokio::time::sleep(Duration::from_secs(2)) => {}
    }
    rollback_detection::accept(&*older, &keys, &all, 0).await.unwrap();
    starting.await;
    beside.await.unwrap().stop().await;
    assert_eq!(rollback_detection::waiting(&*older, &keys).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unleased_ledger_id_reveals_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let keys = Keys::new(CLUSTER);
    let node = Node::start(config("b1", dir.path()), parts(&metadata)).await.unwrap();
    write(&node, 7000).await;
    node.stop().await;
    let mut starting = std::pin::pin!(once(dir.path(), &metadata));
    tokio::select! {
        () = &mut starting => panic!("it serves"),
        all = waits(&metadata) => assert_eq!(all[0].saw.ledger, LedgerId(7000)),
    }
    // Raise the ledger id counter past the stored ledger, so that the metadata no longer looks rolled back.
    raise_ids(&*metadata, &keys.ids(), LedgerId(7000)).await.unwrap();
    starting.await;
}

/// Tokio's clock is paused, so sleeps return immediately.
#[tokio::test(start_paused = true)]
async fn rollback_stops_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = metadata();
    let keys = Keys::new(CLUSTER);
    let node = Node::start(config("b1", dir.path()), parts(&metadata)).await.unwrap();
    write(&node, 7).await;
    // Wait until the bookie has written the counter with which it detects a metadata rollback.
    while rollback_detection::read(&*metadata, &keys.seen(&id("b1"))).await.unwrap().0.count == 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let older =
        Op::put(keys.seen(&id("b1")), RollbackRecord { count: 1, ..RollbackRecord::default() }.encode());
    metadata.txn(Txn { compares: vec![], ops: vec![older] }).await.unwrap();
    let why = node.failure().await;
    assert!(matches!(why, NodeError::MetadataRollback(_)), "{why}");
    assert_eq!(why.code(), Code::METADATA_OLDER);
    assert_eq!(waits(&metadata).await[0].known, 1);
    node.stop().await;
}
