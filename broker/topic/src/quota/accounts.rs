//! This broker's limiters and counters for each tenant and resource group.

use super::budget::{BudgetShares, PublishBudget};
use super::connections::Connections;
use super::peers::{LimiterId, LimiterOwner, QuotaPeers};
use super::recent::Marker;
use super::shared_limiter::SharedLimiter;
use super::storage::StorageTable;
use futures::future::BoxFuture;
use geminga_api::quotas::{Activity, TenantQuota};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_catalog::{Namespaces, ResourceGroup, TenantLimit};
use geminga_broker_rules::quota::{Amount, Direction, Rate, RateLimiter, RateScope, Tokens};
use geminga_broker_rules::{Client, Config};
use geminga_common::clock::Clock;
use geminga_common::names::{NamespaceName, TenantName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// One limiter for each [`Direction`].
type Limiters = [SharedLimiter; 2];

struct TenantAccount {
    marker: Arc<Marker>,
    limiters: Limiters,
    /// Messages and bytes in each [`Direction`] since the broker started.
    traffic: [[AtomicU64; 2]; 2],
    /// Opened for the first producer.
    budget: OnceLock<BudgetShares>,
    /// Bytes published to persistent topics of each storage class.
    stored: [AtomicU64; 2],
    connections: Connections,
    /// The tenant's connections to other brokers, from their latest reports.
    connections_elsewhere: AtomicU64,
    /// Held while other brokers are asked for their connections, so that each broker admits one at a time.
    admission: tokio::sync::Mutex<()>,
}

/// The quota state of all tenants and resource groups on this broker.
pub struct Quotas {
    namespaces: Namespaces,
    clock: Arc<dyn Clock>,
    /// For each storage class.
    budgets: [PublishBudget; 2],
    tenants: Mutex<HashMap<TenantName, Arc<TenantAccount>>>,
    groups: Mutex<HashMap<String, Arc<Limiters>>>,
    /// The stored bytes of each tenant.
    pub storage: StorageTable,
    /// Unset in a standalone server.
    pub peers: OnceLock<Arc<QuotaPeers>>,
    /// The number of other brokers that share the rates.
    other_brokers: AtomicUsize,
}

impl Quotas {
    /// Quotas without any usage.
    pub fn new(namespaces: Namespaces, config: &Config, clock: Arc<dyn Clock>) -> Self {
        // The object store answers slowly, so a tenant needs a far larger window there.
        let object = config.object_publish_budget.0;
        let limits = [(config.publish_budget.0, config.publish_window.0), (object, object / 4)];
        let budgets = limits.map(|(limit, window)| PublishBudget::new(limit, window, clock.clone()));
        Self {
            namespaces,
            clock,
            budgets,
            tenants: Default::default(),
            groups: Default::default(),
            storage: Default::default(),
            peers: Default::default(),
            other_brokers: Default::default(),
        }
    }

    /// Returns the limits that the topics of a namespace share with others, set to the cached records. Call
    /// it again whenever policies change.
    pub fn of_namespace(&self, namespace: &NamespaceName) -> SharedQuotas {
        let (tenant, quota) = self.tenant(namespace.tenant());
        let policies = self.namespaces.policies(namespace);
        let group = policies.as_ref().and_then(|policies| policies.resource_group_name.as_deref());
        SharedQuotas {
            tenant,
            group: group.map(|name| self.group(name)),
            storage_max: quota.max_storage_bytes.map(NonZeroU64::get),
        }
    }

    fn tenant(&self, name: &TenantName) -> (Arc<TenantAccount>, TenantQuota) {
        // Read the record under the lock, so that an older one is never applied after a newer one.
        let mut tenants = self.tenants.lock();
        let quota = self.namespaces.quotas().of_tenant(name);
        let account = tenants.entry(name.clone());
        let account = account.or_insert_with(|| {
            let marker = Arc::new(self.storage.recent.marker(name));
            let connections = Connections::new(marker.clone());
            Arc::new(TenantAccount {
                marker,
                limiters: Default::default(),
                traffic: Default::default(),
                budget: Default::default(),
                stored: Default::default(),
                connections,
                connections_elsewhere: Default::default(),
                admission: Default::default(),
            })
        });
        let number = |limit: Option<NonZeroU64>| limit.map_or(0, NonZeroU64::get);
        let publish =
            Rate::per_second(number(quota.publish_rate_in_msgs), number(quota.publish_rate_in_bytes));
        let dispatch =
            Rate::per_second(number(quota.dispatch_rate_in_msgs), number(quota.dispatch_rate_in_bytes));
        self.configure(&account.limiters, [publish, dispatch]);
        (account.clone(), quota)
    }

    fn group(&self, name: &str) -> Arc<Limiters> {
        let mut groups = self.groups.lock();
        let group: ResourceGroup = self.namespaces.quotas().group(name).unwrap_or_default();
        let limiters = groups.entry(name.to_owned()).or_default();
        let publish = Rate::from_signed(group.publish_rate_in_msgs, group.publish_rate_in_bytes);
        let dispatch = Rate::from_signed(group.dispatch_rate_in_msgs, group.dispatch_rate_in_bytes);
        self.configure(limiters, [publish, dispatch]);
        limiters.clone()
    }

    fn configure(&self, limiters: &Limiters, rates: [Option<Rate>; 2]) {
        for (limiter, rate) in limiters.iter().zip(rates) {
            limiter.configure(rate, self.other_brokers.load(Relaxed) + 1, self.clock.mono());
        }
    }

    /// Shares all rates with this many other brokers. Returns the limiters that need to borrow tokens.
    pub fn shortfalls(&self, other_brokers: usize) -> Vec<(LimiterId, Tokens)> {
        let mut names = self.storage.recent.list();
        if self.other_brokers.swap(other_brokers, Relaxed) != other_brokers {
            names.extend(self.tenants.lock().keys().cloned());
        }
        let mut shortfalls = Vec::new();
        let now = self.clock.mono();
        let mut collect = |limiters: &Limiters, owner: &dyn Fn() -> LimiterOwner| {
            for direction in [Direction::Publish, Direction::Dispatch] {
                limiters[direction as usize].visit(|limiter| {
                    limiter.share_between(other_brokers + 1, now);
                    let tokens = Some(limiter.shortfall(now)).filter(|tokens| *tokens != [0.0; 2]);
                    shortfalls.extend(tokens.map(|tokens| (LimiterId { owner: owner(), direction }, tokens)));
                });
            }
        };
        for name in names {
            let Some(account) = self.tenants.lock().get(&name).cloned() else { continue };
            collect(&account.limiters, &|| {
                // A tenant in debt has no traffic, but must keep borrowing.
                account.marker.mark();
                LimiterOwner::Tenant(name.to_string())
            });
        }
        for (name, limiters) in self.groups.lock().iter() {
            collect(limiters, &|| LimiterOwner::Group(name.clone()));
        }
        shortfalls
    }

    /// Calls `visit` with a limiter, if its rate is set. The limiter is created if no topic here has used it.
    pub fn visit_limiter(&self, id: &LimiterId, visit: impl FnOnce(&mut RateLimiter)) {
        let direction = id.direction as usize;
        match &id.owner {
            LimiterOwner::Tenant(name) => {
                let name = TenantName::parse(name).ok().filter(|name| self.namespaces.tenant(name).is_some());
                if let Some(name) = name {
                    self.tenant(&name).0.limiters[direction].visit(visit);
                }
            }
            LimiterOwner::Group(name) => self.group(name)[direction].visit(visit),
        }
    }

    /// A tenant's connections to this broker.
    pub fn connections_of(&self, tenant: &TenantName) -> u64 {
        self.tenants.lock().get(tenant).map_or(0, |account| account.connections.count())
    }

    /// A tenant's access to the publish budget.
    pub fn budget_of(&self, tenant: &TenantName) -> BudgetShares {
        self.tenant(tenant)
            .0
            .budget
            .get_or_init(|| Arc::new(self.budgets.each_ref().map(PublishBudget::share)))
            .clone()
    }

    /// Checks the tenant's connection quota for a new producer or consumer. Its connection counts for as long
    /// as the returned handle exists.
    pub fn admit<'a>(
        &'a self,
        tenant: &'a TenantName,
        client: &'a Arc<dyn Client>,
    ) -> BoxFuture<'a, Result<Arc<dyn Client>, TenantLimit>> {
        Box::pin(async move {
            // A client can name any tenant. Keep no state for one that does not exist; the topic is refused
            // later.
            if self.namespaces.tenant(tenant).is_none() {
                return Ok(client.clone());
            }
            let (account, quota) = self.tenant(tenant);
            let max = quota.max_connections.map_or(u64::MAX, NonZeroU64::get);
            let is_new = || !account.connections.contains(client.id());
            let mut elsewhere = account.connections_elsewhere.load(Relaxed);
            let mut _admission = None;
            if let Some(peers) = self.peers.get().filter(|_| quota.max_connections.is_some() && is_new()) {
                _admission = Some(account.admission.lock().await);
                if is_new() {
                    elsewhere = peers.connections(tenant, elsewhere).await;
                }
            }
            account
                .connections
                .admit(client, max.saturating_sub(elsewhere))
                .ok_or_else(|| TenantLimit::Connections(tenant.clone(), max))
        })
    }

    /// The traffic and connections of a tenant on this broker.
    pub fn activity(&self, tenant: &TenantName) -> Activity {
        let activity = |account: &Arc<TenantAccount>| {
            let [[messages_in, bytes_in], [messages_out, bytes_out]] =
                account.traffic.each_ref().map(|counters| counters.each_ref().map(|n| n.load(Relaxed)));
            Activity {
                messages_in,
                bytes_in,
                messages_out,
                bytes_out,
                connections: account.connections.count(),
            }
        };
        self.tenants.lock().get(tenant).map(activity).unwrap_or_default()
    }

    /// The bytes that a tenant has published on this broker to topics of each storage class.
    pub fn bytes_by_class(&self, tenant: &TenantName) -> [u64; 2] {
        self.tenants
            .lock()
            .get(tenant)
            .map(|it| it.stored.each_ref().map(|bytes| bytes.load(Relaxed)))
            .unwrap_or_default()
    }

    /// Records how many connections a tenant has to other brokers.
    pub fn set_elsewhere(&self, tenant: &TenantName, connections: u64) {
        let is_known = self.tenants.lock().contains_key(tenant);
        if (is_known || connections > 0) && self.namespaces.tenant(tenant).is_some() {
            self.tenant(tenant).0.connections_elsewhere.store(connections, Relaxed);
        }
    }

    /// Resets a tenant's traffic counters.
    pub fn clear_traffic(&self, tenant: &TenantName) {
        if let Some(account) = self.tenants.lock().get(tenant) {
            account
                .traffic
                .iter()
                .flatten()
                .chain(&account.stored)
                .for_each(|counter| counter.store(0, Relaxed));
            account.marker.mark();
        }
    }

    /// Removes the account of a tenant that no longer exists.
    pub fn forget_if_deleted(&self, tenant: &TenantName) {
        let mut tenants = self.tenants.lock();
        if self.namespaces.tenant(tenant).is_none() {
            tenants.remove(tenant);
        }
    }

    /// Drops the state of deleted resource groups that no loaded topic uses.
    pub fn forget_unused_groups(&self) {
        self.groups.lock().retain(|name, limiters| {
            Arc::strong_count(limiters) > 1 || self.namespaces.quotas().group(name).is_some()
        });
    }
}

