//! Rate limiting for log lines that a client can trigger at will, such as a failed handshake.

use crate::clock::Mono;
use parking_lot::Mutex;
use std::time::Duration;

/// The period in which the lines for one kind of event are counted.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct State {
    period_end: Mono,
    logged: u32,
    suppressed: u64,
}

/// Limits the log lines for one kind of event. The default is one line every ten seconds.
#[derive(Debug)]
pub struct LogLimiter {
    burst: u32,
    state: Mutex<State>,
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::with_burst(1)
    }
}

impl LogLimiter {
    /// Allows `burst` lines every ten seconds.
    #[must_use]
    pub fn with_burst(burst: u32) -> Self {
        Self { burst, state: Mutex::default() }
    }

    /// Records an event. If it should be logged, returns the number of events suppressed since the last line.
    pub fn admit(&self, now: Mono) -> Option<u64> {
        let mut state = self.state.lock();
        if now >= state.period_end {
            state.period_end = now + INTERVAL;
            state.logged = 0;
        }
        if state.logged == self.burst {
            state.suppressed += 1;
            return None;
        }
        state.logged += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_logged_and_then_one_every_ten_seconds() {
        let limiter = LogLimiter::default();
        // Four events a second, for 25 seconds.
        let at = |n: u64| Mono::ZERO + Duration::from_millis(n * 250);
        let logged: Vec<(u64, u64)> =
            (0..100).filter_map(|n| limiter.admit(at(n)).map(|suppressed| (n, suppressed))).collect();
        assert_eq!(logged, [(0, 0), (40, 39), (80, 39)]);
    }

    #[test]
    fn a_burst_is_logged_in_full() {
        let limiter = LogLimiter::with_burst(2);
        let admitted = [0, 1, 2, 3, 10, 11, 12].map(|secs| limiter.admit(Duration::from_secs(secs)));
        assert_eq!(admitted, [Some(0), Some(0), None, None, Some(2), Some(0), None]);
    }
}
