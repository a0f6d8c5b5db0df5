//! The partitioned topic of a log. Its partition count is recorded in a property at first use, because sessions hold
//! only the partitions that they know.

use super::routing::Routing;
use super::types::LogError;
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_catalog::reserved::{MQTT_COUNT_PROPERTY, MQTT_PARTITIONS_MAX};
use geminga_broker_catalog::{NamespaceError, Namespaces, PartitionedTopicMetadata};
use geminga_common::names::{Domain, NamespaceName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const TOPIC: &str = geminga_broker_catalog::reserved::MQTT_TOPIC;
/// How often and how long to wait for this broker's copy of a record that another broker has written.
const CACHE_WAITS: (usize, Duration) = (50, Duration::from_millis(100));

/// The topic that stores a namespace's messages.
pub(crate) fn topic_of(namespace: &NamespaceName) -> TopicName {
    TopicName::new(Domain::Persistent, namespace.clone(), TOPIC).expect("a valid topic name")
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Layout {
    /// Distinguishes the log from earlier ones of its name, and from one with another partition count.
    pub(super) id: u64,
    pub(super) partitions: u32,
}

/// Names one partition of a log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PartitionId {
    pub(super) topic: TopicName,
    pub(super) log: u64,
}

impl Layout {
    /// The layout of a topic that MQTT has used, from memory.
    pub(super) fn find(namespaces: &Namespaces, topic: &TopicName) -> Option<Self> {
        Self::of(&*namespaces.partitioned(topic)?)
    }

    fn of(record: &PartitionedTopicMetadata) -> Option<Self> {
        let partitions = recorded_count(&record.properties, record.partitions)?;
        Some(Self { id: record.incarnation.unwrap_or(0) ^ u64::from(partitions), partitions })
    }

    pub(super) fn with_routing(namespaces: &Namespaces, topic: &TopicName) -> Option<(Self, Routing)> {
        let record = namespaces.partitioned(topic)?;
        let layout = Self::of(&record)?;
        Some((layout, Routing::of(&record.properties, layout.partitions)))
    }

    /// A new topic has at least `active` partitions, and writes to that many. With `None`, it writes to all.
    pub(super) async fn find_or_create(
        namespaces: &Namespaces,
        topic: &TopicName,
        class: StorageClass,
        active: Option<u32>,
    ) -> Result<Self, LogError> {
        for _ in 0..CACHE_WAITS.0 {
            if Self::find(namespaces, topic).is_none() {
                record_count(namespaces, topic, class, active).await?;
            }
            match Self::find(namespaces, topic) {
                Some(layout) => return Ok(layout),
                None => tokio::time::sleep(CACHE_WAITS.1).await,
            }
        }
        Err(LogError::Unavailable)
    }

    pub(super) fn partition_ids(self, topic: &TopicName) -> impl Iterator<Item = PartitionId> {
        (0..self.partitions).map(move |index| PartitionId { topic: topic.partition(index), log: self.id })
    }
}

fn recorded_count(properties: &BTreeMap<String, String>, partitions: u32) -> Option<u32> {
    let count = properties.get(MQTT_COUNT_PROPERTY)?.parse().ok()?;
    (1..=partitions.min(MQTT_PARTITIONS_MAX)).contains(&count).then_some(count)
}

fn default_count(class: StorageClass) -> u32 {
    match class {
        StorageClass::Bookkeeper => 4,
        // A connection waits for a write at each change of partition, which would allow only a few messages a second.
        StorageClass::Object => 1,
    }
}

async fn record_count(
    namespaces: &Namespaces,
    topic: &TopicName,
    class: StorageClass,
    active: Option<u32>,
) -> Result<(), NamespaceError> {
    let Some(partitions) = namespaces.partition_count(topic) else {
        let count = active.unwrap_or(0).clamp(default_count(class), MQTT_PARTITIONS_MAX);
        let mut properties = [(MQTT_COUNT_PROPERTY.to_owned(), count.to_string())].into();
        if let Some(active) = active.filter(|active| *active < count) {
            Routing::first(active).store(&mut properties);
        }
        return match namespaces.create_partitioned(topic, count, properties).await {
            Err(NamespaceError::TopicExists(_)) if namespaces.topic_stored(topic).await? => {
                Err(NamespaceError::NotPartitioned(topic.clone()))
            }
            Err(NamespaceError::TopicExists(_)) => Ok(()),
            created => created,
        };
    };
    let record = |properties: &mut BTreeMap<String, String>| {
        if recorded_count(properties, partitions).is_none() {
            properties
                .insert(MQTT_COUNT_PROPERTY.to_owned(), partitions.min(MQTT_PARTITIONS_MAX).to_string());
        }
    };
    namespaces.change_partitioned_properties(topic, record).await
}
