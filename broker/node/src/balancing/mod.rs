//! Moves and splits bundles, on the balancer's decision, an operator's request or a shutdown.
//!
//! | Module | Contents |
//! |---|---|
//! | `service` | the entry point for operators and other brokers |
//! | `handover` | passes a bundle to another broker |
//! | `split` | replaces a bundle with smaller ones |
//! | `suspension` | the first step of both: closes a bundle's topics and cursor log |
//! | `leader` | collects load reports and runs the balancer |
//! | `failure_detector` | takes dead, frozen and cut-off brokers out of the cluster |
//! | `link_reports` | exchanges the brokers' reports on broken links |

pub(crate) mod failure_detector;
mod handover;
pub(crate) mod leader;
mod link_reports;
pub(crate) mod service;
pub(crate) mod split;
mod suspension;
#[cfg(test)]
mod tests;

pub use service::{Balancing, BalancingStats};