/// The limits that a topic shares with the other topics of its tenant and of its resource group.
#[derive(Clone)]
pub struct SharedQuotas {
    tenant: Arc<TenantAccount>,
    group: Option<Arc<Limiters>>,
    /// The tenant's quota of stored bytes.
    pub storage_max: Option<u64>,
}

impl SharedQuotas {
    /// Adds one batch to the tenant's usage.
    pub fn count(&self, direction: Direction, amount: Amount) {
        let [messages, bytes] = &self.tenant.traffic[direction as usize];
        messages.fetch_add(amount.messages, Relaxed);
        bytes.fetch_add(amount.bytes, Relaxed);
        self.tenant.marker.mark();
    }

    /// Counts bytes that were written to a storage class.
    pub fn count_stored(&self, class: StorageClass, bytes: u64) {
        self.tenant.stored[class as usize].fetch_add(bytes, Relaxed);
    }

    fn limiters(&self, direction: Direction) -> impl Iterator<Item = (RateScope, &SharedLimiter)> {
        let group = self.group.as_ref().map(|group| (RateScope::ResourceGroup, &group[direction as usize]));
        group.into_iter().chain([(RateScope::Tenant, &self.tenant.limiters[direction as usize])])
    }

    /// Whether the tenant or its resource group has a rate limit.
    pub fn has_rate(&self, direction: Direction) -> bool {
        self.limiters(direction).any(|(_, limiter)| limiter.is_set())
    }

    /// Calls `visit` with each limiter that has a rate.
    pub fn each_limiter(&self, direction: Direction, mut visit: impl FnMut(RateScope, &mut RateLimiter)) {
        self.tenant.marker.mark();
        for (scope, limiter) in self.limiters(direction) {
            limiter.visit(|limiter| visit(scope, limiter));
        }
    }
}
