//! The memory for the messages of non-durable queues. One tenant can use only half of it.

use geminga_common::budget::{Budget, Permit};
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

const BROKER_BYTES_MAX: u64 = 256 << 20;
const TENANT_BYTES_MAX: u64 = BROKER_BYTES_MAX / 2;

pub(super) struct MemoryLimits {
    broker: Budget,
    tenants: Mutex<HashMap<TenantName, Arc<Budget>>>,
}

impl MemoryLimits {
    pub(super) fn new() -> Self {
        Self { broker: Budget::new(BROKER_BYTES_MAX), tenants: Mutex::default() }
    }

    pub(super) fn of(&self, tenant: &TenantName) -> Memory {
        let mut tenants = self.tenants.lock();
        tenants.retain(|_, budget| Arc::strong_count(budget) > 1);
        let tenant = tenants.entry(tenant.clone()).or_insert_with(|| Arc::new(Budget::new(TENANT_BYTES_MAX)));
        Memory { broker: self.broker.clone(), tenant: tenant.clone() }
    }
}

/// The budgets that one queue uses.
pub(super) struct Memory {
    broker: Budget,
    tenant: Arc<Budget>,
}

impl Memory {
    pub(super) fn try_take(&self, bytes: u64) -> Option<(Permit, Permit)> {
        Some((self.tenant.try_take(bytes)?, self.broker.try_take(bytes)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_memory_for_others() {
        let limits = MemoryLimits::new();
        let [a, also_a, b, c] = ["a", "a", "b", "c"].map(|name| limits.of(&TenantName::parse(name).unwrap()));
        let _of_a = a.try_take(TENANT_BYTES_MAX).unwrap();
        assert!(also_a.try_take(1).is_none());
        let _of_b = b.try_take(TENANT_BYTES_MAX).unwrap();
        assert!(c.try_take(1).is_none());
    }
}
