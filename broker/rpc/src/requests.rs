//! The unanswered requests of a channel, and the trait that gives them their meaning.

use crate::router::{RouteError, Router};
use crate::stream::{Opening, Sender};
use geminga_common::retry::Backoff;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) type Command<C> = <<C as Client>::Open as Opening>::Command;
pub(crate) type Notice<C> = <<C as Client>::Open as Opening>::Notice;

/// The caller's side of a service. The methods run under the channel's lock, and within a broker on the owner's task.
pub trait Client: Send + Sized + 'static {
    /// Finds the owner.
    type Router: Router;
    /// Opens a stream.
    type Open: Opening;
    /// An unanswered request, with the way to its caller.
    type Request: Send;
    /// Why a stream has ended, or a request has failed.
    type Error: Clone + Send + std::fmt::Debug;

    /// A request fails this long after the first stream that did not answer it.
    const RETRY_TIMEOUT: Option<Duration> = None;
    /// The pauses between streams.
    const BACKOFF: Backoff = crate::retry::BACKOFF;

    /// The opening of the next stream.
    fn opening(&self) -> Self::Open;

    /// The command for a request, each time that it is sent.
    fn command(&mut self, id: u64, request: &mut Self::Request) -> Result<Command<Self>, Self::Error>;

    /// Handles a notice. An error ends the stream.
    fn receive(&mut self, requests: &mut Requests<Self>, notice: Notice<Self>) -> Result<(), Self::Error>;

    /// Reports that a request will get no answer.
    fn fail(&self, _request: Self::Request, _error: Self::Error) {}

    /// Converts the channel's own errors.
    fn error(&self, error: RouteError<<Self::Router as Router>::Error>) -> Self::Error;

    /// Called for each new stream. No request is sent on it before [`Requests::resend`].
    fn connected(&mut self, requests: &mut Requests<Self>) {
        requests.resend(self, |_| true);
    }

    /// Called when a stream has ended or could not be opened. Returns whether the requests wait for another.
    fn disconnected(&mut self, _requests: &mut Requests<Self>, _error: &Self::Error) -> bool {
        true
    }

    /// If a stream is needed even without requests, how long the next one can wait.
    fn standing(&self) -> Option<Duration> {
        None
    }

    /// A stream without requests is closed after this time.
    fn idle_timeout(&self) -> Option<Duration> {
        None
    }
}

/// A channel's unanswered requests by id, and its current stream.
pub struct Requests<C: Client> {
    /// Each with the time at which it is no longer repeated.
    pub(crate) pending: BTreeMap<u64, (C::Request, Option<Instant>)>,
    pub(crate) last_id: u64,
    pub(crate) sender: Option<Sender<Command<C>>>,
    /// The current stream has been sent all pending requests.
    pub(crate) is_flowing: bool,
    /// The number of streams that have ended since the last answer.
    pub(crate) failures: u32,
    /// Why the current stream ends.
    pub(crate) closed: Option<C::Error>,
    /// Why the channel takes no more requests.
    pub(crate) ended: Option<C::Error>,
}

impl<C: Client> Requests<C> {
    pub(crate) fn new() -> Self {
        Self {
            pending: Default::default(),
            last_id: Default::default(),
            sender: Default::default(),
            is_flowing: Default::default(),
            failures: Default::default(),
            closed: Default::default(),
            ended: Default::default(),
        }
    }

    /// A new id. They count from 1.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Sends a request, and again to each later owner until it is answered. Returns its id.
    pub fn push(&mut self, client: &mut C, request: C::Request) -> u64 {
        let id = self.next_id();
        self.insert(client, id, request);
        id
    }

    /// Like [`Self::push`], with an id from [`Self::next_id`].
    pub fn insert(&mut self, client: &mut C, id: u64, request: C::Request) {
        self.transmit(client, id, (request, None));
    }

    fn transmit(&mut self, client: &mut C, id: u64, mut entry: (C::Request, Option<Instant>)) {
        let sent = match &self.ended {
            Some(error) => Err(error.clone()),
            None if self.is_flowing => client.command(id, &mut entry.0).map(|command| self.send(command)),
            None => Ok(()),
        };
        match sent {
            Ok(()) => drop(self.pending.insert(id, entry)),
            Err(error) => client.fail(entry.0, error),
        }
    }

    /// Sends the wanted requests on a new stream in the order of their ids, and drops the others.
    pub fn resend(&mut self, client: &mut C, is_wanted: impl Fn(&C::Request) -> bool) {
        self.is_flowing = true;
        for (id, entry) in std::mem::take(&mut self.pending).into_iter().filter(|(_, it)| is_wanted(&it.0)) {
            self.transmit(client, id, entry);
        }
    }

    /// Sends a command on the current stream, if there is one. It is not repeated.
    pub fn send(&self, command: Command<C>) {
        if let Some(sender) = &self.sender {
            sender.send(command);
        }
    }

    /// The current stream.
    pub fn sender(&self) -> Option<&Sender<Command<C>>> {
        self.sender.as_ref()
    }

    /// Takes a request that has been answered.
    pub fn remove(&mut self, id: u64) -> Option<C::Request> {
        self.failures = 0;
        Some(self.pending.remove(&id)?.0)
    }

    /// Like [`Self::remove`], for an owner that answers in order.
    pub fn remove_oldest(&mut self) -> Option<C::Request> {
        self.remove(*self.pending.keys().next()?)
    }

    /// Whether a request is unanswered.
    pub fn contains(&self, id: u64) -> bool {
        self.pending.contains_key(&id)
    }

    /// The requests, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &C::Request)> {
        self.pending.iter().map(|(id, it)| (*id, &it.0))
    }

    /// Fails all requests, and ends the stream on which their answers could still arrive.
    pub fn fail_all(&mut self, client: &C, error: &C::Error) {
        std::mem::take(&mut self.pending).into_values().for_each(|it| client.fail(it.0, error.clone()));
        if self.sender.is_some() {
            self.close(error.clone());
        }
    }

    /// Like [`Self::fail_all`], and also fails all later requests.
    pub fn end(&mut self, client: &C, error: C::Error) {
        self.fail_all(client, &error);
        self.ended.get_or_insert(error);
    }

    pub(crate) fn close(&mut self, reason: C::Error) {
        self.is_flowing = false;
        self.closed.get_or_insert(reason);
    }
}

/// Room in a [`Window`]. A request holds it until it is answered.
pub type Room = OwnedSemaphorePermit;

/// Limits the total size of unanswered requests. A larger request is sent alone.
pub struct Window(Arc<Semaphore>, usize);

impl Window {
    /// An empty window.
    pub fn new(size: usize) -> Self {
        Self(Arc::new(Semaphore::new(size)), size)
    }

    /// Waits for room. Callers are served in order.
    pub async fn reserve(&self, size: usize) -> Room {
        self.0.clone().acquire_many_owned(size.min(self.1) as u32).await.expect("a window is never closed")
    }

    /// `None` if the window is full.
    pub fn try_reserve(&self, size: usize) -> Option<Room> {
        self.0.clone().try_acquire_many_owned(size.min(self.1) as u32).ok()
    }
}
