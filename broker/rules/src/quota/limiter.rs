//! Rate limiters: one token bucket for messages and one for bytes.
//!
//! A bucket can go into debt. Work is charged whatever its size, and later work waits until the debt is
//! paid. A rate therefore holds over time even if one batch is larger than the bucket.
//!
//! If several brokers enforce one rate, each earns an equal share of its tokens, and a broker that needs more
//! borrows the tokens that others do not use. Tokens only move, so the brokers together keep the rate. Waits are
//! computed at the full rate, because a loan may arrive during the wait. If none does, the debt grows until the
//! waits match the broker's income.

use geminga_common::clock::Mono;
use serde::Deserialize;
use serde::Serialize;
use std::time::Duration;

/// The traffic that a caller may send in one turn, as time at the full rate.
const TURN: Duration = Duration::from_millis(10);
/// The longest wait that is reported. With a tiny rate, a wait could overflow a `Duration`.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Tokens for messages and for bytes.
pub type Tokens = [f64; 2];

/// A number of messages and their bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    /// Messages.
    pub messages: u64,
    /// Bytes.
    pub bytes: u64,
}

impl Amount {
    /// More than any limit.
    pub const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    /// The lower number in each unit.
    pub fn min(self, other: Self) -> Self {
        Self { messages: self.messages.min(other.messages), bytes: self.bytes.min(other.bytes) }
    }
}

/// A limit on messages, on bytes or on both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// Messages and bytes per period; 0 means unlimited.
    per_period: [u64; 2],
    period_seconds: u32,
    /// The topic's current publish rate is added to the limit.
    relative: bool,
}

impl std::fmt::Display for Rate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.per_period {
            [messages, 0] => write!(f, "{messages} messages")?,
            [0, bytes] => write!(f, "{bytes} bytes")?,
            [messages, bytes] => write!(f, "{messages} messages or {bytes} bytes")?,
        }
        match self.period_seconds {
            1 => f.write_str(" per second")?,
            seconds => write!(f, " per {seconds} seconds")?,
        }
        f.write_str(if self.relative { " above the publish rate" } else { "" })
    }
}

impl Rate {
    /// Returns `None` if both numbers are 0, which means unlimited.
    pub fn per_second(messages: u64, bytes: u64) -> Option<Self> {
        let rate = Self { per_period: [messages, bytes], period_seconds: 1, relative: false };
        (messages > 0 || bytes > 0).then_some(rate)
    }

    /// Converts Pulsar's numbers, where 0 or less means unlimited.
    pub fn from_signed(messages: i32, bytes: i64) -> Option<Self> {
        Self::per_second(u64::try_from(messages).unwrap_or(0), u64::try_from(bytes).unwrap_or(0))
    }

    /// Converts a dispatch rate policy. As in Pulsar, a period below one second counts as one second.
    pub(crate) fn of_dispatch(policy: geminga_broker_catalog::DispatchRate) -> Option<Self> {
        Some(Self {
            period_seconds: policy.period_seconds.max(1).unsigned_abs(),
            relative: policy.relative_to_publish_rate,
            ..Self::from_signed(policy.messages, policy.bytes)?
        })
    }
}

/// What a bucket counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Messages.
    Messages,
    /// Bytes.
    Bytes,
}

/// How long a caller must wait, and the bucket that takes longest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    /// Its length.
    pub time: Duration,
    /// The unit whose limit causes it.
    pub unit: Unit,
}

/// A token bucket that holds at most one period's worth of tokens.
#[derive(Clone, Debug)]
struct Bucket {
    per_second: f64,
    capacity: f64,
    tokens: f64,
    /// The tokens that were taken since the last [`RateLimiter::shortfall`].
    used: f64,
    /// The tokens that this broker expects to need soon, and does not lend.
    reserve: f64,
}

impl Bucket {
    /// The level at which the bucket stops earning tokens. Loans can raise it further.
    fn ceiling(&self, share: f64) -> f64 {
        (self.capacity * share + self.reserve).min(self.capacity)
    }

    fn time_until(&self, tokens: f64) -> Option<Duration> {
        let seconds = (tokens - self.tokens) / self.per_second;
        (seconds > 0.0).then(|| Duration::from_secs_f64(seconds.min(WAIT_MAX.as_secs_f64())))
    }

    /// The tokens in the bucket, or one turn's worth if that is more. A turn shrinks as the debt grows, so
    /// that many callers together overshoot by at most one period.
    fn allowance(&self) -> u64 {
        let credit_left = (1.0 + self.tokens / self.capacity).clamp(0.0, 1.0);
        self.tokens.max(self.per_second * TURN.as_secs_f64() * credit_left) as u64
    }
}

