//! Two brokers' routers over one store, in simulated time.

use super::{Host, Peers, Router};
use crate::Config;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::*;
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{ClosedLedger, LedgerAttributes, LedgerKind};
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::clock::ManualClock;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, TopicId, WalId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{Compare, MetadataStore, Op, Revision, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_offload::Tier;
use geminga_offload::blob::sim::SimBlobs;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The brokers that answer.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<HashMap<String, Router>>>);

impl Peers for Running {
    fn is_alive(&self, writer: &str) -> bool {
        self.0.lock().contains_key(writer)
    }

    fn drain<'a>(&'a self, writer: &'a str, wal: WalId, ledgers: Vec<LedgerId>) -> BoxFuture<'a, bool> {
        let router = self.0.lock().get(writer).cloned();
        Box::pin(async move { router.is_some() && router.unwrap().drain(wal, &ledgers).await })
    }
}

struct Cluster {
    blobs: SimBlobs,
    meta: Arc<MemoryStore>,
    clock: Arc<ManualClock>,
    tasks: TaskGroup,
    running: Running,
}

impl Cluster {
    fn new() -> Self {
        let clock = Arc::new(ManualClock::at_wall_ms(0));
        let blobs = SimBlobs::default();
        blobs.tamper("c/geminga.id", |it| it.push(1));
        Self {
            blobs,
            meta: Arc::new(MemoryStore::new(clock.clone())),
            clock,
            tasks: TaskGroup::new(),
            running: Running::default(),
        }
    }

    fn broker(&self, name: &str) -> Router {
        let tasks = self.tasks.clone();
        let keys = Keys::new("c");
        let bookies = LedgerClient::new(LedgerClientDeps {
            rpc: Arc::new(MemoryBookies::new(0)),
            meta: self.meta.clone(),
            keys: keys.clone(),
            placement: Arc::new(StaticPlacement::new(Vec::new())),
            quorum: QuorumSpec::SINGLE,
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(1),
            tasks: tasks.clone(),
        });
        let blobs = Arc::new(self.blobs.clone());
        let router = Router::new(Host {
            name: name.to_owned(),
            bookies: Arc::new(bookies),
            tier: Some(Tier::over(
                blobs,
                Default::default(),
                "c",
                self.clock.clone(),
                Rng::seeded(1),
                &tasks,
            )),
            meta: self.meta.clone(),
            keys: Arc::new(keys),
            clock: self.clock.clone(),
            tasks,
            peers: Box::new(self.running.clone()),
            default_class: StorageClass::Object,
            rolled_back: None,
            config: Config { settle: Duration::ZERO, ..Config::default() },
        });
        self.running.0.lock().insert(name.to_owned(), router.clone());
        router
    }

    async fn commit(&self, compares: Vec<Compare>, ops: Vec<Op>) -> bool {
        self.meta.txn(Txn { compares, ops }).await.unwrap() != TxnOutcome::CompareFailed
    }

    async fn create(&self, router: &Router) -> CreatePlan {
        let attributes = LedgerAttributes {
            kind: LedgerKind::TopicData,
            owner: "persistent://a/b/c".to_owned(),
            topic: TopicId(1),
            ordinal: 0,
            predecessor: None,
            owner_epoch: OwnerEpoch(1),
            first_index: MessageIndex(0),
        };
        router.prepare(Target::ObjectStore).await.unwrap();
        let plan = router.plan_create(router.allocate_id(None).await.unwrap(), attributes).unwrap();
        assert!(self.commit(plan.compares.clone(), plan.ops.clone()).await);
        plan
    }

    /// An open ledger with three acknowledged entries.
    async fn write(&self, router: &Router) -> Box<dyn Writer> {
        let mut writer = router.writer(self.create(router).await, Revision(0), Arc::new(drop));
        writer.append(vec![entry(); 3]).unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(writer.progress().lac, Some(EntryId(2)));
        writer
    }

