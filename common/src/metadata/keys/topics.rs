//! The keys of topics, with their settings and schemas.

use super::{Keys, topic_of_segments, topic_segment};
use crate::ids::TopicId;
use crate::metadata::Record;
use crate::names::{Bundle, NamespaceName, TopicName, percent_encode, topic_hash};

/// The key range of one bundle's topics. List `prefix` starting at `after`, and stop at the first record for
/// which [`TopicRange::contains`] is false.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicRange {
    /// The key prefix of all topics of the bundle's namespace.
    pub prefix: String,
    /// The exclusive lower bound of the bundle's topic keys.
    pub after: String,
    /// The exclusive upper bound, or `None` if the range extends to the end of the prefix.
    end: Option<String>,
}

impl TopicRange {
    /// Whether the record's key is below the end of the bundle's key range. The lower bound is not checked.
    #[must_use]
    pub fn contains(&self, record: &Record) -> bool {
        self.end.as_ref().is_none_or(|end| record.key < *end)
    }
}

impl Keys {
    /// The key of a partitioned topic's partition count. A partition suffix in `topic` is not removed.
    #[must_use]
    pub fn partitioned(&self, topic: &TopicName) -> String {
        self.at(format_args!("pt/{}/{}", topic.namespace(), topic_segment(topic.domain(), topic.local())))
    }

    /// The key prefix of the partition counts of a namespace's partitioned topics.
    #[must_use]
    pub fn partitioned_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("pt/{namespace}/"))
    }

    /// Parses the topic name from a [`Self::partitioned`] key.
    #[must_use]
    pub fn partitioned_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("pt", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key that says that a non-persistent topic exists.
    #[must_use]
    pub fn non_persistent(&self, topic: &TopicName) -> String {
        self.at(format_args!("np/{}/{}", topic.namespace(), topic_segment(topic.domain(), topic.local())))
    }

    /// The key prefix of a namespace's non-persistent topics.
    #[must_use]
    pub fn non_persistent_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("np/{namespace}/"))
    }

    /// The key prefix of all non-persistent topics.
    #[must_use]
    pub fn all_non_persistent_prefix(&self) -> String {
        self.at(format_args!("np/"))
    }

    /// Parses the topic name from a [`Self::non_persistent`] key.
    #[must_use]
    pub fn non_persistent_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("np", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key of a topic's policies and properties. All partitions of a topic share this key.
    #[must_use]
    pub fn topic_settings(&self, topic: &TopicName) -> String {
        self.at(format_args!(
            "tp/{}/{}",
            topic.namespace(),
            topic_segment(topic.domain(), topic.base_local())
        ))
    }

    /// The key prefix of the policies and properties of a namespace's topics.
    #[must_use]
    pub fn topic_settings_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("tp/{namespace}/"))
    }

    /// The key prefix of the policies and properties of all topics.
    #[must_use]
    pub fn all_topic_settings_prefix(&self) -> String {
        self.at(format_args!("tp/"))
    }

    /// The key prefix of the partition counts of all partitioned topics.
    #[must_use]
    pub fn all_partitioned_prefix(&self) -> String {
        self.at(format_args!("pt/"))
    }

    /// The key of a topic's record. Each partition has its own record.
    #[must_use]
    pub fn topic(&self, topic: &TopicName) -> String {
        let segment = topic_segment(topic.domain(), topic.local());
        self.at(format_args!("t/{}/{:08x}/{segment}", topic.namespace(), topic_hash(topic)))
    }

    /// The key prefix of a namespace's topic records, which sort by the hash of the topic name.
    #[must_use]
    pub fn topics_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("t/{namespace}/"))
    }

    /// The key range of the topic records of one bundle.
    #[must_use]
    pub fn topics_of_bundle(&self, bundle: &Bundle) -> TopicRange {
        let prefix = self.topics_prefix(&bundle.namespace);
        let after = format!("{prefix}{:08x}", bundle.range.lower());
        let end = (bundle.range.upper() != u32::MAX).then(|| format!("{prefix}{:08x}", bundle.range.upper()));
        TopicRange { prefix, after, end }
    }

    /// Parses the topic name from a [`Self::topic`] key.
    #[must_use]
    pub fn topic_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, hash, topic] = self.segments("t", key)?;
        let topic = topic_of_segments(tenant, namespace, topic)?;
        (format!("{:08x}", topic_hash(&topic)) == hash).then_some(topic)
    }

    /// The key prefix of the topic records of all namespaces.
    #[must_use]
    pub fn all_topics_prefix(&self) -> String {
        self.at(format_args!("t/"))
    }

    /// The key of the copy of a topic's aborted entries.
    #[must_use]
    pub fn aborted_copy(&self, namespace: &NamespaceName, topic: TopicId) -> String {
        format!("{}{:020}", self.aborted_copies_prefix(namespace), topic.0)
    }

    /// The prefix of a namespace's [`Self::aborted_copy`] keys.
    #[must_use]
    pub fn aborted_copies_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("ab/{namespace}/"))
    }

    /// The key of the counter from which brokers reserve topic ids, a block at a time.
    #[must_use]
    pub fn topic_ids(&self) -> String {
        self.at(format_args!("tids"))
    }

    /// The key of a topic's schemas. All partitions of a topic share this key.
    #[must_use]
    pub fn schema(&self, topic: &TopicName) -> String {
        self.at(format_args!("sch/{}/{}", topic.namespace(), percent_encode(topic.base_local())))
    }

    /// The key prefix of the schemas of a namespace's topics.
    #[must_use]
    pub fn schemas_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("sch/{namespace}/"))
    }

    /// The key prefix of all schema registries.
    #[must_use]
    pub fn all_subjects_prefix(&self) -> String {
        self.at(format_args!("reg/"))
    }

    /// The key prefix of the subjects and schemas in a namespace's schema registry.
    #[must_use]
    pub fn subjects_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("reg/{namespace}/"))
    }
}
