//! Tells background tasks which items have changed, so that they need not scan all of them.

use geminga_common::names::{NamespaceName, TenantName, TopicName};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

/// The topics to which a changed record applies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// Broker settings, a resource group or the list of clusters.
    Cluster,
    /// A tenant or its quota.
    Tenant(TenantName),
    /// A namespace.
    Namespace(NamespaceName),
    /// The policies or the partition count of a topic.
    Topic(TopicName),
}

/// The items that one task has yet to handle. Repeated changes of an item count once.
pub struct Changes<K> {
    items: Mutex<BTreeSet<K>>,
    added: Notify,
}

impl<K> Default for Changes<K> {
    fn default() -> Self {
        Self { items: Mutex::default(), added: Notify::new() }
    }
}

impl<K: Ord> Changes<K> {
    /// Adds items.
    pub fn extend(&self, items: impl IntoIterator<Item = K>) {
        for item in items {
            self.items.lock().insert(item);
            self.added.notify_one();
        }
    }

    /// Removes and returns all items.
    pub fn take(&self) -> BTreeSet<K> {
        std::mem::take(&mut self.items.lock())
    }

    /// Waits until there is an item. Only one task may wait.
    pub async fn wait(&self) {
        while self.items.lock().is_empty() {
            self.added.notified().await;
        }
    }
}

type Observer<K> = Box<dyn Fn(&K) + Send + Sync>;

/// Passes each change to its subscribers, which stay for as long as the feed exists.
pub struct Feed<K>(RwLock<Vec<Observer<K>>>);

impl<K> Default for Feed<K> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<K: 'static> Feed<K> {
    /// Reports a change.
    pub fn send(&self, item: &K) {
        self.0.read().iter().for_each(|observer| observer(item));
    }

    /// From now on, calls `observer` with each change. It must not wait.
    pub(crate) fn observe(&self, observer: impl Fn(&K) + Send + Sync + 'static) {
        self.0.write().push(Box::new(observer));
    }

    /// From now on, adds the result of `select` for each change to `changes`.
    pub fn forward<T: Ord + Send + 'static>(&self, changes: &Arc<Changes<T>>, select: fn(&K) -> Option<T>) {
        let changes = Arc::downgrade(changes);
        self.observe(move |item| {
            if let Some(changes) = changes.upgrade() {
                changes.extend(select(item));
            }
        });
    }
}
