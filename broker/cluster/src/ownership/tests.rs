//! Tests of ownership over an in-memory store: exclusivity, lost leases, the gated store and orphans.

use super::orphans::Orphan;
use super::*;
use geminga_broker_storage::managed_ledger::record::encode;
use geminga_broker_storage::managed_ledger::state::{OpenTail, State};
use geminga_common::clock::{Clock, ManualClock, SystemClock};
use geminga_common::ids::{LedgerId, MessageIndex, TopicId};
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::session::Settings;
use geminga_common::metadata::{MetaError, Op, Txn, TxnOutcome};
use geminga_common::names::{BundleRange, NamespaceName, TopicName};

/// Longer than any test runs, so a lease ends only when a test ends it.
const TTL: Duration = Duration::from_secs(1000);

fn bundle() -> Bundle {
    let namespace = NamespaceName::parse("public/default").unwrap();
    Bundle { namespace, range: BundleRange::parse("0x00000000_0x40000000").unwrap() }
}

fn member(n: u64) -> Member {
    Member { id: format!("h:{n}"), pulsar_url: format!("pulsar://h:{n}"), http_url: format!("http://h:{n}") }
}

struct Broker {
    ownership: Ownership,
    session: Session,
    lost: mpsc::Receiver<Bundle>,
}

async fn broker(store: &Arc<MemoryStore>, clock: Arc<dyn Clock>, n: u64, tasks: &TaskGroup) -> Broker {
    let policies = geminga_broker_catalog::Policies {
        bundles: geminga_broker_catalog::BundlesData::equal(4),
        ..Default::default()
    };
    let put =
        Op::put(Keys::new("test").namespace(&bundle().namespace), geminga_broker_catalog::encode(&policies));
    store.txn(Txn { compares: vec![], ops: vec![put] }).await.unwrap();
    let settings = Settings { ttl: TTL, keys: Vec::new() };
    let session = Session::start(store.clone(), clock, settings, tasks).await.unwrap();
    let deps = Deps {
        metadata: store.clone(),
        keys: Arc::new(Keys::new("test")),
        member: member(n),
        process: n,
        session: session.clone(),
        rng: Rng::seeded(n),
    };
    let (ownership, lost) = Ownership::start(deps, tasks);
    Broker { ownership, session, lost }
}

async fn mine(broker: &Broker) -> Grant {
    match broker.ownership.acquire(&bundle(), None).await {
        Ok(BundleOwner::Local(grant)) => grant,
        other => panic!("{other:?}"),
    }
}

async fn guarded(store: &MemoryStore, grant: &Grant) -> TxnOutcome {
    let txn = Txn { compares: grant.guard.clone(), ops: vec![Op::put("written", "x")] };
    store.txn(txn).await.unwrap()
}

#[tokio::test]
async fn a_lost_lease_passes_the_bundle_to_a_new_owner_with_the_next_epoch() {
    let clock = SystemClock::shared();
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let mut first = broker(&store, clock.clone(), 1, &tasks).await;
    let second = broker(&store, clock, 2, &tasks).await;
    let grant = mine(&first).await;
    assert_eq!(grant.epoch, OwnerEpoch(1));
    assert_eq!(second.ownership.acquire(&bundle(), None).await, Ok(BundleOwner::Remote(member(1))));
    assert!(matches!(guarded(&store, &grant).await, TxnOutcome::Committed(_)));

    // Revoke the lease externally. The broker finds out through its watch.
    store.lease_revoke(first.session.held().unwrap().0).await.unwrap();
    assert_eq!(guarded(&store, &grant).await, TxnOutcome::CompareFailed, "the guard fails immediately");
    assert_eq!(first.lost.recv().await, Some(bundle()));
    assert!(!first.ownership.is_valid(&grant));
    let next = mine(&second).await;
    assert_eq!(next.epoch, OwnerEpoch(2));
    assert!(matches!(guarded(&store, &next).await, TxnOutcome::Committed(_)));
    assert_eq!(guarded(&store, &grant).await, TxnOutcome::CompareFailed);
    tasks.stop();
}

#[tokio::test]
async fn concurrent_lookups_acquire_the_bundle_once() {
    let clock = SystemClock::shared();
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let one = broker(&store, clock, 1, &tasks).await;
    let grants = futures::future::join_all((0..10).map(|_| mine(&one))).await;
    assert!(grants.iter().all(|grant| *grant == grants[0] && grant.epoch == OwnerEpoch(1)));
    tasks.stop();
}

