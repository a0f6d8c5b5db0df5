//! Rates and tenant quotas as clients see them. Time moves only when a test advances the broker's clock.

mod exchange;

use crate::node::Node;
use crate::testing::{TestCluster, TestNode, topic};
use bytes::Bytes;
use geminga_api::quotas::{TenantQuota, TenantUsage};
use geminga_broker_catalog::{DispatchRate, ResourceGroup, SubscribeRate, TenantLimit, TopicRecord};
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{Consumer, Producer, SubscribeOptions};
use geminga_broker_rules::quota::RateScope;
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{AdminRequest, ConsumerSpec, InitialPosition, NewEntry, SequenceIds};
use geminga_common::clock::ManualClock;
use geminga_common::ids::Position;
use geminga_common::names::{NamespaceName, SubscriptionName, TenantName, TopicName};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// The stored size of an entry from [`payloads`], with its header.
const ENTRY: u64 = 132;

struct Broker {
    server: TestNode,
    clock: Arc<ManualClock>,
}

fn public() -> TenantName {
    TenantName::parse("public").unwrap()
}

fn payloads(count: usize) -> Vec<Bytes> {
    vec![Bytes::from(vec![0; 100]); count]
}

fn limit(n: u64) -> Option<NonZeroU64> {
    NonZeroU64::new(n)
}

fn per_second(messages: i32) -> DispatchRate {
    DispatchRate { messages, ..DispatchRate::UNLIMITED }
}

/// The positions that a consumer has received since the last call.
fn received(client: &Recorder) -> Vec<Position> {
    let position = |event| if let Event::Entry(position, ..) = event { Some(position) } else { None };
    client.take_events().into_iter().filter_map(position).collect()
}

impl Broker {
    async fn start() -> Self {
        Self::join(&TestCluster::new(1), None).await
    }

    /// Starts a broker. With an address, it is one of several.
    async fn join(cluster: &TestCluster, address: Option<&str>) -> Self {
        let clock = Arc::new(ManualClock::at_wall_ms(1_000_000));
        let mut deps = Deps { clock: clock.clone(), in_cluster: address.is_some(), ..cluster.deps().await };
        if let Some(address) = address {
            deps.addresses.pulsar = format!("pulsar://{address}");
        }
        let node = Node::start(Config::default(), deps, Plugins::default()).await.unwrap();
        Self { server: TestNode::new(node), clock }
    }

    /// Moves the clock, and lets every topic act on the new time.
    async fn advance(&self, ms: u64) {
        self.clock.advance(Duration::from_millis(ms));
        for handle in self.server.admin.loaded_topics() {
            handle.settled().await;
        }
    }

    async fn set_quota(&self, quota: TenantQuota) {
        self.server.admin.namespaces().quotas().set_for_tenant(&public(), quota).await.unwrap();
    }

    /// Creates a second namespace in the tenant, and returns a topic in it.
    async fn other_namespace(&self) -> TopicName {
        let namespaces = self.server.admin.namespaces();
        let name = NamespaceName::parse("public/other").unwrap();
        namespaces.create_namespace(&name, &namespaces.initial_policies()).await.unwrap();
        TopicName::parse("persistent://public/other/t").unwrap()
    }

    async fn producer(&self, name: &TopicName, client: &Arc<Recorder>) -> Result<Producer, TopicError> {
        self.server.session.producer(name, client.producer_spec(), None).await
    }

    async fn subscribe(&self, name: &TopicName, spec: ConsumerSpec) -> Result<Consumer, TopicError> {
        let spec = ConsumerSpec { initial: InitialPosition::Earliest, ..spec };
        self.server
            .session
            .subscribe(name, spec, &SubscribeOptions { create_topic: true, schema: None })
            .await
    }

    /// Adds a consumer that has permits for the whole topic.
    async fn consume(&self, name: &TopicName, subscription: &str) -> Arc<Recorder> {
        let client = Recorder::new();
        self.subscribe(name, client.consumer_spec(subscription)).await.unwrap().flow(1_000_000);
        client
    }

