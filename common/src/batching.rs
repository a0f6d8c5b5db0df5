//! Combines concurrent calls to one server into single requests.
//!
//! A request costs both sides far more than one more call in it. A few calls are sent directly, so that a quiet
//! process pays nothing. The others queue, and workers send whatever has queued as one request. That also bounds
//! the requests in flight, which keeps a burst from delaying other work, such as the renewal of a lease.
//!
//! During a burst, nothing is sent directly and only full batches overlap. Otherwise a server that is short of CPU
//! would spend most of it on requests with one or two calls.

use crate::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

/// The most calls that are in flight alone, and the most batches in flight.
const DIRECT_MAX: usize = 2;
const WORKERS_MAX: usize = 2;
/// A batch of this many calls marks a burst.
const BURST_FROM: usize = 8;
/// While calls keep arriving in a burst, a worker waits this long for more, up to [`WAITS_MAX`] times.
const WAIT: Duration = Duration::from_millis(2);
const WAITS_MAX: usize = 6;

/// A call's result; `None` if the batch did not apply it and it must be sent alone.
pub type Answer<B> = Option<Result<<B as Batch>::Output, <B as Batch>::Error>>;

/// A kind of call that can be batched.
pub trait Batch: Send + Sync + Sized + 'static {
    /// The arguments of a call.
    type Call: Send + Sync;
    /// The result of a call that succeeds.
    type Output: Send;
    /// The result of a call that fails.
    type Error: Send;
    /// The name of the workers' tasks.
    const NAME: &'static str;
    /// The most calls in a batch.
    const CALLS_MAX: usize;
    /// Whether a burst may delay calls by some milliseconds, to make its batches larger.
    const MAY_WAIT: bool = false;

    /// The error of a call that queued for too long, and was not sent.
    fn overloaded() -> Self::Error;

    /// The error of a call that the shutdown interrupted. It may have taken effect.
    fn stopped() -> Self::Error;

    /// Returns a filter that is given queued calls in order, and accepts those that may share a request.
    fn selector() -> impl FnMut(&Self::Call) -> bool;

    /// Sends the calls as one request, and returns an answer for each.
    fn send(&self, calls: &[Self::Call]) -> impl Future<Output = Vec<Answer<Self>>> + Send;
}

struct Queued<B: Batch> {
    call: B::Call,
    since: Instant,
    reply: oneshot::Sender<(Answer<B>, B::Call)>,
}

struct Queue<B: Batch> {
    calls: VecDeque<Queued<B>>,
    workers: usize,
    is_burst: bool,
}

impl<B: Batch> Queue<B> {
    fn workers_wanted(&self) -> usize {
        if self.is_burst && self.calls.len() < B::CALLS_MAX { 1 } else { WORKERS_MAX }
    }
}

/// The queue of calls of one kind to one server.
pub struct Batcher<B: Batch> {
    batch: B,
    tasks: TaskGroup,
    /// The runtime on which the workers run.
    runtime: tokio::runtime::Handle,
    queue_timeout: Duration,
    direct: Semaphore,
    queue: Mutex<Queue<B>>,
}

impl<B: Batch> Batcher<B> {
    /// A call that has queued for `queue_timeout` fails without being sent.
    pub fn new(
        batch: B,
        tasks: TaskGroup,
        runtime: tokio::runtime::Handle,
        queue_timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            batch,
            tasks,
            runtime,
            queue_timeout,
            direct: Semaphore::new(DIRECT_MAX),
            queue: Mutex::new(Queue { calls: VecDeque::new(), workers: 0, is_burst: false }),
        })
    }

    /// Makes a call in a batch, or with `alone`.
    pub async fn call<F: Future<Output = Result<B::Output, B::Error>>>(
        self: &Arc<Self>,
        call: B::Call,
        alone: impl FnOnce(B::Call) -> F,
    ) -> Result<B::Output, B::Error> {
        let is_burst = self.queue.lock().is_burst;
        if !is_burst && let Ok(_permit) = self.direct.try_acquire() {
            return alone(call).await;
        }
        let (reply, answer) = oneshot::channel();
        self.enqueue(Queued { call, since: Instant::now(), reply });
        // The workers end with their runtime, possibly in the middle of a request.
        match self.tasks.token().run_until_cancelled(answer).await {
            Some(Ok((Some(result), _))) => result,
            Some(Ok((None, call))) => alone(call).await,
            _ => Err(B::stopped()),
        }
    }

    fn enqueue(self: &Arc<Self>, queued: Queued<B>) {
        let mut queue = self.queue.lock();
        queue.calls.push_back(queued);
        if queue.workers < queue.workers_wanted() {
            queue.workers += 1;
            drop(queue);
            let _here = self.runtime.enter();
            self.tasks.spawn(B::NAME, OnFailure::StopProcess, self.clone().work());
        }
    }

    async fn work(self: Arc<Self>) {
        while let Some(batch) = self.next_batch() {
            let (calls, replies): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|one| (one.call, one.reply)).unzip();
            let answers = self.batch.send(&calls).await;
            let count = calls.len();
            let has_queued = !self.queue.lock().calls.is_empty();
            for ((answer, call), reply) in answers.into_iter().zip(calls).zip(replies) {
                let _caller_gone = reply.send((answer, call));
            }
            if has_queued && B::MAY_WAIT {
                self.wait_for_more(count).await;
            }
        }
    }

    /// Waits while calls that do not depend on the last batch's answers keep arriving.
    async fn wait_for_more(&self, last_batch: usize) {
        let mut before = 0;
        for _ in 0..WAITS_MAX {
            let queued = {
                let mut queue = self.queue.lock();
                queue.is_burst |= last_batch + queue.calls.len() >= BURST_FROM;
                if queue.is_burst { queue.calls.len() } else { 0 }
            };
            if queued <= std::mem::replace(&mut before, queued) || queued >= B::CALLS_MAX {
                return;
            }
            tokio::time::sleep(WAIT).await;
        }
    }

    /// Takes the next calls from the queue. If it is empty, the worker must end.
    fn next_batch(&self) -> Option<Vec<Queued<B>>> {
        let mut queue = self.queue.lock();
        let mut accepts = B::selector();
        if queue.workers > queue.workers_wanted() {
            queue.workers -= 1;
            return None;
        }
        let mut batch = Vec::new();
        let mut skipped = Vec::new();
        while batch.len() + skipped.len() < B::CALLS_MAX
            && let Some(one) = queue.calls.pop_front()
        {
            if one.since.elapsed() > self.queue_timeout {
                let _caller_gone = one.reply.send((Some(Err(B::overloaded())), one.call));
            } else if !one.reply.is_closed() {
                if accepts(&one.call) { batch.push(one) } else { skipped.push(one) }
            }
        }
        skipped.into_iter().rev().for_each(|one| queue.calls.push_front(one));
        queue.is_burst = batch.len() >= BURST_FROM;
        if batch.is_empty() {
            queue.workers -= 1;
        }
        Some(batch).filter(|batch| !batch.is_empty())
    }
}