    async fn check(&self) -> (crate::Checked, BTreeMap<String, u64>) {
        let listed =
            geminga_offload::blob::BlobStore::list(&self.blobs, "c/wal", None, usize::MAX).await.unwrap();
        let mut listed = listed.into_iter().map(|it| (it.key, it.size)).collect();
        (crate::check(&*self.meta, &self.blobs, "c", &mut listed, true).await.unwrap(), listed)
    }
}

fn entry() -> NewEntry {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(0),
        timestamp_ms: 0,
        bytes_before: 0,
    };
    NewEntry { header, payload: vec![7; 68].into() }
}

async fn read(
    router: &Router,
    ledger: &ClosedLedger,
    first: u64,
    bytes_max: usize,
) -> Result<usize, ReadError> {
    router
        .read(&ledger.view(), EntryId(first), EntryId(9), bytes_max, ReadClass::CatchUp)
        .await
        .map(|it| it.len())
}

#[tokio::test(start_paused = true)]
async fn a_live_writer_gives_up_only_the_ledgers_that_another_broker_needs() {
    let cluster = Cluster::new();
    let one = cluster.broker("one");
    let other = cluster.broker("other");
    let mut closing = cluster.write(&one).await;
    let mut taken = cluster.write(&one).await;
    let mut kept = cluster.write(&one).await;
    let closed = closing.plan_close().unwrap().closed;
    assert_eq!(ClosedLedger::decode(&closed.encode()).as_ref(), Ok(&closed));
    assert_eq!((read(&other, &closed, 0, 250).await, read(&other, &closed, 1, 0).await), (Ok(2), Ok(1)));
    assert_eq!(read(&other, &closed, 3, 0).await, Err(ReadError::NoSuchEntry(EntryId(3))));
    taken.append(vec![entry()]).unwrap();
    let recovered = other.recover(taken.ledger()).await.unwrap();
    assert_eq!((recovered.closed.last, recovered.closed.length), (Some(EntryId(3)), 400));
    assert_eq!(
        (taken.append(vec![entry()]), kept.append(vec![entry()])),
        (Err(AppendError::Fenced), Ok(EntryId(3)))
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_fails_no_start_write_or_recovery_but_a_silent_one_does() {
    let cluster = Cluster::new();
    cluster.blobs.set_latency(Duration::from_secs(4));
    let dead = cluster.broker("dead");
    let mut writer = dead.writer(cluster.create(&dead).await, Revision(0), Arc::new(drop));
    writer.append(vec![entry()]).unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!((writer.progress().lac, dead.stats().unwrap().failure), (Some(EntryId(0)), None));
    cluster.running.0.lock().remove("dead");
    let closed = cluster.broker("other").recover(writer.ledger()).await.unwrap().closed;
    assert_eq!(closed.last, Some(EntryId(0)));
    cluster.blobs.set_latency(Duration::from_secs(3600));
    let error = read(&cluster.broker("late"), &closed, 0, 0).await.unwrap_err();
    assert!(error.to_string().contains("did not answer within 15s"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_drain_outlives_its_caller_and_only_a_stalled_one_is_refused() {
    let cluster = Cluster::new();
    let one = cluster.broker("one");
    let other = cluster.broker("other");
    let taken = cluster.write(&one).await;
    let mut kept = cluster.write(&one).await;
    cluster.blobs.set_latency(Duration::from_secs(8));
    assert!(timeout(Duration::from_secs(1), other.recover(taken.ledger())).await.is_err());
    assert_eq!(other.recover(taken.ledger()).await.unwrap().closed.last, Some(EntryId(2)));
    assert_eq!(kept.append(vec![entry()]), Ok(EntryId(3)));
    cluster.blobs.set_latency(Duration::from_secs(3600));
    let drain = timeout(Duration::from_secs(20), async {
        one.drain(kept.view().wal.unwrap(), &[kept.ledger()]).await
    });
    assert_eq!(drain.await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn a_ledger_that_is_recovered_before_its_writer_starts_takes_no_entry() {
    let cluster = Cluster::new();
    let one = cluster.broker("one");
    let plan = cluster.create(&one).await;
    assert_eq!(cluster.broker("other").recover(plan.id).await.unwrap().closed.last, None);
    assert_eq!(one.writer(plan, Revision(0), Arc::new(drop)).append(vec![entry()]), Err(AppendError::Fenced));
}

#[tokio::test(start_paused = true)]
async fn an_idle_writer_that_is_sealed_starts_another_log_and_only_one_close_commits() {
    let cluster = Cluster::new();
    let one = cluster.broker("one");
    let other = cluster.broker("other");
    let mut writer = cluster.write(&one).await;
    let late = writer.plan_close().unwrap();
    cluster.running.0.lock().remove("one");
    let recovered = other.recover(writer.ledger()).await.unwrap();
    assert_eq!(recovered.closed, late.closed);
    assert!(
        cluster.commit(recovered.compares, recovered.ops).await
            && !cluster.commit(late.compares, late.ops).await
    );
    assert_eq!(other.recover(writer.ledger()).await, Err(RecoverError::NoRecord(writer.ledger())));
    sleep(Duration::from_secs(1)).await;
    assert_ne!(cluster.write(&one).await.view().wal, writer.view().wal);
}

#[tokio::test(start_paused = true)]
async fn maintenance_leaves_only_seals_and_the_check_names_other_objects() {
    let cluster = Cluster::new();
    let dead = cluster.broker("dead");
    let leader = cluster.broker("leader");
    let views = [cluster.write(&dead).await.view(), cluster.write(&leader).await.view()];
    let maintained = leader.clone();
    cluster.running.0.lock().remove("dead");
    cluster.tasks.spawn(
        "maintain",
        OnFailure::StopProcess,
        async move { maintained.maintain(|| true).await },
    );
    sleep(Duration::from_secs(600)).await;
    let segment =
        cluster.blobs.keys().into_iter().find(|it| it.ends_with("00001") && !it.contains("/log/")).unwrap();
    let stray = format!("c/wal/{:016x}/log/{:020}", views[0].wal.unwrap().0, 99);
    cluster.blobs.tamper(&stray, |it| it.push(1));
    assert_eq!(cluster.check().await.0.problems, []);
    let flip = || cluster.blobs.tamper(&segment, |it| *it.last_mut().unwrap() ^= 1);
    flip();
    assert_eq!(cluster.check().await.0.problems, [crate::WalError::Corrupt(segment.clone())]);
    flip();
    for view in &views {
        assert!(leader.delete(view).await);
    }
    sleep(Duration::from_secs(3600)).await;
    let (checked, unknown) = cluster.check().await;
    assert_eq!((checked.referenced, checked.bytes, unknown), (2, 64, [(stray, 1)].into()));
    assert_eq!(
        cluster.meta.list(Keys::new("c").root(), None, 9).await.unwrap().len(),
        1,
        "only the id counter"
    );
}

#[tokio::test(start_paused = true)]
async fn restored_metadata_adopts_the_newest_manifest() {
    let cluster = Cluster::new();
    let one = cluster.broker("one");
    let keys = Keys::new("c");
    let mut writer = cluster.write(&one).await;
    let backup = cluster.meta.list(keys.root(), None, 99).await.unwrap();
    writer.append(vec![entry()]).unwrap();
    one.close().await;
    let deps = Arc::new(crate::Deps::new(
        "c",
        Arc::new(cluster.blobs.clone()),
        cluster.meta.clone(),
        cluster.clock.clone(),
        Config::default(),
    ));
    assert_eq!(crate::sweep::sweep(&deps).await, Ok(0));
    assert!(
        cluster.commit(Vec::new(), backup.into_iter().map(|it| Op::put(it.key, it.value)).collect()).await
    );
    let refused = cluster.broker("early").recover(writer.ledger()).await.unwrap_err();
    assert!(refused.to_string().contains("is missing"), "{refused}");
    let logs = crate::adopt_manifests(&deps).await.unwrap();
    assert_eq!(logs.held(writer.ledger()).map(|held| (held.entries, held.has_gap)), Some((4, false)));
    assert_eq!(cluster.broker("later").recover(writer.ledger()).await.unwrap().closed.last, Some(EntryId(3)));
}
