//! Spreads a background write (a flush, or zero-filling a journal file) over time, in small chunks. The next
//! journal write waits for every chunk before it, because its sync empties the device's cache. No I/O.
//!
//! The write aims to finish when new adds have used half of the space that is left for them. If it falls
//! behind, it stops pausing and uses large chunks.

use crate::segments::{CHUNK_MAX, CHUNK_MIN};
use geminga_common::clock::Mono;
use std::time::Duration;

/// A background write takes at most this long, if the disk is fast enough.
const LONGEST: Duration = Duration::from_secs(1);
/// The lowest rate of a background write, in bytes per second.
const RATE_MIN: f64 = (32 << 20) as f64;
const PAUSE: Duration = Duration::from_millis(2);
/// A chunk is as large as the adds of this many seconds. Under heavy load, journal writes are large too, and
/// small chunks would only cost CPU time.
const CHUNK_SECONDS: f64 = 0.004;
/// The fraction of the write by which it may be late before it uses the largest chunks.
const LAG_MAX: f64 = 0.2;

/// How urgent a background write is.
#[derive(Clone, Copy)]
pub(super) struct Urgency {
    /// The size of the whole background write, in bytes.
    pub(super) bytes: usize,
    /// Bytes added since it began.
    pub(super) added: usize,
    /// The value of `added` at which adds would have to wait for it.
    pub(super) space: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Ask again after this time.
    Pause(Duration),
    /// Write a chunk of about this many bytes.
    Write(usize),
}

pub(super) struct WritePacer {
    begun: Mono,
    /// Time spent writing, excluding pauses.
    busy: Duration,
    resumed: Mono,
    written: usize,
}

impl WritePacer {
    pub(super) fn new(now: Mono) -> Self {
        Self { begun: now, busy: Duration::ZERO, resumed: now, written: 0 }
    }

    pub(super) fn wrote(&mut self, bytes: usize, now: Mono) {
        self.written += bytes;
        self.busy += now.saturating_sub(self.resumed);
        self.resumed = now;
    }

    pub(super) fn next(&mut self, urgency: Urgency, now: Mono) -> Step {
        self.resumed = now;
        let elapsed = now.saturating_sub(self.begun).max(PAUSE).as_secs_f64();
        let bytes = urgency.bytes as f64;
        let added = urgency.added as f64;
        let written = self.written as f64;
        let due_by_time = elapsed * RATE_MIN.max(bytes / LONGEST.as_secs_f64());
        let due_by_space = bytes * 2.0 * added / urgency.space.max(1) as f64;
        let speed = written / self.busy.as_secs_f64().max(1e-6);
        let arrival = added / elapsed;
        if due_by_space - written > LAG_MAX * bytes || elapsed > 2.0 * LONGEST.as_secs_f64() {
            Step::Write(CHUNK_MAX)
        } else if written > due_by_time.max(due_by_space) && 2.0 * arrival < speed {
            Step::Pause(PAUSE)
        } else {
            Step::Write(((arrival * CHUNK_SECONDS) as usize).clamp(CHUNK_MIN, CHUNK_MAX))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    #[derive(Debug, Default)]
    struct Outcome {
        took: Duration,
        paused: Duration,
        largest_chunk: usize,
        added: usize,
    }

    /// Writes `bytes` at 1 MB/ms plus `latency_ms` per chunk, while adds fill 32 MB at `rate` MB/s.
    fn write(bytes: usize, rate: f64, latency_ms: f64) -> Outcome {
        let mut pacer = WritePacer::new(Mono::ZERO);
        let mut out = Outcome::default();
        while pacer.written < bytes {
            match pacer.next(Urgency { bytes, added: out.added, space: 32 * MB }, out.took) {
                Step::Pause(pause) => (out.took, out.paused) = (out.took + pause, out.paused + pause),
                Step::Write(chunk) => {
                    out.took += Duration::from_secs_f64((latency_ms + chunk as f64 / MB as f64) / 1e3);
                    out.largest_chunk = out.largest_chunk.max(chunk);
                    pacer.wrote(chunk, out.took);
                }
            }
            out.added = (out.took.as_secs_f64() * rate * MB as f64) as usize;
        }
        out
    }

    #[test]
    fn under_light_load_chunks_are_small_and_spread_out() {
        let full = write(32 * MB, 1.0, 0.1);
        assert!(full.largest_chunk == CHUNK_MIN && full.paused > LONGEST * 4 / 5, "{full:?}");
        assert!(full.took <= LONGEST && write(MB, 1.0, 0.1).took < LONGEST / 20, "{full:?}");
    }

    #[test]
    fn the_write_ends_before_adds_have_to_wait() {
        for (rate, latency_ms) in [(10.0, 20.0), (50.0, 5.0), (100.0, 0.1), (300.0, 1.0), (600.0, 0.1)] {
            let out = write(32 * MB, rate, latency_ms);
            assert!(out.added < 24 * MB, "{rate} MB/s, {latency_ms} ms: {out:?}");
        }
    }
}
