//! The state of a connection that its reader, its request handlers and its topics share.
//!
//! The connection's reader task routes SEND, ACK and FLOW through the slots, which map the client's ids to
//! producers and consumers. A topic clears a slot when it closes one of them. The slots' lock is never held
//! across an await.

use crate::client_detection::ClientLibrary;
use crate::groups::Member;
use crate::outbox::{Outbox, UNREAD_MAX};
use crate::watchers::Watchers;
use futures::future::{BoxFuture, OptionFuture};
use geminga_broker_gateway::session::{Consumer, Producer};
use geminga_broker_rules::Client;
use geminga_common::clock::Mono;
use geminga_common::ids::{ConsumerId, ProducerId, RequestId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, HashSet};
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The most requests that one connection may have in progress. At the limit, it is not read until half are answered.
const REQUESTS_MAX: usize = 2048;

/// A producer that its topic has accepted.
#[derive(Clone)]
pub(crate) struct Attached {
    /// Identifies the `PulsarProducerSink` that sends this producer's receipts and events to the client. The
    /// producer id cannot: the client may reuse it while the topic still has this producer.
    pub(crate) sink_id: u64,
    pub(crate) producer: Producer,
}

pub(crate) enum ProducerSlot {
    /// The producer is being created for the PRODUCER command with this request id.
    Pending(RequestId),
    /// The producer is waiting for exclusive access to its topic.
    Waiting(Attached),
    Ready(Attached),
    /// The broker closed the producer at this time. Sends that are still in transit are dropped for a while.
    ClosedByBroker(Mono),
}

pub(crate) enum ConsumerSlot {
    /// The consumer is being created for the SUBSCRIBE command with this request id.
    Pending(RequestId),
    Ready(Consumer),
}

/// The producers and consumers of one connection, by the ids that the client chose.
#[derive(Default)]
pub(crate) struct Slots {
    /// Whether the connection has ended. No producer or consumer may be added after that.
    pub(crate) ended: bool,
    pub(crate) producers: HashMap<ProducerId, ProducerSlot>,
    /// Producers whose PRODUCER command is refused with this text, to make the client fail its pending sends.
    pub(crate) failing: HashMap<ProducerId, String>,
    pub(crate) consumers: HashMap<ConsumerId, ConsumerSlot>,
    /// Consumers that the broker has closed, and that their client is about to subscribe again.
    pub(crate) resubscribing: HashSet<ConsumerId>,
    pub(crate) watchers: Watchers,
    /// The group members by their consumer id. Each belongs to the watcher of its assignment.
    pub(crate) members: HashMap<u64, Weak<Member>>,
}

impl Slots {
    pub(crate) fn is_producer_pending(&self, id: ProducerId, request: RequestId) -> bool {
        matches!(self.producers.get(&id), Some(ProducerSlot::Pending(pending)) if *pending == request)
    }

    pub(crate) fn is_consumer_pending(&self, id: ConsumerId, request: RequestId) -> bool {
        matches!(self.consumers.get(&id), Some(ConsumerSlot::Pending(pending)) if *pending == request)
    }

    /// Whether this consumer is being created, or its client is about to subscribe it again.
    pub(crate) fn expects_consumer(&self, id: ConsumerId) -> bool {
        let is_pending = matches!(self.consumers.get(&id), Some(ConsumerSlot::Pending(_)));
        !self.ended && (is_pending || self.resubscribing.contains(&id))
    }
}

/// The contents of the client's CONNECT.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handshake {
    pub(crate) client_version: String,
    /// The library that `client_version` names.
    pub(crate) library: ClientLibrary,
    /// The lower of the client's and the broker's Pulsar protocol version.
    pub(crate) protocol_version: i32,
    pub(crate) supports_partial_producer: bool,
    pub(crate) supports_entry_metadata: bool,
    /// As a replicator, the client expects receipts that name its messages' source positions.
    pub(crate) supports_source_positions: bool,
    pub(crate) route: ClientRoute,
}

/// How a client reaches brokers, which decides whether it can use another broker's advertised URL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ClientRoute {
    /// It connects to the advertised URL.
    #[default]
    Direct,
    /// It connects to its service URL, and names the broker in `proxy_to_broker_url`.
    Proxied,
    /// This broker has named listeners, and CONNECT does not say whether the client uses one of them.
    MaybeListener,
}

