//! Differential tests of the in-memory store, on which the simulations rely, against real etcd. Both run the
//! same random scripts and must return the same results, revisions and events, across compactions and
//! restarts of etcd.

use super::local::{LocalEtcd, find};
use super::*;
use crate::clock::ManualClock;
use crate::metadata::memory::MemoryStore;
use crate::metadata::{Compare, Op, WatchEvent, list_all};
use crate::rng::Rng;
use bytes::Bytes;
use std::sync::Arc;

const SCRIPTS: u64 = 40;
const STEPS: usize = 120;
const TTL: Duration = Duration::from_secs(600);
const KEYS: [&str; 7] = ["a", "a/1", "a/2", "b", "b/é", "c", "wm"];

struct Pair {
    memory: MemoryStore,
    etcd: EtcdStore,
    server: LocalEtcd,
    /// etcd's revision when the in-memory store was empty.
    base: u64,
    leases: Vec<(LeaseId, LeaseId)>,
    watches: (WatchStream, WatchStream),
    rng: Rng,
}

impl Pair {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize]
    }

    fn value(&mut self) -> Bytes {
        let length = self.rng.below(3) as usize;
        (0..length).map(|_| b'a' + self.rng.below(3) as u8).collect::<Vec<_>>().into()
    }

    /// Translates a revision of the in-memory store to etcd's.
    fn in_etcd(&self, revision: Revision) -> Revision {
        Revision(if revision.0 == 0 { 0 } else { revision.0 + self.base })
    }

    fn compare(&mut self, newest: u64) -> (Compare, Compare) {
        let key = self.pick(&KEYS).to_owned();
        let same = |compare: Compare| (compare.clone(), compare);
        match self.rng.below(7) {
            0 => same(Compare::Absent(key)),
            1 => same(Compare::Exists(key)),
            2 | 3 => {
                // Compare against one of the last eight revisions, or against 0.
                let back = self.rng.below(8);
                let revision = Revision(newest.saturating_sub(back));
                (
                    Compare::ModRevision(key.clone(), revision),
                    Compare::ModRevision(key, self.in_etcd(revision)),
                )
            }
            4 => same(Compare::ValueIs(key, self.value())),
            _ => same(Compare::ValueBelow(key, self.value())),
        }
    }

    fn op(&mut self, key: &str) -> (Op, Op) {
        let value = self.value();
        let leased = !self.leases.is_empty() && self.rng.below(3) == 0;
        let lease = if leased { Some(self.pick(&self.leases.clone())) } else { None };
        let put = |lease| Op::Put { key: key.to_owned(), value: value.clone(), lease };
        match self.rng.below(4) {
            0 => (Op::delete(key), Op::delete(key)),
            _ => (put(lease.map(|l| l.0)), put(lease.map(|l| l.1))),
        }
    }

    fn translate_lease(&self, error: MetaError) -> MetaError {
        match error {
            MetaError::LeaseGone(id) => {
                MetaError::LeaseGone(self.leases.iter().find(|l| l.0 == id).map_or(id, |l| l.1))
            }
            other => other,
        }
    }

    async fn txn(&mut self) {
        let newest = match self.memory.txn(Txn::default()).await {
            Ok(TxnOutcome::Committed(revision)) => revision.0,
            other => panic!("{other:?}"),
        };
        let mut in_memory = Txn::default();
        let mut in_etcd = Txn::default();
        for _ in 0..self.rng.below(3) {
            let (a, b) = self.compare(newest);
            in_memory.compares.push(a);
            in_etcd.compares.push(b);
        }
        let keys: Vec<&str> = KEYS.into_iter().filter(|_| self.rng.below(4) == 0).collect();
        for key in keys {
            let (a, b) = self.op(key);
            in_memory.ops.push(a);
            in_etcd.ops.push(b);
        }
        let expected = self.memory.txn(in_memory.clone()).await;
        let answer = self.etcd.txn(in_etcd).await;
        let same = match (&expected, &answer) {
            (Ok(TxnOutcome::Committed(in_memory)), Ok(TxnOutcome::Committed(in_etcd))) => {
                in_memory.0 + self.base == in_etcd.0
            }
            // If a transaction uses several leases, etcd does not report which one is gone, so ignore the id.
            (Err(MetaError::LeaseGone(_)), Err(MetaError::LeaseGone(_))) => true,
            (in_memory, in_etcd) => in_memory == in_etcd,
        };
        assert!(same, "{in_memory:?}: {expected:?} in memory at {}, {answer:?} in etcd", self.base);
    }

    async fn lease(&mut self) {
        if self.leases.len() < 3 || self.rng.below(2) == 0 {
            let in_memory = self.memory.lease_grant(TTL).await.unwrap();
            self.leases.push((in_memory, self.etcd.lease_grant(TTL).await.unwrap()));
            return;
        }
        let (in_memory, in_etcd) = self.pick(&self.leases.clone());
        if self.rng.below(2) == 0 {
            let expected = self.memory.lease_keep_alive(in_memory).await.map_err(|e| self.translate_lease(e));
            assert_eq!(self.etcd.lease_keep_alive(in_etcd).await, expected);
        } else {
            let expected = self.memory.lease_revoke(in_memory).await.map_err(|e| self.translate_lease(e));
            assert_eq!(self.etcd.lease_revoke(in_etcd).await, expected);
        }
    }

    async fn read(&mut self) {
        let key = self.pick(&KEYS);
        let moved = |record: Record| Record { mod_revision: self.in_etcd(record.mod_revision), ..record };
        let expected = self.memory.get(key).await.unwrap().map(moved);
        assert_eq!(self.etcd.get(key).await.unwrap(), expected);
        let prefix = self.pick(&["", "a", "a/", "b", "zz"]);
        let after = self.pick(&KEYS);
        let after = Some(after).filter(|_| self.rng.below(2) == 0);
        let limit = self.rng.below(5) as usize;
        let moved = |record: Record| Record { mod_revision: self.in_etcd(record.mod_revision), ..record };
        let expected: Vec<_> =
            self.memory.list(prefix, after, limit).await.unwrap().into_iter().map(moved).collect();
        assert_eq!(
            self.etcd.list(prefix, after, limit).await.unwrap(),
            expected,
            "{prefix} {after:?} {limit}"
        );
    }

    /// Checks that etcd's watch delivers the same events as the in-memory one, or a `Resync`.
    async fn events(&mut self) {
        let mut expected = Vec::new();
        while let Ok(event) = self.watches.0.try_recv() {
            expected.push(match event {
                WatchEvent::Put(record) => {
                    WatchEvent::Put(Record { mod_revision: self.in_etcd(record.mod_revision), ..record })
                }
                WatchEvent::Deleted(key, revision) => WatchEvent::Deleted(key, self.in_etcd(revision)),
                WatchEvent::Resync => WatchEvent::Resync,
            });
        }
        // The order of keys within one revision is unspecified.
        let order = |event: &WatchEvent| match event {
            WatchEvent::Put(record) => (record.mod_revision, record.key.clone()),
            WatchEvent::Deleted(key, revision) => (*revision, key.clone()),
            WatchEvent::Resync => panic!("a short script overruns no watch"),
        };
        let mut received = Vec::new();
        while received.len() < expected.len() {
            let event = tokio::time::timeout(Duration::from_secs(20), self.watches.1.recv()).await;
            match event.expect("an event").expect("the watch goes on") {
                WatchEvent::Resync => {
                    // After a `Resync` the two watches' events cannot be compared, so start a new etcd
                    // watch. The stores' contents are still compared at the end.
                    self.watches.1 = self.etcd.watch("a").await.unwrap();
                    return;
                }
                event => received.push(event),
            }
        }
        expected.sort_by_key(order);
        received.sort_by_key(order);
        assert_eq!(received, expected);
    }

    async fn restart(&mut self) {
        self.server.kill();
        self.server.resume();
        let back = async { while self.etcd.get("a").await.is_err() {} };
        tokio::time::timeout(Duration::from_secs(20), back).await.expect("etcd comes back");
    }
}

