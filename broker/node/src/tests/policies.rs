//! Tests of policies and dynamic settings on a running core.

use crate::testing::{TestCluster, TestNode, topic};
use InactiveDeleteMode::{DeleteWhenNoSubscriptions, DeleteWhenSubscriptionsCaughtUp};
use bytes::Bytes;
use geminga_broker_catalog::{
    self as catalog, InactiveDeleteMode, InactiveTopicPolicies, Persistence, Retention, SchemaCompatibility,
    SubscriptionTypeName,
};
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{Consumer, SubscribeOptions};
use geminga_broker_rules::{Config, TopicError};
use geminga_broker_schema::{SchemaData, SchemaType};
use geminga_broker_topic::testing::{Event, Recorder, find_expired};
use geminga_broker_topic::{Ack, AckedId, AdminRequest, ConsumerSpec, ProducerSpec, SeekTarget, TopicHandle};
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::BTreeMap;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A core with the topic `t`.
struct Fixture {
    cluster: TestCluster,
    core: TestNode,
    name: TopicName,
}

fn sub(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).unwrap()
}

impl Fixture {
    async fn new() -> Self {
        let cluster = TestCluster::new(1);
        let core = cluster.start(Config::default()).await;
        core.admin.create_topic(&topic("t")).await.unwrap();
        Self { cluster, core, name: topic("t") }
    }

    async fn handle(&self) -> TopicHandle {
        self.core.admin.topic(&self.name).await.unwrap()
    }

