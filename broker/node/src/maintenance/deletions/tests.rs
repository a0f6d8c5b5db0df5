//! Sweeps free all state of what was deleted, and no other state. Time is simulated.

use super::*;
use crate::simulated_cluster::{Broker, Cluster, elapse};
use crate::testing::topic;
use futures::future::BoxFuture;
use geminga_broker_catalog::{AuthAction, Defaults, NamespaceError, Namespaces, Sweep, Sweeper};
use geminga_broker_topic::loading::sweep::delete_log;
use geminga_broker_topic::{AdminRequest, SeekTarget};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, Op, Txn, list_all, list_all_keys};
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use parking_lot::Mutex;

fn topics(broker: &Broker) -> &Arc<Topics> {
    &broker.server.node.topics
}

fn catalog(broker: &Broker) -> &Namespaces {
    broker.server.admin.namespaces()
}

fn keys() -> Keys {
    Keys::new(&geminga_broker_rules::Config::default().cluster)
}

fn name() -> NamespaceName {
    NamespaceName::parse("public/shop").unwrap()
}

fn orders() -> TopicName {
    TopicName::parse("persistent://public/shop/orders").unwrap()
}

async fn write(broker: &Broker, ops: Vec<Op>) {
    catalog(broker).metadata().txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    elapse(1).await;
}

async fn maintain(broker: &Broker) {
    crate::maintenance::start(topics(broker), &broker.server.node.usage, true, Arc::default());
    elapse(60_000).await;
}

/// The kinds of the keys that name the namespace or a ledger.
async fn stored(broker: &Broker) -> String {
    let all = list_all_keys(&*catalog(broker).metadata(), keys().root()).await.unwrap();
    let own =
        all.iter().filter(|it| ["public/shop", "/l/", "/del/"].iter().any(|part| it.key.contains(part)));
    own.filter_map(|it| it.key.split('/').nth(4)).collect::<Vec<_>>().join(" ")
}

/// Creates the namespace with a topic and an open cursor log, and returns the epoch of its bundle.
async fn fill(broker: &Broker) -> u64 {
    catalog(broker).create_namespace(&name(), &catalog(broker).initial_policies()).await.unwrap();
    let subscription = SubscriptionName::parse("s").unwrap();
    let request =
        |reply| AdminRequest::CreateSubscription(subscription, SeekTarget::Earliest, [].into(), reply);
    topics(broker).open(&orders(), true).await.unwrap().admin(request).await.unwrap();
    topics(broker).bundles.grant(&orders()).await.unwrap().epoch.0
}

async fn delete_topic(broker: &Broker) {
    topics(broker).get(&orders()).unwrap().admin(|reply| AdminRequest::Delete(true, reply)).await.unwrap();
}

/// A broker with a namespace that has no topic, but a cursor log and a schema.
async fn emptied() -> (Cluster, Broker) {
    let mut cluster = Cluster::new().await;
    let broker = cluster.add_broker().await;
    fill(&broker).await;
    delete_topic(&broker).await;
    write(&broker, vec![Op::put(keys().schema(&orders()), "schema")]).await;
    assert_eq!(stored(&broker).await, "bd cl l ns owner sch");
    (cluster, broker)
}

/// The transaction of a deletion, without its sweep.
fn deletion() -> Vec<Op> {
    vec![Op::delete(keys().namespace(&name())), Op::put(keys().deleted_namespace(&name()), "")]
}

/// Fails every sweep while it is on, and keeps the last guard.
struct Obstacle {
    is_on: Mutex<bool>,
    guard: Mutex<Vec<Compare>>,
}

impl Obstacle {
    fn of(broker: &Broker) -> Arc<Self> {
        let this = Arc::new(Self { is_on: true.into(), guard: Mutex::default() });
        catalog(broker).incarnations().register(Arc::<Self>::downgrade(&this));
        this
    }
}