pub(crate) struct Peer {
    id: u64,
    /// The client's socket address, in Pulsar's notation: `/127.0.0.1:1234`.
    pub(crate) address: String,
    pub(crate) outbox: Arc<Outbox>,
    /// Notified when a SUBSCRIBE has been answered.
    pub(crate) subscribe_done: Notify,
    handshake: OnceLock<Handshake>,
    slots: Mutex<Slots>,
    closing: CancellationToken,
    /// Cancelled once all producers and consumers have been removed from their topics.
    detached: CancellationToken,
    /// The broker is not reading the connection because of a publish rate limit, the limit on messages that
    /// wait for storage (`publish_budget`), or the request limit.
    held_back: AtomicBool,
    /// The writer must return its half of the socket instead of shutting it down.
    keeps_socket: AtomicBool,
    /// A frame has arrived since the flag was last cleared.
    active: AtomicBool,
    became_active: Notify,
    requests: AtomicUsize,
    requests_halved: Notify,
}

/// Counts one request against its connection's limit on requests in progress, until it is dropped.
pub(crate) struct OpenRequest(Arc<Peer>);

impl Deref for OpenRequest {
    type Target = Peer;

    fn deref(&self) -> &Peer {
        &self.0
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if self.0.requests.fetch_sub(1, Ordering::AcqRel) == REQUESTS_MAX / 2 {
            self.0.requests_halved.notify_one();
        }
    }
}

impl Peer {
    pub(crate) fn new(id: u64, address: String) -> Arc<Self> {
        Arc::new(Self {
            id,
            address,
            outbox: Arc::default(),
            subscribe_done: Notify::new(),
            handshake: OnceLock::new(),
            slots: Mutex::default(),
            closing: CancellationToken::new(),
            detached: CancellationToken::new(),
            held_back: AtomicBool::new(false),
            keeps_socket: AtomicBool::new(false),
            active: AtomicBool::new(false),
            became_active: Notify::new(),
            requests: AtomicUsize::new(0),
            requests_halved: Notify::new(),
        })
    }

    pub(crate) fn begin_request(self: &Arc<Self>) -> OpenRequest {
        self.requests.fetch_add(1, Ordering::AcqRel);
        OpenRequest(self.clone())
    }

    pub(crate) fn has_too_many_requests(&self) -> bool {
        self.requests.load(Ordering::Acquire) >= REQUESTS_MAX
    }

    /// Waits until fewer than half of the allowed requests are in progress.
    pub(crate) async fn requests_drained(&self) {
        while self.requests.load(Ordering::Acquire) >= REQUESTS_MAX / 2 {
            self.requests_halved.notified().await;
        }
    }

    pub(crate) fn set_handshake(&self, handshake: Handshake) {
        self.handshake.get_or_init(|| handshake);
    }

    /// Returns what the client announced in CONNECT, or `None` before CONNECT.
    pub(crate) fn handshake(&self) -> Option<&Handshake> {
        self.handshake.get()
    }

    pub(crate) fn library(&self) -> ClientLibrary {
        self.handshake().map_or(ClientLibrary::Other, |handshake| handshake.library)
    }

    /// Returns whether the client ignores CLOSE_PRODUCER and CLOSE_CONSUMER, as clients of protocol version
    /// 12 and older do.
    pub(crate) fn ignores_close_commands(&self) -> bool {
        self.handshake().is_some_and(|handshake| handshake.protocol_version <= 12)
    }

    /// How the client reaches brokers.
    pub(crate) fn route(&self) -> ClientRoute {
        self.handshake().map(|handshake| handshake.route).unwrap_or_default()
    }

    /// Makes the writer return the socket once the outbox is finished, for a relay.
    pub(crate) fn keep_socket(&self) {
        self.keeps_socket.store(true, Ordering::Release);
    }

    pub(crate) fn keeps_socket(&self) -> bool {
        self.keeps_socket.load(Ordering::Acquire)
    }

