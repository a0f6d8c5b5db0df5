//! Limits that several topics share. `docs/operations/quotas.md` describes the
//! behaviour.
//!
//! | Module | Contents |
//! |---|---|
//! | `limiter` | token buckets |
//! | `limits` | the names of the rate limits |
//! | `accounts` | the limiters and counters of each tenant and resource group on this broker |
//! | `publish_rates` | the wait of every producer for the publish rates |
//! | `budget` | the publish budget, shared fairly between tenants |
//! | `connections` | the connections of a tenant |
//! | `storage` | the stored bytes of each tenant, by bundle |
//! | `recent` | the tenants whose usage has changed lately |
//! | `peers` | requests to other brokers |
//!
//! The records that hold the limits are in [`geminga_broker_catalog`]. A topic applies the dispatch rates in
//! `topic::subscriptions::throttle`, once per batch.

mod accounts;
pub mod activity;
mod budget;
mod connections;
pub mod limiter;
mod limits;
pub mod peers;
mod publish_rates;
mod recent;
pub mod storage;

pub use accounts::{Quotas, SharedQuotas};
pub use budget::{BudgetShares, PublishPermit};
pub use limiter::{Amount, Direction, Rate, RateLimiter, Unit, Wait};
pub use limits::RateScope;
pub use publish_rates::PublishRates;
pub use storage::{Arrival, TopicSize};
