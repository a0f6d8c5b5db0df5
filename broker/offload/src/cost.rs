//! Billable object store usage per tenant: requests by kind, and bytes sent and received. `blob/metered.rs`
//! counts at the HTTP layer, so retries are included, as they are on the provider's bill.
//!
//! The topic id in the object key identifies the tenant. Counters live as long as the process, so they never
//! decrease. At most [`TENANTS_MAX`] tenants are tracked, plus [`UNKNOWN`].

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of tenants with their own counters. Further tenants are counted as [`UNKNOWN`].
pub const TENANTS_MAX: usize = 1000;
/// The tenant label for requests that belong to no loaded topic, such as those for deleted topics or for the
/// store's identity object.
pub const UNKNOWN: &str = "unknown";

/// Request types that object stores bill separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Uploads a whole object.
    Put,
    /// Reads an object or a range of it.
    Get,
    /// Gets the size of an object.
    Head,
    /// Lists one page of objects or multipart uploads.
    List,
    /// Deletes an object or aborts a multipart upload.
    Delete,
    /// Starts or completes a multipart upload, or uploads a part.
    Multipart,
}

impl Kind {
    /// All kinds, in the order of [`Usage::requests`].
    pub const ALL: [Kind; 6] = [Kind::Put, Kind::Get, Kind::Head, Kind::List, Kind::Delete, Kind::Multipart];

    /// The value of the `kind` metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::Put => "put",
            Kind::Get => "get",
            Kind::Head => "head",
            Kind::List => "list",
            Kind::Delete => "delete",
            Kind::Multipart => "multipart",
        }
    }
}

/// A tenant's usage since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Requests sent, including failed ones, in the order of [`Kind::ALL`].
    pub requests: [u64; 6],
    /// Request body bytes sent.
    pub sent: u64,
    /// Response body bytes read.
    pub received: u64,
    /// The tenant's share, by size, of the PUTs of log objects, in millionths. `requests` does not include them.
    pub log_puts_millionths: u64,
}

/// One tenant's counters of object store requests and bytes.
#[derive(Debug, Default)]
pub struct Account {
    requests: [AtomicU64; 6],
    sent: AtomicU64,
    received: AtomicU64,
    log_puts_millionths: AtomicU64,
}

impl Account {
    /// Counts one request with a body of `sent` bytes.
    pub(crate) fn request(&self, kind: Kind, sent: u64) {
        self.requests[kind as usize].fetch_add(1, Ordering::Relaxed);
        self.sent.fetch_add(sent, Ordering::Relaxed);
    }

    /// Counts response body bytes.
    pub(crate) fn received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a part of a log object's PUT.
    pub fn share_log_put(&self, millionths: u32) {
        self.log_puts_millionths.fetch_add(millionths.into(), Ordering::Relaxed);
    }

    fn clear(&self) {
        let counters = self.requests.iter().chain([&self.sent, &self.received, &self.log_puts_millionths]);
        counters.for_each(|counter| counter.store(0, Ordering::Relaxed));
    }

    fn bill(&self) -> Usage {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Usage {
            requests: std::array::from_fn(|kind| get(&self.requests[kind])),
            sent: get(&self.sent),
            received: get(&self.received),
            log_puts_millionths: get(&self.log_puts_millionths),
        }
    }
}

/// The usage counters of all tenants.
#[derive(Debug)]
pub(crate) struct Accounts {
    tenants: Mutex<BTreeMap<String, Arc<Account>>>,
    pub(crate) unknown: Arc<Account>,
}

impl Default for Accounts {
    fn default() -> Self {
        // List the counters for unattributed requests under the tenant name "unknown" too: a real tenant may
        // have that name, and a metric label must be unique.
        let unknown = Arc::<Account>::default();
        let tenants = BTreeMap::from([(UNKNOWN.to_owned(), unknown.clone())]);
        Self { tenants: Mutex::new(tenants), unknown }
    }
}

impl Accounts {
    /// Returns a tenant's usage counters, creating them if needed. Beyond `TENANTS_MAX` tenants, returns the
    /// shared `unknown` counters.
    pub(crate) fn of(&self, tenant: &str) -> Arc<Account> {
        let mut tenants = self.tenants.lock();
        if let Some(account) = tenants.get(tenant) {
            return account.clone();
        }
        if tenants.len() > TENANTS_MAX {
            return self.unknown.clone();
        }
        tenants.entry(tenant.to_owned()).or_default().clone()
    }

    pub(crate) fn clear(&self, tenant: &str) {
        self.tenants.lock().get(tenant).into_iter().for_each(|account| account.clear());
    }

    pub(crate) fn usage_of(&self, tenant: &str) -> Usage {
        self.tenants.lock().get(tenant).map(|account| account.bill()).unwrap_or_default()
    }

    /// Returns the usage of each tenant, sorted by name. Tenants without usage are omitted.
    pub(crate) fn usage_by_tenant(&self) -> Vec<(String, Usage)> {
        let tenants = self.tenants.lock();
        let bills = tenants.iter().map(|(tenant, account)| (tenant.clone(), account.bill()));
        bills.filter(|(_, bill)| *bill != Usage::default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_beyond_the_limit_are_counted_as_unknown() {
        let accounts = Accounts::default();
        for n in 0..TENANTS_MAX + 5 {
            accounts.of(&format!("tenant-{n}")).request(Kind::Put, 3);
        }
        accounts.of("tenant-0").received(7);
        accounts.of(UNKNOWN).request(Kind::Head, 0);
        let bills = accounts.usage_by_tenant();
        assert_eq!(bills.len(), TENANTS_MAX + 1);
        let of = |name: &str| bills.iter().find(|(tenant, _)| tenant == name).map(|(_, bill)| *bill);
        assert_eq!(
            of("tenant-0"),
            Some(Usage { requests: [1, 0, 0, 0, 0, 0], sent: 3, received: 7, ..Usage::default() })
        );
        assert_eq!(of(UNKNOWN), Some(Usage { requests: [5, 0, 1, 0, 0, 0], sent: 15, ..Usage::default() }));
    }

    #[test]
    fn kinds_are_counted_under_their_own_names() {
        for (nth, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, nth, "{}", kind.name());
        }
    }
}
