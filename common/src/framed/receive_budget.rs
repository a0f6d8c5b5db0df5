//! Limits the memory of large, partly received frames, over all connections of all protocols.
//!
//! No connection waits for this memory, because a few stalled frames would then block all others. Instead:
//!
//! - While the frames exceed the limit, slow connections are closed, but no more than are needed to get below it. Time in
//!   which the broker does not read is not counted.
//! - Each connection has an allowance. Memory beyond it comes from a reserve, and a connection that finds none is closed.
//!
//! In both cases the client reconnects, and sends its frame again.

use crate::budget::{Budget, Permit};
use crate::clock::Clock;
use crate::log_limit::LogLimiter;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Frames up to this size are not counted.
pub const UNCOUNTED_MAX: usize = 64 << 10;
/// The time over which a connection's speed is measured.
const WINDOW: Duration = Duration::from_secs(10);
const DEFAULT_RATE_MIN: usize = 64 << 10;

/// Why a connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The frame arrives slowly while the limit is exceeded.
    #[error(
        "a large message arrived too slowly while incomplete messages of all clients exceeded broker.publish_budget"
    )]
    TooSlow,
    /// The frame exceeds the connection's allowance, and the reserve is used up.
    #[error("the large incomplete requests of all clients exceed their memory limit")]
    NoMemory,
}

/// A broker's memory for partly received frames.
pub struct ReceiveBudget {
    used: AtomicUsize,
    limit: usize,
    reserve: Budget,
    clock: Arc<dyn Clock>,
    refusal_log: LogLimiter,
}

impl ReceiveBudget {
    /// Both sizes are in bytes.
    pub fn new(limit: usize, reserve: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit,
            reserve: Budget::new(reserve as u64),
            clock,
            refusal_log: LogLimiter::default(),
        })
    }

    /// The memory beyond the allowances of the connections.
    pub fn reserve(&self) -> &Budget {
        &self.reserve
    }

    /// Starts to track a connection that may hold `allowance` bytes without the reserve. `address` is for the log.
    pub fn connection(self: &Arc<Self>, address: &str, allowance: usize) -> PartialFrame {
        PartialFrame {
            budget: self.clone(),
            address: address.into(),
            allowance,
            rate_min: DEFAULT_RATE_MIN,
            counted: 0,
            reserved: None,
            waited: Duration::ZERO,
            received: 0,
        }
    }
}

/// The size and progress of the frame that is arriving on one connection.
pub struct PartialFrame {
    budget: Arc<ReceiveBudget>,
    address: Box<str>,
    allowance: usize,
    rate_min: usize,
    counted: usize,
    reserved: Option<Permit>,
    /// The time spent in reads during the current window.
    waited: Duration,
    /// The bytes of these reads.
    received: usize,
}

/// Adds its lifetime to a total, so that a cancelled read counts too.
struct Stopwatch<'a> {
    started: Instant,
    total: &'a mut Duration,
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        *self.total += self.started.elapsed();
    }
}

impl PartialFrame {
    /// Sets the bytes per second below which the connection is slow. The default is 64 KiB.
    #[must_use]
    pub fn with_rate_min(mut self, rate_min: usize) -> Self {
        self.rate_min = rate_min;
        self
    }

    /// Runs a read, which returns its number of bytes, while the incomplete frame occupies `memory` bytes.
    /// Cancel-safe if the read is.
    pub async fn read<E>(
        &mut self,
        memory: usize,
        read: impl Future<Output = Result<usize, E>>,
    ) -> Result<Result<usize, E>, Refusal> {
        if memory <= UNCOUNTED_MAX {
            self.release();
            return Ok(read.await);
        }
        // Boxed, so that the timer does not enlarge every connection's task.
        Box::pin(self.read_large(memory, read)).await
    }

    async fn read_large<E>(
        &mut self,
        memory: usize,
        read: impl Future<Output = Result<usize, E>>,
    ) -> Result<Result<usize, E>, Refusal> {
        self.count(memory)?;
        let mut read = std::pin::pin!(read);
        loop {
            if self.waited >= WINDOW {
                self.end_window()?;
            }
            let rest = WINDOW - self.waited;
            let _stopwatch = Stopwatch { started: Instant::now(), total: &mut self.waited };
            if let Ok(result) = timeout(rest, &mut read).await {
                return Ok(result.inspect(|bytes| self.received += bytes));
            }
        }
    }

