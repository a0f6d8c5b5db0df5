//! Decides which broker should serve which bundle. The core's `balancing` carries the decisions out.
//!
//! | Module | Contents |
//! |---|---|
//! | `load` | measures the load of this broker's bundles |
//! | `rules` | the brokers that may serve a namespace: isolation policies and anti-affinity |
//! | `assigner` | chooses the broker for one bundle |
//! | `plan` | the balancer: a pure function from loads to moves and splits |
//! | `split_points` | where a bundle is split |
//! | `requests` | the control requests that brokers send to each other |
//! | `settings`, `error` | the balancer's settings; the errors of all these operations |

mod assigner;
mod error;
mod load;
pub mod plan;
pub mod requests;
mod rules;
mod settings;
#[cfg(test)]
mod simulation;
pub mod split_points;

pub use assigner::Assigner;
pub use error::BundleError;
pub use load::{BrokerLoad, BundleLoad, Load};
pub use load::{LoadMeter, TopicLoad};
pub use rules::Rules;
pub use settings::BalancerConfig;
pub use split_points::SplitAt;
