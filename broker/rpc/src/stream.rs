//! The ends of a typed stream. They behave alike within a broker and between brokers.

use crate::header::Kind;
use crate::mailbox::Mailbox;
use crate::message::Wire;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::Poll;
use tokio_util::sync::CancellationToken;

/// The message that opens a stream. It determines the types of the others.
pub trait Opening: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Selects the handler.
    const KIND: Kind;
    /// Receivers keep payloads for long. They get copies, because a slice would keep a whole read buffer allocated.
    const KEEPS_PAYLOADS: bool = false;
    /// A message to the owner.
    type Command: Wire;
    /// A message from the owner.
    type Notice: Wire;
}

type Callback = Box<dyn FnOnce() + Send>;

/// The credit of one direction.
#[derive(Default)]
pub(crate) struct Flow {
    limit: usize,
    /// The bytes that were sent, and that the receiver has not taken.
    used: AtomicUsize,
    waiting: Mutex<Option<Callback>>,
    /// The state of `closed`, which takes a lock to read.
    is_closed: AtomicBool,
    pub(crate) closed: CancellationToken,
}

impl Flow {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, ..Self::default() })
    }

    pub(crate) fn charge(&self, bytes: usize) {
        self.used.fetch_add(bytes, SeqCst);
    }

    pub(crate) fn release(&self, bytes: usize) {
        if (self.limit..self.limit + bytes).contains(&self.used.fetch_sub(bytes, SeqCst)) {
            self.wake();
        }
    }

    fn wake(&self) {
        let waiting = self.waiting.lock().take();
        waiting.into_iter().for_each(|wake| wake());
    }

    /// Returns whether it was open.
    pub(crate) fn close(&self) -> bool {
        let was_open = !self.is_closed.swap(true, SeqCst);
        self.closed.cancel();
        was_open
    }

    pub(crate) fn has_credit_or(&self, wake: impl FnOnce() -> Callback) -> bool {
        let mut waiting = self.waiting.lock();
        *waiting = (self.used.load(SeqCst) >= self.limit).then(wake);
        waiting.is_none()
    }

    pub(crate) async fn ready(&self) {
        let credit = std::future::poll_fn(|task| {
            let waker = task.waker().clone();
            if self.has_credit_or(|| Box::new(|| waker.wake())) { Poll::Ready(()) } else { Poll::Pending }
        });
        self.closed.run_until_cancelled(credit).await;
    }
}

struct Sink<T> {
    deliver: Box<dyn Fn(Option<T>) + Send + Sync>,
    flow: Arc<Flow>,
}

impl<T> Sink<T> {
    fn close(&self) {
        if self.flow.close() {
            (self.deliver)(None);
        }
    }
}

impl<T> Drop for Sink<T> {
    fn drop(&mut self) {
        self.close();
    }
}

/// Sends messages in order, and never waits. The caller bounds them, by a window of its own or by the stream's
/// credit, for which one task at a time may wait. Dropping the last clone closes this direction.
pub struct Sender<T>(Arc<Sink<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Sender<T> {
    /// A sender that always has credit. It calls `deliver` with each message, and with `None` when it is closed.
    /// `deliver` runs on the sending task, possibly under a lock, so it must not send in the other direction.
    pub fn new(deliver: impl Fn(Option<T>) + Send + Sync + 'static) -> Self {
        Self::metered(Flow::new(usize::MAX), deliver)
    }

    pub(crate) fn metered(flow: Arc<Flow>, deliver: impl Fn(Option<T>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(Sink { deliver: Box::new(deliver), flow }))
    }

    pub(crate) fn flow(&self) -> Arc<Flow> {
        self.0.flow.clone()
    }

    /// Queues a message, or drops it if the stream is closed.
    pub fn send(&self, message: T) {
        if !self.is_closed() {
            (self.0.deliver)(Some(message));
        }
    }

    /// Ends this direction after the queued messages.
    pub fn close(&self) {
        self.0.close();
    }

    /// Whether it was closed, or the stream has ended.
    pub fn is_closed(&self) -> bool {
        self.0.flow.is_closed.load(SeqCst)
    }

    /// Whether the receiver keeps up.
    pub fn has_credit(&self) -> bool {
        self.0.flow.used.load(SeqCst) < self.0.flow.limit
    }

    /// Like [`Self::has_credit`]. After `false`, the result of `wake` is called when credit returns.
    pub fn has_credit_or(&self, wake: impl FnOnce() -> Callback) -> bool {
        self.0.flow.has_credit_or(wake)
    }

    /// Waits until the stream has credit or is closed.
    pub async fn ready(&self) {
        self.0.flow.ready().await;
    }
}

/// An end of a stream that a task reads. Dropping it closes both directions, even if the sender has clones.
pub struct Stream<Out, In> {
    /// The direction to the other end.
    pub sender: Sender<Out>,
    /// Messages with their sizes, and `None` after the last.
    mailbox: Mailbox<Option<(In, usize)>>,
    taken: VecDeque<Option<(In, usize)>>,
    flow: Arc<Flow>,
}

impl<Out, In: Wire> Stream<Out, In> {
    /// Also returns the sender of the other end, which has credit while fewer than `limit` bytes are unread.
    pub(crate) fn new(sender: Sender<Out>, limit: usize) -> (Self, Sender<In>) {
        let mailbox = Mailbox::default();
        let flow = Flow::new(limit);
        let stream = Self { sender, mailbox: mailbox.clone(), taken: VecDeque::new(), flow: flow.clone() };
        let charge = move |mut message: In| {
            let mut size = size_of::<In>();
            message.visit(&mut |payload| size += payload.len());
            flow.charge(size);
            (message, size)
        };
        let other = Sender::metered(stream.flow.clone(), move |message| mailbox.put(message.map(&charge)));
        (stream, other)
    }

    /// The next message, or `None` after the last. Cancel-safe.
    pub async fn receive(&mut self) -> Option<In> {
        if self.taken.is_empty() {
            self.taken = self.mailbox.take_all().await;
        }
        self.buffered()
    }

    /// A further message that arrived together with the previous one.
    pub fn buffered(&mut self) -> Option<In> {
        let (message, size) = self.taken.pop_front_if(|it| it.is_some())??;
        self.flow.release(size);
        Some(message)
    }

    /// Completes when the other end has closed the stream, even if messages are still to be received.
    pub async fn ended(&mut self) {
        self.flow.closed.cancelled().await;
    }
}

impl<Out, In> Drop for Stream<Out, In> {
    fn drop(&mut self) {
        self.flow.close();
        self.sender.close();
    }
}
