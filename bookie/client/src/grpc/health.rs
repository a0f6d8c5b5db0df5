//! Slow bookie detection: compares each bookie's moving average of add latency with the median over all
//! bookies.
//!
//! A bookie is *quarantined* when its average has exceeded both four times the median and 5 ms for 5 s. At
//! most a tenth of the bookies (but at least one) are quarantined at a time, slowest first, so a cluster-wide
//! slowdown does not exclude them all. A timeout counts as a sample equal to the deadline. An average without
//! new samples expires after a minute. One stall keeps the average high for long if adds are rare, so at least
//! four of the samples in that time, and a quarter of them, must be above the limit themselves.
//!
//! Placement avoids a quarantined bookie and writers replace it, so it produces no more samples. A quarantine
//! therefore lasts a fixed time: 1 min, doubling with each consecutive quarantine up to 1 h. The doubling
//! resets once the bookie has been fast for as long as its last quarantine. A quarantined bookie that still
//! receives adds, because it has no replacement, is released after 5 s of being fast. *Fast* means that the
//! average has dropped to twice the median (or to 5 ms) and has not exceeded the limit since.
//!
//! The transport records the samples, and which bookies have a backlog. Placement and writers read the result.

use geminga_common::error::Code;
use geminga_common::ids::BookieId;
use geminga_common::retry::Backoff;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const SLOW_FACTOR: u32 = 4;
const RECOVERED_FACTOR: u32 = 2;
const FLOOR: Duration = Duration::from_millis(5);
const SUSTAINED: Duration = Duration::from_secs(5);
const SLOW_SAMPLES_MIN: u64 = 4;
const SAMPLE_TTL: Duration = Duration::from_secs(60);
/// How long a slow bookie is avoided (quarantined). The time doubles with each consecutive quarantine.
const QUARANTINE: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));
/// How long the cached median is reused.
const MEDIAN_CACHE_TTL: Duration = Duration::from_millis(100);
/// A new sample has a weight of 1/`WEIGHT` in the moving average.
const WEIGHT: u32 = 16;

#[derive(Debug)]
struct Track {
    mean: Duration,
    last: Instant,
    above_since: Option<Instant>,
    /// The number of samples since `above_since`, and of those that were above the limit.
    samples: u64,
    slow_samples: u64,
    /// When this bookie's average latency dropped to twice the median of all bookies. `None` if it has been
    /// slow again since.
    fast_since: Option<Instant>,
    /// When this slow bookie's quarantine ends. Until then, placement avoids the bookie.
    until: Option<Instant>,
    /// Number of consecutive times that this bookie was quarantined (avoided for being slow).
    streak: u32,
}

impl Track {
    fn new(took: Duration, now: Instant) -> Self {
        Self {
            mean: took,
            last: now,
            above_since: None,
            samples: 0,
            slow_samples: 0,
            fast_since: None,
            until: None,
            streak: 0,
        }
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) < SAMPLE_TTL
    }

    fn is_slow(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Returns whether the bookie's measured latency qualifies as slow, whether or not it is already avoided.
    fn is_above(&self, now: Instant) -> bool {
        let often = self.slow_samples >= SLOW_SAMPLES_MIN.max(self.samples / 4);
        often && lasts(self.above_since, SUSTAINED, now) && self.is_fresh(now)
    }

    /// Returns how long the bookie is avoided in its most recent quarantine for being slow.
    fn hold(&self) -> Duration {
        QUARANTINE.bound(self.streak.saturating_sub(1))
    }

    fn sample(&mut self, took: Duration, now: Instant) {
        if self.is_fresh(now) {
            self.mean = (self.mean * (WEIGHT - 1) + took) / WEIGHT;
            self.last = now;
        } else {
            *self = Self { until: self.until, streak: self.streak, ..Self::new(took, now) };
        }
    }

    fn compare(&mut self, took: Duration, median: Duration, now: Instant) {
        let limit = (median * SLOW_FACTOR).max(FLOOR);
        self.samples += 1;
        self.slow_samples += u64::from(took > limit);
        if self.mean > limit {
            self.above_since.get_or_insert(now);
            self.fast_since = None;
        } else if self.mean <= (median * RECOVERED_FACTOR).max(FLOOR) {
            self.above_since = None;
            self.samples = 0;
            self.slow_samples = 0;
            self.fast_since.get_or_insert(now);
        }
        if self.is_slow(now) {
            if lasts(self.fast_since, SUSTAINED, now) {
                self.until = None;
            }
        } else if lasts(self.fast_since, self.hold(), now) {
            self.streak = 0;
        }
    }
}

