//! A bidirectional gRPC stream to one bookie that reconnects after a failure. Each connection for adds has one,
//! and so does each read class.
//!
//! Each stream has its own task. It starts `Idle`, with no timers and no connection attempts. A queued
//! request moves it to `Opening` and then `Up`. When opening fails or the stream breaks, all waiting requests
//! fail and the stream enters `Backoff`, then `Idle`. During `Backoff`, new requests fail immediately, so
//! that a writer picks another bookie instead of waiting.
//!
//! There is no batching delay. When the transport can send a message, it takes whatever is queued.

use super::flow_control::Violation;
use super::{Endpoint, Shared};
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use geminga_proto::bookie::{Hello, Welcome};
use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// The request queue and message types of one kind of gRPC stream to a bookie: adds or reads. Methods that
/// take `self` run under the stream's lock and must be short.
pub(super) trait StreamProtocol: Send + Sized + 'static {
    /// The request message.
    type Request: Send + 'static;
    /// The response message.
    type Response: Send + 'static;
    /// Requests taken from the queue and not yet encoded.
    type Batch;
    /// A request's result, together with the callback or channel that delivers it to the caller.
    type Completion: Send;
    /// The name of this kind of stream, used in its task's name and in logs.
    const NAME: &'static str;

    fn open(
        channel: Channel,
        outgoing: Outgoing<Self>,
    ) -> impl Future<Output = Result<Streaming<Self::Response>, Status>> + Send;
    fn hello(&self, hello: Hello) -> Self::Request;
    fn welcome(first: Self::Response) -> Option<Welcome>;
    fn opened(&mut self, welcome: &Welcome);
    fn next_batch(&mut self, now: Instant) -> Option<Self::Batch>;
    fn encode(batch: Self::Batch) -> Self::Request;
    fn receive(
        &mut self,
        response: Self::Response,
        now: Instant,
        completions: &mut Vec<Self::Completion>,
    ) -> Result<(), Violation>;
    fn broken(&mut self, why: &'static str, completions: &mut Vec<Self::Completion>);
    fn expire(&mut self, now: Instant, completions: &mut Vec<Self::Completion>);
    fn due(&self) -> Option<Instant>;
    fn has_queued(&self) -> bool;
    fn complete(completion: Self::Completion);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    Idle,
    Opening,
    Up,
    Backoff,
    /// The stream's task has stopped permanently. New requests are rejected on the caller's thread.
    Stopped,
}

struct Inner<T: StreamProtocol> {
    protocol: T,
    link: Link,
    /// Incremented when a gRPC stream opens or ends, so that the request sender (`Outgoing`) of an older
    /// stream notices that it must stop.
    generation: u64,
    /// Wakes the request sender (`Outgoing`) when it is waiting for requests to be queued.
    waker: Option<Waker>,
    /// When the timer for request timeouts fires; never later than the earliest request deadline. It stays
    /// set when the queue drains, so that a sequence of single adds does not reset the timer for each add.
    armed: Option<Instant>,
    /// Rejected requests, which the stream's task completes. The calling thread must not, because it may hold
    /// locks that the callback takes.
    refused: Vec<T::Completion>,
}

/// A reconnecting gRPC stream to one bookie, shared by its callers, its background task and `Outgoing`, which
/// sends the requests.
pub(super) struct BookieStream<T: StreamProtocol> {
    inner: Mutex<Inner<T>>,
    /// Wakes the background task to open the stream, set the timeout timer or report rejections to callers.
    notify: Notify,
}

impl<T: StreamProtocol> BookieStream<T> {
    /// Creates the stream and spawns its task.
    pub(super) fn start(shared: &Arc<Shared>, endpoint: Arc<Endpoint>, protocol: T) -> Arc<Self> {
        let inner = Inner {
            protocol,
            link: Link::Idle,
            generation: 0,
            waker: None,
            armed: None,
            refused: Vec::new(),
        };
        let stream = Arc::new(Self { inner: Mutex::new(inner), notify: Notify::new() });
        let task = stream.clone();
        let shared_ = shared.clone();
        let _entered = shared.runtime.enter();
        shared.tasks.spawn(format!("bookie-{}", T::NAME), OnFailure::StopProcess, async move {
            task.run(&shared_, &endpoint).await;
        });
        stream
    }

