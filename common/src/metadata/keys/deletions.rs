//! The keys of deleted namespaces and topics.

use super::{Keys, topic_of_segments, topic_segment};
use crate::names::{NamespaceName, TenantName, TopicName};

impl Keys {
    /// The key of the incarnation that new namespaces get.
    #[must_use]
    pub fn incarnation(&self) -> String {
        self.at(format_args!("incarnation"))
    }

    /// The key prefix of the tombstones of all namespaces and topics.
    #[must_use]
    pub fn deletions_prefix(&self) -> String {
        self.at(format_args!("deleted/"))
    }

    /// The key prefix of the marks of all deletions that are being checked.
    #[must_use]
    pub fn deletion_marks_prefix(&self) -> String {
        self.at(format_args!("deleting/"))
    }

    /// The key of a namespace's tombstone.
    #[must_use]
    pub fn deleted_namespace(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("deleted/{namespace}"))
    }

    /// The key of the tombstone of a partitioned or non-partitioned topic.
    #[must_use]
    pub fn deleted_topic(&self, topic: &TopicName) -> String {
        self.at(format_args!(
            "deleted/{}/{}",
            topic.namespace(),
            topic_segment(topic.domain(), topic.local())
        ))
    }

    /// Parses the topic name from a [`Self::deleted_topic`] key.
    #[must_use]
    pub fn deleted_topic_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("deleted", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key prefix of the schemas of all topics.
    #[must_use]
    pub fn all_schemas_prefix(&self) -> String {
        self.at(format_args!("sch/"))
    }

    /// Parses the namespace from a key of any kind that continues with `{tenant}/{ns}`.
    #[must_use]
    pub fn namespace_in_key(&self, key: &str) -> Option<NamespaceName> {
        let mut segments = key.strip_prefix(&*self.root)?.split('/').skip(1);
        NamespaceName::new(TenantName::parse(segments.next()?).ok()?, segments.next()?).ok()
    }
}
