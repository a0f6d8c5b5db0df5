//! Tests of etcd's revision history: listings at one revision, compaction, and an etcd that has reached its
//! quota.

use super::super::compaction::{Compactor, Mode, Obstacle};
use super::super::local::Admin;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn all_pages_of_a_listing_show_one_revision() {
    let Some(w) = world("a listing during writes").await else { return };
    let keys: Vec<String> = (0..3 * PAGE + 1).map(|n| format!("p/{n:05}")).collect();
    for chunk in keys.chunks(crate::metadata::TXN_OPS_MAX) {
        let ops = chunk.iter().map(|key| Op::put(key.as_str(), "x")).collect();
        w.store.txn(Txn { compares: vec![], ops }).await.unwrap();
    }
    let ends = || [&keys[0], &keys[3 * PAGE]].map(|key| Op::put(key.as_str(), "y")).into();
    let write = || w.store.txn(Txn { compares: vec![], ops: ends() });
    write().await.unwrap();
    let writes = async {
        loop {
            write().await.unwrap();
        }
    };
    let listings = async {
        for _ in 0..10 {
            let all = list_all(&w.store, "p/").await.unwrap();
            assert_eq!(all.len(), keys.len());
            assert_eq!(all[0].mod_revision, all[3 * PAGE].mod_revision);
        }
    };
    tokio::select! {
        () = listings => {}
        () = writes => {}
    }
}

#[tokio::test]
async fn the_leader_compacts_history_older_than_an_hour() {
    let Some(w) = world("compaction").await else { return };
    let mut admin = Admin::connect(&w.etcd.url()).await;
    let mut compactor = Compactor::new(Mode::Auto, HOUR);
    let mut written = Vec::new();
    for (hours, leader, compacts) in [(0, true, false), (1, false, false), (2, true, true)] {
        written.push(admin.put("/geminga/any/v1/k").await);
        let compacted = compactor.step(&w.store, || HOUR * hours, leader).await.unwrap();
        assert_eq!(compacted.is_some(), compacts, "after {hours} h");
        assert_eq!(admin.is_compacted(written[0]).await, compacts, "after {hours} h");
    }
    assert!(!admin.is_compacted(written[1]).await, "the last hour is kept");
}

#[tokio::test]
async fn foreign_keys_prevent_compaction_unless_it_is_forced() {
    let Some(w) = world("compaction of a shared etcd").await else { return };
    let mut admin = Admin::connect(&w.etcd.url()).await;
    let step = async |mode| Compactor::new(mode, Duration::ZERO).step(&w.store, || HOUR, true).await;
    let first = admin.put("/geminga/any/v1/k").await;
    for key in ["\0", "/a", "/geminga", "/geminga0", "/registry/pods", "é"] {
        admin.put(key).await;
        assert_eq!(step(Mode::Auto).await, Err(Obstacle::ForeignKeys), "{key:?}");
        admin.delete(key).await;
    }
    assert_eq!(step(Mode::Off).await, Ok(None));
    assert!(!admin.is_compacted(first).await);
    let last = Revision(admin.put("/registry/pods").await);
    assert_eq!(step(Mode::On).await, Ok(Some(last)));
    assert!(admin.is_compacted(first).await);
    assert_eq!(step(Mode::On).await, Ok(Some(last)), "compacting twice is no error");
}

#[tokio::test]
async fn nospace_is_an_unknown_outcome_with_its_own_message() {
    let Some(binary) = find("a full etcd", None) else { return };
    let flags = ["--quota-backend-bytes=1000000", "--backend-batch-limit=1"];
    let etcd = LocalEtcd::start_with(&binary, &flags);
    let tasks = TaskGroup::new();
    let w = World { store: connect(&etcd, &tasks).await, etcd, tasks };
    let mut admin = Admin::connect(&w.etcd.url()).await;
    let error = loop {
        if let Err(error) = w.put("k", vec![0; 50_000]).await {
            break error;
        }
    };
    assert!(matches!(&error, MetaError::Unknown(why) if why.contains("alarm disarm")), "{error}");
    // A caller that retries unknown outcomes soon gets a definite error.
    let mut retried = error;
    for _ in 0..8 {
        if matches!(retried, MetaError::Unknown(_)) {
            retried = w.put("k", vec![0; 50_000]).await.unwrap_err();
        }
    }
    assert!(matches!(&retried, MetaError::Unavailable(why) if why.contains("NOSPACE")), "{retried}");

    assert!(w.store.get("k").await.unwrap().is_some());
    w.store.compact().await.unwrap();
    let recovered = async {
        while w.put("k", "small").await.is_err() {
            admin.defragment_and_disarm().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), recovered).await.expect("writes succeed again");
}

#[tokio::test]
async fn any_broker_compacts_a_young_history_that_is_too_large() {
    let Some(w) = world("compaction by size").await else { return };
    let mut admin = Admin::connect(&w.etcd.url()).await;
    let mut compactor = Compactor::new(Mode::Auto, HOUR).with_history_bytes(1 << 20);
    let first = admin.put("/geminga/any/v1/k").await;
    for (bytes, compacts) in [(10, false), (10, false), (1 << 20, true)] {
        w.put("/geminga/any/v1/k", vec![0; bytes]).await.unwrap();
        compactor.step(&w.store, || HOUR, false).await.unwrap();
        assert_eq!(admin.is_compacted(first).await, compacts);
    }
}

#[tokio::test]
async fn background_writes_slow_down_near_the_quota_but_continue() {
    let Some(binary) = find("pacing", None) else { return };
    let flags = ["--quota-backend-bytes=8000000", "--backend-batch-limit=1"];
    let etcd = LocalEtcd::start_with(&binary, &flags);
    let tasks = TaskGroup::new();
    let config = Config { quota_bytes: 8_000_000, ..Config::plain(vec![etcd.url()]) };
    let w = World { store: EtcdStore::connect(config, &tasks).await.unwrap(), etcd, tasks };
    while w.store.size().await.unwrap().unwrap().used < 5_700_000 {
        w.put("k", vec![0; 50_000]).await.unwrap();
    }
    w.store.pace(100).await;
    w.store.pace(10_000).await;
    assert!(tokio::time::timeout(Duration::from_millis(300), w.store.pace(1)).await.is_err());
}