/// Enforces one [`Rate`].
#[derive(Clone, Debug)]
pub struct RateLimiter {
    rate: Rate,
    /// The buckets for messages and for bytes.
    buckets: [Option<Bucket>; 2],
    refilled: Mono,
    /// The part of the rate that this broker earns.
    share: f64,
    /// When the debt of the latest large batch is paid.
    large_until: Mono,
    /// When the next small batch may overtake that debt.
    overtakes_at: Mono,
}

impl RateLimiter {
    /// Applies a rate to the limiter in `slot`. An unchanged rate keeps its tokens or debt. A new one starts
    /// with full buckets.
    pub fn configure(slot: &mut Option<Box<Self>>, rate: Option<Rate>, now: Mono) {
        if slot.as_ref().map(|limiter| limiter.rate) != rate {
            *slot = rate.map(|rate| Box::new(Self::new(rate, now)));
        }
    }

    fn new(rate: Rate, now: Mono) -> Self {
        let bucket = |limit: u64| {
            let capacity = limit as f64;
            let period = f64::from(rate.period_seconds);
            (limit > 0).then_some(Bucket {
                per_second: capacity / period,
                capacity,
                tokens: capacity,
                used: 0.0,
                reserve: 0.0,
            })
        };
        Self {
            rate,
            buckets: rate.per_period.map(bucket),
            refilled: now,
            share: 1.0,
            large_until: Mono::ZERO,
            overtakes_at: Mono::ZERO,
        }
    }

    /// Adds the topic's published messages and bytes per second to a limit that is relative to them.
    pub fn follow_publish_rate(&mut self, published: impl FnOnce() -> [f64; 2]) {
        if !self.rate.relative {
            return;
        }
        let period = f64::from(self.rate.period_seconds);
        for ((bucket, limit), published) in self.buckets.iter_mut().zip(self.rate.per_period).zip(published())
        {
            if let Some(bucket) = bucket {
                bucket.per_second = limit as f64 / period + published;
                bucket.capacity = bucket.per_second * period;
            }
        }
    }

    /// Adds the tokens earned until `now`. Several tasks share a limiter, so `now` may be slightly stale.
    fn refill(&mut self, now: Mono) {
        let elapsed = now.saturating_sub(self.refilled).as_secs_f64();
        self.refilled = self.refilled.max(now);
        for bucket in self.buckets.iter_mut().flatten() {
            let earned =
                (bucket.tokens + bucket.per_second * self.share * elapsed).min(bucket.ceiling(self.share));
            bucket.tokens = bucket.tokens.max(earned).min(bucket.capacity);
        }
    }

    /// Sets the number of brokers that enforce the rate together.
    pub fn share_between(&mut self, brokers: usize, now: Mono) {
        let share = 1.0 / brokers as f64;
        if share != self.share {
            self.refill(now);
            self.share = share;
            for bucket in self.buckets.iter_mut().flatten() {
                bucket.tokens = bucket.tokens.min(bucket.ceiling(share));
            }
        }
    }

    /// The tokens to borrow, so that twice the use since the last call is covered. Call this at a steady pace.
    pub fn shortfall(&mut self, now: Mono) -> Tokens {
        self.refill(now);
        self.buckets.each_mut().map(|bucket| {
            let Some(bucket) = bucket else { return 0.0 };
            bucket.reserve = (2.0 * std::mem::take(&mut bucket.used)).min(bucket.capacity);
            (bucket.reserve - bucket.tokens).max(0.0)
        })
    }

    /// Takes at most `wanted` tokens for another broker.
    pub fn lend(&mut self, wanted: Tokens, now: Mono) -> Tokens {
        self.refill(now);
        std::array::from_fn(|unit| {
            let Some(bucket) = &mut self.buckets[unit] else { return 0.0 };
            let lent = wanted[unit].min(bucket.tokens - bucket.reserve).max(0.0);
            bucket.tokens -= lent;
            lent
        })
    }

    /// Adds tokens that another broker has lent. They are never returned.
    pub fn receive(&mut self, loan: Tokens, now: Mono) {
        self.refill(now);
        for (bucket, tokens) in self.buckets.iter_mut().zip(loan) {
            if let Some(bucket) = bucket {
                bucket.tokens += tokens;
            }
        }
    }

