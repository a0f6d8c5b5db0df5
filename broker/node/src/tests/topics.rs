//! Starting and draining a core, loading topics, and the background tasks.

use crate::testing::{TestCluster, TestNode, topic};
use futures::future::{BoxFuture, join_all};
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{ClosedLedger, Fragment, LedgerRecord};
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::record::{BookieRecord, Labels, LiveRecord, NodeState};
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_bookie_client::rpc::BookieRef;
use geminga_broker_catalog::NamespaceError;
use geminga_broker_rules::{Config, TopicError};
use geminga_broker_storage::managed_ledger::record::encode_tombstone;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{AdminRequest, SeekTarget};
use geminga_common::ids::{EntryId, LedgerId, Term, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Record, Txn};
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::tasks::{Scheduler, TaskGroup};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

async fn start(cluster: &TestCluster) -> TestNode {
    cluster.start(Config::default()).await
}

fn keys() -> Keys {
    Keys::new(&Config::default().cluster)
}

async fn write(cluster: &TestCluster, ops: Vec<Op>) {
    cluster.metadata.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
}

async fn exists(cluster: &TestCluster, key: &str) -> bool {
    cluster.metadata.get(key).await.unwrap().is_some()
}

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    for _ in 0..1000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out: {what}");
}

/// Writes the tombstone of a ledger on these bookies, and returns its key.
async fn write_tombstone(cluster: &TestCluster, bookies: &[BookieRef]) -> String {
    let ledger = ClosedLedger {
        id: LedgerId(7),
        last: Some(EntryId(0)),
        length: 100,
        term: Term(1),
        quorum: QuorumSpec::SINGLE,
        fragments: vec![Fragment {
            first: EntryId(0),
            ensemble: bookies.iter().cloned().map(Some).collect(),
        }],
        repair: Vec::new(),
        wal: None,
    };
    let key = keys().tombstone(ledger.id);
    write(cluster, vec![Op::put(key.clone(), encode_tombstone(&ledger, TopicId(1), 1))]).await;
    key
}

fn subscription(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).unwrap()
}

async fn create_subscription(server: &TestNode, topic: &TopicName, name: &str) -> Result<(), TopicError> {
    let request = |reply| {
        AdminRequest::CreateSubscription(subscription(name), SeekTarget::Earliest, Default::default(), reply)
    };
    server.admin.topic_or_auto_create(topic).await?.admin(request).await
}

