//! The topics and subscriptions that the broker itself uses.

use geminga_common::names::TopicName;
use std::sync::LazyLock;

/// The partitioned topic through which Pulsar's clients find the coordinators. Partition n hosts coordinator n.
pub static COORDINATOR_TOPIC: LazyLock<TopicName> = LazyLock::new(|| {
    TopicName::parse("persistent://pulsar/system/transaction_coordinator_assign").expect("a valid topic name")
});

/// The number of coordinators until an administrator raises it.
pub const COORDINATORS_DEFAULT: u32 = 4;

/// The subscription that keeps entries for MQTT sessions. It never expires, and no consumer may use it.
pub const HOLD_SUBSCRIPTION: &str = "__mqtt";

/// The subscription of an AMQP queue. It never expires.
pub const AMQP_SUBSCRIPTION: &str = "__amqp";

/// Deleting the subscription of this name deletes the compacted view, as in Pulsar.
pub const COMPACTION_SUBSCRIPTION: &str = "__compaction";
