//! Bugs that tests switch on (cargo feature `museum`) to prove that the simulation of brokers detects them.

use geminga_common::museum::Injectable;
pub(crate) use geminga_common::museum::active;

/// A deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// A work queue delivers a message once more than its limit allows.
    OneDeliveryTooMany,
}

impl Injectable for InjectedBug {}
