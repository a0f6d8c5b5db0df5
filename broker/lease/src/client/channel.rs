//! Requests to one partition, wherever it is served. Unanswered ones are repeated in order on each new link.

use crate::error::{LeaseError, Result};
use crate::link::{Command, Creation, Frame as _, LeaseRequest, Notice, Open, Request, Response, Role, Sink};
use crate::owner::Owners;
use futures::FutureExt as _;
use geminga_broker_core::session::SharedLogs;
use geminga_broker_core::streams::{FrameReader, StreamService, frames};
use geminga_common::clock::Mono;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// A request fails this long after the first link that did not answer it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(300));
/// The most bytes of unanswered requests.
const PENDING_BYTES_MAX: usize = 64 << 20;

type Answer = Result<Response>;

struct Pending {
    request: Request,
    reply: Option<oneshot::Sender<Answer>>,
    fails_at: Option<Mono>,
}

impl Pending {
    fn size(&self) -> usize {
        2 * size_of::<Self>()
            + if let Request::Publish(entry) = &self.request { entry.bytes.len() } else { 0 }
    }

    fn is_poll(&self) -> bool {
        matches!(self.request, Request::Lease(LeaseRequest::Poll(_)))
    }
}

struct State {
    open: Open,
    commands: Option<Sink<Command>>,
    pending: BTreeMap<u64, Pending>,
    pending_bytes: usize,
    last_id: u64,
    /// Why the owner has closed the current link.
    closed: Option<LeaseError>,
    /// Why the channel takes no more requests.
    ended: Option<LeaseError>,
    backoff: Duration,
    is_dropped: bool,
    /// Wakes the driver.
    changed: Arc<Notify>,
}

impl State {
    fn is_standing(&self) -> bool {
        matches!(&self.open.role, Role::Consume(consume) if consume.is_standing)
    }

    fn is_finished(&self) -> bool {
        self.ended.is_some() || (self.is_dropped && self.pending.is_empty())
    }

    fn send(&mut self, request: Request, reply: Option<oneshot::Sender<Answer>>) -> u64 {
        self.last_id += 1;
        let is_full = self.pending_bytes >= PENDING_BYTES_MAX;
        let full =
            || is_full.then(|| LeaseError::Quota("too many requests are unanswered; slow down".into()));
        if let Some(error) = self.ended.clone().or_else(full) {
            reply.into_iter().for_each(|reply| _ = reply.send(Err(error.clone())));
            return self.last_id;
        }
        match &self.commands {
            Some(commands) => commands((self.last_id, request.clone())),
            None => self.changed.notify_one(),
        }
        let pending = Pending { request, reply, fails_at: None };
        self.pending_bytes += pending.size();
        self.pending.insert(self.last_id, pending);
        self.last_id
    }

    fn complete(&mut self, id: u64, answer: Answer) {
        let Some(pending) = self.pending.remove(&id) else { return };
        self.pending_bytes -= pending.size();
        if let (true, Some(Err(unseen))) = (pending.is_poll(), pending.reply.map(|reply| reply.send(answer)))
        {
            self.return_unseen(unseen);
        }
        if self.is_finished() {
            self.changed.notify_one();
        }
    }

    fn return_unseen(&mut self, answer: Answer) {
        let receipts: Vec<_> =
            answer.into_iter().flat_map(Response::into_deliveries).map(|it| it.receipt).collect();
        if !receipts.is_empty() {
            self.send(Request::Lease(LeaseRequest::Return(receipts)), None);
        }
    }

    fn receive(&mut self, notice: Notice) {
        match notice {
            Notice::Answer(id, answer) => {
                self.backoff = BACKOFF.0;
                self.complete(id, answer);
            }
            Notice::ResumeAt(position) => {
                let Role::Consume(consume) = &mut self.open.role else { return };
                consume.resume_at = Some(position);
                if consume.is_standing {
                    self.open.creation = Creation::Never;
                }
            }
            Notice::Closed(reason) => {
                self.closed = Some(reason);
                self.changed.notify_one();
            }
        }
    }

    /// Fails the requests that will not be repeated.
    fn disconnected(&mut self, error: &LeaseError, now: Mono) {
        self.commands = None;
        let mut failed = Vec::new();
        for (id, pending) in &mut self.pending {
            if !error.is_temporary() || *pending.fails_at.get_or_insert(now + RETRY_TIMEOUT) <= now {
                failed.push(*id);
            }
        }
        failed.into_iter().for_each(|id| self.complete(id, Err(error.clone())));
        if self.is_standing() && !error.is_temporary() {
            self.ended = Some(error.clone());
        }
    }

    fn connected(&mut self, commands: Sink<Command>) {
        let is_cancelled =
            |it: &Pending| it.is_poll() && it.reply.as_ref().is_none_or(oneshot::Sender::is_closed);
        let cancelled: Vec<u64> =
            self.pending.iter().filter(|(_, it)| is_cancelled(it)).map(|(id, _)| *id).collect();
        cancelled.into_iter().for_each(|id| self.complete(id, Ok(Response::Done)));
        self.pending.iter().for_each(|(id, pending)| commands((*id, pending.request.clone())));
        self.commands = Some(commands);
    }
}