    /// Lets the topic finish the work that is due, including writes. The tests' clock is paused, so the sleep ends
    /// only when every task waits.
    async fn settle(&self) {
        self.core.admin.loaded_topic(&self.name).iter().for_each(TopicHandle::policies_changed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    async fn pass(&self, time: Duration) {
        self.settle().await;
        self.cluster.clock.jump(time);
        self.settle().await;
    }

    async fn exists(&self) -> bool {
        self.core.admin.namespaces().topic_stored(&self.name).await.unwrap()
    }

    async fn scan_loads_topic(&self) -> bool {
        self.core.node.scan_unloaded_topics().await.unwrap();
        self.core.admin.loaded_topic(&self.name).is_some()
    }

    async fn create_subscription(&self, name: &str) {
        let request =
            |reply| AdminRequest::CreateSubscription(sub(name), SeekTarget::Earliest, [].into(), reply);
        self.handle().await.admin(request).await.unwrap();
    }

    async fn subscriptions(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let snapshot = self.handle().await.admin(AdminRequest::Snapshot).await.unwrap();
        snapshot.subscriptions.into_iter().map(|sub| (sub.name.to_string(), sub.properties)).collect()
    }

    async fn subscribe(&self, name: &str, kind: SubscriptionType) -> Result<Consumer, TopicError> {
        let spec = ConsumerSpec { kind, ..Recorder::new().consumer_spec(name) };
        self.core.session.subscribe(&self.name, spec, &SubscribeOptions::default()).await
    }

    async fn set_on_topic(&self, change: impl Fn(&mut catalog::TopicPolicies) + Send + Sync) {
        let change = |record: &mut catalog::TopicRecord| {
            change(&mut record.policies);
            Ok(())
        };
        self.core.admin.namespaces().update_topic_record(&self.name, change).await.unwrap();
    }

    async fn set(&self, name: &str, value: Option<&str>) {
        self.core.admin.namespaces().settings().set(name, value).await.unwrap();
    }

    async fn delete_after_ten_minutes(&self, mode: InactiveDeleteMode) {
        let policy = InactiveTopicPolicies {
            inactive_topic_delete_mode: Some(mode),
            max_inactive_duration_seconds: 600,
            delete_while_inactive: true,
        };
        self.core.set_policies(|it| it.inactive_topic_policies = Some(policy.clone())).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_inactive_topic_is_deleted_with_its_schema_and_policies_only_if_a_policy_says_so() {
    let it = Fixture::new().await;
    let schema = SchemaData {
        schema_type: SchemaType(1),
        name: String::new(),
        data: Bytes::new(),
        properties: [].into(),
        timestamp_ms: 0,
        user: String::new(),
    };
    let schemas = it.core.admin.schemas();
    schemas.get_or_create(&it.name, &schema, SchemaCompatibility::Full, true).await.unwrap();
    it.set_on_topic(|policies| policies.max_producers = Some(3)).await;
    it.pass(1000 * MINUTE).await;
    assert!(it.exists().await, "deletion is off by default");
    it.delete_after_ten_minutes(DeleteWhenNoSubscriptions).await;
    it.pass(9 * MINUTE).await;
    it.core.publish(&it.name, vec!["a".into()]).await;
    it.pass(9 * MINUTE).await;
    assert!(it.exists().await, "a producer restarts the timer");
    it.pass(2 * MINUTE).await;
    assert!(!it.exists().await);
    assert_eq!(schemas.latest(&it.name).await.unwrap(), None);
    assert_eq!(it.core.admin.namespaces().topic_record(&it.name), None);
}

#[tokio::test(start_paused = true)]
async fn clients_subscriptions_backlogs_and_retention_each_keep_a_topic() {
    let it = Fixture::new().await;
    let is_kept = async || {
        it.pass(20 * MINUTE).await;
        it.exists().await
    };
    it.delete_after_ten_minutes(DeleteWhenNoSubscriptions).await;
    let producer = it.core.session.producer(&it.name, Recorder::new().producer_spec(), None).await.unwrap();
    assert!(is_kept().await, "a producer");
    producer.close(None);
    let consumer = it.subscribe("s", SubscriptionType::Shared).await.unwrap();
    it.delete_after_ten_minutes(DeleteWhenSubscriptionsCaughtUp).await;
    assert!(is_kept().await, "a consumer");
    consumer.close(None);
    it.delete_after_ten_minutes(DeleteWhenNoSubscriptions).await;
    assert!(is_kept().await, "a subscription");
    it.delete_after_ten_minutes(DeleteWhenSubscriptionsCaughtUp).await;
    it.core.publish(&it.name, vec!["a".into()]).await;
    assert!(is_kept().await, "a backlog");
    it.core.set_policies(|it| it.retention_policies = Some(Retention { time_minutes: -1, size_mb: 1 })).await;
    it.handle().await.admin(|reply| AdminRequest::Skip(sub("s"), None, reply)).await.unwrap();
    assert!(is_kept().await, "retained messages");
    let compacted =
        |it: &mut catalog::Policies| (it.retention_policies, it.compaction_threshold) = (None, Some(1 << 20));
    it.core.set_policies(compacted).await;
    assert!(is_kept().await, "messages that wait for compaction");
    it.core.set_policies(|it| it.compaction_threshold = None).await;
    assert!(!is_kept().await);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_arrives_during_the_deletion_is_told_to_retry() {
    let it = Fixture::new().await;
    it.create_subscription("s").await;
    it.delete_after_ten_minutes(DeleteWhenSubscriptionsCaughtUp).await;
    let bookie = it.cluster.bookies.refs()[0].id.clone();
    it.cluster.bookies.faults(&bookie, |faults| faults.delay = Duration::from_secs(1));
    it.pass(11 * MINUTE).await;
    assert!(!it.exists().await, "the record goes first, and the cursors wait for the bookie");
    let (producer, consumer) = tokio::join!(
        it.core.session.producer(&it.name, Recorder::new().producer_spec(), None),
        it.subscribe("s", SubscriptionType::Shared)
    );
    assert_eq!(producer.err(), Some(TopicError::NotReady));
    assert_eq!(consumer.err(), Some(TopicError::NotReady));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!it.exists().await);
}

#[tokio::test(start_paused = true)]
async fn an_unloaded_topic_is_loaded_only_if_it_can_be_deleted() {
    let it = Fixture::new().await;
    it.create_subscription("s").await;
    it.handle().await.unload().await;
    it.delete_after_ten_minutes(DeleteWhenNoSubscriptions).await;
    assert!(!it.scan_loads_topic().await);
    it.delete_after_ten_minutes(DeleteWhenSubscriptionsCaughtUp).await;
    assert!(it.scan_loads_topic().await);
    it.pass(11 * MINUTE).await;
    assert!(!it.exists().await);
}

#[tokio::test(start_paused = true)]
async fn the_idle_time_of_a_subscription_survives_unloading_and_a_change_of_its_properties() {
    let it = Fixture::new().await;
    it.core.set_policies(|it| it.subscription_expiration_time_minutes = Some(60)).await;
    it.create_subscription("s").await;
    it.pass(30 * MINUTE).await;
    let properties = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let request = |reply| AdminRequest::SetSubscriptionProperties(sub("s"), properties.clone(), reply);
    it.handle().await.admin(request).await.unwrap();
    it.settle().await;
    it.handle().await.unload().await;
    it.pass(20 * MINUTE).await;
    assert!(!it.scan_loads_topic().await, "nothing expires soon");
    it.pass(20 * MINUTE).await;
    assert!(it.scan_loads_topic().await);
    it.settle().await;
    assert_eq!(it.subscriptions().await["s"], properties, "a returning consumer gets time to subscribe");
    it.pass(MINUTE).await;
    assert!(it.subscriptions().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_consumer_resets_the_stored_idle_time_even_while_expiry_is_off() {
    let it = Fixture::new().await;
    it.set_on_topic(|policies| policies.subscription_expiration_minutes = Some(60)).await;
    it.create_subscription("s").await;
    it.pass(50 * MINUTE).await;
    it.set_on_topic(|policies| policies.subscription_expiration_minutes = None).await;
    let _consumer = it.subscribe("s", SubscriptionType::Shared).await.unwrap();
    it.settle().await;
    it.set_on_topic(|policies| policies.subscription_expiration_minutes = Some(60)).await;
    it.pass(100 * MINUTE).await;
    // As in a crash, the topic ends without writing anything.
    it.handle().await.abandon().await;
    assert!(it.scan_loads_topic().await, "the idle time must start");
    it.pass(59 * MINUTE).await;
    assert_eq!(it.subscriptions().await.len(), 1);
    it.pass(2 * MINUTE).await;
    assert!(it.subscriptions().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn subscription_types_come_from_the_topic_then_the_namespace_then_the_broker() {
    use SubscriptionType::{Failover, KeyShared, Shared};
    let it = Fixture::new().await;
    let allowed = async || {
        let mut allowed = Vec::new();
        for kind in [Shared, Failover, KeyShared] {
            match it.subscribe(&format!("{kind:?}"), kind).await {
                Ok(_) => allowed.push(kind),
                Err(error) => assert!(error.to_string().ends_with("sub type!"), "{error}"),
            }
        }
        allowed
    };
    it.set("subscriptionTypesEnabled", Some("Shared, Key_Shared")).await;
    assert_eq!(allowed().await, [Shared, KeyShared]);
    assert_eq!(it.subscriptions().await.len(), 2, "a refused subscription is not created");
    it.core.set_policies(|it| it.subscription_types_enabled = [SubscriptionTypeName::Failover].into()).await;
    assert_eq!(allowed().await, [Failover]);
    it.set_on_topic(|it| it.subscription_types = Some([SubscriptionTypeName::Shared].into())).await;
    assert_eq!(allowed().await, [Shared]);
}

#[tokio::test(start_paused = true)]
async fn a_dynamic_setting_reaches_every_broker_and_can_be_reset() {
    let it = Fixture::new().await;
    let other = catalog::Defaults::of_cluster(&Config::default().cluster);
    let other =
        catalog::Namespaces::start(it.cluster.metadata.clone(), other, &it.cluster.tasks).await.unwrap();
    other.settings().set("allowAutoTopicCreation", Some("false")).await.unwrap();
    other.settings().set("maxProducersPerTopic", Some("1")).await.unwrap();
    it.settle().await;
    let producer =
        async |name| it.core.session.producer(&topic(name), Recorder::new().producer_spec(), None).await;
    assert!(matches!(producer("new").await, Err(TopicError::NotFound(_))));
    assert!(producer("t").await.is_ok());
    assert!(matches!(producer("t").await, Err(TopicError::Limit(_))));
    it.set("allowAutoTopicCreation", None).await;
    assert!(producer("new").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn required_encryption_applies_to_new_producers_and_to_each_message() {
    let it = Fixture::new().await;
    it.core.set_policies(|it| it.encryption_required = true).await;
    let client = Recorder::new();
    assert!(it.core.session.producer(&it.name, client.producer_spec(), None).await.is_err());
    let claims_to_encrypt = ProducerSpec { encrypted: true, ..client.producer_spec() };
    let producer = it.core.session.producer(&it.name, claims_to_encrypt, None).await.unwrap();
    it.core.send(&producer, ["a".into(), "b".into()]).await;
    assert_eq!(client.next().await, Event::SendFailed(0));
    assert_eq!(client.next().await, Event::ProducerClosed(TopicError::NotReady));
    assert_eq!(it.handle().await.admin(AdminRequest::LastMessage).await.unwrap().position, None);
}

#[tokio::test(start_paused = true)]
async fn a_low_mark_delete_rate_delays_acknowledgements_without_a_receipt() {
    let it = Fixture::new().await;
    let policy = Persistence {
        ensemble: 1,
        write_quorum: 1,
        ack_quorum: 1,
        mark_delete_rate_max: 0.001,
        storage_class: None,
    };
    it.core.set_policies(|it| it.persistence = Some(policy.clone())).await;
    it.create_subscription("s").await;
    let position = it.core.publish(&it.name, vec!["a".into()]).await[0];
    for (wait, backlog_after_a_crash) in [(15 * MINUTE, 1), (17 * MINUTE, 0)] {
        let ids = vec![AckedId { position, batch_size: 0, ack_set: Vec::new() }];
        let consumer = it.subscribe("s", SubscriptionType::Exclusive).await.unwrap();
        consumer.ack(Ack { cumulative: true, ids, properties: Vec::new(), receipt: None });
        it.pass(wait).await;
        it.handle().await.abandon().await;
        let snapshot = it.handle().await.admin(AdminRequest::Snapshot).await.unwrap();
        assert_eq!(snapshot.subscriptions[0].backlog, backlog_after_a_crash);
    }
}

#[tokio::test]
async fn a_search_for_expired_entries_that_fails_at_any_step_is_repeated() {
    let server = TestCluster::new(1).start(Default::default()).await;
    let name = topic("t");
    let last = server.publish(&name, vec!["m".into(); 3]).await[2];
    let handle = server.admin.loaded_topic(&name).unwrap();
    for failing in 0..4 {
        assert_eq!(find_expired(&handle, last, failing).await, Ok((last, 2)));
    }
}
