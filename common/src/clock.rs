//! The time abstraction. State machines take the time as an argument, and the code that drives them takes a
//! [`Clock`]. Only this file reads the system clocks.

use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A monotonic timestamp: the time since the clock was created.
pub type Mono = Duration;

/// The CPU time that this thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// A source of time.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time since this clock was created.
    fn mono(&self) -> Mono;
    /// Wall-clock time in milliseconds since the Unix epoch. It may jump, so use it for timestamps and never
    /// for safety.
    fn wall_ms(&self) -> u64;
}

/// The `Clock` that reads the operating system's monotonic and wall clocks.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time is zero now.
    #[must_use]
    #[allow(clippy::disallowed_methods)] // only this file may read the system clocks
    pub fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Creates a shared system clock.
    #[must_use]
    pub fn shared() -> Arc<dyn Clock> {
        Arc::new(Self::new())
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn mono(&self) -> Mono {
        self.start.elapsed()
    }

    #[allow(clippy::disallowed_methods)] // only this file may read the system clocks
    fn wall_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
    }
}

/// A clock that is advanced manually, for tests and simulation.
#[cfg(any(test, feature = "test-util"))]
#[derive(Debug, Default)]
pub struct ManualClock {
    now: std::sync::Mutex<Duration>,
    wall_start_ms: u64,
}

#[cfg(any(test, feature = "test-util"))]
impl ManualClock {
    /// A clock at monotonic zero and the given wall time.
    #[must_use]
    pub fn at_wall_ms(wall_start_ms: u64) -> Self {
        Self { now: std::sync::Mutex::default(), wall_start_ms }
    }

    /// Moves the monotonic time and the wall time forward.
    pub fn advance(&self, by: Duration) {
        *self.now.lock().expect("no holder of this lock panics") += by;
    }
}

#[cfg(any(test, feature = "test-util"))]
impl Clock for ManualClock {
    fn mono(&self) -> Mono {
        *self.now.lock().expect("no holder of this lock panics")
    }

    fn wall_ms(&self) -> u64 {
        self.wall_start_ms + self.mono().as_millis() as u64
    }
}
