//! Counts and limits everything that a topic delivers, with or without a subscription.

use crate::quota::SharedQuotas;
use crate::throttle::{OuterLimits, Throttle};
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_rules::quota::{Amount, Direction, RateLimiter};
use geminga_common::clock::Mono;

#[derive(Default)]
pub(crate) struct Outflow {
    /// The limiter of the topic's dispatch rate.
    pub(crate) limiter: Option<Box<RateLimiter>>,
    /// The messages and bytes since the topic was loaded.
    pub(crate) totals: (u64, u64),
    /// The messages and bytes that were read without a subscription.
    pub(crate) read_by_index: Option<Box<Meter<2>>>,
}

impl Outflow {
    pub(crate) fn configure(&mut self, policies: &TopicPolicies, now: Mono) {
        RateLimiter::configure(&mut self.limiter, policies.rates.dispatch, now);
    }

    pub(crate) fn limits<'a>(&'a mut self, shared: &'a SharedQuotas) -> OuterLimits<'a> {
        OuterLimits { topic: &mut self.limiter, shared }
    }

    /// Counts a delivery in the stats and the tenant's usage.
    pub(crate) fn count(&mut self, quotas: &SharedQuotas, amount: Amount) {
        self.totals.0 += amount.messages;
        self.totals.1 += amount.bytes;
        quotas.count(Direction::Dispatch, amount);
    }

    /// Counts a delivery to a reader by message index. Returns the time until which that reader must wait.
    pub(crate) fn charge_reader(&mut self, quotas: &SharedQuotas, amount: Amount, now: Mono) -> Option<Mono> {
        self.count(quotas, amount);
        let meter = self.read_by_index.get_or_insert_with(|| Box::new(Meter::new(now)));
        meter.add([amount.messages, amount.bytes], now);
        let mut throttle = Throttle::default();
        throttle.charge(&mut self.limits(quotas), amount, now);
        throttle.held_until()
    }
}
