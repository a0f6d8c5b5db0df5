//! Finds the topics of namespaces and the owners of many topics at once, from memory.

use crate::core::Core;
use futures::StreamExt as _;
use geminga_broker_catalog::{NamespaceError, TopicDirectory};
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_rules::TopicError;
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The most bundles that one call assigns at a time.
const ASSIGN_CONCURRENCY: usize = 16;
/// How long one call waits for bundles without an owner.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(3);

/// The broker that owns a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The broker's member id.
    pub broker: Arc<str>,
    /// The epoch of the ownership. It rises with every move and split of the topic's bundle.
    pub epoch: OwnerEpoch,
}

/// A view of the cluster.
pub struct Topology {
    core: Arc<Core>,
}

impl Topology {
    /// Creates the view.
    #[must_use]
    pub fn new(core: Arc<Core>) -> Self {
        Self { core }
    }

    /// Reads a namespace's record, without waiting for the watch. Fails if the namespace does not exist.
    pub async fn refresh_namespace(&self, namespace: &NamespaceName) -> Result<(), NamespaceError> {
        self.core.topics.bundles.namespaces.boundaries().reload(namespace).await
    }

    /// Follows the topics of a namespace until the result is dropped.
    pub async fn directory(&self, namespace: &NamespaceName) -> Result<TopicDirectory, NamespaceError> {
        let namespaces = self.core.topics.bundles.namespaces.clone();
        Ok(TopicDirectory::start(namespaces, namespace.clone(), self.core.tasks()).await?)
    }

    /// The owner of each topic, or `None` if it has none right now. Bundles without an owner are assigned.
    pub async fn leaders(&self, namespace: &NamespaceName, topics: &[TopicName]) -> Vec<Option<Leader>> {
        let Some(boundaries) = self.core.topics.bundles.namespaces.boundaries().of(namespace) else {
            return vec![None; topics.len()];
        };
        let bundles: Vec<Bundle> = topics.iter().map(|topic| boundaries.bundle_of(topic)).collect();
        let distinct = bundles.iter().cloned().collect::<HashSet<_>>();
        let deadline = Instant::now() + ASSIGN_TIMEOUT;
        let lookups = futures::stream::iter(distinct).map(|bundle| async move {
            let leader = tokio::time::timeout_at(deadline, self.leader(&bundle)).await;
            (bundle, leader.ok().flatten())
        });
        let leaders: HashMap<_, _> = lookups.buffer_unordered(ASSIGN_CONCURRENCY).collect().await;
        bundles.iter().map(|bundle| leaders[bundle].clone()).collect()
    }

    /// Fails with [`TopicError::NotOwner`] if the name belongs to another broker. No such topic needs to exist.
    pub async fn require_owned(&self, name: &TopicName) -> Result<(), TopicError> {
        self.core.topics.bundles.grant(name).await.map(drop)
    }

    async fn leader(&self, bundle: &Bundle) -> Option<Leader> {
        let bundles = &self.core.topics.bundles;
        let storage = &self.core.topics.storage;
        let own_id = bundles.ownership.member().id.as_str();
        if let Some(grant) = bundles.ownership.held(bundle) {
            return Some(Leader { broker: own_id.into(), epoch: grant.epoch });
        }
        let owners = &bundles.assignment.owners;
        let key = storage.keys.owner(bundle);
        // A key with this broker's id is from a hand-over in progress or from an earlier process.
        let remote = || {
            let owner = owners.get(&key).filter(|owner| owner.member.id != own_id)?;
            Some(Leader { broker: owner.member.id.as_str().into(), epoch: owner.epoch })
        };
        if let Some(leader) = remote() {
            return Some(leader);
        }
        match bundles.resolve(bundle).await.ok()? {
            BundleOwner::Local(grant) => Some(Leader { broker: own_id.into(), epoch: grant.epoch }),
            BundleOwner::Remote(_) => {
                owners.refresh(&*storage.metadata, &key).await.ok().and_then(|_| remote())
            }
        }
    }
}
