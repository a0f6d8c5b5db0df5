//! The interface of queues. The protocol must authorize its clients first.

use super::state::{Attached, Delivery, Event, Pending, State};
use crate::queue::link::{Call, Command};
use crate::queue::owner::Owners;
use crate::queue::protocol::Protocol;
use crate::queue::types::{ConsumerOptions, DeleteIf, QueueError, QueueSpec, Room, Stats};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rpc::{Channel, Window};
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;

/// The unconfirmed bytes of one handle, and of all handles of a tenant.
const WINDOW_BYTES: [usize; 2] = [2 << 20, 64 << 20];
/// Counted for each unconfirmed message in addition to its bytes.
const MESSAGE_OVERHEAD: usize = 256;
/// The bytes that may be on their way to one consumer.
const CONSUMER_BYTES: i64 = 512 << 10;
/// How long a call waits for the messages of other clients, which a publish rate can delay for minutes.
const OTHERS_WAIT: Duration = Duration::from_secs(1);

/// A broker's access to the queues of one protocol.
pub struct Queues {
    owners: Arc<Owners>,
    tenant_windows: Mutex<HashMap<TenantName, Arc<Window>>>,
}

impl Queues {
    /// Lets this broker run queues.
    #[must_use]
    pub fn start(core: &Arc<Core>, protocol: Weak<dyn Protocol>) -> Arc<Self> {
        Arc::new(Self { owners: Owners::start(core, protocol), tenant_windows: Mutex::default() })
    }

    /// Returns a handle without any I/O. Its first use creates the queue if necessary.
    pub fn handle(&self, spec: QueueSpec) -> QueueHandle {
        let mut tenants = self.tenant_windows.lock();
        if tenants.len() == tenants.capacity() {
            tenants.retain(|_, window| Arc::strong_count(window) > 1);
        }
        let [own, of_tenant] = WINDOW_BYTES.map(|bytes| Arc::new(Window::new(bytes)));
        let windows = [own, tenants.entry(spec.topic.tenant().clone()).or_insert(of_tenant).clone()];
        let placement = self.owners.placement(&spec);
        let key = placement.key();
        let channel = Channel::new(placement, key, State::new(spec, self.owners.clone()));
        QueueHandle { inner: Arc::new(Inner { channel, windows }), client: 0 }
    }
}

struct Inner {
    channel: Channel<State>,
    windows: [Arc<Window>; 2],
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.channel.with(|state, requests| requests.end(state, QueueError::Unavailable));
    }
}

/// Uses a queue from any broker. Methods wait while the queue moves, and each sees the messages that were published
/// through this handle before it. Cheap to clone.
#[derive(Clone)]
pub struct QueueHandle {
    inner: Arc<Inner>,
    client: u64,
}

/// Completes when a message is stored. Dropping it does not withdraw the message.
pub struct PendingConfirm(Awaited);

enum Awaited {
    Reply {
        result: oneshot::Receiver<Result<(), QueueError>>,
        _queue: Option<QueueHandle>,
    },
    /// The lock is never taken. It only makes the receipt `Sync`.
    Other(Mutex<BoxFuture<'static, Result<(), QueueError>>>),
}

impl PendingConfirm {
    /// A receipt for a message that the protocol stores elsewhere.
    #[must_use]
    pub fn channel() -> (oneshot::Sender<Result<(), QueueError>>, Self) {
        let (reply, result) = oneshot::channel();
        (reply, Self(Awaited::Reply { result, _queue: None }))
    }

    /// A receipt for a message that another protocol stores.
    pub fn of(stored: impl Future<Output = Result<(), QueueError>> + Send + 'static) -> Self {
        Self(Awaited::Other(Mutex::new(Box::pin(stored))))
    }
}

impl Future for PendingConfirm {
    type Output = Result<(), QueueError>;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Awaited::Reply { result, .. } => {
                let result = ready!(tokio::task::unconstrained(result).poll_unpin(task));
                Poll::Ready(result.unwrap_or(Err(QueueError::Unavailable)))
            }
            Awaited::Other(stored) => stored.get_mut().poll_unpin(task),
        }
    }
}

impl QueueHandle {
    /// A handle on the same link whose calls wait only briefly for the messages of other clients.
    #[must_use]
    pub fn for_client(&self, client: u64) -> Self {
        Self { inner: self.inner.clone(), client }
    }

    /// Waits for room in the publish windows, then queues a message. A crash of the queue's broker may store it twice.
    pub fn publish(&self, payload: Bytes) -> impl Future<Output = PendingConfirm> {
        self.publish_as(Arrival::New, payload)
    }

    /// Like [`Self::publish`], also for a message that is moved within the tenant.
    pub async fn publish_as(&self, arrival: Arrival, payload: Bytes) -> PendingConfirm {
        self.send(arrival, false, payload).await
    }

    /// Like [`Self::publish`], but fails with `Full` where the queue would drop or dead-letter a message.
    pub(crate) async fn offer(&self, payload: Bytes) -> PendingConfirm {
        self.send(Arrival::New, true, payload).await
    }

    async fn send(&self, arrival: Arrival, is_offer: bool, payload: Bytes) -> PendingConfirm {
        let size = payload.len() + MESSAGE_OVERHEAD;
        let take = |nth: usize| tokio::task::unconstrained(self.inner.windows[nth].reserve(size));
        let _room = [take(0).await, take(1).await];
        let (reply, result) = oneshot::channel();
        self.inner.channel.push(Pending::Publish {
            client: self.client,
            arrival,
            is_offer,
            payload,
            reply,
            _room,
        });
        PendingConfirm(Awaited::Reply { result, _queue: Some(self.clone()) })
    }

