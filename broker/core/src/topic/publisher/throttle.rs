//! Applies the publish rate limits of a topic, its resource group and its tenant.
//!
//! Messages that have arrived are always accepted, and the debt is paid by pausing their connection. A rate
//! therefore holds over time, and overshoots by at most one read per connection.

use crate::quota::{Amount, Direction, Rate, RateLimiter, RateScope, SharedQuotas};
use geminga_common::clock::Mono;
use std::time::Duration;

/// The longest single pause. The debt may be larger, but keep-alive frames must get through.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// The publish rate state of one topic.
#[derive(Default)]
pub(super) struct Throttle {
    limiter: Option<Box<RateLimiter>>,
    /// The end of the latest pause, and the limit that caused it.
    pause: Option<(Mono, RateScope)>,
    times: u64,
}

impl Throttle {
    /// Sets the topic's own limit.
    pub(super) fn configure(&mut self, rate: Option<Rate>, now: Mono) {
        RateLimiter::configure(&mut self.limiter, rate, now);
    }

    /// Charges published messages to every limit. Returns the time until which their connection must be
    /// paused, if at all.
    pub(super) fn take(&mut self, shared: &SharedQuotas, amount: Amount, now: Mono) -> Option<Mono> {
        let mut longest: Option<(Duration, RateScope)> = None;
        let mut charge = |scope, limiter: &mut RateLimiter| {
            limiter.charge(amount, now);
            if let Some(wait) = limiter.wait_for(0, now)
                && longest.is_none_or(|(time, _)| wait.time > time)
            {
                longest = Some((wait.time, scope));
            }
        };
        if let Some(limiter) = &mut self.limiter {
            charge(RateScope::Topic, limiter);
        }
        shared.each_limiter(Direction::Publish, charge);
        let (time, scope) = longest?;
        let until = now + time.min(PAUSE_MAX);
        self.times += 1;
        self.pause = Some((until, scope));
        Some(until)
    }

    /// The limit that is pausing publishers now.
    pub(super) fn holding(&self, now: Mono) -> Option<RateScope> {
        self.pause.filter(|(until, _)| now < *until).map(|(_, scope)| scope)
    }

    /// How often a connection was paused.
    pub(super) fn times(&self) -> u64 {
        self.times
    }
}
