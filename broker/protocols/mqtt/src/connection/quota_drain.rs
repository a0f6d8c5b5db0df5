//! Lets a client empty its queue before it is disconnected for exceeding a quota.
//!
//! Its own queue may be the backlog that exceeds the quota. A client repeats the refused publish as soon as it has
//! reconnected, so after an immediate disconnect its acknowledgements would never be read.

use crate::reason::Reason;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The client is disconnected if its queue has not become shorter for this long.
const STALL_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct QuotaDrain {
    started: Notify,
    has_unanswered: AtomicBool,
}

impl QuotaDrain {
    /// Records a refused publish that cannot get a negative acknowledgement.
    pub(super) fn start(&self, qos: u8) {
        self.has_unanswered.fetch_or(qos > 0, Relaxed);
        self.started.notify_one();
    }

    /// Whether a publish would overtake a refused one. It gets no answer, so the client repeats both in order.
    pub(super) fn ignores(&self, qos: u8) -> bool {
        qos > 0 && self.has_unanswered.load(Relaxed)
    }

    /// Fails when the connection must end. `unacked` returns the length of the client's queue.
    pub(super) async fn run(&self, unacked: impl Fn() -> Result<u64, Reason>) -> Result<Infallible, Reason> {
        self.started.notified().await;
        let mut shortest = u64::MAX;
        let mut since = Instant::now();
        while shortest > 0 && since.elapsed() < STALL_MAX {
            // Boxed, so that other connections do not keep the timer's memory.
            Box::pin(sleep(CHECK_INTERVAL)).await;
            let length = unacked()?;
            if length < shortest {
                shortest = length;
                since = Instant::now();
            }
        }
        Err(Reason::QuotaExceeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_connection_ends_when_the_queue_is_empty_or_stops_shrinking() {
        for (rest, seconds) in [(0, 100), (40, 90)] {
            let drain = QuotaDrain::default();
            let began = Instant::now();
            drain.start(1);
            let Err(reason) = drain.run(|| Ok((100 - began.elapsed().as_secs()).max(rest))).await;
            assert_eq!((reason, began.elapsed().as_secs()), (Reason::QuotaExceeded, seconds));
        }
    }
}