    /// Takes tokens, even if that puts a bucket into debt.
    pub fn charge(&mut self, amount: Amount, now: Mono) {
        self.refill(now);
        for (bucket, count) in self.buckets.iter_mut().zip([amount.messages, amount.bytes]) {
            if let Some(bucket) = bucket {
                bucket.tokens -= count as f64;
                bucket.used += count as f64;
            }
        }
    }

    /// Charges a batch. Returns how long it must wait, and whether it overtakes an earlier debt.
    ///
    /// A batch is large if it exceeds a bucket or is the rest of a request that has passed. While its debt is paid, small
    /// batches pass at half the rate, so that it does not stall all other senders. They add to the debt.
    pub fn enqueue(&mut self, amount: Amount, has_passed: bool, now: Mono) -> (Duration, bool) {
        let debt = |this: &mut Self| this.wait_for(0, now).map_or(Duration::ZERO, |wait| wait.time);
        let wait = if has_passed { Duration::ZERO } else { debt(self) };
        self.charge(amount, now);
        let counts = self.buckets.iter().zip([amount.messages, amount.bytes]);
        let seconds =
            counts.filter_map(|(it, count)| Some(count as f64 / it.as_ref()?.per_second)).fold(0.0, f64::max);
        let turn = self.overtakes_at.max(now);
        if has_passed || seconds > f64::from(self.rate.period_seconds) {
            self.large_until = now + debt(self);
        } else if turn < self.large_until.min(now + wait) {
            self.overtakes_at = turn + Duration::from_secs_f64(2.0 * seconds / self.share);
            return (turn.saturating_sub(now), true);
        }
        (wait, false)
    }

    /// Returns the tokens of work that was not done.
    pub fn refund(&mut self, amount: Amount) {
        self.receive([amount.messages as f64, amount.bytes as f64], self.refilled);
    }

    /// The rate that is enforced.
    pub fn rate(&self) -> Rate {
        self.rate
    }

    /// The time until both buckets hold `tokens`, or `None` if they do now.
    pub fn wait_for(&mut self, tokens: u8, now: Mono) -> Option<Wait> {
        self.refill(now);
        let waits = self.buckets.iter().zip([Unit::Messages, Unit::Bytes]).filter_map(|(bucket, unit)| {
            Some(Wait { time: bucket.as_ref()?.time_until(f64::from(tokens))?, unit })
        });
        waits.max_by_key(|wait| wait.time)
    }

    /// How much a caller that has finished waiting may send.
    pub fn allowance(&mut self, now: Mono) -> Amount {
        self.refill(now);
        let [messages, bytes] =
            self.buckets.each_ref().map(|b| b.as_ref().map_or(u64::MAX, Bucket::allowance));
        Amount { messages, bytes }
    }
}

