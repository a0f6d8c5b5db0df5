//! Quiet topics leave memory and cause no work, and their policies still act. Time is simulated.

use crate::simulated_cluster::{Broker, Cluster, elapse};
use crate::testing::topic;
use geminga_broker_catalog::Retention;
use geminga_broker_cluster::placement::{BrokerLoad, BundleError, requests};
use geminga_broker_rpc::decode_call;
use geminga_broker_rules::transaction::{Request, Response};
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::testing::Recorder;
use geminga_broker_topic::{AdminRequest, SeekTarget};
use geminga_common::metadata::list_all;
use geminga_common::names::{NamespaceName, SubscriptionName};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

async fn join(cluster: &mut Cluster) -> Broker {
    let broker = cluster.add_broker().await;
    super::start(topics(&broker), &broker.server.node.usage, true, Arc::default());
    broker
}

fn topics(broker: &Broker) -> &Arc<Topics> {
    &broker.server.node.topics
}

/// A broker whose topic `t` got one unread message three hours ago.
async fn quiet(ttl_hours: Option<i32>) -> (Cluster, Broker) {
    let mut cluster = Cluster::new().await;
    let broker = join(&mut cluster).await;
    broker.server.set_policies(|it| it.message_ttl_in_seconds = ttl_hours.map(|hours| hours * 3600)).await;
    let name = SubscriptionName::parse("s").unwrap();
    let request = |reply| AdminRequest::CreateSubscription(name, SeekTarget::Earliest, [].into(), reply);
    topics(&broker).open(&topic("t"), true).await.unwrap().admin(request).await.unwrap();
    broker.server.publish(&topic("t"), vec!["message".into()]).await;
    elapse(3 * HOUR).await;
    assert!(topics(&broker).loaded().is_empty());
    (cluster, broker)
}

/// Reads the record, which neither loads nor surveys the topic.
async fn has_entries(broker: &Broker) -> bool {
    let storage = &topics(broker).storage;
    let stored = storage.metadata.get(&storage.keys.topic(&topic("t"))).await.unwrap().unwrap();
    record::decode(&stored.value).unwrap().0.totals().0 > 0
}

