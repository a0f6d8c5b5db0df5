//! Estimates from finished requests how many bytes may be uploaded at a time, and how long a request may take. No I/O.

use std::time::Duration;

/// A request with at most this many bytes measures the store's latency, and never waits for the window.
pub(in crate::blob) const SMALL_BYTES: u64 = 64 << 10;

const WINDOW_INITIAL: u64 = 8 << 20;
const WINDOW_MIN: u64 = 512 << 10;
/// The window grows to at most this multiple of the bytes that were really in flight.
const GROWTH_MAX: u64 = 8;

/// A full window should take this long, plus [`TARGET_LATENCIES`] times the store's latency.
const TARGET_BASE: Duration = Duration::from_secs(2);
/// Uploads that start together also end together, and then leave the link idle for one latency.
const TARGET_LATENCIES: u32 = 4;
/// Limits the target, because queues in the network add to the measured latency.
const TARGET_LATENCY_MAX: Duration = Duration::from_secs(3);

/// From this latency on, uploads start one after the other, so that they do not all wait for their responses together.
const SPACING_LATENCY_MIN: Duration = Duration::from_millis(500);
/// Spacing lets at least this many uploads start in one latency.
const STARTS_PER_LATENCY: u32 = 8;

/// A request times out at this multiple of its expected duration.
pub(super) const TIMEOUT_FACTOR: u32 = 3;
/// The latency that is assumed before the first response.
const LATENCY_INITIAL: Duration = Duration::from_secs(2);
pub(super) const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The peak latency loses this fraction with each faster response.
const PEAK_DECAY: u32 = 32;

/// What was observed during one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The size of its body.
    pub(super) bytes: u64,
    /// The average number of uploads in flight, including itself.
    pub(super) uploads: f64,
    /// Their average total size.
    pub(super) load: u64,
    /// The size of the other uploads that finished during the request.
    pub(super) delivered: u64,
    pub(super) duration: Duration,
}

impl Sample {
    /// The bytes that a link carries during the request, if all uploads get an equal share.
    pub(super) fn shared_bytes(&self) -> u64 {
        (self.bytes as f64 * self.uploads.max(1.0)) as u64
    }
}

/// The bytes that the link to a store carries in the target time.
#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    /// The two latest measurements. The lower one counts, because stores answer single requests late.
    latencies: [Duration; 2],
}

impl Default for Window {
    fn default() -> Self {
        Self { bytes: WINDOW_INITIAL, latencies: [Duration::ZERO; 2] }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The duration of a request without a body.
    pub(super) fn latency(&self) -> Duration {
        self.latencies[0].min(self.latencies[1])
    }

    fn target(&self) -> Duration {
        TARGET_BASE + self.latency().min(TARGET_LATENCY_MAX) * TARGET_LATENCIES
    }

    /// In bytes per second.
    pub(super) fn rate(&self) -> f64 {
        self.bytes as f64 / self.target().as_secs_f64()
    }

    /// The time from the start of an upload to that of the next. It allows twice the rate, so that the window can grow.
    pub(super) fn spacing(&self, bytes: u64) -> Duration {
        if self.latency() < SPACING_LATENCY_MIN {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(bytes as f64 / (2.0 * self.rate())).min(self.latency() / STARTS_PER_LATENCY)
    }

    /// Scales the bytes that were carried in `duration` to the target time.
    fn scaled(&self, bytes: u64, duration: Duration) -> u64 {
        (bytes as f64 * self.target().div_duration_f64(duration.max(Duration::from_millis(1)))) as u64
    }

    /// Whether the load can explain a delay.
    fn was_loaded(&self, sample: &Sample) -> bool {
        sample.bytes > SMALL_BYTES && sample.load >= self.bytes.min(WINDOW_INITIAL) / 2
    }

    /// Records a response. Returns whether it shows that the link is full.
    pub(super) fn answered(&mut self, sample: &Sample) -> bool {
        // Uploads that are late even with the smallest window may be late because of the latency.
        if sample.bytes <= SMALL_BYTES || self.bytes == WINDOW_MIN || sample.duration < self.latency() {
            self.latencies = [self.latencies[1], sample.duration];
        }
        if sample.bytes <= SMALL_BYTES {
            return false;
        }
        let carried = sample.shared_bytes().min(sample.load);
        let is_full = sample.duration > self.target() / 2 && sample.load >= self.bytes / 2;
        if sample.duration <= self.target() {
            self.bytes = self.scaled(carried, sample.duration).min(carried * GROWTH_MAX).max(self.bytes);
        } else if self.was_loaded(sample) {
            let carried = carried.max(sample.delivered + sample.bytes);
            self.bytes = self.scaled(carried, sample.duration).clamp(WINDOW_MIN, self.bytes);
        }
        is_full
    }

    /// Records a timeout. The window stays large if other uploads have finished during the request.
    pub(super) fn timed_out(&mut self, sample: &Sample) {
        if self.was_loaded(sample) {
            let halved = (self.bytes / 2).min(WINDOW_INITIAL);
            let proven = self.scaled(sample.delivered, sample.duration);
            self.bytes = halved.max(proven).clamp(WINDOW_MIN, self.bytes);
        }
    }
}

/// The highest recent latency of one client's requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeakLatency(Option<Duration>);

impl PeakLatency {
    /// The time allowed for a response, apart from the time for sending the request's body.
    pub(super) fn timeout(self, at_least: Duration) -> Duration {
        (self.0.unwrap_or(LATENCY_INITIAL) * TIMEOUT_FACTOR).clamp(at_least, RESPONSE_TIMEOUT_MAX)
    }

    pub(super) fn answered(&mut self, latency: Duration) {
        let decayed = self.0.map_or(Duration::ZERO, |peak| peak - peak / PEAK_DECAY);
        self.0 = Some(decayed.max(latency));
    }
}
