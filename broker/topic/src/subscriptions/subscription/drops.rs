//! The messages of a non-persistent topic that a subscription has missed.

use geminga_broker_rules::meter::Meter;

pub(crate) struct Drops {
    /// The subscription's count of delivered messages at the end of the last turn.
    pub(crate) delivered: u64,
    pub(crate) meter: Meter<1>,
}