    async fn snapshot(&self, name: &TopicName) -> Snapshot {
        self.server.admin.topic(name).await.unwrap().admin(AdminRequest::Snapshot).await.unwrap()
    }

    async fn usage(&self) -> TenantUsage {
        self.server.node.tenant_usage(&public()).await.unwrap()
    }

    async fn wait_until_nothing_is_stored(&self) {
        let freed = async {
            while self.usage().await.storage_size > 0 {
                self.advance(100).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), freed).await.expect("the ledger is closed and trimmed");
    }

    /// Sends messages, and returns whether the broker paused the producer for them.
    async fn is_paused_after(&self, name: &TopicName, count: usize) -> bool {
        let client = Recorder::new();
        let producer = self.producer(name, &client).await.unwrap();
        let before = self.snapshot(name).await.publishing.throttled_times;
        self.server.send(&producer, payloads(count)).await;
        for _ in 0..count {
            assert!(matches!(client.next().await, Event::Receipt(..)));
        }
        self.snapshot(name).await.publishing.throttled_times > before
    }
}

#[tokio::test]
async fn every_subscription_type_gets_its_messages_in_order_at_the_dispatch_rate() {
    use SubscriptionType::{Exclusive, KeyShared, Shared};
    for kind in [Exclusive, Shared, KeyShared] {
        let broker = Broker::start().await;
        let client = Recorder::new();
        let name = topic("t");
        let cluster = Config::default().cluster;
        broker
            .server
            .set_policies(|p| p.topic_dispatch_rate = [(cluster.clone(), per_second(10))].into())
            .await;
        let consumer =
            broker.subscribe(&name, ConsumerSpec { kind, ..client.consumer_spec("s") }).await.unwrap();
        let positions = broker.server.publish(&name, payloads(40)).await;
        consumer.flow(1000);
        broker.advance(0).await;
        assert_eq!(received(&client), positions[..10], "{kind}");
        let stats = broker.snapshot(&name).await.subscriptions.remove(0);
        assert_eq!((stats.throttled_by, stats.throttle_events.topic), (Some(RateScope::Topic), [1, 0]));
        broker.advance(550).await;
        assert_eq!(received(&client), positions[10..15], "{kind}");
        // Redeliveries count too, and come first.
        consumer.redeliver(None, None);
        broker.advance(300).await;
        assert_eq!(received(&client), positions[..3], "{kind}");
        broker.server.set_policies(|p| p.topic_dispatch_rate.clear()).await;
        broker.advance(0).await;
        assert_eq!(received(&client), positions[3..], "{kind}");
        assert_eq!(broker.snapshot(&name).await.subscriptions[0].throttled_by, None);
    }
}

#[tokio::test]
async fn a_subscription_has_its_own_rate_or_the_default_of_its_topic() {
    let broker = Broker::start().await;
    let name = topic("t");
    let set = |record: &mut TopicRecord| {
        record.policies.subscription_dispatch_rate = Some(per_second(3));
        let by_bytes = DispatchRate { bytes: 700, ..DispatchRate::UNLIMITED };
        record.policies.dispatch_rate_by_subscription =
            [("bytes".to_owned(), by_bytes), ("free".to_owned(), DispatchRate::UNLIMITED)].into();
        Ok(())
    };
    broker.server.admin.namespaces().update_topic_record(&name, set).await.unwrap();
    broker.server.publish(&name, payloads(20)).await;
    for (subscription, expected) in [("a", 3), ("b", 3), ("bytes", 7), ("free", 20)] {
        let client = broker.consume(&name, subscription).await;
        broker.advance(0).await;
        assert_eq!(received(&client).len(), expected, "{subscription}");
    }
}

