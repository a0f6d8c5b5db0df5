//! Coalesces the wake-ups of a runtime thread that serves a flood of small sends, as a network card coalesces
//! interrupts.
//!
//! A thread that keeps up with such a producer wakes for every few messages, and starts a journal write for
//! each handful. That costs more than the messages do. So it sleeps briefly when it runs out of work, and then
//! handles all that has arrived. Producers that wait for each receipt, or have a small window, never cause this,
//! because the delay would lower their throughput.

use std::cell::RefCell;
use std::time::Duration;

/// This many sends in one socket read show that a client does not wait for receipts.
const FLOOD: usize = 128;
const SLEEP: Duration = Duration::from_micros(500);
/// The most sleeps that one such read allows.
const SLEEPS_MAX: u32 = 256;
/// Fewer sends than this between two sleeps mean that waiting collects too little.
const WORTHWHILE: usize = 4;
/// How many of the allowed sleeps such a sleep uses up, so that coalescing ends soon after the flood.
const PENALTY: u32 = 8;

#[derive(Default)]
struct Coalescer {
    /// Sends since the thread last ran out of work.
    sends: usize,
    sleeps_left: u32,
}

impl Coalescer {
    fn read(&mut self, sends: usize) {
        self.sends += sends;
        if sends >= FLOOD {
            self.sleeps_left = SLEEPS_MAX;
        }
    }

    fn should_sleep(&mut self) -> bool {
        let sends = std::mem::take(&mut self.sends);
        self.sleeps_left = self.sleeps_left.saturating_sub(if sends < WORTHWHILE { PENALTY } else { 1 });
        // Without sends, the client may be waiting for receipts. With very many, the batches are large anyway.
        self.sleeps_left > 0 && (1..FLOOD).contains(&sends)
    }
}

thread_local!(static STATE: RefCell<Coalescer> = RefCell::default());

/// Records the number of sends, or of similar small commands, in one socket read.
pub fn record_read(sends: usize) {
    STATE.with_borrow_mut(|state| state.read(sends));
}

/// Like [`record_read`], for a client that still has `outstanding` messages to answer, and so does not wait either.
pub fn record_answers(answers: usize, outstanding: usize) {
    record_read(answers);
    if answers >= WORTHWHILE && outstanding >= 2 * FLOOD {
        STATE.with_borrow_mut(|state| state.sleeps_left = SLEEPS_MAX);
    }
}

/// The hook for the runtime's `on_thread_park`. It may block the thread for a fraction of a millisecond.
pub fn coalesce_wakeups() {
    if STATE.with_borrow_mut(Coalescer::should_sleep) {
        std::thread::park_timeout(SLEEP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the sleeps in 100 wake-ups with `sends` each.
    fn sleeps(state: &mut Coalescer, sends: usize) -> usize {
        let wake = |_: &u32| {
            state.read(sends);
            state.should_sleep()
        };
        (0..100).filter(wake).count()
    }

    #[test]
    fn only_a_flood_is_coalesced_and_only_while_it_lasts() {
        let state = &mut Coalescer::default();
        assert_eq!([1, FLOOD - 1, FLOOD].map(|sends| sleeps(state, sends)), [0; 3]);
        assert_eq!(sleeps(state, 20), 100);
        assert!(sleeps(state, 1) < 32);
        assert_eq!(sleeps(state, 20), 0);
    }
}
