//! The payload format: a magic number, the scheduled send time in microseconds since the Unix epoch, and
//! filler. Half of the payload is random, so that compression in a disk or server does not inflate the
//! results.
//!
//! Timestamps must be comparable between processes on one machine and finer than a millisecond. `Clock`
//! offers only a millisecond wall clock and a monotonic clock without an epoch. [`WallClock`] combines them:
//! it waits for the wall clock to tick and counts monotonic time from there.

use geminga_common::clock::{Clock, Mono};
use geminga_common::rng::Rng;
use std::sync::Arc;
use std::time::Duration;

/// The magic number at the start of a payload that carries its send time.
const MAGIC: [u8; 8] = *b"gm-perf\x01";
/// Size of the magic number and timestamp in bytes.
pub(crate) const STAMP: usize = 16;

/// Wall-clock time in microseconds.
#[derive(Clone)]
pub(crate) struct WallClock {
    clock: Arc<dyn Clock>,
    /// The wall-clock time at which the monotonic clock reads zero, in microseconds since 1970.
    epoch_us: u64,
}

impl WallClock {
    /// Aligns the monotonic clock with the wall clock. Busy-waits for up to two milliseconds.
    pub(crate) fn calibrate(clock: Arc<dyn Clock>) -> Self {
        let before = clock.wall_ms();
        let begun = clock.mono();
        loop {
            let wall_ms = clock.wall_ms();
            let mono = clock.mono();
            if wall_ms != before || mono.saturating_sub(begun) > Duration::from_millis(2) {
                let epoch_us = (wall_ms * 1000).saturating_sub(mono.as_micros() as u64);
                return Self { clock, epoch_us };
            }
        }
    }

    /// Monotonic time now.
    pub(crate) fn mono(&self) -> Mono {
        self.clock.mono()
    }

    /// Converts a monotonic time to microseconds since 1970.
    pub(crate) fn wall_us(&self, at: Mono) -> u64 {
        self.epoch_us + at.as_micros() as u64
    }
}

/// Makes payloads of one size.
#[derive(Debug)]
pub(crate) struct Payloads {
    bytes: Vec<u8>,
}

impl Payloads {
    /// Creates a generator of payloads of `size` bytes, half of them random.
    pub(crate) fn new(size: usize, rng: &mut Rng) -> Self {
        let mut bytes = vec![b'.'; size];
        for chunk in bytes[..size.div_ceil(2)].chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_be_bytes()[..chunk.len()]);
        }
        Self { bytes }
    }

    /// Returns the next payload. It carries the scheduled send time `intended_us` if it is large enough.
    pub(crate) fn next(&mut self, intended_us: u64) -> &[u8] {
        if let Some((magic, time)) = self.bytes.get_mut(..STAMP).map(|head| head.split_at_mut(8)) {
            magic.copy_from_slice(&MAGIC);
            time.copy_from_slice(&intended_us.to_be_bytes());
        }
        &self.bytes
    }
}

/// Reads a payload's scheduled send time, in microseconds since the Unix epoch.
pub(crate) fn read(payload: &[u8]) -> Option<u64> {
    let time = payload.strip_prefix(&MAGIC)?.first_chunk::<8>()?;
    Some(u64::from_be_bytes(*time))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::SystemClock;

    #[test]
    fn a_stamp_round_trips() {
        let mut payloads = Payloads::new(100, &mut Rng::seeded(1));
        assert_eq!(read(payloads.next(77)), Some(77));
        assert_eq!(payloads.next(77).len(), 100);
        assert_eq!(read(Payloads::new(10, &mut Rng::seeded(1)).next(77)), None);
        assert_eq!(read(b"something else, long enough"), None);
    }

    #[test]
    fn the_joined_clock_agrees_with_the_wall_clock() {
        let clock = SystemClock::shared();
        let joined = WallClock::calibrate(clock.clone());
        let joined_us = joined.wall_us(joined.mono());
        assert!(joined_us.abs_diff(clock.wall_ms() * 1000) < 50_000);
    }
}