#[tokio::test]
async fn a_batch_counts_with_all_its_messages_and_is_never_stuck() {
    let broker = Broker::start().await;
    let name = topic("t");
    let sender = Recorder::new();
    broker.set_quota(TenantQuota { dispatch_rate_in_msgs: limit(10), ..TenantQuota::default() }).await;
    let client = broker.consume(&name, "s").await;
    let producer = broker.producer(&name, &sender).await.unwrap();
    let batch = |first| NewEntry {
        ids: SequenceIds { first, highest: None },
        messages: 30,
        publish_ms: 0,
        payload: Bytes::from_static(b"batch").into(),
        chunk: false,
        is_delayed: false,
        encrypted: false,
    };
    producer.send(None, (0..3).map(batch).collect(), None).await;
    while !matches!(sender.next().await, Event::Receipt(2, _)) {}
    for (ms, expected) in [(0, 1), (2000, 0), (200, 1), (2800, 0), (200, 1)] {
        broker.advance(ms).await;
        assert_eq!(received(&client).len(), expected, "after {ms} ms");
    }
}

#[tokio::test]
async fn subscriptions_share_a_tenants_dispatch_rate_evenly() {
    let broker = Broker::start().await;
    let names = [topic("t"), broker.other_namespace().await];
    broker.set_quota(TenantQuota { dispatch_rate_in_msgs: limit(400), ..TenantQuota::default() }).await;
    let mut clients = Vec::new();
    for name in &names {
        broker.server.publish(name, payloads(1000)).await;
        clients.extend([broker.consume(name, "a").await, broker.consume(name, "b").await]);
    }
    broker.advance(0).await;
    assert_eq!(clients.iter().map(|client| received(client).len()).sum::<usize>(), 400);
    for _ in 0..1000 {
        broker.advance(2).await;
    }
    let counts: Vec<usize> = clients.iter().map(|client| received(client).len()).collect();
    assert!(counts.iter().all(|count| (180..=220).contains(count)), "{counts:?}");
    assert!((790..=820).contains(&counts.iter().sum::<usize>()), "{counts:?}");
    assert_eq!(broker.snapshot(&names[0]).await.subscriptions[0].throttled_by, Some(RateScope::Tenant));
}

#[tokio::test]
async fn a_tenants_publish_rate_covers_its_namespaces_and_no_other_tenant() {
    let broker = Broker::start().await;
    let other = broker.other_namespace().await;
    assert!(!broker.is_paused_after(&other, 50).await);
    broker.set_quota(TenantQuota { publish_rate_in_bytes: limit(1000), ..TenantQuota::default() }).await;
    assert!(!broker.is_paused_after(&topic("t"), 8).await);
    assert!(broker.is_paused_after(&other, 8).await);
    assert_eq!(broker.snapshot(&other).await.publish_wait(), Some("tenant_publish_rate"));
    assert!(!broker.is_paused_after(&TopicName::parse("persistent://pulsar/system/t").unwrap(), 50).await);
    broker.advance(600).await;
    assert_eq!(broker.snapshot(&other).await.publish_wait(), None);
}

#[tokio::test]
async fn the_namespaces_of_a_resource_group_share_its_rates() {
    let broker = Broker::start().await;
    let names = [topic("t"), broker.other_namespace().await];
    let records = broker.server.admin.namespaces().quotas();
    let group =
        ResourceGroup { publish_rate_in_msgs: 10, dispatch_rate_in_msgs: 12, ..ResourceGroup::default() };
    records.update_group("g", |_| Ok(group)).await.unwrap();
    for name in &names {
        records.attach(name.namespace(), "g").await.unwrap();
    }
    assert!(!broker.is_paused_after(&names[0], 8).await);
    assert!(broker.is_paused_after(&names[1], 8).await);
    assert_eq!(broker.snapshot(&names[1]).await.publish_wait(), Some("resource_group_publish_rate"));
    for (name, expected) in names.iter().zip([8, 4]) {
        let client = broker.consume(name, "s").await;
        broker.advance(0).await;
        assert_eq!(received(&client).len(), expected);
    }
    records.update_group("g", |_| Ok(ResourceGroup::default())).await.unwrap();
    assert!(!broker.is_paused_after(&names[1], 50).await);
}

