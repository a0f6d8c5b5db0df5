//! Tests that the replica audit finds failures that happened after a clean repair scan, before the repair
//! task has seen them.

use super::*;
use crate::repair::{RepairStats, ReplicaAudit};
use geminga_common::metadata::{MetaFuture, Record};

struct Whole {
    scene: Scene,
    status: Arc<Status>,
    view: Arc<View>,
}

impl Whole {
    /// Four bookies, with an open ledger on the first three.
    async fn new() -> Self {
        let scene = Scene::new(4);
        let deps = scene.deps(&Scan::default()).await;
        let view = deps.bookies.registry.view();
        for (id, known) in &view.bookies {
            scene.put(Op::put(scene.keys.bookie(id), known.record.as_ref().unwrap().encode())).await;
            scene.put(Op::put(scene.keys.live_bookie(id), known.live.as_ref().unwrap().encode())).await;
        }
        let (_, status) = scene.run(deps, &Scan::default()).await;
        status.change(|f| f.leader = true);
        let whole = Self { scene, status, view };
        (0..3).for_each(|at| whole.scene.give(at, 5, 0..=LAST));
        whole.put(&whole.open()).await;
        assert!(whole.now().await.is_fully_replicated());
        whole
    }

    fn open(&self) -> LedgerRecord {
        let members = self.scene.refs[..3].iter().cloned().map(Some).collect();
        LedgerRecord { state: LedgerState::Open, ..self.scene.record(5, members, vec![]) }
    }

    async fn put(&self, record: &LedgerRecord) {
        self.scene.put(Op::put(self.scene.keys.ledger(record.id), record.encode())).await;
    }

    async fn by(&self, metadata: &dyn MetadataStore) -> RepairStats {
        assert!(self.status.stats().is_fully_replicated(), "no round has seen anything");
        ReplicaAudit { rpc: &self.scene.bookies, metadata, keys: &self.scene.keys }.run(&self.status).await
    }

    async fn now(&self) -> RepairStats {
        self.by(&*self.scene.store).await
    }
}

#[tokio::test]
async fn a_dead_replaced_or_hanging_bookie_is_unreachable() {
    let whole = Whole::new().await;
    let Scene { bookies, refs, .. } = &whole.scene;
    bookies.faults(&refs[1].id, |f| f.down = true);
    bookies.wipe(&refs[3].id, true);
    assert_eq!(whole.now().await.unreachable, [1, 3].map(|at| refs[at].id.clone()));
    bookies.stepping(true);
    assert_eq!(whole.now().await.unreachable.len(), 4);
}

#[tokio::test]
async fn a_new_repair_range_counts_unless_the_ledger_is_deleted() {
    let whole = Whole::new().await;
    let short = LedgerRecord { repair: vec![range(20, LAST, 2)], ..whole.open() };
    whole.put(&short).await;
    assert_eq!(whole.now().await.open_due, 1);
    whole
        .put(&LedgerRecord { state: LedgerState::Closed { last: Some(EntryId(LAST)), length: 9 }, ..short })
        .await;
    assert_eq!(whole.now().await.due, 1);
    whole.scene.put(Op::put(whole.scene.keys.tombstone(LedgerId(5)), Bytes::from_static(b"deleted"))).await;
    assert!(whole.now().await.is_fully_replicated());
}

#[tokio::test]
async fn missing_last_entries_are_reported_unless_they_were_in_flight() {
    let whole = Whole::new().await;
    let scene = &whole.scene;
    (0..2).for_each(|at| scene.give(at, 5, LAST + 1..LAST + 3));
    let stats = whole.now().await;
    assert!(stats.stuck[&LedgerId(5)].starts_with(scene.refs[2].id.as_str()), "{stats:?}");
    // The writer adds entries during the audit, so the third bookie catches up and is then behind again.
    let arrives = async {
        scene.give(2, 5, LAST + 1..LAST + 3);
        (0..2).for_each(|at| scene.give(at, 5, LAST + 3..LAST + 5));
    };
    let (stats, ()) = tokio::join!(biased; whole.now(), arrives);
    assert!(stats.is_fully_replicated(), "{stats:?}");
}

#[tokio::test]
async fn a_ledger_that_is_being_deleted_lacks_nothing() {
    let whole = Whole::new().await;
    let first = &whole.scene.refs[0];
    whole.scene.bookies.with_store(&first.id, |s| s.delete(first, LedgerId(5))).unwrap().unwrap();
    assert!(whole.now().await.is_fully_replicated());
}

#[tokio::test]
async fn a_bookie_that_dies_while_an_audit_waits_is_unreachable() {
    // One bookie is in the open ledger's ensemble, and the other is in no ensemble.
    for at in [1, 3] {
        let whole = Whole::new().await;
        let id = &whole.scene.refs[at].id;
        let turn = whole.status.audit_lock.lock().await;
        let dies = async {
            whole.scene.bookies.faults(id, |f| f.down = true);
            drop(turn);
        };
        let (stats, ()) = tokio::join!(biased; whole.now(), dies);
        assert!(stats.unreachable == [id.clone()] && stats.stuck.is_empty(), "{stats:?}");
    }
}

#[tokio::test]
async fn a_broker_that_does_not_repair_names_the_one_that_does() {
    let scene = Scene::new(3);
    let d = scene.deps(&Scan::default()).await;
    let call = ReplicaAudit { rpc: &scene.bookies, metadata: &*d.metadata, keys: &d.keys };
    let told = async || call.run(&Status::default()).await.unknown.unwrap();
    assert_eq!(told().await, "no repair leader has been elected yet");
    crate::repair::leader::elected(&*d.metadata, &d.keys, &d.session, "host:1", 7).await;
    assert!(told().await.starts_with("broker host:1 is the repair leader"));
    scene.put(Op::put(d.keys.repair_leader(), "another-form")).await;
    assert!(told().await.starts_with("broker another-form is the repair leader"));
}

#[tokio::test]
async fn corruption_that_no_watch_delivered_is_found() {
    let whole = Whole::new().await;
    let (id, known) = whole.view.bookies.first_key_value().unwrap();
    let record = BookieRecord { damage: 1, ..known.record.clone().unwrap() };
    whole.scene.put(Op::put(whole.scene.keys.bookie(id), record.encode())).await;
    assert!(whole.now().await.scanning);
}

/// A metadata store whose listings never complete.
struct CutOff {
    inner: Arc<MemoryStore>,
}

impl MetadataStore for CutOff {
    geminga_common::delegate_store!(inner: get txn watch leases pace);

    fn list<'a>(&'a self, _: &'a str, _: Option<&'a str>, _: usize) -> MetaFuture<'a, Vec<Record>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn without_metadata_nothing_is_known() {
    let whole = Whole::new().await;
    let stats = whole.by(&CutOff { inner: whole.scene.store.clone() }).await;
    assert!(
        !stats.is_fully_replicated()
            && stats.unknown.unwrap().contains("no response from the metadata store")
    );
}
