//! Exponential backoff, with or without jitter.
//!
//! A wait is a pure function of the attempt number and the random source, so state machines can use it too.
//! [`run`] is the retry loop for async code; dropping its future cancels it. With jitter, half of each wait
//! is fixed and half is random: a fully random wait can be zero, and a fixed one keeps callers that failed
//! together synchronised.

use crate::rng::Rng;
use std::future::Future;
use std::time::Duration;

/// How long to wait between attempts, and how often to try.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    /// Upper bound of the wait after the first failure.
    pub first: Duration,
    /// The longest wait between attempts. The wait doubles with each failure until it reaches this value.
    pub max: Duration,
    /// Total attempts, including the first. `None` is unlimited.
    pub attempts_max: Option<u32>,
}

impl Backoff {
    /// A backoff without a limit on attempts.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, attempts_max: None }
    }

    /// The wait after failure number `failure` (counted from 0), without jitter.
    #[must_use]
    pub fn bound(&self, failure: u32) -> Duration {
        self.first.saturating_mul(2_u32.checked_pow(failure).unwrap_or(u32::MAX)).min(self.max)
    }

    /// Returns the failure counter for one retry loop. Its waits follow this backoff, without jitter.
    #[must_use]
    pub const fn start(self) -> Retries {
        Retries { backoff: self, failures: 0 }
    }

    /// The wait after failure number `failure` (counted from 0), with jitter: 50 to 100 % of [`Self::bound`].
    #[must_use]
    pub fn delay(&self, failure: u32, rng: &mut Rng) -> Duration {
        let bound = self.bound(failure);
        let fixed = bound / 2;
        let random_nanos = u64::try_from((bound - fixed).as_nanos()).unwrap_or(u64::MAX - 1);
        fixed + Duration::from_nanos(rng.below(random_nanos.saturating_add(1)))
    }

    /// The successive waits, with jitter. Ends when no attempts are left.
    pub fn delays<'r>(&self, rng: &'r mut Rng) -> impl Iterator<Item = Duration> + use<'r> {
        let backoff = *self;
        let waits_max = backoff.attempts_max.map_or(u32::MAX, |attempts| attempts.saturating_sub(1));
        (0..waits_max).map(move |failure| backoff.delay(failure, rng))
    }
}

/// A [`Backoff`] and the number of consecutive failures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retries {
    backoff: Backoff,
    failures: u32,
}

impl Retries {
    /// Records a failure and returns the wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.backoff.bound(self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Resets the failure count after a success, so that the next wait is the shortest again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Repeats `call` until it succeeds, fails with an error that is not retryable, or no attempts are left.
/// Makes at least one call.
///
/// # Errors
/// The error of the last call.
pub async fn run<T, E, F: Future<Output = Result<T, E>>>(
    backoff: Backoff,
    rng: &mut Rng,
    is_retryable: impl Fn(&E) -> bool,
    mut call: impl FnMut() -> F,
) -> Result<T, E> {
    let mut delays = backoff.delays(rng);
    loop {
        match call().await {
            Err(error) if is_retryable(&error) => match delays.next() {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(error),
            },
            settled => return settled,
        }
    }
}

/// Decides when to log a persistent problem again: immediately, after one second, and then at doubling
/// intervals of up to 30 s.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reminders {
    next: Duration,
    logged: u32,
}

impl Reminders {
    /// Maximum interval between two log lines about the same problem.
    pub const INTERVAL_MAX: Duration = Duration::from_secs(30);

    /// Whether to log the problem now. `since` is how long it has lasted. A `true` result schedules the next
    /// log line.
    pub fn due(&mut self, since: Duration) -> bool {
        if since < self.next {
            return false;
        }
        let interval = Duration::from_secs(1).saturating_mul(2_u32.saturating_pow(self.logged));
        self.next = since + interval.min(Self::INTERVAL_MAX);
        self.logged += 1;
        true
    }

    /// Whether the problem was logged, in which case its end should be logged too.
    #[must_use]
    pub fn has_logged(&self) -> bool {
        self.logged > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use proptest::prelude::*;
    use std::cell::Cell;

    #[test]
    fn retries_double_up_to_the_maximum_and_start_over_after_a_success() {
        let mut retries = Backoff::new(Duration::from_secs(1), Duration::from_secs(5)).start();
        assert_eq!([(); 5].map(|()| retries.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        retries.reset();
        assert_eq!(retries.next_delay(), Duration::from_secs(1));
    }

    #[test]
    fn reminders_start_at_once_and_back_off() {
        let mut reminders = Reminders::default();
        assert!(!reminders.has_logged());
        // Call `due` five times a second, for five minutes.
        let asked = (0..1500).map(|n| Duration::from_millis(n * 200));
        let logged_at: Vec<u64> =
            asked.filter(|since| reminders.due(*since)).map(|at| at.as_secs()).collect();
        assert_eq!(logged_at, [0, 1, 3, 7, 15, 31, 61, 91, 121, 151, 181, 211, 241, 271]);
        assert!(reminders.has_logged());
    }

    const QUICK: Backoff =
        Backoff { first: Duration::from_micros(1), max: Duration::from_micros(8), attempts_max: Some(4) };

    #[tokio::test]
    async fn run_stops_on_success_a_fatal_error_or_the_last_attempt() {
        let calls = Cell::new(0);
        let outcome_of = async |good_call: u32, retryable: bool| {
            calls.set(0);
            let mut rng = Rng::seeded(1);
            let call = || {
                calls.set(calls.get() + 1);
                std::future::ready(if calls.get() == good_call { Ok(good_call) } else { Err(calls.get()) })
            };
            run(QUICK, &mut rng, |_| retryable, call).await
        };
        assert_eq!((outcome_of(1, true).await, calls.get()), (Ok(1), 1));
        assert_eq!((outcome_of(3, true).await, calls.get()), (Ok(3), 3));
        assert_eq!((outcome_of(9, true).await, calls.get()), (Err(4), 4));
        assert_eq!((outcome_of(3, false).await, calls.get()), (Err(1), 1));
    }

    #[test]
    fn delays_repeat_for_a_seed_and_end() {
        let delays = |seed| QUICK.delays(&mut Rng::seeded(seed)).collect::<Vec<_>>();
        assert_eq!(delays(7), delays(7));
        assert_eq!(delays(7).len(), 3);
        let endless = Backoff { attempts_max: None, ..QUICK };
        assert_eq!(endless.delays(&mut Rng::seeded(7)).take(1000).count(), 1000);
    }

    proptest! {
        #[test]
        fn a_wait_is_between_half_and_its_bound(first in 0_u64..1 << 40, max in 0_u64..1 << 50, failure: u32, seed: u64) {
            let backoff = Backoff {
                first: Duration::from_nanos(first),
                max: Duration::from_nanos(max),
                attempts_max: None,
            };
            let exact = u128::from(first) << failure.min(60);
            let bound = Duration::from_nanos(exact.min(u128::from(max)) as u64);
            let delay = backoff.delay(failure, &mut Rng::seeded(seed));
            if failure < 32 {
                prop_assert!(delay >= bound / 2 && delay <= bound, "{delay:?} of {bound:?}");
            }
            prop_assert!(delay <= backoff.max);
        }
    }
}
