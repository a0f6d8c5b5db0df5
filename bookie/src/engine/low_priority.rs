//! Low-priority threads (named `far-*`). They serve catch-up and repair reads, and verify repair copies and
//! scrubbed blocks.
//!
//! These threads run only when a core is otherwise idle, so they can be descheduled anywhere for a long time.
//! To avoid priority inversion, adds and tailing reads must never wait for them:
//! - They take no lock that another thread takes. They serve only intact entries from segments whose footers
//!   are cached, and leave corruption, absence and footer loading to the normal reader threads.
//! - They receive work through a lock-free queue.
//! - They pass results through another lock-free queue to a completion thread of normal priority. That thread
//!   wakes the caller, because waking a task takes a lock in the async runtime.

use super::Core;
use super::read_throttle::{Latency, ReadThrottle};
use crate::segments::{BlockCache, SegmentSet};
use crate::shard::{AddCallback, Op};
use futures::FutureExt as _;
use futures::executor::block_on;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{Add, AddDone, Read, ReadClass};
use geminga_common::clock::Clock;
use geminga_common::low_priority::lower_thread_priority;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;

/// Maximum number of jobs in the queue of each low-priority thread.
const QUEUE_CAPACITY: usize = 4096;
/// While repair jobs wait, a low-priority thread gives them one in this many turns. Catch-up reads get the
/// other turns.
const REPAIR_SHARE: u64 = 4;
/// Longest time that a throttled low-priority thread sleeps at once, so that shutdown is not delayed.
const SLEEP: Duration = Duration::from_millis(50);

/// A callback that delivers the result of a low-priority job. It runs on a thread of normal priority, so it
/// may take locks.
pub(super) type Completion = Box<dyn FnOnce(&Core) + Send>;
/// A job for a low-priority thread. It must take no lock that other threads use. It returns a callback that
/// delivers its result, and the number of bytes that it read.
pub(super) type BackgroundJob = Box<dyn FnOnce(&Core, &BlockCache) -> (Completion, u64) + Send>;

/// Handle to the low-priority threads.
pub(super) struct LowPriorityReaders {
    queues: Vec<Sender<(ReadClass, BackgroundJob)>>,
    next: AtomicUsize,
    stop: AtomicBool,
}

/// The receiving ends of the job queues, one per low-priority thread.
pub(super) type Receivers = Vec<Receiver<(ReadClass, BackgroundJob)>>;

impl LowPriorityReaders {
    pub(super) fn new(threads: usize) -> (Self, Receivers) {
        let (queues, ends) = (0..threads).map(|_| channel(QUEUE_CAPACITY)).unzip();
        (Self { queues, next: AtomicUsize::new(0), stop: AtomicBool::new(false) }, ends)
    }

    /// Queues a job. Returns the job if the queue is full or the store is stopping.
    pub(super) fn send(&self, class: ReadClass, job: BackgroundJob) -> Result<(), BackgroundJob> {
        let at = self.next.fetch_add(1, Ordering::Relaxed) % self.queues.len();
        self.queues[at].try_send((class, job)).map_err(|refused| refused.into_inner().1)
    }

    /// Stops the threads and drops queued jobs.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
        for queue in &self.queues {
            // Send an empty job to wake the thread. If the queue is full, the thread is already awake.
            let _awake = queue.try_send((ReadClass::Repair, Box::new(|_, _| (Box::new(|_| {}), 0))));
        }
    }
}

/// Jobs that a low-priority thread has received but not run yet, with catch-up and repair kept apart.
#[derive(Default)]
struct Waiting {
    catch_up: VecDeque<BackgroundJob>,
    repair: VecDeque<BackgroundJob>,
    served: u64,
}

impl Waiting {
    fn push(&mut self, (class, job): (ReadClass, BackgroundJob)) {
        let queue = if class == ReadClass::Repair { &mut self.repair } else { &mut self.catch_up };
        queue.push_back(job);
    }

    fn len(&self) -> usize {
        self.catch_up.len() + self.repair.len()
    }

    fn pop(&mut self) -> Option<BackgroundJob> {
        self.served += 1;
        let (first, second) = if self.served.is_multiple_of(REPAIR_SHARE) {
            (&mut self.repair, &mut self.catch_up)
        } else {
            (&mut self.catch_up, &mut self.repair)
        };
        first.pop_front().or_else(|| second.pop_front())
    }
}