fn lasts(since: Option<Instant>, at_least: Duration, now: Instant) -> bool {
    since.is_some_and(|since| now.saturating_duration_since(since) >= at_least)
}

/// The latency measurements that caused a bookie to be quarantined (avoided for being slow), for logging.
struct Quarantine {
    mean: Duration,
    limit: Duration,
    hold: Duration,
}

#[derive(Debug, Default)]
struct Tracks {
    all: BTreeMap<BookieId, Track>,
    /// When the median of all bookies' average add latencies was last computed, and its value.
    median: Option<(Instant, Option<Duration>)>,
    /// When [`Health::generation`] was last incremented.
    notified_at: Option<Instant>,
    /// The number of streams with a backlog, for the bookies that have any.
    backlogged: BTreeMap<BookieId, usize>,
    unreachable: BTreeSet<BookieId>,
}

/// How well a bookie keeps up with this process's adds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Load {
    /// The bookie keeps up.
    Normal,
    /// The bookie is healthy, but more than [`super::BACKLOG_BYTES`] of adds wait for it.
    Backlogged,
    /// The bookie is quarantined for being slow.
    Slow,
}

/// Detects slow bookies from the add latencies of all bookies that this process writes to. Thread-safe.
#[derive(Debug, Default)]
pub struct Health {
    tracks: Mutex<Tracks>,
    generation: AtomicU64,
    quarantines: AtomicU64,
    any_backlogged: AtomicBool,
}

impl Health {
    /// Records the latency of an add.
    pub fn answered(&self, bookie: &BookieId, took: Duration, now: Instant) {
        let mut tracks = self.tracks.lock();
        match tracks.all.get_mut(bookie) {
            Some(track) => track.sample(took, now),
            None => drop(tracks.all.insert(bookie.clone(), Track::new(took, now))),
        }
        let quarantine = tracks.evaluate(bookie, took, now);
        let again =
            lasts(tracks.notified_at, SUSTAINED, now) && tracks.all.values().any(|track| track.is_slow(now));
        if quarantine.is_some() || again {
            tracks.notified_at = Some(now);
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
        drop(tracks);
        if let Some(Quarantine { mean, limit, hold }) = quarantine {
            self.quarantines.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                code = %Code::BOOKIE_SLOW, %bookie, latency_us = mean.as_micros(), limit_us = limit.as_micros(),
                avoided_s = hold.as_secs(),
                "bookie is slow to acknowledge adds; open ledgers replace it where possible. Check its disk, \
                 load and network"
            );
        }
    }

    /// Records that one of a bookie's streams has begun or ceased to hold more than [`super::BACKLOG_BYTES`] of adds.
    pub fn set_backlogged(&self, bookie: &BookieId, backlogged: bool) {
        let mut tracks = self.tracks.lock();
        let streams = tracks.backlogged.entry(bookie.clone()).or_default();
        *streams = if backlogged { *streams + 1 } else { streams.saturating_sub(1) };
        tracks.backlogged.retain(|_, streams| *streams > 0);
        self.any_backlogged.store(!tracks.backlogged.is_empty(), Ordering::Relaxed);
    }

    /// Replaces the set of bookies that hold a lease, but do not answer this process's pings.
    pub fn set_unreachable(&self, bookies: BTreeSet<BookieId>) {
        self.tracks.lock().unreachable = bookies;
    }