#[tokio::test]
async fn a_consumer_that_subscribes_too_often_is_refused_until_the_next_period() {
    let broker = Broker::start().await;
    let client = Recorder::new();
    let cluster = Config::default().cluster;
    let rate = SubscribeRate { per_consumer: 2, period_seconds: 30 };
    broker.server.set_policies(|p| p.cluster_subscribe_rate = [(cluster.clone(), rate)].into()).await;
    let visit = async |id| {
        let consumer =
            broker.subscribe(&topic("t"), ConsumerSpec { id, ..client.consumer_spec("s") }).await?;
        consumer.close(None);
        Ok::<(), TopicError>(())
    };
    assert_eq!([visit(1).await, visit(1).await, visit(2).await], [Ok(()), Ok(()), Ok(())]);
    assert!(matches!(visit(1).await, Err(TopicError::NotAllowed(text)) if text.starts_with("GM-3013")));
    broker.advance(30_000).await;
    assert_eq!(visit(1).await, Ok(()));
}

#[tokio::test]
async fn a_connection_counts_once_and_until_its_last_producer_or_consumer_closes() {
    let broker = Broker::start().await;
    let first = Recorder::new();
    let second = Recorder::new();
    broker.set_quota(TenantQuota { max_connections: limit(1), ..TenantQuota::default() }).await;
    let producer = broker.producer(&topic("a"), &first).await.unwrap();
    let consumer = broker.subscribe(&topic("b"), first.consumer_spec("s")).await.unwrap();
    let refusal = Some(TenantLimit::Connections(public(), 1).into());
    assert_eq!(broker.producer(&topic("c"), &second).await.err(), refusal);
    let usage = broker.usage().await;
    assert_eq!((usage.activity.connections, usage.topics), (1, 2), "a refused client creates no topic");
    producer.close(None);
    broker.advance(0).await;
    assert_eq!(broker.subscribe(&topic("a"), second.consumer_spec("s")).await.err(), refusal);
    let (reply, closed) = Reply::channel();
    consumer.close(Some(reply));
    closed.await.unwrap();
    assert!(broker.producer(&topic("a"), &second).await.is_ok());
}

#[tokio::test]
async fn the_topic_quota_counts_partitions_and_all_namespaces() {
    let broker = Broker::start().await;
    let client = Recorder::new();
    let other = broker.other_namespace().await;
    let namespaces = broker.server.admin.namespaces();
    broker.set_quota(TenantQuota { max_topics: limit(3), ..TenantQuota::default() }).await;
    namespaces.create_partitioned(&topic("p"), 2, Default::default()).await.unwrap();
    broker.producer(&other, &client).await.unwrap();
    assert_eq!(
        broker.producer(&topic("t"), &client).await.err(),
        Some(TenantLimit::Topics(public(), 3).into())
    );
    assert!(namespaces.grow_partitioned(&topic("p"), 3).await.is_err());
    broker.producer(&topic("p").partition(1), &client).await.unwrap();
    assert_eq!(broker.usage().await.topics, 3);
    let handle = broker.server.admin.topic(&other).await.unwrap();
    handle.admin(|reply| AdminRequest::Delete(true, reply)).await.unwrap();
    assert_eq!(broker.usage().await.topics, 2);
    broker.producer(&topic("t"), &client).await.unwrap();
}

#[tokio::test]
async fn the_storage_quota_closes_producers_after_their_receipts_and_ends_when_the_backlog_is_consumed() {
    let broker = Broker::start().await;
    let name = topic("t");
    let sender = Recorder::new();
    broker.set_quota(TenantQuota { max_storage_bytes: limit(1000), ..TenantQuota::default() }).await;
    let client = broker.consume(&name, "s").await;
    broker.server.send(&broker.producer(&name, &sender).await.unwrap(), payloads(10)).await;
    for id in 0..10 {
        assert!(matches!(sender.next().await, Event::Receipt(first, _) if first == id));
    }
    let refusal = TopicError::from(TenantLimit::Storage(public(), 1000));
    assert_eq!(sender.next().await, Event::ProducerClosed(refusal.clone()));
    assert_eq!(broker.producer(&topic("another"), &sender).await.err(), Some(refusal));
    assert_eq!(broker.snapshot(&name).await.publish_wait(), Some("tenant_storage_quota"));
    broker.advance(0).await;
    assert_eq!((received(&client).len(), broker.usage().await.storage_size), (10, 10 * ENTRY));
    let handle = broker.server.admin.topic(&name).await.unwrap();
    let subscription = SubscriptionName::parse("s");
    handle.admin(|reply| AdminRequest::Skip(subscription.unwrap(), None, reply)).await.unwrap();
    broker.wait_until_nothing_is_stored().await;
    broker.producer(&name, &sender).await.unwrap();
}