/// Starts a shard's low-priority threads, and the thread of normal priority that delivers their results.
pub(super) fn start(core: &Arc<Core>, ends: Receivers, tasks: &TaskGroup) {
    let (sender, mut told) = channel::<Completion>(QUEUE_CAPACITY);
    for (n, queue) in ends.into_iter().enumerate() {
        let core = core.clone();
        let sender = sender.clone();
        tasks.thread(format!("far-{}-{n}", core.number), OnFailure::StopProcess, move || {
            lower_thread_priority();
            run(&core, queue, &sender);
        });
    }
    let core = core.clone();
    tasks.thread(format!("tell-{}", core.number), OnFailure::StopProcess, move || {
        while let Some(told) = block_on(told.recv()) {
            told(&core);
        }
    });
}

/// Body of one low-priority thread.
fn run(core: &Core, mut queue: Receiver<(ReadClass, BackgroundJob)>, sender: &Sender<Completion>) {
    serve(core, &mut queue, sender);
    // Drop the jobs that are still queued or arriving, so that their senders stop waiting.
    queue.close();
    while block_on(queue.recv()).is_some() {}
}

fn serve(core: &Core, queue: &mut Receiver<(ReadClass, BackgroundJob)>, sender: &Sender<Completion>) {
    let mut waiting = Waiting::default();
    let mut pacer = ReadThrottle::default();
    // The threads get jobs in turn, so each has an equal share of the cache and of the rate.
    let threads = core.low_priority.queues.len();
    let cache = core.store.blocks.sibling(core.store.config.block_cache / 4 / threads);
    while !core.low_priority.stop.load(Ordering::Relaxed) {
        if waiting.len() == 0 {
            match block_on(queue.recv()) {
                Some(job) => waiting.push(job),
                None => return,
            }
        }
        if let Some(wait) = throttle_delay(&mut pacer, &*core.store.clock, &core.latency) {
            std::thread::park_timeout(wait);
            continue;
        }
        while waiting.len() < QUEUE_CAPACITY
            && let Some(Some(job)) = queue.recv().now_or_never()
        {
            waiting.push(job);
        }
        let Some(job) = waiting.pop() else { continue };
        let (told, bytes) = job(core, &cache);
        pacer.spend(bytes * threads as u64);
        // This send blocks while the result queue is full, which delays only low-priority work.
        let _stopping = block_on(sender.send(told));
    }
}

/// Includes an estimate for the skipped entries between these.
fn bytes_read(entries: &[Entry]) -> u64 {
    let Some((first, last)) = entries.first().zip(entries.last()) else { return 0 };
    let bytes: u64 = entries.iter().map(|entry| entry.size() as u64).sum();
    bytes.saturating_mul(last.id.0.saturating_sub(first.id.0) + 1) / entries.len() as u64
}

fn throttle_delay(pacer: &mut ReadThrottle, clock: &dyn Clock, latency: &Latency) -> Option<Duration> {
    pacer.wait(clock.mono(), latency).map(|wait| wait.min(SLEEP))
}

impl Core {
    /// Reads on a low-priority thread. Returns `Some(None)` if a normal reader must handle the read, and
    /// `None` if the queue is full or the store is stopping.
    pub(super) async fn read_low_priority(
        &self,
        segments: Arc<SegmentSet>,
        read: Read,
    ) -> Option<Option<Vec<Entry>>> {
        let (sender, told) = oneshot::channel();
        let job: BackgroundJob = Box::new(move |_, cache| {
            let found = segments.read_lock_free(&read, cache);
            let bytes = bytes_read(found.as_deref().unwrap_or_default());
            // The segment set may hold the last reference to a file, so drop it on the completion thread.
            let told: Completion = Box::new(move |_| {
                drop(segments);
                // The send fails if the requester has stopped waiting for the read, which is harmless.
                let _gone = sender.send(found);
            });
            (told, bytes)
        });
        self.low_priority.send(read.class, job).ok()?;
        told.await.ok()
    }

    /// Verifies the checksums of repair copies on a low-priority thread, then queues them for the journal.
    pub(super) fn store_low_priority(&self, add: Add, done: AddDone) {
        let job: BackgroundJob = Box::new(move |core, _| {
            let checked = core.store.check(&add);
            let bytes = add.entries.iter().map(|entry| entry.size() as u64).sum();
            let told: Completion = Box::new(move |core| {
                core.push(Op::Add {
                    add,
                    copies: true,
                    checked,
                    stored: None,
                    done: AddCallback::unmeasured(done),
                })
            });
            (told, bytes)
        });
        // If the job cannot be queued, its callback `done` is dropped, so the caller sees a closed channel.
        let _refused = self.low_priority.send(ReadClass::Repair, job);
    }
}
