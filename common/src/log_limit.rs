//! Rate limiting for log lines that a client can trigger at will, such as a failed handshake.

use crate::clock::Mono;
use parking_lot::Mutex;
use std::time::Duration;

/// Minimum time between two log lines for the same kind of event.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct State {
    quiet_until: Option<Mono>,
    suppressed: u64,
}

/// Allows one log line every ten seconds for one kind of event.
#[derive(Debug, Default)]
pub struct LogLimiter(Mutex<State>);

impl LogLimiter {
    /// Records an event. If it should be logged, returns the number of events suppressed since the last line.
    pub fn admit(&self, now: Mono) -> Option<u64> {
        let mut state = self.0.lock();
        if state.quiet_until.is_some_and(|until| now < until) {
            state.suppressed += 1;
            return None;
        }
        state.quiet_until = Some(now + INTERVAL);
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
}
