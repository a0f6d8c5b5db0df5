//! The clock, randomness, trace, counters and violations of a run. A process runs one seed on one thread, so they are
//! global.

use crate::plan::{Fault, Plan, listed};
use crate::shared::child::{Counts, Report, Trace};
use geminga_common::clock::{Clock, Mono};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;

listed! {
    /// The paths that a run of many seeds must reach, beside each [`Fault`].
    Seen {
        Confirmed,
        Delivered,
        Redelivered,
        Deduplicated,
        Delayed,
        DeadLettered,
        QueueStopped,
        Committed,
        Aborted,
        AckConflict,
        OffsetCommitted,
        Reassigned,
        SharedDelivery,
        Acquired,
        HandedOver,
        BundleSplit,
        StepHit,
        LeaseLost,
        Evicted,
        Isolated,
        LedgerFenced,
        AddedToResumedLedger,
        LedgerDeleted,
        PageWritten,
        PageRead,
        StreamOpened,
    }
}

pub(crate) struct Sim {
    pub(crate) plan: Plan,
    pub(crate) trace: Mutex<Trace>,
    /// Cancelled when all faults have ended.
    pub(crate) healed: CancellationToken,
    pub(crate) failed: CancellationToken,
    started: Instant,
    rng: Mutex<Rng>,
    counts: Mutex<Counts>,
    violation: OnceLock<String>,
    tasks: TaskGroup,
}

static SIM: OnceLock<Sim> = OnceLock::new();

pub(crate) fn start(plan: Plan, trace: Trace) {
    let names =
        Seen::ALL.iter().map(|it| format!("{it:?}")).chain(Fault::ALL.iter().map(|it| format!("{it:?}")));
    SIM.get_or_init(|| Sim {
        rng: Mutex::new(Rng::seeded(!plan.seed)),
        plan,
        trace: Mutex::new(trace),
        healed: CancellationToken::new(),
        failed: CancellationToken::new(),
        started: Instant::now(),
        counts: Mutex::new(names.map(|name| (name, 0)).collect()),
        violation: OnceLock::new(),
        tasks: TaskGroup::new(),
    });
}

pub(crate) fn sim() -> &'static Sim {
    SIM.get().expect("the run has started")
}

pub(crate) fn plan() -> &'static Plan {
    &sim().plan
}

pub(crate) fn is_healed() -> bool {
    sim().healed.is_cancelled()
}

pub(crate) fn report() -> Report {
    sim().trace.lock().report(now(), sim().counts.lock().clone(), sim().violation.get().cloned())
}

pub(crate) fn now() -> Duration {
    sim().started.elapsed()
}

pub(crate) fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) fn sleep_ms(count: u64) -> Sleep {
    tokio::time::sleep(ms(count))
}

/// Sleeps for a random time of at least a millisecond.
pub(crate) fn pause(max_ms: u64) -> Sleep {
    sleep_ms(1 + below(max_ms))
}

pub(crate) fn below(bound: u64) -> u64 {
    sim().rng.lock().below(bound)
}

pub(crate) fn one_in(count: u64) -> bool {
    below(count) == 0
}

pub(crate) fn pick<T: Clone>(all: &[T]) -> Option<T> {
    all.get(below(all.len() as u64) as usize).cloned()
}

/// Counts a [`Seen`] or a [`Fault`].
pub(crate) fn count(event: impl Debug) {
    *sim().counts.lock().get_mut(&format!("{event:?}")).expect("a listed event") += 1;
}

pub(crate) fn counted(event: impl Debug) -> u64 {
    sim().counts.lock()[&format!("{event:?}")]
}

/// Runs a task that belongs to no broker.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    sim().tasks.spawn("simulation", OnFailure::StopProcess, task);
}

pub(crate) fn write_note(text: &str) {
    sim().trace.lock().note(now(), text);
}

/// Ends the run. The text starts with the name of the broken property.
pub(crate) fn fail(violation: String) {
    write_note(&violation);
    sim().violation.get_or_init(|| violation);
    sim().failed.cancel();
}

/// Adds an event to the trace.
macro_rules! note {
    ($($text:tt)*) => { $crate::sim::write_note(&format!($($text)*)) };
}

/// Ends the run with a violation unless the condition holds.
macro_rules! check {
    ($holds:expr, $($text:tt)*) => { match $holds { true => {}, false => $crate::sim::fail(format!($($text)*)) } };
}
pub(crate) use {check, note};

pub(crate) struct SimClock;

impl Clock for SimClock {
    fn mono(&self) -> Mono {
        now()
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + now().as_millis() as u64
    }
}
