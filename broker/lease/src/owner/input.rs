//! The messages of a subscription's task, and the table of these tasks.

use crate::link::{Command, Consume, Creation, Outlet};
use crate::types::SubscriptionStats;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_broker_core::mailbox::Mailbox;
use geminga_broker_core::topic::Wake;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(super) type Running = Mutex<HashMap<(TopicName, SubscriptionName), Mailbox<Input>>>;

pub(super) struct Link {
    pub(super) outlet: Arc<Outlet>,
    pub(super) consume: Consume,
    pub(super) creation: Creation,
}

/// An entry that is not decoded yet.
pub(super) struct StoredEntry {
    pub(super) position: Position,
    pub(super) header: Header,
    pub(super) payload: Bytes,
    /// For a partly acknowledged batch, one bit for each unacknowledged message.
    pub(super) ack_set: Vec<u64>,
    pub(super) failures: u32,
}

impl StoredEntry {
    pub(super) fn is_unacked(&self, nth: u32) -> bool {
        self.ack_set.is_empty()
            || self.ack_set.get(nth as usize / 64).is_some_and(|bits| bits >> (nth % 64) & 1 == 1)
    }

    pub(super) fn unacked(&self) -> u32 {
        self.ack_set.iter().map(|bits| bits.count_ones()).reduce(|a, b| a + b).unwrap_or(self.header.messages)
    }
}

/// Handles limit their unanswered commands, and permits limit the entries.
pub(super) enum Input {
    Attach(u64, Link),
    Command(u64, Command),
    Detach(u64),
    Entries(Vec<StoredEntry>),
    /// The dispatcher sends no entries until this is called.
    Full(Wake),
    /// The consumer is no longer usable.
    Closed,
    /// Asks for the counts of the task's messages, and the number of their entries.
    Stats(oneshot::Sender<(SubscriptionStats, u64)>),
}
