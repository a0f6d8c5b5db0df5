//! Applies the publish rates of a topic, its resource group and its tenant, before messages reach the topic.
//!
//! A sender is charged at once, and then waits until the debt from before its charge is paid. Senders therefore
//! pass in the order of their arrival, except that small batches can overtake the debt of a large one.

use super::SharedQuotas;
use super::budget::{BudgetShare, BudgetShares};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_rules::quota::{Amount, Direction, Rate, RateLimiter, RateScope};
use geminga_common::clock::{Clock, Mono};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The rate of each [`RateScope`].
type Rates = [Option<Rate>; 4];

#[derive(Default)]
struct State {
    own: Option<Box<RateLimiter>>,
    shared: Option<SharedQuotas>,
    rates: Rates,
    /// When the debt after the latest charge is paid, and the limit that takes longest.
    pause: Option<(Mono, RateScope)>,
    times: u64,
}

impl State {
    fn each_limiter(&mut self, mut visit: impl FnMut(RateScope, &mut RateLimiter)) {
        if let Some(limiter) = &mut self.own {
            visit(RateScope::Topic, limiter);
        }
        if let Some(shared) = &self.shared {
            shared.each_limiter(Direction::Publish, visit);
        }
    }
}

/// The publish rates of one loaded topic, which its producers share. Without a rate, using it costs one atomic load.
pub struct PublishRates {
    clock: Arc<dyn Clock>,
    is_set: AtomicBool,
    /// The topic's storage class is `object`, which selects its publish budget.
    is_object: AtomicBool,
    state: Mutex<State>,
    changed: Notify,
}

/// A charge that is refunded when it is dropped, because its messages were not published.
struct Charge<'a> {
    owner: &'a PublishRates,
    amount: Option<Amount>,
    rates: Rates,
    wait: Duration,
    has_overtaken: bool,
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        let Some(amount) = self.amount else { return };
        self.owner.state.lock().each_limiter(|scope, limiter| {
            // The limiter of a new rate has started without this charge.
            if self.rates[scope as usize] == Some(limiter.rate()) {
                limiter.refund(amount);
            }
        });
    }
}

