//! The loaded topics that [`crate::stuck_entries`] visits.

use geminga_common::names::TopicName;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct WatchedHolds {
    topics: Mutex<BTreeSet<TopicName>>,
    added: Notify,
}

impl WatchedHolds {
    /// Asks for one visit.
    pub(crate) fn watch(&self, topic: &TopicName) {
        if self.topics.lock().insert(topic.clone()) {
            self.added.notify_one();
        }
    }

    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> BTreeSet<TopicName> {
        std::mem::take(&mut self.topics.lock())
    }
}
