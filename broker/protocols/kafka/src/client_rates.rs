//! The byte rates that the clients of a broker share when they fall under the same quota.

use geminga_broker_catalog::client_quotas::QuotaEntity;
use geminga_broker_gateway::session::ByteRate;
use geminga_common::clock::Mono;
use geminga_common::names::NamespaceName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The index of a rate in a stored quota.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Direction {
    Produce = 0,
    Fetch = 1,
}

pub(crate) type SharedRate = Arc<Mutex<ByteRate>>;

/// The rates of a broker. One stays until its debt is paid, so that reconnecting does not reset it.
#[derive(Default)]
pub(crate) struct Rates(Mutex<HashMap<(NamespaceName, QuotaEntity, Direction), SharedRate>>);

impl Rates {
    pub(crate) fn get(&self, key: (NamespaceName, QuotaEntity, Direction), now: Mono) -> SharedRate {
        let mut rates = self.0.lock();
        if rates.len() == rates.capacity() {
            rates.retain(|_, rate| Arc::strong_count(rate) > 1 || !rate.lock().charge(0, now).is_zero());
            let remaining = rates.len();
            rates.reserve(remaining);
        }
        rates.entry(key).or_default().clone()
    }
}
