//! Applies the dispatch rate limits of a subscription, its topic, its resource group and its tenant.
//!
//! A subscription is charged after each delivery, and then waits until the debt at that moment is paid. When
//! its wait ends it has a *turn*: it may deliver a small amount, even if others have added debt since.
//! Subscriptions that share a limit therefore take turns in the order in which they were charged, and none
//! of them polls.

use crate::quota::SharedQuotas;
use crate::snapshot::ThrottleEvents;
use geminga_broker_rules::quota::{Amount, Direction, Rate, RateLimiter, RateScope, Unit, Wait};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::clock::Mono;

/// The limits that a subscription shares with others.
pub(crate) struct OuterLimits<'a> {
    pub(crate) topic: &'a mut Option<Box<RateLimiter>>,
    pub(crate) shared: &'a SharedQuotas,
}

/// A wait for a rate limit.
#[derive(Clone, Copy)]
struct Hold {
    until: Mono,
    scope: RateScope,
    unit: Unit,
    /// Entries were ready during the wait. Only then does it show in the stats and need a timer.
    has_delayed: bool,
}

/// The dispatch rate state of one subscription.
#[derive(Default)]
pub(crate) struct Throttle {
    limiter: Option<Box<RateLimiter>>,
    hold: Option<Hold>,
    pub(crate) events: ThrottleEvents,
}

impl Throttle {
    /// Sets the subscription's own limit. Any limit may have changed, so the current wait is dropped.
    pub(crate) fn configure(&mut self, rate: Option<Rate>, now: Mono) {
        RateLimiter::configure(&mut self.limiter, rate, now);
        self.hold = None;
    }

    pub(crate) fn follow_publish_rate(&mut self, published: impl FnOnce() -> [f64; 2]) {
        if let Some(limiter) = &mut self.limiter {
            limiter.follow_publish_rate(published);
        }
    }

    /// Whether any limit is set. The other methods need not be called if none is.
    pub(crate) fn is_limited(&self, outer: &OuterLimits<'_>) -> bool {
        self.limiter.is_some() || outer.topic.is_some() || outer.shared.has_rate(Direction::Dispatch)
    }

    fn each_limiter(
        &mut self,
        outer: &mut OuterLimits<'_>,
        mut visit: impl FnMut(RateScope, &mut RateLimiter),
    ) {
        for (scope, limiter) in
            [(RateScope::Subscription, &mut self.limiter), (RateScope::Topic, outer.topic)]
        {
            if let Some(limiter) = limiter {
                visit(scope, limiter);
            }
        }
        outer.shared.each_limiter(Direction::Dispatch, visit);
    }

    /// Charges a delivery to every limit, and starts a wait if one of them has no token left.
    pub(crate) fn charge(&mut self, outer: &mut OuterLimits<'_>, amount: Amount, now: Mono) {
        let mut longest: Option<(RateScope, Wait)> = None;
        self.each_limiter(outer, |scope, limiter| {
            limiter.charge(amount, now);
            if let Some(wait) = limiter.wait_for(1, now)
                && longest.is_none_or(|(_, other)| wait.time > other.time)
            {
                longest = Some((scope, wait));
            }
        });
        self.hold = longest.map(|(scope, wait)| Hold {
            until: now + wait.time,
            scope,
            unit: wait.unit,
            has_delayed: false,
        });
    }

    /// Whether a subscription that has entries ready may read them now.
    pub(crate) fn may_read(&mut self, outer: &mut OuterLimits<'_>, now: Mono) -> bool {
        if self.hold.is_none() {
            // Queue behind the subscriptions that are already waiting.
            self.charge(outer, Amount::default(), now);
        }
        let Some(hold) = self.hold.as_mut().filter(|hold| now < hold.until) else { return true };
        if !std::mem::replace(&mut hold.has_delayed, true) {
            let events = match hold.scope {
                RateScope::Subscription => &mut self.events.subscription,
                RateScope::Topic => &mut self.events.topic,
                RateScope::ResourceGroup | RateScope::Tenant => &mut self.events.shared,
            };
            events[hold.unit as usize] += 1;
        }
        false
    }

    /// How much the next delivery may contain. Its first entry is sent whatever its size.
    pub(crate) fn allowance(&mut self, outer: &mut OuterLimits<'_>, now: Mono) -> Amount {
        let mut allowance = Amount::UNLIMITED;
        self.each_limiter(outer, |_, limiter| allowance = allowance.min(limiter.allowance(now)));
        allowance
    }

    /// The number of leading entries that the rate limits allow, at least one. A read cannot be limited
    /// exactly, because the sizes of batches are not known before it.
    pub(crate) fn allowed_entries(
        &mut self,
        outer: &mut OuterLimits<'_>,
        entries: &[ReadEntry],
        now: impl FnOnce() -> Mono,
    ) -> usize {
        if entries.len() <= 1 || !self.is_limited(outer) {
            return entries.len();
        }
        let allowed = self.allowance(outer, now());
        let mut total = Amount::default();
        let fits = |read: &&ReadEntry| {
            total.messages += u64::from(read.entry.header.messages);
            total.bytes += read.entry.payload.len() as u64;
            total.messages <= allowed.messages && total.bytes <= allowed.bytes
        };
        entries.iter().take_while(fits).count().max(1)
    }

    /// The end of the wait that the last charge started.
    pub(crate) fn held_until(&self) -> Option<Mono> {
        self.hold.map(|hold| hold.until)
    }

    /// Stops reporting a wait that has ended, and cancels its timer. The subscription keeps its turn.
    pub(crate) fn expire(&mut self, now: impl FnOnce() -> Mono) {
        if let Some(hold) = self.hold.as_mut().filter(|hold| hold.has_delayed) {
            hold.has_delayed = now() < hold.until;
        }
    }

    /// The limit that delays entries, and when the subscription may continue.
    pub(crate) fn delay(&self) -> Option<(RateScope, Mono)> {
        self.hold.filter(|hold| hold.has_delayed).map(|hold| (hold.scope, hold.until))
    }
}