async fn scripts_on(version: &str, first_seed: u64) {
    let Some(binary) = find("the store in memory against etcd", Some(version)) else { return };
    let mut server = Some(LocalEtcd::start(&binary));
    let tasks = TaskGroup::new();
    for seed in first_seed..first_seed + SCRIPTS {
        let etcd = server.take().expect("the previous script returned the server");
        let store = super::tests::connect(&etcd, &tasks).await;
        let all = etcd_client::DeleteOptions::new().with_from_key();
        store.client().kv_client().delete("\0", Some(all)).await.unwrap();
        let memory = MemoryStore::new(Arc::new(ManualClock::default()));
        let watches = (memory.watch("a").await.unwrap(), store.watch("a").await.unwrap());
        let base = store.revision().await.unwrap().0;
        let rng = Rng::seeded(seed);
        let mut pair = Pair { memory, etcd: store, server: etcd, base, leases: Vec::new(), watches, rng };
        for step in 0..STEPS {
            match pair.rng.below(100) {
                0..60 => pair.txn().await,
                60..75 => pair.lease().await,
                75..97 => pair.read().await,
                97..99 => pair.etcd.compact().await.unwrap(),
                _ if step % 3 == 0 => pair.restart().await,
                _ => pair.events().await,
            }
        }
        pair.events().await;
        let in_memory = list_all(&pair.memory, "").await.unwrap();
        let in_memory: Vec<_> =
            in_memory.into_iter().map(|r| (r.key, r.value, r.mod_revision.0 + base)).collect();
        let in_etcd = list_all(&pair.etcd, "").await.unwrap();
        let in_etcd: Vec<_> = in_etcd.into_iter().map(|r| (r.key, r.value, r.mod_revision.0)).collect();
        assert_eq!(in_etcd, in_memory, "seed {seed}");
        server = Some(pair.server);
    }
    tasks.stop();
}

#[tokio::test]
async fn answers_as_etcd_3_4_does() {
    scripts_on("3.4", 0).await;
}

#[tokio::test]
async fn answers_as_etcd_3_6_does() {
    scripts_on("3.6", 1000).await;
}
