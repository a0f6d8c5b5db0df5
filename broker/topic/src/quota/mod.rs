//! Limits that several topics share. `docs/operations/quotas.md` describes the behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `accounts`, `shared_limiter` | the limiters and counters of each tenant and resource group on this broker |
//! | `publish_rates` | the wait of every producer for the publish rates |
//! | `budget` | the publish budget, shared fairly between tenants |
//! | `connections` | the connections of a tenant |
//! | `storage` | the stored bytes of each tenant, by bundle |
//! | `recent` | the tenants whose usage has changed lately |
//! | `peers` | requests to other brokers |
//!
//! Rates are charged once per batch, after the work. A topic applies the dispatch rates in `throttle`.

mod accounts;
mod budget;
mod connections;
pub mod peers;
mod publish_rates;
mod recent;
mod shared_limiter;
pub mod storage;

pub use accounts::{Quotas, SharedQuotas};
pub use budget::{BudgetShares, PublishPermit};
pub use publish_rates::PublishRates;
pub use storage::TopicSize;
