//! Pulsar's scalable topics, `topic://tenant/namespace/name`. Each is stored as the partitioned topic of the same name,
//! with one partition for each segment. A property marks it, so that it appears in lists of scalable topics.

use crate::partitioned::PartitionedTopicMetadata;
use crate::registry::Namespaces;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The topic property that marks a scalable topic.
pub const MARK: &str = "geminga.scalable";

/// The start of a scalable topic's name.
pub const PREFIX: &str = "topic://";

/// The number of key hashes that segments divide.
const HASHES: u32 = 1 << 16;

/// Keys and values.
pub type Properties = BTreeMap<String, String>;

/// The name under which the v5 API knows a topic.
#[must_use]
pub fn name(topic: &TopicName) -> String {
    format!("{PREFIX}{}/{}", topic.namespace(), topic.local())
}

/// The properties of a new scalable topic.
#[must_use]
pub fn marked(mut properties: Properties) -> Properties {
    properties.insert(MARK.to_owned(), "true".to_owned());
    properties
}

/// Whether a partitioned topic is a scalable one.
#[must_use]
pub fn is_marked(record: &PartitionedTopicMetadata) -> bool {
    record.properties.get(MARK).is_some_and(|value| value == "true")
}

/// Whether a topic is a scalable one that has all of these properties, and is not being deleted.
pub(crate) fn matches(namespaces: &Namespaces, topic: &TopicName, filters: &Properties) -> bool {
    let record = namespaces.partitioned(topic).filter(|it| topic.is_persistent() && !it.deleted);
    record.is_some_and(|record| {
        is_marked(&record) && filters.iter().all(|(key, value)| record.properties.get(key) == Some(value))
    })
}

/// The scalable topics of a namespace that have all of these properties.
#[must_use]
pub fn list(namespaces: &Namespaces, namespace: &NamespaceName, filters: &Properties) -> BTreeSet<TopicName> {
    let partitioned = namespaces.partitioned_topics(namespace).into_iter().map(|(topic, _)| topic);
    partitioned.filter(|topic| matches(namespaces, topic, filters)).collect()
}

/// A partition, or a topic without partitions, as a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The partition's index.
    pub id: u32,
    /// An equal part of all hashes. Clients only sort by it; they route keys as for partitions.
    pub hashes: RangeInclusive<u32>,
    /// The partition.
    pub topic: TopicName,
}

/// The segments with these ids of a topic with this many partitions. A topic without partitions has the segment 0.
pub fn segments(
    topic: &TopicName,
    partitions: u32,
    ids: impl Iterator<Item = u32>,
) -> impl Iterator<Item = Segment> {
    let count = partitions.max(1);
    let width = HASHES / count;
    ids.take_while(move |id| *id < count).map(move |id| {
        let end = if id + 1 == count { HASHES } else { (id + 1) * width };
        let topic = if partitions == 0 { topic.clone() } else { topic.partition(id) };
        Segment { id, hashes: id * width..=end - 1, topic }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PARTITIONS_MAX;
    use crate::tests::topic;

    #[test]
    fn segments_cover_each_hash_once() {
        let topic = topic("t");
        for partitions in [0, 1, 3, 7, 1000, PARTITIONS_MAX] {
            let hashes = segments(&topic, partitions, 0..).flat_map(|segment| segment.hashes);
            assert!(hashes.eq(0..HASHES), "{partitions} partitions");
        }
        assert_eq!(segments(&topic, 0, 0..).next().unwrap().topic, topic);
    }
}
