//! The keys of backups and restores.

use super::{Keys, number_of};
use crate::ids::TopicId;
use crate::names::NamespaceName;

impl Keys {
    /// The key of a running backup, or without an id the prefix of all.
    #[must_use]
    pub fn backup_hold(&self, id: Option<u64>) -> String {
        self.at(format_args!("hold/{}", id.map(|id| format!("{id:020}")).unwrap_or_default()))
    }

    /// The key that protects a topic's offloaded ledgers for the backups in one place, or without that the prefix of
    /// the topic's keys.
    #[must_use]
    pub fn protection(&self, topic: TopicId, repository: Option<u64>) -> String {
        let repository = repository.map(|id| format!("{id:020}")).unwrap_or_default();
        self.at(format_args!("keep/{:020}/{repository}", topic.0))
    }

    /// The prefix of all [`Self::protection`] keys.
    #[must_use]
    pub fn protections_prefix(&self) -> String {
        self.at(format_args!("keep/"))
    }

    /// Parses a [`Self::protection`] key.
    #[must_use]
    pub fn protection_of_key(&self, key: &str) -> Option<(TopicId, u64)> {
        let [topic, repository] = self.segments("keep", key)?;
        Some((TopicId(number_of(topic)?), number_of(repository)?))
    }

    /// The key that reserves the name of a namespace while it is restored.
    #[must_use]
    pub fn restore(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("restore/{namespace}"))
    }

    /// The key prefix of all such reservations.
    #[must_use]
    pub fn restores_prefix(&self) -> String {
        self.at(format_args!("restore/"))
    }
}