#[tokio::test(start_paused = true)]
async fn a_quiet_topic_has_no_open_ledger_and_is_not_scanned() {
    let (cluster, broker) = quiet(Some(100)).await;
    let storage = &topics(&broker).storage;
    assert!(list_all(&*storage.metadata, &storage.keys.ledgers_prefix()).await.unwrap().is_empty());
    assert!(topics(&broker).cursor_logs.opened().is_empty());
    cluster.listed.store(0, Relaxed);
    broker.server.set_policies(|it| it.max_producers_per_topic = Some(3)).await;
    elapse(HOUR).await;
    let (_, unloaded) = broker.server.admin.reported_topics(None).await;
    assert_eq!((unloaded.topics[0].subscriptions[0].entries, cluster.listed.load(Relaxed)), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_ttl_acts_on_time_after_an_unload_a_move_or_a_crash() {
    for event in ["none", "move", "crash"] {
        let (mut cluster, first) = quiet(Some(4)).await;
        let second = join(&mut cluster).await;
        let bundle = topics(&first).bundles.bundle_of(&topic("t")).unwrap();
        match event {
            "move" => first.server.node.balancing.unload(&bundle, Some(&second.id)).await.unwrap(),
            "crash" => cluster.crash(&first).await,
            _ => {}
        }
        elapse(HOUR - MINUTE).await;
        assert!(has_entries(&second).await && topics(&second).loaded().is_empty(), "{event}");
        elapse(MINUTE + 5000).await;
        assert!(!has_entries(&second).await, "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_policies_reach_an_unloaded_topic_one_after_the_other() {
    let (_cluster, broker) = quiet(None).await;
    broker
        .server
        .set_policies(|it| it.retention_policies = Some(Retention { time_minutes: 600, size_mb: -1 }))
        .await;
    broker.server.set_policies(|it| it.message_ttl_in_seconds = Some(60)).await;
    elapse(2 * MINUTE).await;
    let (loaded, unloaded) = broker.server.admin.reported_topics(None).await;
    assert!(
        loaded.is_empty() && unloaded.topics[0].subscriptions[0].entries == 0 && has_entries(&broker).await
    );
    broker.server.set_policies(|it| it.retention_policies = None).await;
    elapse(MINUTE / 2).await;
    assert!(!has_entries(&broker).await);
}

#[tokio::test(start_paused = true)]
async fn a_handle_or_a_consumer_keeps_a_topic_loaded() {
    let (_cluster, broker) = quiet(None).await;
    let handle = topics(&broker).open(&topic("t"), false).await.unwrap();
    elapse(HOUR).await;
    handle.subscribe(Recorder::new().consumer_spec("s")).await.unwrap();
    drop(handle);
    elapse(HOUR).await;
    assert_eq!(topics(&broker).loaded().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_during_an_idle_unload_loads_the_topic_again() {
    let (_cluster, broker) = quiet(None).await;
    let old = topics(&broker).open(&topic("t"), false).await.unwrap();
    elapse(1).await;
    assert!(old.try_release(3));
    let new = topics(&broker).open(&topic("t"), false).await.unwrap();
    assert!(!new.is_same(&old) && new.admin(AdminRequest::Snapshot).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn the_lag_of_groups_loads_no_idle_topic() {
    let (_cluster, broker) = quiet(None).await;
    let end = async || match topics(&broker).context.transactions().send(topic("t"), Request::Bounds).await {
        Ok(Response::Bounds(bounds)) => bounds.end,
        _ => panic!("no bounds"),
    };
    assert_eq!((end().await, topics(&broker).loaded().len()), (1, 0));
    broker.server.publish(&topic("t"), vec!["more".into()]).await;
    assert_eq!(end().await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_load_report_only_counts_idle_bundles() {
    let broker = join(&mut Cluster::new().await).await;
    let bundles = &topics(&broker).bundles;
    let name = NamespaceName::parse("public/wide").unwrap();
    let mut policies = bundles.namespaces.initial_policies();
    policies.bundles = geminga_broker_catalog::BundlesData::equal(300);
    bundles.namespaces.create_namespace(&name, &policies).await.unwrap();
    for bundle in bundles.namespaces.boundaries().list(&name) {
        bundles.resolve(&bundle).await.unwrap();
    }
    topics(&broker).open(&topic("t"), true).await.unwrap();
    let answer = broker.server.node.balancing.handle(requests::Request::Load([].into())).await;
    let report = decode_call::<Result<BrokerLoad, BundleError>>(answer).unwrap().0.unwrap();
    assert_eq!((report.bundles.len(), report.idle_bundles), (1, 300));
}

#[tokio::test(start_paused = true)]
async fn a_longer_retention_brings_nothing_back_that_expired_while_the_topic_was_idle() {
    let (_cluster, broker) = quiet(None).await;
    let keep = async |time_minutes| {
        broker
            .server
            .set_policies(|it| it.retention_policies = Some(Retention { time_minutes, size_mb: -1 }))
            .await
    };
    keep(240).await;
    let unread = broker.server.publish(&topic("t"), vec!["message".into(); 2]).await[1];
    let open = async || topics(&broker).open(&topic("t"), false).await.unwrap();
    open()
        .await
        .admin(|reply| AdminRequest::Skip(SubscriptionName::parse("s").unwrap(), Some(2), reply))
        .await
        .unwrap();
    elapse(5 * HOUR).await;
    keep(-1).await;
    elapse(HOUR).await;
    let first = open().await.admin(|reply| AdminRequest::NthEntry(true, 1, reply)).await;
    assert_eq!(first, Ok((Some(unread), 1)));
}