    fn count(&mut self, memory: usize) -> Result<(), Refusal> {
        if memory < self.counted {
            self.release();
        }
        self.budget.used.fetch_add(memory - self.counted, Relaxed);
        self.counted = memory;
        let needed = memory.saturating_sub(self.allowance) as u64;
        let missing = needed - self.reserved.as_ref().map_or(0, Permit::bytes);
        if missing > 0 {
            match (self.budget.reserve.try_take(missing), &mut self.reserved) {
                (None, _) => return Err(self.refuse(Refusal::NoMemory)),
                (Some(more), Some(reserved)) => reserved.merge(more),
                (first, None) => self.reserved = first,
            }
        }
        Ok(())
    }

    fn end_window(&mut self) -> Result<(), Refusal> {
        let is_slow = self.received < self.rate_min * WINDOW.as_secs() as usize;
        if is_slow && self.budget.used.load(Relaxed) > self.budget.limit {
            return Err(self.refuse(Refusal::TooSlow));
        }
        self.waited = Duration::ZERO;
        self.received = 0;
        Ok(())
    }

    /// Releases the memory at once, so that no further connection is closed because of it.
    fn refuse(&mut self, refusal: Refusal) -> Refusal {
        self.release();
        if let Some(suppressed) = self.budget.refusal_log.admit(self.budget.clock.mono()) {
            tracing::warn!(address = %self.address, suppressed, "closed a connection: {refusal}");
        }
        refusal
    }

    /// Stops counting the frame. Call it when the frame is complete, unless the next read follows at once.
    #[inline]
    pub fn release(&mut self) {
        if self.counted > 0 {
            self.budget.used.fetch_sub(std::mem::take(&mut self.counted), Relaxed);
            self.reserved = None;
            self.waited = Duration::ZERO;
            self.received = 0;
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
    use crate::clock::SystemClock;
    use futures::future::join_all;
    use tokio::time::sleep;

    const MIB: usize = 1 << 20;

    fn budget(limit: usize) -> Arc<ReceiveBudget> {
        ReceiveBudget::new(limit, 4 * MIB, Arc::new(SystemClock::new()))
    }

    async fn receive(
        frame: &mut PartialFrame,
        memory: usize,
        rate: usize,
        seconds: u32,
    ) -> Result<(), Refusal> {
        for _ in 0..seconds {
            let read = async {
                sleep(Duration::from_secs(1)).await;
                Ok::<_, ()>(rate)
            };
            frame.read(memory, read).await?.unwrap();
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_connections_are_closed_until_the_rest_fit() {
        let budget = budget(3 * MIB);
        let results = join_all(
            [DEFAULT_RATE_MIN, 1, 1, 1, 1]
                .map(async |rate| receive(&mut budget.connection("client", MIB), MIB, rate, 60).await),
        )
        .await;
        assert_eq!(results[0], Ok(()));
        assert_eq!(results.iter().filter(|it| **it == Err(Refusal::TooSlow)).count(), 2);
        assert_eq!(budget.used.load(Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn small_frames_and_pauses_of_the_broker_do_not_count() {
        let mut frame = budget(0).connection("client", MIB);
        assert_eq!(receive(&mut frame, UNCOUNTED_MAX, 1, 60).await, Ok(()));
        for _ in 0..20 {
            assert_eq!(receive(&mut frame, MIB, DEFAULT_RATE_MIN, 1).await, Ok(()));
            sleep(2 * WINDOW).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_reads_count() {
        let mut frame = budget(0).connection("client", MIB);
        let silence = std::future::pending::<Result<usize, ()>>;
        assert!(timeout(WINDOW * 2 / 3, frame.read(MIB, silence())).await.is_err());
        assert_eq!(timeout(WINDOW * 2 / 3, frame.read(MIB, silence())).await, Ok(Err(Refusal::TooSlow)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_memory_beyond_the_allowance_is_refused() {
        let budget = budget(0);
        let mut first = budget.connection("first", MIB);
        let mut second = budget.connection("second", MIB);
        assert_eq!(receive(&mut first, 5 * MIB, 1, 1).await, Ok(()));
        assert_eq!(receive(&mut second, MIB, 1, 1).await, Ok(()));
        assert_eq!(receive(&mut second, MIB + 1, 1, 1).await, Err(Refusal::NoMemory));
        first.release();
        assert_eq!(receive(&mut second, 5 * MIB, 1, 1).await, Ok(()));
    }
}
