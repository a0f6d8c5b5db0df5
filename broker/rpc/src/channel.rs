//! Follows the owner of a key: keeps a stream open while one is needed, and repeats unanswered requests on the next.

use crate::requests::{Client, Notice, Requests};
use crate::router::{Key, RouteError, Router as _, attach};
use crate::stream::{Opening as _, Sender};
use crate::transport::CallError;
use futures::FutureExt as _;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a finished channel waits for the owner to close the stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a stream that lasted this long, the pauses start again from the shortest.
const HEALTHY_AFTER: Duration = Duration::from_secs(2);
/// Waiting requests are logged after this many failures in a row, which take about 30 s.
const FAILURES_PER_WARNING: u32 = 100;

struct State<C: Client> {
    client: C,
    requests: Requests<C>,
    /// The number of the current stream. Notices of earlier ones are ignored.
    generation: u64,
    /// Notices that arrived before the stream's sender did.
    early: Vec<Option<Notice<C>>>,
    has_task: bool,
    is_dropped: bool,
}

impl<C: Client> State<C> {
    fn is_finished(&self) -> bool {
        self.requests.ended.is_some() || (self.is_dropped && self.requests.pending.is_empty())
    }

    fn must_close(&self) -> bool {
        self.requests.closed.is_some() || self.is_finished()
    }

    /// If a stream is needed, how long it can wait.
    fn demand(&self) -> Option<Duration> {
        let wait =
            if self.requests.pending.is_empty() { self.client.standing() } else { Some(Duration::ZERO) };
        wait.filter(|_| !self.is_finished())
    }

    fn lost(&self) -> C::Error {
        self.client.error(RouteError::Unreachable(CallError::NoAnswer("it did not answer".to_owned())))
    }

    fn receive(&mut self, notice: Option<Notice<C>>) {
        let result = match notice {
            _ if self.requests.sender.is_none() => return self.early.push(notice),
            _ if self.must_close() => return,
            Some(notice) => self.client.receive(&mut self.requests, notice),
            None => Err(self.lost()),
        };
        result.unwrap_or_else(|reason| self.requests.close(reason));
    }

    /// Fails the requests that will not be repeated, and returns the pause before the next stream.
    fn disconnected(&mut self, key: &Key, started: Instant) -> Duration {
        let error = self.requests.closed.take().unwrap_or_else(|| self.lost());
        let now = Instant::now();
        self.generation += 1;
        self.early = Vec::new();
        let Self { client, requests, .. } = self;
        requests.is_flowing = false;
        requests.sender.take().inspect(Sender::close);
        let is_retried = client.disconnected(requests, &error);
        for (id, (request, fails_at)) in std::mem::take(&mut requests.pending) {
            match fails_at.or(C::RETRY_TIMEOUT.map(|limit| now + limit)) {
                at if is_retried && at.is_none_or(|at| now < at) => {
                    drop(requests.pending.insert(id, (request, at)))
                }
                _ => client.fail(request, error.clone()),
            }
        }
        requests.failures =
            if is_retried && now < started + HEALTHY_AFTER { requests.failures + 1 } else { 1 };
        if requests.failures.is_multiple_of(FAILURES_PER_WARNING) && !requests.pending.is_empty() {
            tracing::warn!(kind = ?C::Open::KIND, ?key, ?error, "requests are waiting for their owner");
        }
        if is_retried { C::BACKOFF.bound(requests.failures - 1) } else { crate::retry::BACKOFF.first }
    }
}

struct Shared<C: Client> {
    router: C::Router,
    key: Key,
    stop: CancellationToken,
    state: Mutex<State<C>>,
    /// Wakes the task. Messages do not pass it.
    changed: Notify,
}

/// Ordered requests to the owner of a key, wherever it moves. It has a task only while it has or needs a stream.
/// After it is dropped, its unanswered requests are still completed; then its client is dropped.
pub struct Channel<C: Client>(Arc<Shared<C>>);

impl<C: Client> Channel<C> {
    /// A channel that ends when the broker stops.
    pub fn new(router: C::Router, key: Key, client: C) -> Self {
        Self::until(router.rpc().tasks.token(), router, key, client)
    }

    /// A channel that ends with `stop`, which must descend from the token of the broker's tasks.
    pub fn until(stop: CancellationToken, router: C::Router, key: Key, client: C) -> Self {
        let state = State {
            client,
            requests: Requests::new(),
            generation: Default::default(),
            early: Default::default(),
            has_task: Default::default(),
            is_dropped: Default::default(),
        };
        let channel =
            Self(Arc::new(Shared { router, key, stop, state: state.into(), changed: Notify::new() }));
        channel.with(|_, _| ());
        channel
    }