#[tokio::test]
async fn a_lease_in_doubt_blocks_writes_but_keeps_existing_grants() {
    let clock = Arc::new(ManualClock::default());
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let one = broker(&store, clock.clone(), 1, &tasks).await;
    let gate = GatedStore::new(store.clone(), one.session.clone());
    let change = || Txn { compares: vec![], ops: vec![Op::put("k", "v")] };
    assert!(gate.txn(change()).await.is_ok());
    let grant = mine(&one).await;
    // The keep-alive task runs after a quarter of the TTL in real time, so it does not run in this test.
    clock.advance(TTL * 2 / 3 + Duration::from_secs(1));
    assert!(matches!(gate.txn(change()).await, Err(MetaError::Unavailable(_))));
    assert!(gate.get("k").await.unwrap().is_some());
    assert!(one.ownership.is_valid(&grant), "loaded topics are still served");
    let other = Bundle { range: BundleRange::parse("0x40000000_0x80000000").unwrap(), ..bundle() };
    assert_eq!(
        one.ownership.acquire(&other, None).await,
        Err(OwnershipError::NoSession),
        "no new bundle is acquired"
    );
    tasks.stop();
}

/// The orphan that a new process of broker `n` finds.
async fn orphan(store: &Arc<MemoryStore>, n: u64, tasks: &TaskGroup) -> Option<Orphan> {
    let ownership = broker(store, SystemClock::shared(), n, tasks).await.ownership;
    let store: Arc<dyn MetadataStore> = store.clone();
    let keys = Arc::new(Keys::new("test"));
    let assignment = crate::Assignment::start(&store, keys.clone(), ownership, tasks).await.unwrap();
    orphans::find(&*store, &keys, assignment.get(&bundle())?, |_| false).await.unwrap()
}

/// The bundle was acquired to serve one topic, and no client uses the other topic.
#[tokio::test]
async fn ledgers_left_open_by_a_previous_owner_are_found_in_owned_bundles() {
    let clock = SystemClock::shared();
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let keys = Keys::new("test");
    let one = broker(&store, clock.clone(), 1, &tasks).await;
    mine(&one).await;
    one.session.end().await;
    let two = broker(&store, clock, 2, &tasks).await;
    assert_eq!(mine(&two).await.epoch, OwnerEpoch(2));
    let topics = (0..1000).map(|n| TopicName::parse(&format!("persistent://public/default/t{n}")).unwrap());
    let inside: Vec<TopicName> = topics.filter(|name| bundle().contains(name)).take(2).collect();
    for (epoch, name) in [OwnerEpoch(1), OwnerEpoch(2)].into_iter().zip(&inside) {
        let mut state = State::new(TopicId(epoch.0), Default::default(), 0);
        let open = OpenTail::new(LedgerId(epoch.0), MessageIndex(0), 0, Duration::ZERO);
        assert!(state.set_chain(Vec::new(), Some(open)));
        state.writer_epoch = epoch;
        let put = Op::put(keys.topic(name), encode(&state, 1));
        store.txn(Txn { compares: vec![], ops: vec![put] }).await.unwrap();
    }
    assert_eq!(orphan(&store, 2, &tasks).await.unwrap().topics, inside[..1]);
    assert_eq!(orphan(&store, 1, &tasks).await, None, "not the owner");
    tasks.stop();
}

#[tokio::test]
async fn exactly_one_live_broker_finds_an_orphan() {
    let clock = SystemClock::shared();
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let keys = Keys::new("test");
    let one = broker(&store, clock, 1, &tasks).await;
    mine(&one).await;
    let open = geminga_broker_storage::cursor::ledger_list::Chain {
        open: Some(geminga_common::ids::LedgerId(5)),
        ..geminga_broker_storage::cursor::ledger_list::Chain::default()
    };
    let put = Op::put(keys.cursor_log(&bundle()), open.encode());
    store.txn(Txn { compares: vec![], ops: vec![put] }).await.unwrap();
    assert_eq!(orphan(&store, 1, &tasks).await, None, "it has an owner");
    one.session.end().await;
    assert_eq!(orphan(&store, 1, &tasks).await.unwrap().bundle, bundle());
    // With several live brokers, exactly one is responsible for the bundle.
    for n in [1, 2, 3] {
        let put = Op::put(keys.live_broker(&member(n).id), member(n).encode());
        store.txn(Txn { compares: vec![], ops: vec![put] }).await.unwrap();
    }
    let mut finders = 0;
    for n in [1, 2, 3] {
        finders += usize::from(orphan(&store, n, &tasks).await.is_some());
    }
    assert_eq!(finders, 1);
    // Once the cursor log is gone, the bundle is no longer an orphan.
    store.txn(Txn { compares: vec![], ops: vec![Op::delete(keys.cursor_log(&bundle()))] }).await.unwrap();
    for n in [1, 2, 3] {
        assert_eq!(orphan(&store, n, &tasks).await, None);
    }
    tasks.stop();
}
