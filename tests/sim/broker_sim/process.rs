//! The tasks of one broker process. A freeze stops polling them while time passes, and a crash drops them.

use crate::sim::{check, note, now, one_in, sim};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::tasks::Scheduler;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A task that is polled this often at one instant never waits, so simulated time cannot advance.
const POLLS_MAX: u64 = 1000;

/// A host of the simulated network.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Node {
    Broker(usize),
    Bookie(usize),
    Metadata,
}

thread_local! {
    /// The host whose code ran last, for the log.
    pub(crate) static CURRENT: Cell<Node> = const { Cell::new(Node::Metadata) };
}

#[derive(Debug, Default)]
struct State {
    is_dead: bool,
    freezes: u32,
    last_task: u64,
    wakers: BTreeMap<u64, Waker>,
}

#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) id: u64,
    state: Mutex<State>,
}

impl Process {
    pub(crate) fn new(node: Node, id: u64) -> Arc<Self> {
        Arc::new(Self { node, id, state: Mutex::default() })
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.state.lock().is_dead
    }

    pub(crate) fn kill(&self) {
        self.change("ends", |state| state.is_dead = true);
    }

    pub(crate) async fn freeze(&self, until: impl Future) {
        self.change("freezes", |state| state.freezes += 1);
        until.await;
        self.change("continues", |state| state.freezes -= 1);
    }

    fn change(&self, verb: &str, change: fn(&mut State)) {
        note!("{:?} {verb}", self.node);
        change(&mut self.state.lock());
        let wakers = std::mem::take(&mut self.state.lock().wakers);
        wakers.into_values().for_each(Waker::wake);
    }

    /// Runs a future as a part of this process. The result is `None` if the process ends first.
    pub(crate) fn run<F: Future + Unpin>(self: &Arc<Self>, name: &str, future: F) -> Task<F> {
        let mut state = self.state.lock();
        state.last_task += 1;
        Task {
            process: self.clone(),
            id: state.last_task,
            name: name.to_owned(),
            future,
            polls: Default::default(),
        }
    }

    /// Whether a task may be polled now; `false` if it must be dropped.
    fn admit(&self, task: u64, waker: &Waker) -> Poll<bool> {
        let mut state = self.state.lock();
        if state.is_dead {
            return Poll::Ready(false);
        }
        state.wakers.insert(task, waker.clone());
        if state.freezes > 0 {
            return Poll::Pending;
        }
        // Tasks that are ready at the same time run in a random order.
        if one_in(8) {
            waker.wake_by_ref();
            return Poll::Pending;
        }
        sim().trace.lock().mix(self.id ^ task);
        CURRENT.set(self.node);
        Poll::Ready(true)
    }
}

impl Scheduler for Process {
    fn wrap(self: Arc<Self>, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.run(name, task).map(drop).boxed()
    }
}

pub(crate) struct Task<F> {
    process: Arc<Process>,
    id: u64,
    name: String,
    future: F,
    /// The time of the last poll, and the number of polls at that time.
    polls: (Duration, u64),
}

impl<F: Future + Unpin> Future for Task<F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let now = now();
        self.polls = (now, if self.polls.0 == now { self.polls.1 + 1 } else { 0 });
        check!(
            self.polls.1 < POLLS_MAX,
            "progress: task '{}' of {:?} is in a busy loop",
            self.name,
            self.process.node
        );
        match std::task::ready!(self.process.admit(self.id, cx.waker())) {
            true => self.future.poll_unpin(cx).map(Some),
            false => Poll::Ready(None),
        }
    }
}

impl<F> Drop for Task<F> {
    fn drop(&mut self) {
        let _waker = self.process.state.lock().wakers.remove(&self.id);
    }
}
