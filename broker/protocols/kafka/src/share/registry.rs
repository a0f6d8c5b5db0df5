//! What the sessions of one share group have in common on a broker. It ends with the last of them.

use super::queue::{Partition, SharedQueue};
use crate::configs::groups::GroupSettings;
use geminga_common::clock::Mono;
use geminga_common::names::{NamespaceName, SubscriptionName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

/// Values by key, for as long as they are used.
struct InUse<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for InUse<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Default> InUse<K, V> {
    fn get(&self, key: K, is_usable: impl Fn(&V) -> bool) -> Arc<V> {
        let mut all = self.0.lock();
        if let Some(value) = all.get(&key).and_then(Weak::upgrade).filter(|it| is_usable(it)) {
            return value;
        }
        if all.len() == all.capacity() {
            all.retain(|_, it| it.strong_count() > 0);
            let remaining = all.len();
            all.reserve(remaining);
        }
        let value = Arc::default();
        all.insert(key, Arc::downgrade(&value));
        value
    }
}

#[derive(Default)]
pub(crate) struct ShareGroup {
    /// With the time at which the coordinator is asked again.
    pub(crate) settings: Mutex<(GroupSettings, Mono)>,
    queues: InUse<Partition, SharedQueue>,
}

impl ShareGroup {
    pub(crate) fn queue(&self, partition: Partition) -> Arc<SharedQueue> {
        self.queues.get(partition, |it| !it.is_closed())
    }
}

#[derive(Default)]
pub(crate) struct ShareGroups(InUse<(NamespaceName, SubscriptionName), ShareGroup>);

impl ShareGroups {
    pub(crate) fn get(&self, namespace: &NamespaceName, name: &SubscriptionName) -> Arc<ShareGroup> {
        self.0.get((namespace.clone(), name.clone()), |_| true)
    }
}
