//! Limits the memory that half-sent large frames occupy, over all connections.
//!
//! A frame above [`UNCOUNTED_MAX`] is counted from the moment its length is known until it is complete. No connection
//! waits for this limit. But while it is exceeded, a connection is closed if less than [`PROGRESS_MIN`] of its frame
//! arrives within a [`WINDOW`]; its client reconnects and sends the frame again. Time in which the broker does not read
//! is not counted, and no more connections are closed than are needed to get below the limit.

use geminga_common::clock::Mono;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const UNCOUNTED_MAX: usize = 64 * 1024;
const WINDOW: Duration = Duration::from_secs(10);
/// The bytes of a frame that must arrive per `WINDOW` while the limit is exceeded: 64 KiB per second.
const PROGRESS_MIN: usize = 640 * 1024;

/// The total size of the large frames that are partly received on all connections, and its limit.
#[derive(Debug)]
pub(crate) struct PartialFrameBudget {
    bytes: AtomicU64,
    limit: u64,
}

impl PartialFrameBudget {
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicU64::new(0), limit })
    }
}

/// Tracks the size and progress of the frame that is partly received on one connection.
#[derive(Debug)]
pub(crate) struct PartialFrame {
    budget: Arc<PartialFrameBudget>,
    counted: u64,
    window: Option<Window>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    ends: Mono,
    received_at_start: usize,
}

/// A large frame arrives too slowly while the memory limit is exceeded. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TooSlow;

impl PartialFrame {
    pub(crate) fn new(budget: Arc<PartialFrameBudget>) -> Self {
        Self { budget, counted: 0, window: None }
    }

    /// Counts a large partly received frame against the memory limit, and fails if it arrives too slowly
    /// while the limit is exceeded. Call before each read, with the bytes received so far and the frame's
    /// length. Returns the time after which to call again even if nothing arrives.
    pub(crate) fn check(
        &mut self,
        received: usize,
        length: usize,
        now: Mono,
    ) -> Result<Option<Duration>, TooSlow> {
        if length <= UNCOUNTED_MAX {
            return Ok(None);
        }
        if self.counted == 0 {
            self.counted = length as u64;
            self.budget.bytes.fetch_add(self.counted, Ordering::Relaxed);
        }
        let window = self.window.get_or_insert(Window { ends: now + WINDOW, received_at_start: received });
        if now >= window.ends {
            let is_slow = received - window.received_at_start < PROGRESS_MIN;
            if is_slow && self.budget.bytes.load(Ordering::Relaxed) > self.budget.limit {
                // Stop counting this frame at once, so that no further connection is closed because of its
                // bytes.
                self.release();
                return Err(TooSlow);
            }
            *window = Window { ends: now + WINDOW, received_at_start: received };
        }
        Ok(Some(window.ends - now))
    }

    /// Stops measuring how fast the frame arrives. Call instead of [`Self::check`] while the broker does not
    /// read the connection.
    pub(crate) fn suspend(&mut self) {
        self.window = None;
    }

    /// Stops counting the frame against the memory limit. Call when the frame is complete.
    pub(crate) fn release(&mut self) {
        if self.counted > 0 {
            self.budget.bytes.fetch_sub(std::mem::take(&mut self.counted), Ordering::Relaxed);
            self.window = None;
        }
    }
}

impl Drop for PartialFrame {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    fn frames<const N: usize>(limit: usize) -> (Arc<PartialFrameBudget>, [PartialFrame; N]) {
        let budget = PartialFrameBudget::new(limit as u64);
        (budget.clone(), std::array::from_fn(|_| PartialFrame::new(budget.clone())))
    }

    #[test]
    fn only_slow_connections_are_closed_and_only_until_the_limit_is_met() {
        let (budget, mut frames) = frames::<4>(3 * SIZE);
        assert!(frames.iter_mut().all(|frame| frame.check(10, SIZE, Duration::ZERO) == Ok(Some(WINDOW))));
        // The first connection's frame arrives at the minimum rate; the other frames make no progress.
        assert_eq!(frames[0].check(10 + PROGRESS_MIN, SIZE, WINDOW), Ok(Some(WINDOW)));
        let closed = frames[1..].iter_mut().filter_map(|frame| frame.check(10, SIZE, WINDOW).err()).count();
        assert_eq!((closed, budget.bytes.load(Ordering::Relaxed)), (1, 3 * SIZE as u64));
        drop(frames);
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn suspended_time_is_not_counted_and_each_frame_gets_a_new_window() {
        let (budget, [mut frame]) = frames(0);
        frame.check(0, SIZE, Duration::ZERO).unwrap();
        frame.suspend();
        assert_eq!(frame.check(0, SIZE, 30 * SECOND), Ok(Some(WINDOW)));
        frame.release();
        assert_eq!(frame.check(4, UNCOUNTED_MAX, 50 * SECOND), Ok(None));
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
        assert_eq!(frame.check(0, SIZE, 60 * SECOND), Ok(Some(WINDOW)));
        assert_eq!(frame.check(PROGRESS_MIN - 1, SIZE, 69 * SECOND), Ok(Some(SECOND)));
        assert_eq!(frame.check(PROGRESS_MIN - 1, SIZE, 70 * SECOND), Err(TooSlow));
    }
}