/// Whether messages enter or leave the broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    /// From producers.
    Publish,
    /// To consumers.
    Dispatch,
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_catalog::DispatchRate;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn limiter(rate: Option<Rate>) -> RateLimiter {
        RateLimiter::new(rate.unwrap(), ms(0))
    }

    fn dispatch(messages: i32, period_seconds: i32, relative_to_publish_rate: bool) -> RateLimiter {
        limiter(Rate::of_dispatch(DispatchRate {
            messages,
            bytes: -1,
            relative_to_publish_rate,
            period_seconds,
        }))
    }

    /// Charges the limiter and returns the time until its debt is paid.
    fn debt(limiter: &mut RateLimiter, messages: u64, bytes: u64, now: Mono) -> Option<(Duration, Unit)> {
        limiter.charge(Amount { messages, bytes }, now);
        limiter.wait_for(0, now).map(|wait| (wait.time, wait.unit))
    }

    #[test]
    fn one_period_may_be_saved_up_and_a_debt_is_paid_in_time() {
        let mut limiter = limiter(Rate::from_signed(100, -1));
        assert_eq!(debt(&mut limiter, 100, 1 << 30, ms(0)), None);
        assert_eq!(debt(&mut limiter, 50, 0, ms(0)), Some((ms(500), Unit::Messages)));
        assert_eq!(debt(&mut limiter, 100, 0, ms(500)), Some((ms(1000), Unit::Messages)));
        assert_eq!(debt(&mut limiter, 100, 0, ms(60_000)), None, "a second is saved, not a minute");
        assert_eq!(debt(&mut limiter, 1, 0, ms(60_000)), Some((ms(10), Unit::Messages)));
    }

    #[test]
    fn the_stricter_bucket_holds_and_a_wait_cannot_overflow() {
        let mut limiter = limiter(Rate::per_second(1, 10));
        assert_eq!(debt(&mut limiter, 1, 20, ms(0)), Some((ms(1000), Unit::Bytes)));
        assert_eq!(debt(&mut limiter, u64::MAX, 0, ms(0)), Some((WAIT_MAX, Unit::Messages)));
        assert_eq!(Rate::from_signed(0, -1), None);
    }

    #[test]
    fn a_stale_time_earns_no_tokens_twice() {
        let mut limiter = limiter(Rate::per_second(100, 0));
        debt(&mut limiter, 100, 0, ms(1000));
        debt(&mut limiter, 0, 0, ms(500));
        assert_eq!(debt(&mut limiter, 50, 0, ms(1000)), Some((ms(500), Unit::Messages)));
    }

    #[test]
    fn a_longer_period_allows_a_larger_burst_at_a_lower_rate() {
        assert_eq!(debt(&mut dispatch(30, 30, false), 32, 0, ms(0)), Some((ms(2000), Unit::Messages)));
        assert_eq!(debt(&mut dispatch(1, -5, false), 2, 0, ms(0)), Some((ms(1000), Unit::Messages)));
    }

    #[test]
    fn only_a_relative_rate_follows_the_publish_rate() {
        for (relative, wait) in [(true, ms(1000)), (false, ms(10_000))] {
            let mut limiter = dispatch(10, 1, relative);
            limiter.follow_publish_rate(|| [90.0, 1e6]);
            assert_eq!(debt(&mut limiter, 110, 0, ms(0)), Some((wait, Unit::Messages)));
        }
    }

    /// Simulates brokers that share 10 000 messages per second for 20 s, with loans every 100 ms. `demand` gives a
    /// broker's messages per second at a time. Returns the rate that each has reached after the first 2 s.
    fn shared_rates(brokers: usize, batch: u64, demand: impl Fn(usize, Duration) -> u64) -> Vec<u64> {
        let mut limiters = vec![limiter(Rate::per_second(10_000, 0)); brokers];
        limiters.iter_mut().for_each(|limiter| limiter.share_between(brokers, ms(0)));
        let mut sent = vec![0; brokers];
        let mut due = vec![ms(0); brokers];
        for (now, broker) in (0..20_000).flat_map(|now| (0..brokers).map(move |broker| (now, broker))) {
            if let Some(gap) = (batch * 1000).checked_div(demand(broker, ms(now)))
                && due[broker] <= ms(now)
            {
                let wait = debt(&mut limiters[broker], batch, 0, ms(now)).map_or(ms(0), |(time, _)| time);
                due[broker] = ms(now) + wait.max(ms(gap));
                sent[broker] += if now >= 2000 { batch } else { 0 };
            }
            if (now + 7 * broker as u64).is_multiple_of(100) {
                let wanted = limiters[broker].shortfall(ms(now)).map(|all| all / (brokers - 1) as f64);
                for lender in (0..brokers).filter(|lender| *lender != broker) {
                    let loan = limiters[lender].lend(wanted, ms(now));
                    limiters[broker].receive(loan, ms(now));
                }
            }
        }
        sent.into_iter().map(|sent| sent / 18).collect()
    }

    #[test]
    fn brokers_keep_a_shared_rate_however_the_demand_is_spread() {
        const HEAVY: u64 = 100_000;
        let demands: [fn(usize, Duration) -> u64; 4] = [
            |_, _| HEAVY,
            |broker, _| if broker == 0 { HEAVY } else { 0 },
            |broker, _| if broker == 0 { HEAVY } else { 500 },
            |broker, now| if broker as u64 == now.as_secs() / 3 % 2 { HEAVY } else { 0 },
        ];
        for (brokers, batch) in [(2, 20), (2, 1000), (3, 100), (10, 20), (10, 200)] {
            let rates = demands.map(|demand| shared_rates(brokers, batch, demand));
            for total in rates.iter().map(|rates| rates.iter().sum::<u64>()) {
                assert!(
                    (9_500..=10_500).contains(&total),
                    "{brokers} brokers, batches of {batch}: {rates:?}"
                );
            }
            assert!(rates[2][1] >= 475, "a light user is not slowed: {rates:?}");
        }
    }

    #[test]
    fn a_turn_shrinks_as_the_debt_grows() {
        let mut limiter = limiter(Rate::per_second(10_000, 0));
        let mut allowed_after = |messages| {
            limiter.charge(Amount { messages, bytes: 0 }, ms(0));
            limiter.allowance(ms(0)).messages
        };
        assert_eq!([0, 10_000, 5_000, 5_000].map(&mut allowed_after), [10_000, 100, 50, 0]);
    }
}
