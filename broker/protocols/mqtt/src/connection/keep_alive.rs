//! Keeps a client connected while its pings wait behind its own publishes.
//!
//! Under back-pressure, a PINGREQ can be behind any amount of unread input. PINGRESP has no packet id, and clients
//! ignore a surplus one, so a connection that is behind sends it periodically without a request.

use super::context::Context;
use crate::packet::encode;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Some clients wait only 10 s for a response, whatever their keep-alive is.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

pub(super) struct KeepAlive {
    /// `None` if the client has no keep-alive.
    interval: Option<Duration>,
    /// The next response is due one interval after this.
    behind_since: Instant,
    idle_since: Instant,
}

impl KeepAlive {
    pub(super) fn new(silence_max: Option<Duration>) -> Self {
        let interval = silence_max.map(|it| INTERVAL_MAX.min(it / 4));
        let now = Instant::now();
        Self { interval, behind_since: now, idle_since: now }
    }

    /// Runs the work for some packets, and sends the responses that become due during it.
    pub(super) async fn during<T>(&mut self, cx: &Context, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let Some(interval) = self.interval else { return work.await };
        // A connection that waits for input at least half of the time is not behind.
        let now = Instant::now();
        self.behind_since = now.min(self.behind_since + 2 * (now - self.idle_since));
        loop {
            if let Ok(result) = timeout_at(self.behind_since + interval, &mut work).await {
                self.idle_since = Instant::now();
                return result;
            }
            cx.output.reply(encode::ping_response);
            self.behind_since = Instant::now();
        }
    }
}
