//! Requests to one partition, and the return of messages that a cancelled poll has leased.

use crate::error::{GatewayError, Result};
use crate::link::{Command, Creation, LeaseRequest, Notice, Open, Request, Response, Role};
use crate::session::Session;
use crate::types::Published;
use futures::FutureExt as _;
use geminga_broker_rpc::{self as rpc, Client, Key, Requests, Room, RouteError, Window};
use geminga_broker_rules::TopicError;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The most bytes of unanswered requests.
const WINDOW_BYTES: usize = 64 << 20;

type Answer = Result<Response>;
type Reply = Option<oneshot::Sender<Answer>>;
type Pending = (Request, Reply, Option<Room>);

fn is_poll(request: &Request) -> bool {
    matches!(request, Request::Lease(LeaseRequest::Poll(_)))
}

struct State {
    open: Open,
    window: Window,
    was_disconnected: bool,
    reconnected: Arc<Notify>,
}

impl State {
    fn send(&mut self, requests: &mut Requests<Self>, request: Request, reply: Reply) -> u64 {
        let payload = match &request {
            Request::Publish(entry) => entry.bytes.len(),
            Request::Lease(LeaseRequest::AckAll(receipts)) => size_of_val(&receipts[..]),
            _ => 0,
        };
        let pending = (request, reply, self.window.try_reserve(2 * size_of::<Pending>() + payload));
        if pending.2.is_some() {
            return requests.push(self, pending);
        }
        self.fail(pending, GatewayError::Quota("too many requests are unanswered; slow down".into()));
        requests.next_id()
    }

    fn return_unseen(&mut self, requests: &mut Requests<Self>, answer: Answer) {
        let receipts: Vec<_> =
            answer.into_iter().flat_map(Response::into_deliveries).map(|it| it.receipt).collect();
        if !receipts.is_empty() {
            self.send(requests, Request::Lease(LeaseRequest::Return(receipts)), None);
        }
    }
}

impl Client for State {
    type Router = Session;
    type Open = Open;
    type Request = Pending;
    type Error = GatewayError;

    const RETRY_TIMEOUT: Option<Duration> = Some(Duration::from_secs(30));

    fn opening(&self) -> Open {
        self.open.clone()
    }

    fn command(&mut self, id: u64, pending: &mut Pending) -> Result<Command> {
        Ok((id, pending.0.clone()))
    }

    fn receive(&mut self, requests: &mut Requests<Self>, notice: Notice) -> Result<()> {
        match notice {
            Notice::Answer(id, answer) => {
                if let Some((request, Some(reply), _)) = requests.remove(id)
                    && let Err(unseen) = reply.send(answer)
                    && is_poll(&request)
                {
                    self.return_unseen(requests, unseen);
                }
            }
            Notice::ResumeAt(position) => {
                let Role::Consume(consume) = &mut self.open.role else { return Ok(()) };
                consume.resume_at = Some(position);
                if std::mem::take(&mut self.was_disconnected) {
                    self.reconnected.notify_one();
                }
                if consume.is_standing {
                    self.open.creation = Creation::Never;
                }
            }
            Notice::Closed(reason) => return Err(reason),
        }
        Ok(())
    }

    fn fail(&self, (_, reply, _): Pending, error: GatewayError) {
        let _may_be_unwanted = reply.map(|reply| reply.send(Err(error)));
    }

    fn error(&self, error: RouteError<TopicError>) -> GatewayError {
        TopicError::from(error).into()
    }

    fn connected(&mut self, requests: &mut Requests<Self>) {
        requests
            .resend(self, |(it, reply, _)| !is_poll(it) || reply.as_ref().is_some_and(|it| !it.is_closed()));
    }

    fn disconnected(&mut self, requests: &mut Requests<Self>, error: &GatewayError) -> bool {
        self.was_disconnected = true;
        if self.standing().is_some() && !error.is_temporary() {
            requests.end(self, error.clone());
        }
        error.is_temporary()
    }

    fn standing(&self) -> Option<Duration> {
        matches!(&self.open.role, Role::Consume(consume) if consume.is_standing).then_some(Duration::ZERO)
    }
}

/// After it is dropped, its unanswered requests are still completed.
pub(super) struct Channel(Arc<rpc::Channel<State>>);

impl Channel {
    pub(super) fn new(session: &Session, open: Open, reconnected: Arc<Notify>) -> Self {
        let key = Key::Topic(open.topic.clone());
        let window = Window::new(WINDOW_BYTES);
        Self(Arc::new(rpc::Channel::new(
            session.clone(),
            key,
            State { open, window, was_disconnected: false, reconnected },
        )))
    }

    /// Queues a request whose answer does not matter.
    pub(super) fn send(&self, request: LeaseRequest) {
        self.0.with(|state, requests| state.send(requests, Request::Lease(request), None));
    }

    /// Queues a request.
    pub(super) fn call(&self, request: Request) -> Call {
        let (reply, answer) = oneshot::channel();
        let is_poll = is_poll(&request);
        let id = self.0.with(|state, requests| state.send(requests, request, Some(reply)));
        Call { answer, open_poll: is_poll.then(|| (self.0.clone(), id)) }
    }
}

/// The future of an answer. Dropping that of a poll cancels the poll, and returns its messages.
pub(super) struct Call {
    answer: oneshot::Receiver<Answer>,
    open_poll: Option<(Arc<rpc::Channel<State>>, u64)>,
}

impl Call {
    pub(super) fn is_waiting(&self) -> bool {
        self.answer.is_empty()
    }

    /// The answer to a publish.
    pub(super) async fn published(self) -> Result<Published> {
        let Response::Published(published) = self.await? else { return Err(GatewayError::not_ready()) };
        Ok(published)
    }
}

impl Future for Call {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Answer> {
        let answer = ready!(self.answer.poll_unpin(task));
        self.open_poll = None;
        Poll::Ready(answer.unwrap_or_else(|_| Err(GatewayError::not_ready())))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let Some((channel, id)) = &self.open_poll else { return };
        channel.with(|state, requests| {
            self.answer.close();
            match self.answer.try_recv() {
                Ok(unseen) => state.return_unseen(requests, unseen),
                Err(_) => requests.send((*id, Request::Lease(LeaseRequest::Cancel))),
            }
        });
    }
}