    /// See [`Requests::push`].
    pub fn push(&self, request: C::Request) -> u64 {
        self.with(|client, requests| requests.push(client, request))
    }

    /// Runs `change` under the channel's lock. Then opens or closes the stream as needed.
    pub fn with<T>(&self, change: impl FnOnce(&mut C, &mut Requests<C>) -> T) -> T {
        let mut state = self.0.state.lock();
        let State { client, requests, .. } = &mut *state;
        let result = change(client, requests);
        if !state.has_task && state.demand().is_some() {
            state.has_task = true;
            drop(state);
            self.0.router.rpc().tasks.spawn("channel", OnFailure::Log, self.0.clone().run());
        } else if !state.requests.is_flowing {
            self.0.changed.notify_one();
        }
        result
    }
}

impl<C: Client> Drop for Channel<C> {
    fn drop(&mut self) {
        self.0.state.lock().is_dropped = true;
        self.0.changed.notify_one();
    }
}

impl<C: Client> Shared<C> {
    async fn run(self: Arc<Self>) {
        if self.stop.child_token().run_until_cancelled(self.follow()).await.is_none() {
            let state = &mut *self.state.lock();
            state.requests.end(&state.client, state.lost());
            state.disconnected(&self.key, Instant::now());
        }
    }

    async fn follow(self: &Arc<Self>) {
        loop {
            let started = Instant::now();
            let notices = self.notices();
            let closed_by_owner = notices.flow().closed.clone();
            if self.connect(notices).boxed().await {
                self.wait_until_closed().await;
            }
            let pause = self.state.lock().disconnected(&self.key, started);
            if self.state.lock().is_finished() {
                return timeout(CLOSE_TIMEOUT, closed_by_owner.cancelled()).await.unwrap_or_default();
            }
            sleep(pause).await;
            if self.wait_for_demand().await.is_none() {
                return;
            }
        }
    }

    fn notices(self: &Arc<Self>) -> Sender<Notice<C>> {
        let this = Arc::downgrade(self);
        let generation = self.state.lock().generation;
        Sender::new(move |notice| {
            let Some(this) = this.upgrade() else { return };
            let mut state = this.state.lock();
            if state.generation == generation {
                state.receive(notice);
            }
            if state.must_close() {
                this.changed.notify_one();
            }
        })
    }

    async fn connect(&self, notices: Sender<Notice<C>>) -> bool {
        let open = self.state.lock().client.opening();
        let attached = timeout(CONNECT_TIMEOUT, attach(&self.router, &self.key, open, notices)).await;
        let state = &mut *self.state.lock();
        match attached {
            Ok(Ok(sender)) => {
                state.requests.sender = Some(sender);
                state.client.connected(&mut state.requests);
                std::mem::take(&mut state.early).into_iter().for_each(|notice| state.receive(notice));
            }
            Ok(Err(error)) => state.requests.close(state.client.error(error)),
            Err(_) => {}
        }
        state.requests.sender.is_some()
    }

    async fn wait_until_closed(&self) {
        // The last id is compared at intervals, because a timer for each request would be expensive.
        const CHECKS: u32 = 4;
        let interval = self.state.lock().client.idle_timeout().map_or(Duration::MAX, |limit| limit / CHECKS);
        let mut last_id = 0;
        let mut idle_checks = 0;
        while !self.state.lock().must_close() {
            if timeout(interval, self.changed.notified()).await.is_err() {
                let requests = &mut self.state.lock().requests;
                let is_idle = requests.pending.is_empty() && requests.last_id == last_id;
                last_id = requests.last_id;
                idle_checks = if is_idle { idle_checks + 1 } else { 0 };
                if idle_checks == CHECKS {
                    requests.is_flowing = false;
                    return;
                }
            }
        }
    }

    /// After `None`, the task must end.
    async fn wait_for_demand(&self) -> Option<()> {
        let since = Instant::now();
        loop {
            let wait = {
                let mut state = self.state.lock();
                state.has_task = state.demand().is_some();
                state.demand()?.saturating_sub(since.elapsed())
            };
            if wait.is_zero() || timeout(wait, self.changed.notified()).await.is_err() {
                return Some(());
            }
        }
    }
}