async fn delete_topic(server: &TestNode, name: &TopicName) {
    server.admin.topic(name).await.unwrap().admin(|reply| AdminRequest::Delete(true, reply)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn interrupted_deletions_are_finished_after_the_start() {
    let cluster = TestCluster::new(1);
    let server = start(&cluster).await;
    let tombstone = write_tombstone(&cluster, &cluster.bookies.refs()).await;
    server.node.start_maintenance();
    eventually("the tombstone is removed", async || !exists(&cluster, &tombstone).await).await;
}

#[tokio::test]
async fn no_topic_is_created_in_a_namespace_that_is_being_deleted() {
    let cluster = TestCluster::new(1);
    let name = topic("late");
    let server = start(&cluster).await;
    // Another broker marks the namespace as deleted, and this broker has not seen that yet.
    start(&cluster).await.set_policies(|policies| policies.deleted = true).await;
    let refused = server.node.topics.open(&name, true).await.err();
    assert!(matches!(refused, Some(TopicError::NamespaceNotFound(_))), "{refused:?}");
    assert!(!exists(&cluster, &keys().topic(&name)).await);
}

#[tokio::test]
async fn no_partition_is_created_for_a_topic_that_is_being_deleted() {
    let cluster = TestCluster::new(1);
    let base = topic("going");
    let server = start(&cluster).await;
    server.admin.namespaces().create_partitioned(&base, 2, Default::default()).await.unwrap();
    let existing = server.node.topics.open(&base.partition(1), true).await.unwrap();
    let deletions = geminga_broker_catalog::Deletions(server.admin.namespaces());
    deletions.decide(geminga_broker_catalog::DeletionScope::Partitioned(&base)).await.unwrap();
    let refused = server.node.topics.open(&base.partition(0), true).await.err();
    assert!(matches!(refused, Some(TopicError::Deleting(_))), "{refused:?}");
    assert!(!exists(&cluster, &keys().topic(&base.partition(0))).await);
    // An existing partition can still be loaded, which its deletion needs.
    existing.unload().await;
    delete_topic(&server, &base.partition(1)).await;
}

fn lease_of(bookie: &BookieRef) -> Op {
    let live = LiveRecord { incarnation: bookie.incarnation, address: "h:1".into(), process: 1 };
    Op::put(keys().live_bookie(&bookie.id), live.encode())
}

async fn register_bookies(cluster: &TestCluster) {
    for bookie in &cluster.bookies.refs() {
        let record = BookieRecord {
            incarnation: bookie.incarnation,
            boot: 1,
            address: "h:1".into(),
            labels: Labels::default(),
            state: NodeState::ReadWrite,
            capacity_bytes: 1,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        write(cluster, vec![Op::put(keys().bookie(&bookie.id), record.encode()), lease_of(bookie)]).await;
    }
}

/// The first bookie in the current ensemble of the only open ledger.
async fn first_member(cluster: &TestCluster) -> Option<BookieRef> {
    let records = cluster.metadata.list(&keys().ledgers_prefix(), None, 10).await.unwrap();
    LedgerRecord::decode(&records.first()?.value).unwrap().last_fragment().ensemble[0].clone()
}

#[tokio::test(start_paused = true)]
async fn a_failed_bookie_is_replaced_in_an_idle_ledger_and_deletions_resume_when_it_returns() {
    let cluster = TestCluster::new(3);
    let server = start(&cluster).await;
    let bookies = cluster.bookies.refs();
    register_bookies(&cluster).await;
    let registry = Registry::start(cluster.metadata.clone(), keys(), &cluster.tasks).await.unwrap();
    let timeouts =
        AbsenceTimeouts { grace: Duration::from_millis(300), repair_after: Duration::from_secs(600) };
    server.node.follow_bookies(&registry, timeouts);
    server.node.start_maintenance();
    // This opens the ledger of the cursor log.
    create_subscription(&server, &topic("idle"), "s").await.unwrap();
    assert_eq!(first_member(&cluster).await.as_ref(), Some(&bookies[0]));
    cluster.bookies.faults(&bookies[0].id, |faults| faults.down = true);
    write(&cluster, vec![Op::delete(keys().live_bookie(&bookies[0].id))]).await;
    eventually("the bookie is replaced", async || {
        cluster.clock.jump(Duration::from_millis(20));
        first_member(&cluster).await.as_ref() == Some(&bookies[2])
    })
    .await;
    let tombstone = write_tombstone(&cluster, &bookies[..1]).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(exists(&cluster, &tombstone).await, "an unreachable bookie may still have the ledger");
    cluster.bookies.faults(&bookies[0].id, |faults| faults.down = false);
    write(&cluster, vec![lease_of(&bookies[0])]).await;
    eventually("the tombstone is removed", async || !exists(&cluster, &tombstone).await).await;
}

/// A metadata store that never answers reads of one key.
struct Hanging {
    inner: Arc<dyn MetadataStore>,
    key: Mutex<String>,
}

impl MetadataStore for Hanging {
    geminga_common::delegate_store!(inner: list txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> geminga_common::metadata::MetaFuture<'a, Option<Record>> {
        if *self.key.lock() == key { Box::pin(std::future::pending()) } else { self.inner.get(key) }
    }
}

#[tokio::test]
async fn a_cursor_log_that_cannot_be_opened_delays_no_other_bundle() {
    let cluster = TestCluster::new(1);
    let store = Arc::new(Hanging { inner: cluster.metadata.clone(), key: Mutex::default() });
    let topics = start(&TestCluster { metadata: store.clone(), ..cluster }).await.node.topics.clone();
    let stuck = topics.bundles.grant(&topic("t0")).await.unwrap();
    *store.key.lock() = keys().cursor_log(&stuck.bundle);
    let in_other_bundle = |name: &TopicName| topics.bundles.bundle_of(name).unwrap() != stuck.bundle;
    let other =
        (1..100).map(|n| topic(&format!("t{n}"))).find(in_other_bundle).expect("there are four bundles");
    tokio::select! {
        biased;
        _ = topics.cursor_logs.get(&stuck) => panic!("it was opened"),
        opened = topics.open(&other, true) => drop(opened.unwrap()),
        () = tokio::time::sleep(Duration::from_secs(20)) => panic!("it waits for the other bundle's log"),
    }
    // Listing and removing cursor logs must not wait for the stuck cursor log either.
    assert_eq!(topics.cursor_logs.opened().len(), 1);
    topics.cursor_logs.remove(&stuck.bundle);
}

#[tokio::test]
async fn the_lease_ends_even_if_a_topic_does_not_unload_in_time() {
    let cluster = TestCluster::new(1);
    let server = start(&cluster).await;
    let _stuck = server.admin.add_stuck_topic(topic("stuck"));
    let (lease, _) = server.node.topics.storage.lease.held().unwrap();
    assert!(!server.node.drain(Duration::from_millis(10)).await);
    let renewed = cluster.metadata.lease_keep_alive(lease).await;
    assert!(matches!(renewed, Err(MetaError::LeaseGone(_))), "{renewed:?}");
}

#[tokio::test]
async fn one_of_several_concurrent_creations_of_a_topic_succeeds() {
    let server = start(&TestCluster::new(1)).await;
    let name = topic("new");
    let errors = join_all((0..8).map(async |_| server.admin.create_topic(&name).await.err())).await;
    assert_eq!(errors.iter().filter(|error| error.is_none()).count(), 1, "{errors:?}");
    assert!(errors.iter().flatten().all(|error| matches!(error, TopicError::Conflict(_))), "{errors:?}");
}

#[tokio::test]
async fn subscriptions_can_be_created_again_once_bookies_are_back() {
    let cluster = TestCluster::new(1);
    let name = topic("quiet");
    let server = start(&cluster).await;
    let bookie = cluster.bookies.refs().remove(0);
    server.admin.create_topic(&name).await.unwrap();
    cluster.bookies.faults(&bookie.id, |faults| faults.down = true);
    assert!(create_subscription(&server, &name, "a").await.is_err());
    cluster.bookies.faults(&bookie.id, |faults| faults.down = false);
    eventually("a subscription is created", async || create_subscription(&server, &name, "b").await.is_ok())
        .await;
}

#[tokio::test]
async fn the_topic_limit_holds_for_concurrent_creations() {
    let server = start(&TestCluster::new(1)).await;
    server.set_policies(|policies| policies.max_topics_per_namespace = Some(5)).await;
    let created = join_all(
        (0..12).map(async |n| server.node.topics.open(&topic(&format!("t{n}")), true).await.is_ok()),
    );
    assert_eq!(created.await.iter().filter(|created| **created).count(), 5);
    // Partitions also count towards the namespace's topic limit.
    delete_topic(&server, &topic("t0")).await;
    let namespaces = server.admin.namespaces();
    let refused = namespaces.create_partitioned(&topic("p"), 2, Default::default()).await;
    assert!(matches!(refused, Err(NamespaceError::TooManyTopics(_))), "{refused:?}");
    namespaces.create_partitioned(&topic("p"), 1, Default::default()).await.expect("there is room for one");
    let refused = namespaces.grow_partitioned(&topic("p"), 2).await;
    assert!(matches!(refused, Err(NamespaceError::TooManyTopics(_))), "{refused:?}");
    namespaces.grow_partitioned(&topic("p"), 1).await.expect("this adds none");
}

#[tokio::test]
async fn concurrent_creations_and_deletions_of_subscriptions_leave_the_topic_loaded() {
    let server = start(&TestCluster::new(1)).await;
    let name = topic("many");
    server.set_policies(|policies| policies.max_subscriptions_per_topic = Some(3)).await;
    let handle = server.admin.create_topic(&name).await.unwrap();
    let created =
        join_all((0..9).map(async |n| create_subscription(&server, &name, &format!("s{n}")).await)).await;
    assert_eq!(created.iter().filter(|result| result.is_ok()).count(), 3, "{created:?}");
    let first = subscription(&format!("s{}", created.iter().position(Result::is_ok).unwrap()));
    let delete = |_| handle.admin(|reply| AdminRequest::DeleteSubscription(first.clone(), true, reply));
    let deleted = join_all((0..8).map(delete)).await;
    assert_eq!(deleted.iter().filter(|result| result.is_ok()).count(), 1, "{deleted:?}");
    assert!(
        deleted.iter().all(|r| matches!(r, Ok(()) | Err(TopicError::SubscriptionNotFound(_)))),
        "{deleted:?}"
    );
    // The same handle still works, and every request to terminate succeeds.
    let terminated = join_all((0..3).map(|_| handle.admin(AdminRequest::Terminate))).await;
    assert!(terminated.iter().all(Result::is_ok), "{terminated:?}");
    handle.admin(AdminRequest::Terminate).await.unwrap();
}

/// Counts the polls of all tasks.
#[derive(Debug, Default)]
struct Polls(Mutex<u64>);

impl Scheduler for Polls {
    fn wrap(self: Arc<Self>, _: &str, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::poll_fn(move |cx| {
            *self.0.lock() += 1;
            task.as_mut().poll(cx)
        }))
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_sleeps_while_a_new_consumer_waits_for_an_earlier_read() {
    let polls = Arc::<Polls>::default();
    let name = topic("t");
    let cluster =
        TestCluster { tasks: TaskGroup::with_scheduler(Some(polls.clone())), ..TestCluster::new(1) };
    let server =
        cluster.start(Config { cache: geminga_common::config::ByteSize(0), ..Config::default() }).await;
    let options = geminga_broker_gateway::session::SubscribeOptions { create_topic: true, schema: None };
    let client = Recorder::new();
    let bookie = cluster.bookies.refs().remove(0).id;
    let subscribe =
        async || server.session.subscribe(&name, client.consumer_spec("s"), &options).await.unwrap();
    let first = subscribe().await;
    server.publish(&name, vec!["m".into()]).await;
    cluster.bookies.faults(&bookie, |faults| faults.hold_answers = true);
    first.flow(1);
    tokio::time::sleep(Duration::from_millis(1)).await;
    first.close(None);
    subscribe().await.flow(1);
    *polls.0.lock() = 0;
    for _ in 0..50 {
        #[allow(clippy::disallowed_methods)] // only tests may advance the clock
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    assert!(*polls.0.lock() < 10);
    assert_eq!(client.take_events(), []);
    cluster.bookies.release(&bookie);
    assert!(matches!(client.next().await, Event::Entry(..)));
}