type Shared = Arc<Mutex<State>>;

/// After it is dropped, its unanswered requests are still completed.
pub(super) struct Channel(Shared);

impl Channel {
    pub(super) fn new(owners: &Arc<Owners>, open: Open) -> Self {
        let changed = Arc::new(Notify::new());
        let state = Arc::new(Mutex::new(State {
            open,
            commands: None,
            pending: BTreeMap::new(),
            pending_bytes: 0,
            last_id: 0,
            closed: None,
            ended: None,
            backoff: BACKOFF.0,
            is_dropped: false,
            changed: changed.clone(),
        }));
        owners.spawn(
            "lease channel",
            Driver { owners: owners.clone(), state: state.clone(), changed }.run().boxed(),
        );
        Self(state)
    }

    /// Queues a request whose answer does not matter.
    pub(super) fn send(&self, request: LeaseRequest) {
        self.0.lock().send(Request::Lease(request), None);
    }

    /// Queues a request.
    pub(super) fn call(&self, request: Request) -> Call {
        let ((reply, answer), is_poll) =
            (oneshot::channel(), matches!(request, Request::Lease(LeaseRequest::Poll(_))));
        let id = self.0.lock().send(request, Some(reply));
        Call { answer, open_poll: is_poll.then(|| (self.0.clone(), id)) }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dropped = true;
        state.changed.notify_one();
    }
}

/// The future of an answer. Dropping that of a poll cancels the poll, and returns its messages.
pub(super) struct Call {
    answer: oneshot::Receiver<Answer>,
    open_poll: Option<(Shared, u64)>,
}

impl Call {
    pub(super) fn is_waiting(&self) -> bool {
        self.answer.is_empty()
    }
}

impl Future for Call {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Answer> {
        let answer = ready!(self.answer.poll_unpin(task));
        self.open_poll = None;
        Poll::Ready(answer.unwrap_or_else(|_| Err(LeaseError::not_ready())))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let Some((state, id)) = &self.open_poll else { return };
        let mut state = state.lock();
        self.answer.close();
        if let Ok(unseen) = self.answer.try_recv() {
            state.return_unseen(unseen);
        } else if let Some(commands) = &state.commands {
            commands((*id, Request::Lease(LeaseRequest::Cancel)));
        }
    }
}

/// Keeps a link open while the channel needs one. Traffic within the broker does not pass it.
struct Driver {
    owners: Arc<Owners>,
    state: Shared,
    changed: Arc<Notify>,
}

impl Driver {
    async fn run(self) {
        loop {
            let is_needed = |state: &State| state.is_standing() || !state.pending.is_empty();
            if self.wait(|state| is_needed(state).then_some(())).await.is_none() {
                return;
            }
            let error = match tokio::time::timeout(CONNECT_TIMEOUT, self.connect().boxed()).await {
                Ok(Ok(reader)) => self.follow(reader).await,
                Ok(Err(error)) => error,
                Err(_) => LeaseError::not_ready(),
            };
            let backoff = {
                let mut state = self.state.lock();
                state.disconnected(&error, self.owners.core.clock().mono());
                state.backoff = (2 * state.backoff).min(BACKOFF.1);
                state.backoff
            };
            tokio::time::sleep(if error.is_temporary() { backoff } else { BACKOFF.0 }).await;
        }
    }

    /// Waits until `check` has a result. `None` if the channel is finished.
    async fn wait<T>(&self, check: impl Fn(&mut State) -> Option<T>) -> Option<T> {
        loop {
            if self.state.lock().is_finished() {
                return None;
            }
            if let Some(result) = check(&mut self.state.lock()) {
                return Some(result);
            }
            self.changed.notified().await;
        }
    }

    /// Opens a link, and returns its reader if the owner is another broker.
    async fn connect(&self) -> Result<Option<FrameReader>> {
        let (core, open) = (&self.owners.core, self.state.lock().open.clone());
        let (commands, reader) = if let Some(owner) = SharedLogs(core).remote_owner(&open.topic).await? {
            let header = serde_json::to_vec(&open).expect("a header is serializable");
            let stream = core.streams().open(&owner, StreamService::Lease, &header).await?;
            let (sender, reader) = frames(core.tasks(), stream);
            (Command::sink(sender), Some(reader))
        } else {
            let state = self.state.clone();
            (self.owners.attach(open, Box::new(move |notice| state.lock().receive(notice))), None)
        };
        self.state.lock().connected(commands);
        Ok(reader)
    }

    /// Returns why the link has ended.
    async fn follow(&self, reader: Option<FrameReader>) -> LeaseError {
        let read = async {
            let Some(mut reader) = reader else { return std::future::pending().await };
            while let Some(notice) = reader.next().await.and_then(Notice::decode) {
                self.state.lock().receive(notice);
            }
            self.state.lock().closed.take()
        };
        let reason = tokio::select! {
            reason = read => reason,
            reason = self.wait(|state| state.closed.take()) => reason,
        };
        reason.unwrap_or_else(LeaseError::not_ready)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.ended.get_or_insert_with(LeaseError::not_ready);
        state.commands = None;
        state.pending.clear();
    }
}
