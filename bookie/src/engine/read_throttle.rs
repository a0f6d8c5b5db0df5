//! Token bucket that throttles catch-up and repair reads. The rate drops while journal latency is elevated,
//! and recovers when latency is normal or no adds arrive. No I/O; the input is the journal threads'
//! [`Latency`].

use geminga_common::clock::Mono;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Lower and upper bound of the rate limit for catch-up and repair reads, in bytes per second. The upper
/// bound is effectively unlimited.
const RATE_MIN: f64 = (8 << 20) as f64;
const RATE_MAX: f64 = (4_u64 << 30) as f64;
/// Rate limit for catch-up and repair reads, in bytes per second, while journal write latency is mildly
/// elevated (see `ELEVATED`).
const RATE_ELEVATED: f64 = (192 << 20) as f64;
/// Journal write latency counts as mildly elevated above this multiple of the lowest recent latency.
const ELEVATED: f64 = 1.2;
/// Throttled reads may always run at this multiple of the bytes per second being added, so that lagging
/// consumers can catch up.
const CATCH_UP_FACTOR: f64 = 2.0;
/// Interval at which the read rate limit is adjusted to the journal's write latency.
const ADJUST_INTERVAL: Duration = Duration::from_millis(100);
/// Capacity of the read throttle's token bucket, in seconds of reading at the current rate limit.
const BURST: f64 = 0.1;
/// Reads are slowed down only if journal write latency exceeds its lowest recent value by this many
/// microseconds, and is also more than twice that value.
const SLACK_US: f64 = 300.0;

/// Moving average of journal write latency. Concurrent updates may be lost, which is fine for an estimate.
#[derive(Default)]
pub(super) struct Latency {
    mean_ns: AtomicU64,
    writes: AtomicU64,
    bytes: AtomicU64,
}

