//! Limits that several topics share, and the usage of each tenant. `docs/operations/quotas.md` describes the
//! behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `limiter` | token buckets |
//! | `limits` | the names and errors of the limits |
//! | `accounts` | the limiters and counters of each tenant and resource group on this broker |
//! | `budget` | the publish budget, shared fairly between tenants |
//! | `connections` | the connections of a tenant |
//! | `storage` | the stored bytes of each tenant, by bundle |
//! | `usage` | scans of unloaded topics, and the exchange of figures through the metadata store |
//! | `peers`, `exchange` | requests to other brokers; the tasks that make quotas hold across brokers |
//!
//! The records that hold the limits are in [`crate::namespace`]. A topic applies the rates in
//! `topic::publisher::throttle` and `topic::subscriptions::throttle`, once per batch.

mod accounts;
mod budget;
mod connections;
mod exchange;
mod limiter;
mod limits;
mod peers;
mod storage;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use accounts::{Direction, Quotas, SharedQuotas};
pub(crate) use budget::BudgetShare;
pub use budget::PublishPermit;
pub use exchange::QuotaExchange;
pub(crate) use limiter::{Amount, Rate, RateLimiter, Unit, Wait};
pub use limits::{RateScope, TenantLimit};
pub(crate) use storage::TopicSize;
pub(crate) use usage::UsageTracker;
pub use usage::{Activity, TenantUsage};