    /// Runs `offer` under the lock to queue a request. Its second argument is whether the bookie is
    /// considered reachable. The stream's task completes the request if `offer` rejects it.
    pub(super) fn offer(&self, offer: impl FnOnce(&mut T, bool) -> Option<T::Completion>) {
        let mut inner = self.inner.lock();
        let reachable = !matches!(inner.link, Link::Backoff | Link::Stopped);
        let mut refused = offer(&mut inner.protocol, reachable);
        if inner.link == Link::Stopped {
            drop(inner);
            return refused.into_iter().for_each(T::complete);
        }
        let for_task = refused.is_some() || inner.armed.is_none() || inner.link != Link::Up;
        inner.refused.extend(refused.take());
        let waker = inner.waker.take();
        drop(inner);
        if for_task {
            self.notify.notify_one();
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Lets the next request open the stream, because the bookie is known to answer.
    pub(super) fn end_backoff(&self) {
        let mut inner = self.inner.lock();
        if inner.link == Link::Backoff {
            inner.link = Link::Idle;
            self.notify.notify_one();
        }
    }

    fn update(&self, act: impl FnOnce(&mut Inner<T>, &mut Vec<T::Completion>)) {
        let mut completions = Vec::new();
        {
            let mut inner = self.inner.lock();
            completions.append(&mut inner.refused);
            act(&mut inner, &mut completions);
        }
        completions.into_iter().for_each(T::complete);
    }

    async fn run(self: Arc<Self>, shared: &Shared, endpoint: &Endpoint) {
        // Every poll locks the token, so use one that no other task polls.
        let stop = shared.tasks.token().child_token();
        let served = async {
            let mut failures = 0;
            let mut rng = shared.config.seed.map_or_else(Rng::from_system, Rng::seeded);
            loop {
                self.wait_for_request().await;
                let why = match self.open(shared, endpoint).await {
                    Ok((mut answers, credit)) => {
                        failures = 0;
                        self.up(&credit);
                        self.serve(&mut answers).await
                    }
                    Err(why) => {
                        if failures == 0 {
                            tracing::warn!(
                                bookie = %endpoint.id, lane = T::NAME, %why,
                                "bookie cannot be reached"
                            );
                        }
                        why
                    }
                };
                tracing::info!(bookie = %endpoint.id, lane = T::NAME, %why, "stream to bookie ended");
                self.disconnect("bookie cannot be reached", Link::Backoff);
                self.back_off(shared.config.backoff.delay(failures, &mut rng)).await;
                failures += 1;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = served => {}
        }
        self.disconnect("shutting down", Link::Stopped);
    }

    fn arm(&self) -> Option<Instant> {
        let mut inner = self.inner.lock();
        inner.armed = inner.armed.or(inner.protocol.due());
        inner.armed
    }

    fn expire(&self) {
        self.update(|inner, completions| {
            inner.armed = None;
            inner.protocol.expire(Instant::now(), completions);
        });
    }

    /// Waits until a request is queued, then sets the stream's state to `Opening`.
    async fn wait_for_request(&self) {
        loop {
            let mut has_queued = false;
            self.update(|inner, _| {
                has_queued = inner.protocol.has_queued();
                inner.link = if has_queued { Link::Opening } else { Link::Idle };
            });
            if has_queued {
                return;
            }
            self.notify.notified().await;
        }
    }

    async fn open(
        self: &Arc<Self>,
        shared: &Shared,
        endpoint: &Endpoint,
    ) -> Result<(Streaming<T::Response>, Welcome), String> {
        let opening = async {
            let channel = endpoint.channel(shared)?;
            let outgoing = self.outgoing(shared.hello(&endpoint.id));
            let mut answers = T::open(channel, outgoing).await.map_err(|status| describe(&status))?;
            let first = answers.message().await.map_err(|status| describe(&status))?;
            let welcome = first.and_then(T::welcome).ok_or("the first response was not a welcome message")?;
            shared.check(&endpoint.id, &welcome)?;
            Ok((answers, welcome))
        };
        let limited = tokio::time::timeout(shared.config.connect_timeout, opening);
        tokio::pin!(limited);
        loop {
            let due = self.arm();
            tokio::select! {
                opened = &mut limited => return opened.unwrap_or_else(|_| Err("timed out".to_owned())),
                () = at(due) => self.expire(),
                () = self.notify.notified() => self.update(|_, _| ()),
            }
        }
    }

    fn outgoing(self: &Arc<Self>, hello: Hello) -> Outgoing<T> {
        let mut inner = self.inner.lock();
        inner.generation += 1;
        let hello = Some(inner.protocol.hello(hello));
        Outgoing { stream: self.clone(), generation: inner.generation, hello }
    }

    fn up(&self, welcome: &Welcome) {
        let mut inner = self.inner.lock();
        inner.link = Link::Up;
        inner.protocol.opened(welcome);
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Processes responses until the stream ends, and returns the reason.
    async fn serve(&self, answers: &mut Streaming<T::Response>) -> String {
        loop {
            let due = self.arm();
            tokio::select! {
                biased;
                answer = answers.message() => match answer {
                    Ok(Some(answer)) => {
                        if let Err(violation) = self.take(answer) {
                            tracing::error!(why = violation.0, lane = T::NAME, "bookie protocol violation");
                            return violation.0.to_owned();
                        }
                    }
                    Ok(None) => return "closed by the bookie".to_owned(),
                    Err(status) => return describe(&status),
                },
                () = self.notify.notified() => self.update(|_, _| ()),
                () = at(due) => self.expire(),
            }
        }
    }

    fn take(&self, answer: T::Response) -> Result<(), Violation> {
        let mut outcome = Ok(());
        let mut waker = None;
        self.update(|inner, completions| {
            outcome = inner.protocol.receive(answer, Instant::now(), completions);
            // The response may have freed flow-control credit, so wake the sender of queued requests.
            waker = inner.waker.take_if(|_| inner.protocol.has_queued());
        });
        if let Some(waker) = waker {
            waker.wake();
        }
        outcome
    }

    /// Fails all waiting requests, stops the request sender and sets the stream's state to `next`.
    fn disconnect(&self, why: &'static str, next: Link) {
        let mut waker = None;
        self.update(|inner, completions| {
            inner.link = next;
            inner.generation += 1;
            inner.protocol.broken(why, completions);
            waker = inner.waker.take();
        });
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn back_off(&self, pause: Duration) {
        let end = Instant::now() + pause;
        while self.inner.lock().link == Link::Backoff {
            tokio::select! {
                () = tokio::time::sleep_until(end) => return,
                () = self.notify.notified() => self.update(|_, _| ()),
            }
        }
    }
}

async fn at(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// The sending half of a gRPC stream to a bookie. It yields the handshake message, then a batch of queued
/// requests on each poll.
pub(super) struct Outgoing<T: StreamProtocol> {
    stream: Arc<BookieStream<T>>,
    generation: u64,
    hello: Option<T::Request>,
}

impl<T: StreamProtocol> Unpin for Outgoing<T> {}

impl<T: StreamProtocol> futures::Stream for Outgoing<T> {
    type Item = T::Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T::Request>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(hello));
        }
        let batch = {
            let mut inner = self.stream.inner.lock();
            if inner.generation != self.generation {
                return Poll::Ready(None);
            }
            match inner.protocol.next_batch(Instant::now()) {
                Some(batch) => batch,
                None => {
                    inner.waker = Some(context.waker().clone());
                    return Poll::Pending;
                }
            }
        };
        Poll::Ready(Some(T::encode(batch)))
    }
}