impl Latency {
    pub(super) fn sample(&self, took: Duration, bytes: u64) {
        let took = took.as_nanos() as u64;
        let mean = self.mean_ns.load(Ordering::Relaxed);
        let next = if mean == 0 { took } else { mean - mean / 8 + took / 8 };
        self.mean_ns.store(next.max(1), Ordering::Relaxed);
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

pub(super) struct ReadThrottle {
    rate: f64,
    tokens: f64,
    at: Mono,
    adjusted: Mono,
    /// Total journal writes and journal bytes when the read rate limit was last adjusted.
    seen: (u64, u64),
    /// Lowest recent journal write latency, in microseconds. Drifts upwards, because device performance
    /// changes.
    best_us: f64,
}

impl Default for ReadThrottle {
    fn default() -> Self {
        let tokens = RATE_MAX * BURST;
        Self { rate: RATE_MAX, tokens, at: Mono::ZERO, adjusted: Mono::ZERO, seen: (0, 0), best_us: f64::MAX }
    }
}

impl ReadThrottle {
    /// Returns how long a reader must wait, or `None` if it may proceed.
    pub(super) fn wait(&mut self, now: Mono, latency: &Latency) -> Option<Duration> {
        if now.saturating_sub(self.adjusted) >= ADJUST_INTERVAL {
            let since = now.saturating_sub(self.adjusted);
            self.adjusted = now;
            self.adjust(latency, since.as_secs_f64());
        }
        let gone = now.saturating_sub(self.at).as_secs_f64();
        self.at = now;
        self.tokens = (self.tokens + gone * self.rate).min(self.rate * BURST);
        (self.tokens < 0.0).then(|| Duration::from_secs_f64((-self.tokens / self.rate).max(0.001)))
    }

    /// Takes the bytes of a completed read from the token bucket. The balance can go negative, because a
    /// read's size is known only afterwards.
    pub(super) fn spend(&mut self, bytes: u64) {
        self.tokens -= bytes as f64;
    }

    fn adjust(&mut self, latency: &Latency, secs: f64) {
        let now = (latency.writes.load(Ordering::Relaxed), latency.bytes.load(Ordering::Relaxed));
        let before = std::mem::replace(&mut self.seen, now);
        if now.0 == before.0 {
            self.rate = (self.rate * 2.0).min(RATE_MAX);
            return;
        }
        let mean_us = latency.mean_ns.load(Ordering::Relaxed) as f64 / 1000.0;
        self.best_us = (self.best_us * 1.01).min(mean_us);
        let slow = mean_us > self.best_us * 2.0 && mean_us > self.best_us + SLACK_US;
        let ahead = (now.1 - before.1) as f64 / secs * CATCH_UP_FACTOR;
        // Lower the read rate limit fast and raise it slowly. A mild rise in journal latency may be disk
        // noise, so it only caps the limit at `RATE_ELEVATED`.
        self.rate = if slow {
            (self.rate.min(RATE_MAX / 8.0) * 0.7).max(RATE_MIN.max(ahead))
        } else if mean_us > self.best_us * ELEVATED {
            (self.rate * 1.1).min(RATE_ELEVATED.max(ahead))
        } else {
            (self.rate * 1.1).min(RATE_MAX)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `for_ms` ms of reading as fast as the throttle allows, and returns the bytes read. If
    /// `write` is set, a journal write of that (latency in µs, bytes) completes every millisecond.
    fn run(
        pacer: &mut ReadThrottle,
        latency: &Latency,
        from_ms: u64,
        for_ms: u64,
        write: Option<(u64, u64)>,
    ) -> u64 {
        let mut read = 0;
        for ms in from_ms..from_ms + for_ms {
            if let Some((us, bytes)) = write {
                latency.sample(Duration::from_micros(us), bytes);
            }
            while read < 10 << 30 && pacer.wait(Mono::ZERO + Duration::from_millis(ms), latency).is_none() {
                pacer.spend(1 << 20);
                read += 1 << 20;
            }
        }
        read
    }

    #[test]
    fn readers_slow_down_while_the_journal_is_slow_and_never_stop() {
        let mut pacer = ReadThrottle::default();
        let latency = Latency::default();
        let calm = run(&mut pacer, &latency, 0, 1000, Some((200, 1000)));
        assert!(calm > 1 << 30, "{calm}");
        run(&mut pacer, &latency, 1000, 3000, Some((5000, 1000)));
        let slow = run(&mut pacer, &latency, 4000, 1000, Some((5000, 1000)));
        assert!(((7 << 20)..(64 << 20)).contains(&slow), "{slow}");
        run(&mut pacer, &latency, 5000, 1000, Some((5000, 100_000)));
        let more = run(&mut pacer, &latency, 6000, 1000, Some((5000, 100_000)));
        assert!(more > 180_000_000, "{more}: readers must outpace the adds");
        let idle = run(&mut pacer, &latency, 7000, 2000, None);
        assert!(idle > 1 << 30, "{idle}: no throttling without adds");
    }

    #[test]
    fn mildly_elevated_latency_caps_the_rate_above_the_add_rate() {
        for (added, read) in [(1000, 180_000_000..230_000_000), (200_000, 380_000_000..460_000_000)] {
            let mut pacer = ReadThrottle::default();
            let latency = Latency::default();
            run(&mut pacer, &latency, 0, 500, Some((1000, added)));
            run(&mut pacer, &latency, 500, 500, Some((1500, added)));
            let felt = run(&mut pacer, &latency, 1000, 1000, Some((1500, added)));
            assert!(read.contains(&felt), "{felt} beside {added} bytes a millisecond");
        }
    }

    #[test]
    fn a_large_read_is_paid_for_afterwards() {
        let mut pacer = ReadThrottle::default();
        let latency = Latency::default();
        pacer.rate = 1e6;
        pacer.adjusted = Mono::ZERO + Duration::from_secs(100);
        assert_eq!(pacer.wait(Mono::ZERO, &latency), None);
        pacer.spend(1_100_000);
        let wait = pacer.wait(Mono::ZERO, &latency).unwrap();
        assert_eq!(wait, Duration::from_secs(1));
        assert_eq!(pacer.wait(Mono::ZERO + wait, &latency), None);
    }
}