    pub(crate) fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock()
    }

    /// Waits while the client has not read its earlier frames.
    pub(crate) async fn caught_up(&self) {
        OptionFuture::from(self.outbox.wait_if_above(UNREAD_MAX)).await;
    }

    /// Asks the connection's reader task to end the connection.
    pub(crate) fn close(&self) {
        self.closing.cancel();
    }

    /// Returns the token that [`Self::close`] cancels to end the connection.
    pub(crate) fn closing(&self) -> &CancellationToken {
        &self.closing
    }

    /// Removes all producers and consumers from their topics, after the connection has ended.
    pub(crate) fn detach(&self) {
        let (producers, consumers) = {
            let mut slots = self.slots();
            slots.ended = true;
            (std::mem::take(&mut slots.producers), std::mem::take(&mut slots.consumers))
        };
        for slot in producers.into_values() {
            if let ProducerSlot::Ready(attached) | ProducerSlot::Waiting(attached) = slot {
                attached.producer.close(None);
            }
        }
        for slot in consumers.into_values() {
            if let ConsumerSlot::Ready(consumer) = slot {
                consumer.close(None);
            }
        }
        self.close();
        self.detached.cancel();
        self.outbox.finish();
    }

    /// Records whether the broker has stopped reading this connection to apply back-pressure. The client's
    /// silence then does not count against it.
    pub(crate) fn set_held_back(&self, held_back: bool) {
        self.held_back.store(held_back, Ordering::Relaxed);
    }

    /// Records that a frame has arrived.
    pub(crate) fn mark_active(&self) {
        if !self.active.swap(true, Ordering::Relaxed) {
            self.became_active.notify_waiters();
        }
    }

    /// Whether a frame has arrived since the last call.
    pub(crate) fn take_active(&self) -> bool {
        self.active.swap(false, Ordering::Relaxed)
    }

    async fn answers_ping(&self, timeout: Duration) -> bool {
        let mut became_active = std::pin::pin!(self.became_active.notified());
        became_active.as_mut().enable();
        self.active.store(false, Ordering::Relaxed);
        let start = self.outbox.end();
        self.outbox.frame(geminga_proto::encode::ping);
        let end = self.outbox.end();
        loop {
            let written_before = self.outbox.written();
            tokio::select! {
                () = &mut became_active => return true,
                () = self.closing.cancelled() => return false,
                () = tokio::time::sleep(timeout) => {}
            }
            if let Some(alive) = self.is_alive_though_silent(written_before, start..end) {
                return alive;
            }
        }
    }

    /// Returns whether a client that has not answered a PING in time still counts as alive. `ping` is the
    /// PING's byte range in the outgoing stream. `None` means that the PING was written too recently to tell.
    fn is_alive_though_silent(&self, written_before: u64, ping: Range<u64>) -> Option<bool> {
        let written = self.outbox.written();
        if self.held_back.load(Ordering::Relaxed) {
            return Some(true); // its answer would not be read
        }
        if written == written_before {
            return Some(false);
        }
        // The client is still reading the frames before the PING, or has so many unread that the broker has
        // stopped reading from it.
        if written < ping.end || self.outbox.queued() > UNREAD_MAX {
            return Some(true);
        }
        (written_before >= ping.start).then_some(false)
    }
}

impl Client for Peer {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        &self.address
    }

    fn version(&self) -> &str {
        self.handshake().map_or("", |handshake| &handshake.client_version)
    }

    fn probe(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let alive = self.answers_ping(timeout).await;
            if !alive {
                self.close();
                self.detached.cancelled().await;
            }
            alive
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_cannot_answer_yet_is_alive_while_it_reads() {
        const MIB: usize = 1 << 20;
        for (queued, reads, held_back, alive) in [
            (UNREAD_MAX, 1, false, true),
            (UNREAD_MAX, 0, false, false),
            // The PING is queued behind a MiB that the client has not finished reading.
            (MIB, MIB - 1, false, true),
            (MIB, 0, false, false),
            (MIB, 2 * MIB, false, false),
            // The kernel accepts bytes even for a client that is gone.
            (0, 100, false, false),
            (0, 100, true, true),
        ] {
            let peer = Peer::new(1, "p".to_owned());
            peer.detached.cancel();
            peer.set_held_back(held_back);
            peer.outbox.frame(|out| out.resize(queued, 0));
            // `join!` polls the liveness check first, so these bytes count as written while it waits for a
            // PONG.
            let reading = async { peer.outbox.written.fetch_add(reads as u64, Ordering::Relaxed) };
            let (probed, _) = tokio::join!(peer.probe(Duration::from_millis(1)), reading);
            assert_eq!(probed, alive, "{queued} queued, reads {reads}, held back: {held_back}");
        }
    }
}
