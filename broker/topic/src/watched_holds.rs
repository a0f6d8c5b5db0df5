//! The loaded topics that [`geminga_broker_node::stuck_entries`] visits.

use geminga_common::names::TopicName;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
pub struct WatchedHolds {
    topics: Mutex<BTreeSet<TopicName>>,
    added: Notify,
}

impl WatchedHolds {
    /// Asks for one visit.
    pub fn watch(&self, topic: &TopicName) {
        if self.topics.lock().insert(topic.clone()) {
            self.added.notify_one();
        }
    }

    pub async fn wait(&self) {
        self.added.notified().await;
    }

    pub fn take(&self) -> BTreeSet<TopicName> {
        std::mem::take(&mut self.topics.lock())
    }
}
