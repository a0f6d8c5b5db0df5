//! Spreads a flush of the write cache over time by pausing between chunks. Writing tens of megabytes at once
//! delays the next journal write, and can exhaust the throughput limit of a cloud volume. No I/O.
//!
//! The flush aims to finish when new adds have filled half of the remaining write cache, or after
//! [`LONGEST`]. It does not pause if adds arrive at half of the disk's speed or more.

use geminga_common::clock::Mono;
use std::time::Duration;

/// A flush of the write cache no longer pauses once it has taken this long.
const LONGEST: Duration = Duration::from_secs(1);
/// Length of one pause between two chunks of a write cache flush.
const SLEEP: Duration = Duration::from_millis(5);

pub(super) struct FlushPacer {
    begun: Mono,
    /// Time that this flush has spent writing, excluding pauses.
    busy: Duration,
    resumed: Mono,
    written: usize,
}

impl FlushPacer {
    pub(super) fn new(now: Mono) -> Self {
        Self { begun: now, busy: Duration::ZERO, resumed: now, written: 0 }
    }

    /// Records that the flush has written another `bytes` bytes to a segment file.
    pub(super) fn wrote(&mut self, bytes: usize, now: Mono) {
        self.written += bytes;
        self.busy += now.saturating_sub(self.resumed);
        self.resumed = now;
    }

    /// Returns how long to pause, or `None` if the next chunk should be written now. `bytes` is the size of
    /// the flush, `room` the rest of the write cache, and `taken` the part of `room` used since the flush
    /// began.
    pub(super) fn wait(&mut self, bytes: usize, taken: usize, room: usize, now: Mono) -> Option<Duration> {
        self.resumed = now;
        let elapsed = now.saturating_sub(self.begun).as_secs_f64();
        let done = self.written as f64 / bytes.max(1) as f64;
        let wanted = (2.0 * taken as f64 / room.max(1) as f64).max(elapsed / LONGEST.as_secs_f64());
        let (speed, arrival) =
            (self.written as f64 / self.busy.as_secs_f64().max(1e-6), taken as f64 / elapsed.max(1e-6));
        (done > wanted && arrival * 2.0 < speed).then_some(SLEEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    /// Flushes 32 MB of a 64 MB cache at 1 MB/ms while adds arrive at `rate` MB/s. Returns the duration and
    /// the fraction of the free cache that was used.
    fn flush(rate: f64) -> (Duration, f64) {
        let (mut now, mut written) = (Mono::ZERO, 0);
        let mut pacer = FlushPacer::new(now);
        let taken = |now: Mono| (now.saturating_sub(Mono::ZERO).as_secs_f64() * rate * MB as f64) as usize;
        while written < 32 * MB {
            now += Duration::from_millis(2);
            written += 2 * MB;
            pacer.wrote(2 * MB, now);
            while written < 32 * MB
                && let Some(wait) = pacer.wait(32 * MB, taken(now), 32 * MB, now)
            {
                now += wait;
            }
        }
        (now.saturating_sub(Mono::ZERO), taken(now) as f64 / (32 * MB) as f64)
    }

    #[test]
    fn a_paced_flush_finishes_before_the_cache_fills() {
        let (idle, _) = flush(0.0);
        assert!((Duration::from_millis(800)..=LONGEST).contains(&idle), "{idle:?}");
        let (calm, taken) = flush(100.0);
        assert!(calm > Duration::from_millis(120) && taken < 0.6, "{calm:?}, {taken}");
        let (busy, _) = flush(600.0);
        assert_eq!(busy, Duration::from_millis(32), "no pauses at this add rate");
    }
}
