//! Large frames while they arrive: what has come of one is memory that its sender may leave lying here half sent.
//!
//! Owner: the reader of a connection; the count is the broker's. Frames above [`FREE`] bytes are counted while they are not whole. Nobody waits
//! for room, and nobody is hurried while the count is below its limit. Above it, a frame of which less than [`LEAST`] bytes came within
//! [`WINDOW`] ends its connection: the client connects again and sends it anew.
//!
//! | state | ends with |
//! |---|---|
//! | none counted | a length above [`FREE`] is known → counted |
//! | counted, no window | the connection is read → window |
//! | window | [`WINDOW`] is over → a new one, or the end; the connection is not read for a while → no window; whole → none counted |
//!
//! Invariants: time in which the broker did not read is held against nobody; a frame is counted once, until it is whole or its connection ends;
//! no more connections end than bring the count below its limit.

use geminga_common::clock::Mono;
use geminga_common::log_limit::LogLimiter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Frames up to this size are not counted, in bytes.
pub(super) const FREE: usize = 64 * 1024;
/// How often one looks how much of a frame has come.
const WINDOW: Duration = Duration::from_secs(10);
/// What has to come of it in that time, in bytes: 64 KiB a second.
const LEAST: usize = 640 * 1024;

/// Bytes of all large frames that are not whole, and their limit.
#[derive(Debug)]
pub(crate) struct Unfinished {
    bytes: AtomicU64,
    limit: u64,
    /// Connections that ended for it.
    pub(super) ended: LogLimiter,
}

impl Unfinished {
    pub(crate) fn new(limit: u64) -> Self {
        Self { bytes: AtomicU64::new(0), limit, ended: LogLimiter::default() }
    }
}

/// The frame that arrives on one connection.
#[derive(Debug)]
pub(super) struct Arriving {
    all: Arc<Unfinished>,
    counted: u64,
    window: Option<Window>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    ends: Mono,
    had: usize,
}

/// Too little of a frame has come, and its room is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TooSlow;

impl Arriving {
    pub(super) fn new(all: Arc<Unfinished>) -> Self {
        Self { all, counted: 0, window: None }
    }

    /// `have` bytes of a frame of `needed` are there, and more is read now. How long until this is to be asked again.
    pub(super) fn look(
        &mut self,
        have: usize,
        needed: usize,
        now: Mono,
    ) -> Result<Option<Duration>, TooSlow> {
        if needed <= FREE {
            return Ok(None);
        }
        if self.counted == 0 {
            self.counted = needed as u64;
            self.all.bytes.fetch_add(self.counted, Ordering::Relaxed);
        }
        let window = self.window.get_or_insert(Window { ends: now + WINDOW, had: have });
        if now >= window.ends {
            if have - window.had < LEAST && self.all.bytes.load(Ordering::Relaxed) > self.all.limit {
                // At once, so that no more than needed end.
                self.whole();
                return Err(TooSlow);
            }
            *window = Window { ends: now + WINDOW, had: have };
        }
        Ok(Some(window.ends - now))
    }

    /// The same, when the connection is not read for a while.
    pub(super) fn unread(&mut self) -> Result<Option<Duration>, TooSlow> {
        self.window = None;
        Ok(None)
    }

    /// The frame is whole.
    pub(super) fn whole(&mut self) {
        if self.counted > 0 {
            self.all.bytes.fetch_sub(std::mem::take(&mut self.counted), Ordering::Relaxed);
            self.window = None;
        }
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        self.whole();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    fn frames<const N: usize>(limit: usize) -> (Arc<Unfinished>, [Arriving; N]) {
        let all = Arc::new(Unfinished::new(limit as u64));
        (all.clone(), std::array::from_fn(|_| Arriving::new(all.clone())))
    }

    #[test]
    fn only_as_many_end_as_are_too_many_and_none_that_comes() {
        let (all, mut each) = frames::<4>(3 * SIZE);
        assert!(each.iter_mut().all(|frame| frame.look(10, SIZE, Duration::ZERO) == Ok(Some(WINDOW))));
        // The first comes at the least pace, the others not at all.
        assert_eq!(each[0].look(10 + LEAST, SIZE, WINDOW), Ok(Some(WINDOW)));
        let ended = each[1..].iter_mut().filter_map(|frame| frame.look(10, SIZE, WINDOW).err()).count();
        assert_eq!((ended, all.bytes.load(Ordering::Relaxed)), (1, 3 * SIZE as u64));
        drop(each);
        assert_eq!(all.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn time_in_which_nobody_read_is_not_counted_and_a_whole_frame_begins_anew() {
        let (all, [mut frame]) = frames(0);
        frame.look(0, SIZE, Duration::ZERO).unwrap();
        frame.unread().unwrap();
        assert_eq!(frame.look(0, SIZE, 30 * SECOND), Ok(Some(WINDOW)));
        frame.whole();
        assert_eq!(frame.look(4, FREE, 50 * SECOND), Ok(None));
        assert_eq!(all.bytes.load(Ordering::Relaxed), 0);
        assert_eq!(frame.look(0, SIZE, 60 * SECOND), Ok(Some(WINDOW)));
        assert_eq!(frame.look(LEAST - 1, SIZE, 69 * SECOND), Ok(Some(SECOND)));
        assert_eq!(frame.look(LEAST - 1, SIZE, 70 * SECOND), Err(TooSlow));
    }
}