    fn start(
        &self,
        call: Call,
        consumer: Option<Attached>,
    ) -> (u64, impl Future<Output = Result<(Stats, Option<Delivery>), QueueError>>) {
        let (reply, mut answer) = oneshot::channel();
        let id = self.inner.channel.with(|state, requests| {
            let id = requests.next_id();
            state.consumers.extend(consumer.map(|consumer| (id, consumer)));
            state.add_call(requests, id, Pending::Call(call, reply));
            id
        });
        let answer = async move {
            if let Ok(answer) = tokio::time::timeout(OTHERS_WAIT, &mut answer).await {
                return answer;
            }
            self.inner.channel.with(|state, requests| state.overtake_others(requests, id, self.client));
            answer.await
        };
        (id, answer.map(|answer| answer.unwrap_or(Err(QueueError::Unavailable))))
    }

    async fn call(&self, call: Call) -> Result<Stats, QueueError> {
        Ok(self.start(call, None).1.await?.0)
    }

    /// The current counts.
    pub async fn stats(&self) -> Result<Stats, QueueError> {
        self.call(Call::Stats).await
    }

    /// Like [`Self::stats`], with [`Stats::progress`] unless the queue is a stream.
    pub(crate) async fn stats_with_progress(&self) -> Result<Stats, QueueError> {
        self.call(Call::AckProgress).await
    }

    /// What the queue can take now.
    pub(crate) async fn room(&self) -> Result<Room, QueueError> {
        Ok(self.call(Call::Room).await?.room.unwrap_or_default())
    }

    /// Like [`Self::stats`], and restarts the queue's expiry time.
    pub async fn touch(&self) -> Result<Stats, QueueError> {
        self.call(Call::Touch).await
    }

    /// Makes the queue apply its current [settings](Protocol::settings).
    pub async fn reconfigure(&self) -> Result<(), QueueError> {
        self.call(Call::Reconfigure).await.map(drop)
    }

    /// Removes the ready messages, and returns their number once that is durable.
    pub async fn purge(&self) -> Result<u64, QueueError> {
        Ok(self.call(Call::Purge).await?.ready)
    }

    /// Deletes the queue, and returns the number of its ready messages.
    pub async fn delete(&self, condition: DeleteIf) -> Result<u64, QueueError> {
        Ok(self.call(Call::Delete(condition)).await?.ready)
    }

    /// Takes the first message, and also returns how many remain.
    pub async fn get(&self) -> Result<Option<(Delivery, u64)>, QueueError> {
        let (stats, delivery) = self.start(Call::Get, None).1.await?;
        Ok(delivery.map(|delivery| (delivery, stats.ready)))
    }

    /// Adds a consumer, whose events arrive in `inbox` under `key`.
    pub async fn consume(
        &self,
        options: ConsumerOptions,
        inbox: &Inbox,
        key: u64,
    ) -> Result<Consumer, QueueError> {
        let attached =
            Attached { options, bytes: CONSUMER_BYTES, inbox: inbox.mailbox.clone(), key, drain: None };
        let (id, answer) = self.start(Call::Consume(options, CONSUMER_BYTES), Some(attached));
        let consumer = Consumer { queue: self.clone(), id };
        answer.await.map(|_| consumer)
    }

    /// Starts the queue again whenever it stops, for as long as the handle exists, so that its timers run.
    pub fn keep_loaded(&self) {
        self.inner.channel.with(|state, _| state.keeps_loaded = true);
    }
}

/// A consumer. Dropping it cancels it, and leaves its deliveries unsettled.
pub struct Consumer {
    queue: QueueHandle,
    id: u64,
}

impl Consumer {
    /// The consumer's queue.
    #[must_use]
    pub fn queue(&self) -> &QueueHandle {
        &self.queue
    }

    /// Allows more deliveries. Return the size of each payload as `bytes` once it has left memory.
    pub fn credit(&self, messages: u32, bytes: usize) {
        let bytes = bytes as i64;
        self.queue.inner.channel.with(|state, requests| {
            let Some(consumer) = state.consumers.get_mut(&self.id) else { return };
            consumer.options.credit = consumer.options.credit.saturating_add(messages);
            consumer.bytes += bytes;
            requests.send(Command::Credit { consumer: self.id, messages, bytes }.into());
        });
    }

    /// Gives up the credit for messages: at once, or when none is left to deliver. Until [`Event::Drained`], add only
    /// credit for bytes.
    pub fn drain(&self, at_once: bool) {
        self.queue.inner.channel.with(|state, requests| {
            let Some(consumer) = state.consumers.get_mut(&self.id) else { return };
            consumer.drain = Some(at_once);
            requests.send(Command::Drain { consumer: self.id, at_once }.into());
        });
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.queue.inner.channel.with(|state, requests| state.cancel(requests, self.id));
    }
}

/// Receives the events of any number of consumers.
#[derive(Default)]
pub struct Inbox {
    mailbox: Mailbox<(u64, Event)>,
    taken: VecDeque<(u64, Event)>,
}

impl Inbox {
    /// The next event with its consumer's key.
    pub fn poll(&mut self, task: &Context<'_>) -> Poll<(u64, Event)> {
        if self.taken.is_empty() {
            self.taken = ready!(self.mailbox.poll_all(task));
        }
        self.taken.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
