//! The broker on which a queue runs.
//!
//! A durable queue follows its topic. Any other stays at its home. When that has ended, the owner of its topic's bundle
//! starts it again and becomes its home, so that later moves of the bundle do not empty it.

use crate::queue::protocol::Protocol;
use crate::queue::types::{QueueError, QueueSpec};
use futures::future::BoxFuture;
use geminga_broker_gateway::home::Home;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Caller, Key, Router, Rpc};
use geminga_broker_rules::TopicError;
use geminga_common::metadata::cluster_level::Level;
use std::sync::{Arc, Weak};

/// Finds the broker of one queue.
pub(crate) struct Placement {
    pub(super) core: Arc<Core>,
    pub(super) protocol: Weak<dyn Protocol>,
    pub(super) spec: QueueSpec,
}

impl Placement {
    pub(crate) fn key(&self) -> Key {
        let topic = self.spec.topic.clone();
        if self.spec.durable { Key::Topic(topic) } else { Key::Home(self.spec.home, topic) }
    }

    /// The latest home. It changes only after it has ended.
    async fn home(&self) -> Result<u64, TopicError> {
        if Home(&self.core).is_listed(self.spec.home) {
            return Ok(self.spec.home);
        }
        let protocol = self.protocol.upgrade().ok_or(TopicError::NotReady)?;
        protocol.home(&self.spec).await.map_err(|_| TopicError::NotReady)
    }

    /// Whether the queue belongs on another broker.
    pub(super) async fn is_elsewhere(&self) -> Result<bool, QueueError> {
        Ok(self.remote_owner(&self.key()).await?.is_some())
    }

    /// Makes this broker the home of a queue in memory that has none. Returns the queue's home.
    pub(super) async fn adopt(&self) -> Result<u64, QueueError> {
        let homes = Home(&self.core);
        let home = self.home().await?;
        if homes.is_listed(home) || !self.core.has_level(Level::SAFE_DEFAULTS) {
            return Ok(home);
        }
        // The home may be a broker that has just joined, and this broker's own registration may be missing.
        if !self.core.peers().is_current().await.unwrap_or(false) {
            return Err(QueueError::Unavailable);
        }
        if !homes.is_listed(home) {
            let protocol = self.protocol.upgrade().ok_or(QueueError::Unavailable)?;
            protocol.move_home(&self.spec, home, homes.id()).await?;
        }
        Ok(self.home().await?)
    }
}

impl Router for Placement {
    type Error = TopicError;

    fn rpc(&self) -> &Arc<Rpc> {
        self.core.rpc()
    }

    fn caller(&self) -> Option<Caller> {
        None
    }

    fn remote_owner<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<String>, TopicError>> {
        Box::pin(async move {
            let key = match key {
                Key::Home(_, topic) => Key::Home(self.home().await?, topic.clone()),
                other => other.clone(),
            };
            Session::internal(&self.core, self.spec.topic.namespace()).remote_owner(&key).await
        })
    }
}
