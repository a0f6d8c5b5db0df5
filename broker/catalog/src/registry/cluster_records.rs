//! The other clusters, which share the record `cfg/clusters`, and the policies that name them.

use super::Namespaces;
use super::cas::{self, Step};
use crate::clusters::{ClusterNames, RemoteCluster};
use crate::codec::decode;
use crate::error::NamespaceError;
use geminga_common::metadata::MetaError;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The other clusters, by name.
pub type RemoteClusters = BTreeMap<String, RemoteCluster>;

/// Reads and changes the records of other clusters. All names are [public](ClusterNames) ones.
pub struct ClusterRecords<'a>(pub(crate) &'a Namespaces);

impl<'a> ClusterRecords<'a> {
    pub(crate) fn key(keys: &Keys) -> String {
        keys.cfg("clusters")
    }

    /// This cluster's name, and the translation of names in stored policies.
    #[must_use]
    pub fn names(&self) -> ClusterNames<'a> {
        let defaults = self.0.defaults();
        ClusterNames { stored: &defaults.cluster, own: &defaults.replication_name }
    }

    /// The other clusters.
    #[must_use]
    pub fn remote(&self) -> Arc<RemoteClusters> {
        self.0.caches().clusters.get(&Self::key(self.0.keys())).unwrap_or_default()
    }

    /// Whether this cluster or another one has the name.
    #[must_use]
    pub fn exists(&self, name: &str) -> bool {
        name == self.names().own || self.remote().contains_key(name)
    }

    fn others(&self, stored: &BTreeSet<String>) -> Vec<String> {
        let names = self.names();
        stored.iter().filter(|name| *name != names.stored).map(|name| names.to_public(name)).collect()
    }

    fn of_namespace(&self, namespace: &NamespaceName) -> Vec<String> {
        self.0.policies(namespace).map(|it| self.others(&it.replication_clusters)).unwrap_or_default()
    }

    /// The clusters for which a topic keeps a backlog.
    #[must_use]
    pub fn targets(&self, topic: &TopicName) -> Vec<String> {
        if topic.is_persistent() && !crate::reserved::holds_package(topic) {
            self.of_topic(topic)
        } else {
            Vec::new()
        }
    }

    /// The clusters that a topic is replicated to, whether or not it is persistent.
    #[must_use]
    pub fn of_topic(&self, topic: &TopicName) -> Vec<String> {
        let record = self.0.topic_record(&topic.base());
        match record.as_ref().and_then(|record| record.policies.replication_clusters.as_ref()) {
            Some(own) => self.others(own),
            None => self.of_namespace(topic.namespace()),
        }
    }

    /// The other clusters that a namespace or any of its topics is replicated to.
    #[must_use]
    pub fn used_by(&self, namespace: &NamespaceName) -> BTreeSet<String> {
        let prefix = self.0.keys().topic_settings_prefix(namespace);
        let of_topics = self.0.caches().topics.collect_under(&prefix, |_, record| {
            Some(self.others(record.policies.replication_clusters.as_ref()?))
        });
        of_topics.into_iter().flatten().chain(self.of_namespace(namespace)).collect()
    }

    /// Reads the policies of a namespace, and of one of its topics, without waiting for the watch.
    pub async fn reload(
        &self,
        namespace: &NamespaceName,
        topic: Option<&TopicName>,
    ) -> Result<(), MetaError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let caches = self.0.caches();
        if caches.namespaces.refresh(store, &keys.namespace(namespace)).await? {
            caches.notify();
        }
        if let Some(topic) = topic
            && caches.topics.refresh(store, &keys.topic_settings(&topic.base())).await?
        {
            caches.notify();
        }
        Ok(())
    }

    /// Changes the clusters by compare-and-set; `change` may run several times. If it returns `false`, nothing
    /// is written and the result is `false`.
    pub async fn update(
        &self,
        change: impl Fn(&mut RemoteClusters) -> bool + Send + Sync,
    ) -> Result<bool, NamespaceError> {
        let key = Self::key(self.0.keys());
        let mut is_changed = false;
        let applied = cas::update(self.0.store(), &key, &mut |found| {
            let stored = found.as_ref().map(|found| decode(&found.value)).transpose()?;
            let mut clusters: RemoteClusters = stored.unwrap_or_default();
            is_changed = change(&mut clusters);
            Ok(if is_changed { Step::replace(&key, found.as_ref(), &clusters) } else { Step::Unchanged })
        })
        .await?;
        self.0.caches().clusters.apply(&key, applied);
        self.0.caches().notify();
        Ok(is_changed)
    }
}
