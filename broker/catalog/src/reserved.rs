//! The topics, subscriptions and state tables that the broker itself uses.

use geminga_common::names::{Domain, NamespaceName, TopicName};
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// The partitioned topic through which Pulsar's clients find the coordinators. Partition n hosts coordinator n.
pub static COORDINATOR_TOPIC: LazyLock<TopicName> = LazyLock::new(|| {
    TopicName::parse("persistent://pulsar/system/transaction_coordinator_assign").expect("a valid topic name")
});

/// The number of coordinators until an administrator raises it.
pub const COORDINATORS_DEFAULT: u32 = 4;

/// The subscription that keeps entries for MQTT sessions. It never expires, and no consumer may use it.
pub const HOLD_SUBSCRIPTION: &str = "__mqtt";

/// The topic that stores the MQTT messages of a namespace.
pub const MQTT_TOPIC: &str = "mqtt";

/// The most partitions of that topic that MQTT uses, because every session shard reads all of them.
pub const MQTT_PARTITIONS_MAX: u32 = 64;

/// With a shard's number, the topic to which it moves the messages of offline sessions. Only administrators may use it.
pub const MQTT_QUEUES_PREFIX: &str = "__mqtt-queues-";

/// The topic property in which MQTT records how many partitions it reads.
pub const MQTT_COUNT_PROPERTY: &str = "mqtt.partitions";

/// The topic property in which MQTT records the partitions that it writes to. It needs cluster level 8.
pub const MQTT_ROUTING_PROPERTY: &str = "mqtt.routing";

/// The namespace property with which an administrator sets how many partitions MQTT writes to.
pub const MQTT_ACTIVE_PROPERTY: &str = "mqtt.active-partitions";

/// The namespace properties that limit how long an offline MQTT session keeps its messages, and how many bytes of them.
pub const MQTT_HOLD_PROPERTIES: [&str; 2] = ["mqtt.offline-hold-seconds", "mqtt.offline-hold-bytes"];

/// With a topic's name, the namespace property whose value is the filter of the MQTT messages to copy there.
pub const MQTT_COPY_PREFIX: &str = "mqtt.copy.";

/// The most such properties. Every message is matched against every rule.
pub const MQTT_COPY_RULES_MAX: usize = 32;

/// The topic that a copy rule names, unless it cannot get copies.
#[must_use]
pub fn mqtt_copy_target(namespace: &NamespaceName, local: &str) -> Option<TopicName> {
    let topic = TopicName::new(Domain::Persistent, namespace.clone(), local).ok()?;
    (local != MQTT_TOPIC && topic.partition_index().is_none()).then_some(topic)
}

/// A partitioned topic has this property until its subscriptions are copied to new partitions. Its value is the
/// number of partitions that have them.
pub const GROWING_PROPERTY: &str = "geminga.growing";

/// The topic in which a namespace's RocketMQ transactions wait for their commit. Only administrators may use it.
pub const HALF_MESSAGE_TOPIC: &str = "__rocketmq-half";

/// The topic in which the messages of a namespace's delayed exchanges wait. Only administrators may use it.
pub const DELAYED_TOPIC: &str = "__amqp-delayed";

/// The topic in which a namespace's RocketMQ messages wait until they are appended to their topics. Only administrators
/// may use it.
pub const TIMER_TOPIC: &str = "__rocketmq-timers";

/// With a topic's name, the topic that gets its messages if a reader cannot decode them. Only administrators may use it.
pub const UNREADABLE_PREFIX: &str = "__unreadable-";

/// With the id of an upload, the topic that holds the file of a function's package.
pub const PACKAGE_PREFIX: &str = "__geminga-package-";

/// With a group's name, the topic of the messages that a RocketMQ group receives again.
pub const RETRY_PREFIX: &str = "%RETRY%";

/// With a group's name, the topic of a RocketMQ group's dead letters.
pub const DEAD_LETTER_PREFIX: &str = "%DLQ%";

/// The end of the name that Pulsar's clients give to a dead-letter topic by default.
pub const DEAD_LETTER_SUFFIX: &str = "-DLQ";

/// The message property in which Pulsar's clients record the topic that a dead letter came from.
pub const ORIGIN_PROPERTY: &str = "REAL_TOPIC";

/// The subscription of an AMQP queue. It never expires.
pub const AMQP_SUBSCRIPTION: &str = "__amqp";

/// The subscription of RocketMQ's undecided half messages. It never expires.
pub const ROCKETMQ_SUBSCRIPTION: &str = "__rocketmq";