impl PublishRates {
    /// Rates without any limit.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            is_set: Default::default(),
            is_object: Default::default(),
            state: Default::default(),
            changed: Default::default(),
        }
    }

    /// Sets the topic's storage class, which selects its publish budget.
    pub fn set_class(&self, class: StorageClass) {
        self.is_object.store(class == StorageClass::Object, Relaxed);
    }

    /// The tenant's share of the publish budget that the topic uses now.
    pub fn budget<'a>(&self, shares: &'a BudgetShares) -> &'a BudgetShare {
        &shares[usize::from(self.is_object.load(Relaxed))]
    }

    /// Sets the limits. If a rate has changed, the senders that wait are charged again.
    pub fn configure(&self, own: Option<Rate>, shared: Option<SharedQuotas>) {
        let mut state = self.state.lock();
        let mut rates = Rates::default();
        RateLimiter::configure(&mut state.own, own, self.clock.mono());
        state.shared = shared;
        state.each_limiter(|scope, limiter| rates[scope as usize] = Some(limiter.rate()));
        if std::mem::replace(&mut state.rates, rates) != rates {
            state.pause = None;
            self.is_set.store(rates.iter().any(Option::is_some), Relaxed);
            self.changed.notify_waiters();
        }
    }

    /// Ends all waits, because the topic is unloaded.
    pub fn close(&self) {
        self.is_set.store(false, Relaxed);
        self.changed.notify_waiters();
    }

    /// Whether any limit applies.
    pub fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// The number and the total of the leading entries that may pass together, at least one.
    pub fn next_turn(&self, entries: impl Iterator<Item = Amount>) -> (usize, Amount) {
        let mut allowed = Amount::UNLIMITED;
        let now = self.clock.mono();
        self.state.lock().each_limiter(|_, limiter| allowed = allowed.min(limiter.allowance(now)));
        let mut count = 0;
        let mut total = Amount::default();
        for entry in entries {
            let next = Amount { messages: total.messages + entry.messages, bytes: total.bytes + entry.bytes };
            if count > 0 && next.min(allowed) != next {
                break;
            }
            count += 1;
            total = next;
        }
        (count, total)
    }

    /// Charges every limit, and waits until the messages may be published. With `skips_shared_wait`, only the
    /// topic's own limit delays them. Returns whether they have overtaken a debt. Cancel-safe.
    pub async fn admit(&self, amount: Amount, skips_shared_wait: bool) -> bool {
        loop {
            let changed = self.changed.notified();
            if !self.is_set() {
                return false;
            }
            let mut charge = self.charge(amount, skips_shared_wait);
            // Boxed, so that the timer does not enlarge the future of every send.
            if charge.wait.is_zero() || Box::pin(tokio::time::timeout(charge.wait, changed)).await.is_err() {
                charge.amount.take();
                return charge.has_overtaken;
            }
        }
    }

    fn charge(&self, amount: Amount, skips_shared_wait: bool) -> Charge<'_> {
        let mut state = self.state.lock();
        let now = self.clock.mono();
        let mut wait = Duration::ZERO;
        let mut pause = None;
        let mut has_overtaken = false;
        state.each_limiter(|scope, limiter| {
            let (own, overtakes) =
                limiter.enqueue(amount, skips_shared_wait && scope != RateScope::Topic, now);
            wait = wait.max(own);
            has_overtaken = has_overtaken || overtakes;
            if let Some(debt) = limiter.wait_for(0, now)
                && pause.is_none_or(|(until, _)| now + debt.time > until)
            {
                pause = Some((now + debt.time, scope));
            }
        });
        state.times += u64::from(pause.is_some());
        state.pause = pause;
        Charge { owner: self, amount: Some(amount), rates: state.rates, wait, has_overtaken }
    }

    /// The limit that the topic's latest messages have exceeded, until its debt is paid.
    pub fn holding(&self) -> Option<RateScope> {
        let (until, scope) = self.is_set().then(|| self.state.lock().pause)??;
        (self.clock.mono() < until).then_some(scope)
    }

    /// How often a limit was exceeded.
    pub fn times(&self) -> u64 {
        self.state.lock().times
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use geminga_common::clock::ManualClock;
    use tokio::time::Instant;

    fn ten_per_second() -> PublishRates {
        let rates = PublishRates::new(Arc::new(ManualClock::default()));
        rates.configure(Rate::per_second(10, 0), None);
        rates
    }

    /// The seconds that a batch waits. The limiter's clock stands still.
    async fn wait_of(rates: &PublishRates, messages: u64) -> u64 {
        let began = Instant::now();
        rates.admit(Amount { messages, bytes: 0 }, false).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn senders_wait_for_those_before_them_unless_these_are_cancelled() {
        let rates = ten_per_second();
        assert_eq!(wait_of(&rates, 610).await, 0);
        assert_eq!(wait_of(&rates, 500).now_or_never(), None);
        assert_eq!(futures::join!(wait_of(&rates, 20), wait_of(&rates, 20)), (60, 62));
    }

    #[tokio::test(start_paused = true)]
    async fn small_batches_overtake_a_large_one_at_half_the_rate() {
        let rates = ten_per_second();
        wait_of(&rates, 610).await;
        assert_eq!(futures::join!(wait_of(&rates, 10), wait_of(&rates, 10), wait_of(&rates, 20)), (0, 2, 62));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_rate_changes_a_wait() {
        for (rate, waits) in [(10, (60, 66)), (20, (0, 2)), (0, (0, 0))] {
            let rates = ten_per_second();
            wait_of(&rates, 610).await;
            let change = async { rates.configure(Rate::per_second(rate, 0), None) };
            let (first, second, ()) = futures::join!(wait_of(&rates, 60), wait_of(&rates, 60), change);
            assert_eq!((first, second), waits, "{rate}");
        }
    }
}
