//! Loads the shards of one table on demand, each with its coordinator.

mod shard;
mod topic_access;

pub use shard::Shard;

use crate::core::Core;
use crate::error::TopicError;
use crate::table::{Host, Rows, ShardId, Table};
use crate::topics::Topics;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::{BundleOwner, Member};
use geminga_broker_cluster::placement::Assigner;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The state and logic of one loaded shard. Its background tasks must stop at [`Shard::ended`].
pub trait Coordinator: Send + Sync + 'static {
    /// Answers a request from [`StateTable::call`], which any broker may have sent. Callers are already authorized.
    fn call(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Result<Bytes, TopicError>>;
}

type Start<C> = Box<dyn Fn(Arc<Shard>, Rows) -> Result<Arc<C>, TopicError> + Send + Sync>;
type Loaded<C> = HashMap<ShardId, (Arc<Shard>, Arc<C>)>;

/// A protocol's access to one of its tables. The protocol must authorize its clients first.
pub struct StateTable<C> {
    topics: Arc<Topics>,
    start: Start<C>,
    loaded: Arc<Mutex<Loaded<C>>>,
}

impl<C: Coordinator> StateTable<C> {
    /// Serves a table on this broker. `start` builds a shard's coordinator from its durable rows; it runs under a
    /// lock of this table, so it may use the table only from tasks that it spawns.
    pub fn register(
        core: &Core,
        table: Table,
        start: impl Fn(Arc<Shard>, Rows) -> Result<Arc<C>, TopicError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let this =
            Arc::new(Self { topics: core.topics.clone(), start: Box::new(start), loaded: Arc::default() });
        core.topics.context.tables.register(table, Arc::downgrade(&this) as Weak<dyn Host>);
        this
    }

    /// The broker that coordinates a shard. Its bundle is assigned if it has no owner.
    pub async fn owner(&self, id: &ShardId) -> Result<Member, TopicError> {
        Ok(match self.topics.bundles.owner(&id.placement()).await? {
            BundleOwner::Local(_) => self.topics.bundles.ownership.member().clone(),
            BundleOwner::Remote(member) => member,
        })
    }

    /// Whether this broker owns a shard now, loaded or not.
    #[must_use]
    pub fn is_owned(&self, id: &ShardId) -> bool {
        let bundles = &self.topics.bundles;
        bundles.bundle_of(&id.placement()).is_ok_and(|bundle| bundles.ownership.held(&bundle).is_some())
    }

    /// The coordinator of a shard, which is loaded if necessary. Fails with [`TopicError::NotOwner`] if it belongs
    /// to another broker.
    pub async fn local(&self, id: &ShardId) -> Result<Arc<C>, TopicError> {
        let live = |loaded: &Loaded<C>| loaded.get(id).filter(|it| it.0.is_live()).map(|it| it.1.clone());
        if let Some(coordinator) = live(&self.loaded.lock()) {
            return Ok(coordinator);
        }
        self.topics.context.level.require(Level::KAFKA, "the Kafka protocol").await?;
        let (shard, rows) = Box::pin(Shard::load(self.topics.clone(), id.clone())).await?;
        let (shard, mut loaded) = (Arc::new(shard), self.loaded.lock());
        // Of concurrent loads the first wins. If it has ended since, the others have ended with it.
        if let Some(coordinator) = live(&loaded) {
            return Ok(coordinator);
        }
        if !shard.is_live() {
            return Err(TopicError::NotReady);
        }
        let coordinator = (self.start)(shard.clone(), rows)?;
        loaded.insert(id.clone(), (shard.clone(), coordinator.clone()));
        let loaded = self.loaded.clone();
        self.topics.context.tasks.spawn("state table shard", OnFailure::Log, async move {
            shard.watch().await;
            let mut loaded = loaded.lock();
            if loaded.get(shard.id()).is_some_and(|(listed, _)| Arc::ptr_eq(listed, &shard)) {
                loaded.remove(shard.id());
            }
        });
        Ok(coordinator)
    }

    /// The coordinators that run on this broker.
    #[must_use]
    pub fn loaded(&self) -> Vec<Arc<C>> {
        self.loaded.lock().values().filter(|it| it.0.is_live()).map(|it| it.1.clone()).collect()
    }

    /// Whether no coordinator runs on this broker.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.loaded.lock().is_empty()
    }

    /// Sends a request to a shard's coordinator on any broker, once. After an error, it may or may not have had
    /// its effect. Errors of another broker arrive as [`TopicError::NotReady`].
    pub async fn call(&self, id: &ShardId, request: Bytes) -> Result<Bytes, TopicError> {
        self.topics.context.tables.call(id, request).await
    }
}

impl<C: Coordinator> Host for StateTable<C> {
    fn assigner(&self) -> Option<&Assigner> {
        self.topics.bundles.assigner.as_deref()
    }

    fn call_local<'a>(&'a self, id: &'a ShardId, request: Bytes) -> BoxFuture<'a, Result<Bytes, TopicError>> {
        Box::pin(async move { self.local(id).await?.call(request).await })
    }
}