/// The subscription that keeps messages until they are in the topic's Iceberg table. It never expires.
pub const TABLE_SUBSCRIPTION: &str = "__geminga-table";

/// Whether a subscription copies its topic to another cluster or into a table. Lists, stats and limits leave those out.
#[must_use]
pub fn is_copying(subscription: &str) -> bool {
    subscription == TABLE_SUBSCRIPTION || crate::clusters::is_replicator(subscription)
}

/// The start of a redrive's producer name. An id follows, and then `:` and a subscription if only that one gets the messages.
/// No client may use it.
pub const REDRIVE_PRODUCER: &str = "geminga-redrive-";

/// The only subscription that gets the messages of a producer with this name.
#[must_use]
pub fn addressee(producer: &str) -> Option<&str> {
    Some(producer.strip_prefix(REDRIVE_PRODUCER)?.split_once(':')?.1)
}

/// The name of the consumer that stands for all clients of an NSQ channel or RocketMQ group.
pub const LEASE_CONSUMER: &str = "geminga-leases";

/// The subscriptions with which protocols keep their messages. Nobody else may use, move or delete them.
pub const PROTOCOL_SUBSCRIPTIONS: &[&str] = &[AMQP_SUBSCRIPTION, HOLD_SUBSCRIPTION, ROCKETMQ_SUBSCRIPTION];

/// Those of [`PROTOCOL_SUBSCRIPTIONS`] that are queues from which clients consume.
pub const QUEUE_SUBSCRIPTIONS: &[&str] = &[AMQP_SUBSCRIPTION];

/// Whether messages for other topics wait in a topic. The permissions of those topics cannot be applied to it, so only
/// administrators may use it.
///
/// Neither a TTL nor a backlog quota applies to it. Among half messages, one open transaction would use up the quota for
/// all, and an expiry would make its commit fail. A delayed message must not expire before it is due.
#[must_use]
pub fn holds_waiting_messages(topic: &TopicName) -> bool {
    [HALF_MESSAGE_TOPIC, DELAYED_TOPIC, TIMER_TOPIC].contains(&topic.base_local())
        || [UNREADABLE_PREFIX, MQTT_QUEUES_PREFIX].iter().any(|prefix| topic.base_local().starts_with(prefix))
}

/// Whether a topic holds a package. It keeps its messages until it is deleted, and is not replicated.
#[must_use]
pub fn holds_package(topic: &TopicName) -> bool {
    topic.base_local().starts_with(PACKAGE_PREFIX)
}

/// Whether a topic is left out of lists, and only administrators may use it.
#[must_use]
pub fn is_system_topic(topic: &TopicName) -> bool {
    holds_waiting_messages(topic) || holds_package(topic)
}

/// Whether the broker creates a topic when a consumer fails a message. Without it, the consumer's group could not continue.
#[must_use]
pub fn holds_failed_messages(topic: &TopicName) -> bool {
    let name = topic.base_local();
    [RETRY_PREFIX, DEAD_LETTER_PREFIX, UNREADABLE_PREFIX, MQTT_QUEUES_PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || name == TIMER_TOPIC
}

/// Deleting the subscription of this name deletes the compacted view, as in Pulsar.
pub const COMPACTION_SUBSCRIPTION: &str = "__compaction";

/// A state table. The numbers are stored, and the names are sent between brokers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Table {
    /// Kafka's consumer groups and their offsets.
    KafkaGroups = 1,
    /// Kafka's transactional ids and their current transactions.
    KafkaTransactions = 2,
    /// MQTT sessions.
    MqttSessions = 3,
    /// AMQP exchanges, queues and bindings.
    AmqpTopology = 4,
    /// The members and queue locks of RocketMQ's Remoting groups.
    RocketMqGroups = 5,
    /// The stream and checkpoint consumers of Pulsar's v5 API.
    PulsarGroups = 6,
    /// The state of functions, and the list of their packages.
    Functions = 7,
}

impl Table {
    /// All tables. A split must keep their rows whether or not their protocols run.
    pub const ALL: [Self; 7] = [
        Self::KafkaGroups,
        Self::KafkaTransactions,
        Self::MqttSessions,
        Self::AmqpTopology,
        Self::RocketMqGroups,
        Self::PulsarGroups,
        Self::Functions,
    ];
}

/// Whether a namespace's MQTT messages and those of its exchange `amq.topic` reach each other's subscribers.
#[must_use]
pub fn is_bridged(policies: &crate::Policies) -> bool {
    policies.properties.get("mqtt.amqp-bridge").is_some_and(|it| it == "true")
}