impl Sweeper for Obstacle {
    fn free<'a>(&'a self, sweep: &'a Sweep<'a>) -> BoxFuture<'a, Result<(), NamespaceError>> {
        self.guard.lock().clone_from(&sweep.guard);
        Box::pin(async {
            if *self.is_on.lock() { Err(NamespaceError::Sweep(String::new())) } else { Ok(()) }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn epochs_rise_across_incarnations_and_the_records_match_their_golden_bytes() {
    let (_cluster, broker) = emptied().await;
    for epoch in [2, 3] {
        catalog(&broker).delete_namespace(&name()).await.unwrap();
        elapse(1).await;
        assert_eq!((stored(&broker).await.as_str(), fill(&broker).await), ("", epoch));
        delete_topic(&broker).await;
    }
    let get = async |key| {
        catalog(&broker).metadata().get(&format!("{}{key}", keys().root())).await.unwrap().unwrap().value
    };
    assert_eq!(get("incarnation").await[..], [0, 0, 0, 0, 0, 0, 0, 2]);
    assert!(str::from_utf8(&get("ns/public/shop").await).unwrap().contains(r#""incarnation":2,"#));
    let _obstacle = Obstacle::of(&broker);
    topics(&broker).open(&orders(), true).await.unwrap();
    delete_topic(&broker).await;
    catalog(&broker).delete_namespace(&name()).await.unwrap();
    assert_eq!([get("deleted/public/shop").await, get("deleted/public/shop/orders").await], ["", ""]);
}

#[tokio::test(start_paused = true)]
async fn another_broker_sweeps_after_a_crash_with_or_without_a_tombstone() {
    for writes in [1, 2] {
        let (mut cluster, first) = emptied().await;
        write(&first, deletion()[..writes].to_vec()).await;
        cluster.crash(&first).await;
        let second = cluster.add_broker().await;
        maintain(&second).await;
        assert_eq!(stored(&second).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_creation_waits_for_the_sweep_and_a_late_sweep_changes_nothing() {
    let (_cluster, broker) = emptied().await;
    let obstacle = Obstacle::of(&broker);
    let namespaces = catalog(&broker);
    namespaces.delete_namespace(&name()).await.unwrap();
    let refused = namespaces.create_namespace(&name(), &namespaces.initial_policies()).await;
    assert!(matches!(refused, Err(NamespaceError::Sweep(_))));
    *obstacle.is_on.lock() = false;
    fill(&broker).await;
    elapse(1).await;
    assert_eq!(stored(&broker).await, "bd cl l ns owner t");

    let all = async || list_all(&*namespaces.metadata(), keys().root()).await.unwrap();
    let before = all().await;
    let bundle = topics(&broker).bundles.bundle_of(&orders()).unwrap();
    let guard = obstacle.guard.lock().clone();
    let late = Sweep { namespaces, deleted: &Deleted::Namespace(name()), guard, has_tombstone: true };
    assert!(delete_log(topics(&broker), &late, &bundle).await.is_err());
    assert_eq!(all().await, before, "not even the open ledger is fenced");
    assert!(topics(&broker).free(&late).await.is_err());
    assert_eq!(stored(&broker).await, "bd cl l ns owner t");
}

#[tokio::test(start_paused = true)]
async fn two_brokers_can_sweep_at_once() {
    let (mut cluster, first) = emptied().await;
    let second = cluster.add_broker().await;
    write(&first, deletion()).await;
    let [one, other] =
        [&first, &second].map(|it| catalog(it).incarnations().sweep(Deleted::Namespace(name())));
    tokio::try_join!(one, other).unwrap();
    elapse(1).await;
    assert_eq!(stored(&first).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_refused_deletion_and_a_lost_or_corrupt_record_free_nothing() {
    for damage in [Op::delete(keys().namespace(&name())), Op::put(keys().namespace(&name()), "corrupt")] {
        let mut cluster = Cluster::new().await;
        let broker = cluster.add_broker().await;
        fill(&broker).await;
        let lifetime = catalog(&broker).incarnations().lifetime(&name());
        assert!(catalog(&broker).delete_namespace(&name()).await.is_err() && !lifetime.is_cancelled());
        if matches!(damage, Op::Put { .. }) {
            delete_topic(&broker).await;
        }
        write(&broker, vec![damage]).await;
        let before = stored(&broker).await;
        maintain(&cluster.add_broker().await).await;
        assert_eq!(stored(&broker).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn an_offline_tool_adopts_the_state_under_a_tombstone() {
    let (_cluster, broker) = emptied().await;
    write(&broker, deletion()).await;
    let defaults = Defaults::of_cluster(&broker.server.core.config().cluster);
    let tool =
        Namespaces::start(catalog(&broker).metadata(), defaults, broker.server.core.tasks()).await.unwrap();
    tool.create_namespace(&name(), &tool.initial_policies()).await.unwrap();
    maintain(&broker).await;
    assert_eq!(stored(&broker).await, "bd cl l ns owner sch");
}

#[tokio::test(start_paused = true)]
async fn a_lifetime_ends_even_if_the_cache_misses_the_deletion() {
    let (_cluster, broker) = emptied().await;
    let lifetime = || catalog(&broker).incarnations().lifetime(&name());
    let old = lifetime();
    let mut policies = catalog(&broker).initial_policies();
    policies.incarnation = Some(1);
    write(&broker, vec![Op::put(keys().namespace(&name()), geminga_broker_catalog::encode(&policies))]).await;
    assert!(old.is_cancelled() && !lifetime().is_cancelled());
    assert!(topics(&broker).bundles.grant(&orders()).await.is_err(), "the old ownership is not used");
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_deletion_of_a_topic_leaves_nothing_to_its_successor() {
    for next in ["sweep", "topic", "partitioned"] {
        let broker = Cluster::new().await.add_broker().await;
        let name = topic("t");
        let grant = (name.to_string(), [("role".to_owned(), [AuthAction::Produce].into())].into());
        broker
            .server
            .set_policies(|it| it.auth_policies.destination_auth = [Clone::clone(&grant)].into())
            .await;
        let left = [
            keys().deleted_topic(&name),
            keys().topic_settings(&name),
            keys().schema(&name),
            keys().schema(&name) + "/0",
        ];
        let unrelated = keys().schema(&topic("t2"));
        write(
            &broker,
            left.iter().chain([&unrelated]).map(|key| Op::put(key, r#"{"v":1,"r":{}}"#)).collect(),
        )
        .await;
        match next {
            "sweep" => maintain(&broker).await,
            "topic" => drop(topics(&broker).open(&name, true).await.unwrap()),
            _ => catalog(&broker).create_partitioned(&name, 1, [].into()).await.unwrap(),
        }
        let all = list_all_keys(&*catalog(&broker).metadata(), keys().root()).await.unwrap();
        assert!(
            all.iter().all(|it| !left.contains(&it.key)) && all.iter().any(|it| it.key == unrelated),
            "{next}"
        );
        assert!(
            catalog(&broker).policies(name.namespace()).unwrap().auth_policies.destination_auth.is_empty()
        );
    }
}
