//! The memory and the disk space for the messages of non-durable queues. One tenant can use only half of each.

use geminga_common::budget::{Budget, Permit};
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// In memory, and in temporary files.
const BROKER_BYTES_MAX: [u64; 2] = [256 << 20, 16 << 30];

pub(super) struct MemoryLimits {
    broker: [Budget; 2],
    tenants: Mutex<HashMap<TenantName, Arc<[Budget; 2]>>>,
}

impl MemoryLimits {
    pub(super) fn new() -> Self {
        Self { broker: BROKER_BYTES_MAX.map(Budget::new), tenants: Mutex::default() }
    }

    pub(super) fn of(&self, tenant: &TenantName) -> Memory {
        let mut tenants = self.tenants.lock();
        tenants.retain(|_, budget| Arc::strong_count(budget) > 1);
        let tenant = tenants
            .entry(tenant.clone())
            .or_insert_with(|| Arc::new(BROKER_BYTES_MAX.map(|max| Budget::new(max / 2))));
        Memory { broker: self.broker.clone(), tenant: tenant.clone() }
    }
}

/// The budgets that one queue uses.
pub(super) struct Memory {
    broker: [Budget; 2],
    tenant: Arc<[Budget; 2]>,
}

impl Memory {
    pub(super) fn take_memory(&self, bytes: u64) -> Option<[Permit; 2]> {
        Some([self.tenant[0].try_take(bytes)?, self.broker[0].try_take(bytes)?])
    }

    pub(super) fn take_disk(&self, bytes: u64) -> Option<[Permit; 2]> {
        Some([self.tenant[1].try_take(bytes)?, self.broker[1].try_take(bytes)?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_memory_for_others() {
        let limits = MemoryLimits::new();
        let [a, also_a, b, c] = ["a", "a", "b", "c"].map(|name| limits.of(&TenantName::parse(name).unwrap()));
        let _of_a = a.take_memory(BROKER_BYTES_MAX[0] / 2).unwrap();
        assert!(also_a.take_memory(1).is_none());
        let _of_b = b.take_memory(BROKER_BYTES_MAX[0] / 2).unwrap();
        assert!(c.take_memory(1).is_none());
    }
}
