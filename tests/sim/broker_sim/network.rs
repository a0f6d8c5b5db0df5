//! Latency, one-way partitions, and faults at the n-th request.
//!
//! As with TCP, a partition holds messages back. A request can therefore take effect after its sender has timed out
//! or crashed.

use crate::plan::StepFault;
use crate::process::{Node, Process};
use crate::sim::{Seen, below, count, ms, note, one_in, plan, spawn};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

/// A sender and a receiver.
pub(crate) type Direction = (Node, Node);

/// The kinds of request at which a [`StepFault`] can happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// A metadata transaction, or a control request other than the periodic ones.
    Control,
    /// An add to one of the bookies, or another call between brokers.
    Data,
}

/// The number of partitions that cut each direction.
static CUTS: Mutex<BTreeMap<Direction, u32>> = Mutex::new(BTreeMap::new());
static SLOW: Mutex<Option<Node>> = Mutex::new(None);
static RESTORED: Notify = Notify::const_new();
/// The next fault, with the number of steps before it.
static ARMED: Mutex<Option<(StepFault, Step, u64)>> = Mutex::new(None);

pub(crate) async fn cut(directions: Vec<Direction>, until: impl Future) {
    note!("cut {directions:?}");
    directions.iter().for_each(|it| *CUTS.lock().entry(*it).or_default() += 1);
    until.await;
    note!("restore {directions:?}");
    directions.iter().for_each(|it| *CUTS.lock().entry(*it).or_default() -= 1);
    RESTORED.notify_waiters();
}

pub(crate) async fn slow_down(node: Node, until: impl Future) {
    note!("{node:?} is slow");
    SLOW.lock().replace(node);
    until.await;
    SLOW.lock().take_if(|it| *it == node);
}

pub(crate) fn arm(fault: StepFault, kind: Step, after_steps: u64) {
    *ARMED.lock() = Some((fault, kind, after_steps));
}

pub(crate) fn disarm() {
    ARMED.lock().take();
}

fn fault_at(step: Step) -> Option<StepFault> {
    let is_due = |(_, kind, left): &mut (_, Step, u64)| {
        *kind == step && std::mem::replace(left, left.saturating_sub(1)) == 0
    };
    let (fault, ..) = ARMED.lock().take_if(is_due)?;
    note!("{fault:?} at a {step:?} step");
    count(Seen::StepHit);
    Some(fault)
}

/// The arrival time of a message that is sent now. A few take much longer than the others.
fn arrival((from, to): Direction) -> Instant {
    if SLOW.lock().is_some_and(|it| it == from || it == to) && one_in(5) {
        return Instant::now() + ms(below(3000));
    }
    Instant::now() + ms(1 + below(plan().latency_max_ms * if one_in(50) { 10 } else { 1 }))
}

async fn arrive(direction: Direction, at: Instant) {
    sleep_until(at).await;
    while CUTS.lock().get(&direction).is_some_and(|cuts| *cuts > 0) {
        RESTORED.notified().await;
    }
}

/// Waits while a message travels.
pub(crate) async fn transit(direction: Direction) {
    arrive(direction, arrival(direction)).await;
}

/// Keeps requests in order. It holds a channel that closes when the latest request has arrived.
#[derive(Default)]
pub(crate) struct Lane(Mutex<Option<oneshot::Receiver<()>>>);

pub(crate) struct Request<'a> {
    pub(crate) from: &'a Process,
    pub(crate) to: Node,
    pub(crate) timeout: Duration,
    pub(crate) step: Option<Step>,
    pub(crate) lane: Option<&'a Lane>,
}

impl Request<'_> {
    /// Sends the request now, and polls `serve` on arrival. The result is `None` if no response comes in time.
    pub(crate) fn send<T: Send + 'static>(
        self,
        serve: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, Option<T>> {
        let (result, mut response) = oneshot::channel();
        let is_answered = self.exchange(serve.map(|it| drop(result.send(it))).boxed());
        is_answered.map(move |it| response.try_recv().ok().filter(|_| it)).boxed()
    }

    fn exchange(self, serve: BoxFuture<'static, ()>) -> BoxFuture<'static, bool> {
        let from = self.from.node;
        let to = self.to;
        let at = arrival((self.from.node, self.to));
        let deadline = Instant::now() + self.timeout;
        let fault = self.step.filter(|_| !self.from.is_dead()).and_then(fault_at);
        let (answer, answered) = oneshot::channel();
        if !self.from.is_dead() && !matches!(fault, Some(StepFault::CrashBefore | StepFault::RequestLost)) {
            let (arrived, next) = oneshot::channel();
            let previous = self.lane.and_then(|lane| lane.0.lock().replace(next));
            spawn(async move {
                futures::future::OptionFuture::from(previous).await;
                arrive((from, to), at).await;
                drop(arrived);
                if Instant::now() < deadline || one_in(2) {
                    serve.await;
                    transit((to, from)).await;
                    let _caller_may_have_left = answer.send(fault.is_none());
                }
            });
        }
        if matches!(fault, Some(StepFault::CrashBefore | StepFault::CrashAfter)) {
            self.from.kill();
        }
        timeout_at(deadline, answered).map(|it| matches!(it, Ok(Ok(true)))).boxed()
    }
}
