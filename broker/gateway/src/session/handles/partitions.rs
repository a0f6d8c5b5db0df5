//! What publishers and subscriptions have in common: a permission, and a channel to each partition in use.

use super::channel::Channel;
use crate::error::Result;
use crate::link::Open;
use crate::session::Session;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_rules::Client;
use geminga_common::clock::Mono;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

pub(super) struct Access {
    pub(super) session: Session,
    pub(super) operation: TopicOperation,
    pub(super) resource: Resource,
}

impl Access {
    pub(super) fn check(&self) -> Result<()> {
        Ok(self.session.check(Permission::Topic(self.operation), &self.resource)?)
    }
}

pub(super) struct Partition {
    pub(super) channel: Channel,
    /// When a poll last found no message.
    pub(super) empty_at: Option<Mono>,
}

pub(super) struct Partitions {
    session: Session,
    open: Open,
    /// 0 if the topic is not partitioned.
    count: u32,
    metadata_changes: watch::Receiver<u64>,
    used: BTreeMap<u32, Partition>,
    turn: u32,
    /// Notified when a subscription's owner has accepted a further link.
    pub(super) reconnected: Arc<Notify>,
}

impl Partitions {
    pub(super) fn new(session: Session, open: Open, count: u32) -> Self {
        let mut metadata_changes = session.core.catalog().changes();
        metadata_changes.mark_changed();
        // Short-lived handles must not all start at the same partition.
        let turn = geminga_proto::murmur::key_hash(&session.core.next_id().to_le_bytes());
        Self {
            session,
            open,
            count,
            metadata_changes,
            used: BTreeMap::new(),
            turn,
            reconnected: Arc::default(),
        }
    }

    /// The current number of partitions, at least 1.
    pub(super) fn count(&mut self) -> u32 {
        if self.count > 0 && self.metadata_changes.has_changed().unwrap_or(false) {
            self.metadata_changes.mark_unchanged();
            let stored = self.session.core.catalog().partition_count(&self.open.topic);
            self.count = stored.unwrap_or(self.count);
        }
        self.count.max(1)
    }

    /// The next partition in a round robin.
    pub(super) fn next_turn(&mut self) -> u32 {
        self.turn = (self.turn + 1) % self.count();
        self.turn
    }

    pub(super) fn get(&mut self, partition: u32) -> &mut Partition {
        self.used.entry(partition).or_insert_with(|| {
            let topic =
                if self.count == 0 { self.open.topic.clone() } else { self.open.topic.partition(partition) };
            let channel = Channel::new(
                &self.session,
                Open { topic, partition, ..self.open.clone() },
                self.reconnected.clone(),
            );
            Partition { channel, empty_at: None }
        })
    }
}

pub(super) struct Handle {
    pub(super) access: Access,
    pub(super) partitions: Mutex<Partitions>,
    /// Counts the connection for the tenant's quota.
    pub(super) _admission: Arc<dyn Client>,
}

impl Handle {
    /// The partitions, if the session still has its permission.
    pub(super) fn authorized(&self) -> Result<MutexGuard<'_, Partitions>> {
        self.access.check().map(|()| self.partitions.lock())
    }

    pub(super) fn now(&self) -> Mono {
        self.access.session.core.clock().mono()
    }
}