    /// See [`Self::set_unreachable`].
    #[must_use]
    pub fn is_unreachable(&self, bookie: &BookieId) -> bool {
        self.tracks.lock().unreachable.contains(bookie)
    }

    /// Returns whether any bookie has a backlog. It takes no lock.
    #[must_use]
    pub fn any_backlogged(&self) -> bool {
        self.any_backlogged.load(Ordering::Relaxed)
    }

    /// Returns how well a bookie keeps up.
    #[must_use]
    pub fn load(&self, bookie: &BookieId, now: Instant) -> Load {
        let tracks = self.tracks.lock();
        if tracks.all.get(bookie).is_some_and(|track| track.is_slow(now)) {
            return Load::Slow;
        }
        if tracks.backlogged.contains_key(bookie) { Load::Backlogged } else { Load::Normal }
    }

    /// Returns the bookies that are quarantined: avoided for a while because their adds were slow.
    #[must_use]
    pub fn slow(&self, now: Instant) -> Vec<BookieId> {
        let tracks = self.tracks.lock();
        tracks.all.iter().filter(|(_, track)| track.is_slow(now)).map(|(id, _)| id.clone()).collect()
    }

    /// A counter that increases when a slow bookie is quarantined (avoided), and every 5 s while a quarantine
    /// lasts and adds complete. Writers check their ensembles for slow bookies when it changes.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Returns how many times since startup a bookie was quarantined (avoided for being slow).
    #[must_use]
    pub fn quarantines(&self) -> u64 {
        self.quarantines.load(Ordering::Relaxed)
    }

    /// Returns a bookie's average add latency, or `None` if it has no recent samples.
    #[must_use]
    pub fn latency(&self, bookie: &BookieId, now: Instant) -> Option<Duration> {
        let tracks = self.tracks.lock();
        let track = tracks.all.get(bookie)?;
        track.is_fresh(now).then_some(track.mean)
    }
}

impl Tracks {
    /// Compares a bookie's average add latency with the median of all bookies, and quarantines (temporarily
    /// avoids) the bookie if it is too slow. Returns the quarantine if a new one starts.
    fn evaluate(&mut self, bookie: &BookieId, took: Duration, now: Instant) -> Option<Quarantine> {
        let median = self.median(now)?;
        let track = self.all.get_mut(bookie)?;
        track.compare(took, median, now);
        if track.is_slow(now) || !track.is_above(now) {
            return None;
        }
        let mean = track.mean;
        let most = (self.all.len() / 10).max(1);
        let room = self.all.values().filter(|track| track.is_slow(now)).count() < most;
        let waits = |track: &Track| track.is_above(now) && !track.is_slow(now) && track.mean > mean;
        if !room || self.all.values().any(waits) {
            return None;
        }
        let track = self.all.get_mut(bookie)?;
        track.streak = track.streak.saturating_add(1);
        let hold = track.hold();
        track.until = Some(now + hold);
        Some(Quarantine { mean, limit: (median * SLOW_FACTOR).max(FLOOR), hold })
    }

    /// Returns the median of the bookies' average add latencies, cached for [`MEDIAN_CACHE_TTL`].
    fn median(&mut self, now: Instant) -> Option<Duration> {
        if let Some((computed, median)) = self.median
            && now.saturating_duration_since(computed) < MEDIAN_CACHE_TTL
        {
            return median;
        }
        let median = median(&self.all, now);
        self.median = Some((now, median));
        median
    }
}

/// Returns the lower median of the bookies' average add latencies, or `None` if fewer than two bookies have
/// recent samples.
fn median(tracks: &BTreeMap<BookieId, Track>, now: Instant) -> Option<Duration> {
    let mut means: Vec<Duration> =
        tracks.values().filter(|track| track.is_fresh(now)).map(|track| track.mean).collect();
    if means.len() < 2 {
        return None;
    }
    means.sort_unstable();
    Some(means[(means.len() - 1) / 2])
}

#[cfg(test)]
mod tests;
