//! This broker's appends to one partition. They are pipelined, and after any failure all unanswered ones are sent
//! again in order. Each carries a [`Once`], by which the owner drops the repeats.
//!
//! An append is not repeated after its session shard has left this broker. The client repeats it through the next owner,
//! and a late original could replace the retained message that the client has published since.

use super::route::Route;
use super::types::{Answer, Outcome};
use super::wire::{Append, Appends, MOVED};
use crate::format::{EntryBuilder, Once};
use bytes::Bytes;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::state_table::Shard;
use geminga_broker_rpc::{Channel, Client, Requests, Room, RouteError, Window, WithBody};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::quota::Arrival;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::rng::Rng;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// The most bytes of unanswered appends. A larger message is sent alone.
const WINDOW_BYTES: usize = 4 << 20;
/// Each append counts as at least this, so that no more are in doubt than the owner remembers.
const APPEND_BYTES_MIN: usize = WINDOW_BYTES / super::owner::SEQUENCES_MAX;
/// A writer without appends closes its producer after this time, or after a shorter idle time.
const IDLE_MAX: Duration = Duration::from_secs(30);

struct Pending {
    /// `None` for a message of another protocol.
    shard: Option<Arc<Shard>>,
    arrival: Arrival,
    entry: Bytes,
    reply: oneshot::Sender<Outcome>,
    _room: Room,
}

/// With the index after the latest confirmed append.
struct Link(Arc<Route>, Arc<AtomicU64>);

impl Client for Link {
    type Router = Session;
    type Open = Appends;
    type Request = Pending;
    type Error = TopicError;

    fn opening(&self) -> Appends {
        Appends(self.0.id.clone())
    }

    fn command(&mut self, number: u64, it: &mut Pending) -> Result<Append, TopicError> {
        let (shard, mut epoch) = it.shard.as_ref().map_or((u32::MAX, 0), |it| (it.id().index, it.epoch()));
        if it.arrival == Arrival::Moved && self.0.core.has_level(Level::TENANT_ISOLATION) {
            epoch |= MOVED;
        }
        Ok(WithBody((number, (shard, epoch)), it.entry.clone()))
    }

    fn receive(
        &mut self,
        appends: &mut Requests<Self>,
        it: WithBody<(u64, Answer)>,
    ) -> Result<(), TopicError> {
        let (number, answer) = it.0;
        let outcome = answer.map(|end| _ = self.1.fetch_max(end, Relaxed));
        let _may_be_unwanted = appends.remove(number).map(|append| append.reply.send(outcome));
        Ok(())
    }

    fn fail(&self, append: Pending, _: TopicError) {
        drop(append.reply.send(Err(self.0.end_reason())));
    }

    fn error(&self, error: RouteError<TopicError>) -> TopicError {
        error.into()
    }

    fn connected(&mut self, appends: &mut Requests<Self>) {
        appends.resend(self, |append| append.shard.as_ref().is_none_or(|it| it.is_live()));
    }

    fn idle_timeout(&self) -> Option<Duration> {
        Some(IDLE_MAX.min(self.0.core.config().idle_timeout()))
    }
}

pub(super) struct Writer {
    channel: Channel<Link>,
    producer: u64,
    window: Window,
    confirmed: Arc<AtomicU64>,
}

/// An entry for which a writer has room.
pub(super) struct Reserved {
    writer: Arc<Writer>,
    entry: EntryBuilder,
    room: Room,
}

impl Reserved {
    pub(super) fn append(
        self,
        shard: Option<&Arc<Shard>>,
        once: Option<Once>,
        arrival: Arrival,
    ) -> oneshot::Receiver<Outcome> {
        let Self { writer, entry, room } = self;
        let (reply, outcome) = oneshot::channel();
        writer.channel.with(|link, appends| {
            let sequence = appends.next_id();
            let settled = appends.iter().next().map_or(sequence, |(oldest, _)| oldest);
            let entry = entry.seal(once.or(Some(Once { producer: writer.producer, sequence, settled })));
            appends.insert(
                link,
                sequence,
                Pending { shard: shard.cloned(), arrival, entry, reply, _room: room },
            );
        });
        outcome
    }
}

impl Writer {
    pub(super) fn new(route: Arc<Route>) -> Arc<Self> {
        let (session, key) = route.session_and_key();
        let producer = Rng::from_system().next_u64();
        let confirmed = Arc::<AtomicU64>::default();
        let channel = Channel::until(route.ended.clone(), session, key, Link(route, confirmed.clone()));
        Arc::new(Self { channel, producer, window: Window::new(WINDOW_BYTES), confirmed })
    }

    /// The index after the appends that it has confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed.load(Relaxed)
    }

    pub(super) fn has_appends(&self) -> bool {
        self.channel.with(|_, appends| appends.iter().next().is_some())
    }

    /// Waits for room in the window. Callers are served in order.
    pub(super) async fn reserve(self: Arc<Self>, entry: EntryBuilder) -> Reserved {
        let room = self.window.reserve(entry.size().max(APPEND_BYTES_MIN)).await;
        Reserved { writer: self, entry, room }
    }
}
