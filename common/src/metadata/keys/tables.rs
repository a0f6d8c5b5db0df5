//! The keys of Iceberg tables.

use super::{Keys, topic_of_segments, topic_segment};
use crate::names::{NamespaceName, TopicName};

impl Keys {
    /// The key of a topic's table. All partitions of a topic share it.
    #[must_use]
    pub fn table(&self, topic: &TopicName) -> String {
        self.tables_prefix(topic.namespace()) + &topic_segment(topic.domain(), topic.base_local())
    }

    /// The key prefix of a namespace's tables.
    #[must_use]
    pub fn tables_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("tbl/{namespace}/"))
    }

    /// The key prefix of all tables.
    #[must_use]
    pub fn all_tables_prefix(&self) -> String {
        self.at(format_args!("tbl/"))
    }

    /// Parses the topic name from a [`Self::table`] key.
    #[must_use]
    pub fn table_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("tbl", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key of a dropped table, until its files are deleted.
    #[must_use]
    pub fn dropped_table(&self, id: u64) -> String {
        self.at(format_args!("dtb/{id:020}"))
    }

    /// The prefix of all [`Self::dropped_table`] keys.
    #[must_use]
    pub fn dropped_tables_prefix(&self) -> String {
        self.at(format_args!("dtb/"))
    }
}