#[tokio::test]
async fn messages_that_nobody_needs_do_not_fill_the_storage_quota() {
    let broker = Broker::start().await;
    let name = topic("t");
    broker.set_quota(TenantQuota { max_storage_bytes: limit(10 * ENTRY), ..TenantQuota::default() }).await;
    for _ in 0..3 {
        broker.server.publish(&name, payloads(6)).await;
        broker.wait_until_nothing_is_stored().await;
    }
}

#[tokio::test]
async fn usage_counts_traffic_and_topics_that_are_not_loaded() {
    let cluster = TestCluster::new(1);
    let name = topic("t");
    let broker = Broker::join(&cluster, None).await;
    let _clients = (broker.consume(&name, "a").await, broker.consume(&name, "b").await);
    broker.server.publish(&name, payloads(5)).await;
    broker.advance(0).await;
    broker.server.admin.topic(&name).await.unwrap().unload().await;
    let TenantUsage { activity: a, storage_size, .. } = broker.usage().await;
    assert_eq!([a.messages_in, a.bytes_in, a.messages_out, a.bytes_out], [5, 500, 10, 1000]);
    assert_eq!((storage_size, a.connections), (5 * ENTRY, 0));
    assert!(broker.server.node.drain(Duration::from_secs(20)).await);
    let restarted = Broker::join(&cluster, None).await;
    assert_eq!(restarted.usage().await, TenantUsage { storage_size, topics: 1, ..TenantUsage::default() });
    assert!(restarted.server.admin.loaded_topics().is_empty());
    restarted.snapshot(&name).await;
    assert_eq!(restarted.usage().await.storage_size, storage_size, "a loaded topic does not count twice");
}

#[tokio::test]
async fn storage_and_connections_on_one_broker_count_on_another() {
    let cluster = TestCluster::new(1);
    let first = Broker::join(&cluster, Some("127.0.0.1:1")).await;
    let other = first.other_namespace().await;
    let name = topic("t");
    first
        .set_quota(TenantQuota {
            max_storage_bytes: limit(1000),
            max_connections: limit(1),
            ..TenantQuota::default()
        })
        .await;
    let second = Broker::join(&cluster, Some("127.0.0.1:2")).await;
    let client = Recorder::new();
    let consumer = first.subscribe(&name, client.consumer_spec("s")).await.unwrap();
    first.server.send(&first.producer(&name, &client).await.unwrap(), payloads(10)).await;
    while !matches!(client.next().await, Event::ProducerClosed(_)) {}
    first.server.node.usage.exchange().await.unwrap();
    tokio::task::yield_now().await;
    assert_eq!(second.usage().await, first.usage().await);
    let refusal = async || second.producer(&other, &Recorder::new()).await.err();
    assert_eq!(refusal().await, Some(TenantLimit::Connections(public(), 1).into()));
    consumer.close(None);
    first.advance(0).await;
    first.server.node.usage.exchange().await.unwrap();
    tokio::task::yield_now().await;
    second.server.node.usage.exchange().await.unwrap();
    assert_eq!(refusal().await, Some(TenantLimit::Storage(public(), 1000).into()));
    assert!(first.server.node.drain(Duration::from_secs(20)).await);
    second.snapshot(&name).await;
    assert_eq!(second.usage().await.storage_size, 10 * ENTRY, "the bundle has moved");
}
