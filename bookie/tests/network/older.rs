//! Metadata that somebody put back from an older copy: bookies notice, serve nothing, and go on once that is decided.

use crate::nodes::{config, metadata, parts};
use crate::support::{CLUSTER, entry, id, send};
use geminga_bookie::InProcess;
use geminga_bookie::node::{Node, NodeError};
use geminga_bookie_client::ledgers::raise_ids;
use geminga_bookie_client::registry::seen::{self, SeenRecord, Waiting};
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

/// Starts a node over these metadata, writes to a ledger and ends it.
async fn writes(dir: &Path, metadata: &Arc<MemoryStore>, ledger: u64) {
    let node = Node::start(config("b1", dir), parts(metadata)).await.unwrap();
    write(&node, ledger).await;
    node.stop().await;
}

/// Starts and ends a node.
async fn once(dir: &Path, metadata: &Arc<MemoryStore>) {
    Node::start(config("b1", dir), parts(metadata)).await.unwrap().stop().await;
}

async fn write(node: &Node, ledger: u64) {
    let rpc = InProcess::new([node.bookie().clone()]);
    send(&rpc, &rpc.refs()[0], ledger, vec![entry(ledger, 0, 10)]).await.unwrap().unwrap();
}

/// Who waits, as soon as somebody does.
async fn waits(metadata: &MemoryStore) -> Vec<Waiting> {
    loop {
        let all = seen::waiting(metadata, &Keys::new(CLUSTER)).await.unwrap();
        if !all.is_empty() {
            return all;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_older_metadata_a_node_serves_only_once_they_are_accepted() {
    let (dir, first) = (tempfile::tempdir().unwrap(), metadata());
    writes(dir.path(), &first, 7).await;
    let (copy, keys) = (copy_of(&first).await, Keys::new(CLUSTER));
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
    // Another one that has seen nothing waits with it. A start takes a tenth of this time.
    let mut beside = std::pin::pin!(Node::start(config("b2", dir.path()), parts(&older)));
    tokio::select! {
        () = &mut starting => panic!("it serves"),
        _ = &mut beside => panic!("another one serves"),
        () = tokio::time::sleep(Duration::from_secs(2)) => {}
    }
    seen::accept(&*older, &keys, &all).await.unwrap();
    starting.await;
    beside.await.unwrap().stop().await;
    assert_eq!(seen::waiting(&*older, &keys).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ledger_whose_id_is_still_to_be_leased_shows_older_metadata() {
    let (dir, metadata, keys) = (tempfile::tempdir().unwrap(), metadata(), Keys::new(CLUSTER));
    let node = Node::start(config("b1", dir.path()), parts(&metadata)).await.unwrap();
    write(&node, 7000).await;
    node.stop().await;
    let mut starting = std::pin::pin!(once(dir.path(), &metadata));
    tokio::select! {
        () = &mut starting => panic!("it serves"),
        all = waits(&metadata) => assert_eq!(all[0].saw.ledger, LedgerId(7000)),
    }
    // As newer metadata would have it.
    raise_ids(&*metadata, &keys.ids(), LedgerId(7000)).await.unwrap();
    starting.await;
}

/// Time stands still but for sleeps, which end at once.
#[tokio::test(start_paused = true)]
async fn metadata_that_go_back_under_a_running_node_end_it() {
    let (dir, metadata, keys) = (tempfile::tempdir().unwrap(), metadata(), Keys::new(CLUSTER));
    let node = Node::start(config("b1", dir.path()), parts(&metadata)).await.unwrap();
    write(&node, 7).await;
    // Its first count.
    while seen::read(&*metadata, &keys.seen(&id("b1"))).await.unwrap().0.count == 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let older = Op::put(keys.seen(&id("b1")), SeenRecord { count: 1, ..SeenRecord::default() }.encode());
    metadata.txn(Txn { compares: vec![], ops: vec![older] }).await.unwrap();
    let why = node.failure().await;
    assert!(matches!(why, NodeError::MetadataOlder(_)), "{why}");
    assert_eq!(why.code(), Code::METADATA_OLDER);
    assert_eq!(waits(&metadata).await[0].known, 1);
    node.stop().await;
}
