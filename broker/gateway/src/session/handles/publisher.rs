//! Publishes to all partitions of a topic.

use super::burst::{Burst, Place};
use super::channel::Call;
use super::partitions::{Access, Handle};
use crate::entry::Entry;
use crate::error::{GatewayError, Result};
use crate::link::Request;
use crate::types::{Message, PublishOptions, Published};
use geminga_broker_auth::Resource;
use geminga_common::error::Code;
use geminga_proto::murmur::key_hash;
use parking_lot::Mutex;
use std::sync::Arc;

/// An entry may exceed `max_message_size` by this much, so that a body of exactly that size fits.
const METADATA_ALLOWANCE: usize = 1024;
/// The most bytes of sends that share an entry. The retry of one message reads all of them.
const BURST_BYTES_MAX: usize = 64 << 10;

struct State {
    handle: Handle,
    /// At most one for each partition.
    bursts: Mutex<Vec<Burst>>,
}

/// A producer on each partition that it has published to.
pub struct Publisher(Arc<State>);

impl Publisher {
    pub(super) fn new(handle: Handle) -> Self {
        Self(Arc::new(State { handle, bursts: Mutex::default() }))
    }

    /// Queues messages as one entry, so that all or none are stored. The future ends when the entry is durable.
    ///
    /// A partition stores entries in the order of the calls. After a crash it may store an entry twice, unless that
    /// has a sequence. The caller must limit its unanswered publishes; a publish rate limit delays the answers.
    pub fn publish(
        &self,
        messages: &[Message],
        options: PublishOptions,
    ) -> impl Future<Output = Result<Published>> + Send + Sync + use<> {
        self.flush();
        let call = self.0.queue(messages, options);
        async { call?.published().await }
    }

    /// Like [`Self::publish`], but pipelined sends may share an entry.
    ///
    /// The entry is queued by [`Self::flush`], or once its first send is awaited and the task has yielded. So that send must
    /// not be dropped before the others.
    pub fn send(
        &self,
        messages: impl AsRef<[Message]> + IntoIterator<Item = Message>,
        partition: Option<u32>,
    ) -> Sent {
        let mut bursts = self.0.bursts.lock();
        let earlier = bursts.iter().position(|it| it.partition == partition);
        let at = earlier.filter(|at| bursts[*at].has_room_for(messages.as_ref())).unwrap_or_else(|| {
            let bytes_max = bursts.first().map_or_else(|| self.0.burst_bytes_max(), |it| it.bytes_max);
            earlier.into_iter().for_each(|at| self.0.close(bursts.swap_remove(at)));
            bursts.push(Burst::new(partition, bytes_max));
            bursts.len() - 1
        });
        let place = bursts[at].add(messages);
        if bursts[at].is_full() {
            self.0.close(bursts.swap_remove(at));
        }
        Sent { publisher: place.is_first().then(|| self.0.clone()), place }
    }

    /// Queues the sends that wait for others to join them.
    pub fn flush(&self) {
        self.0.flush();
    }

    /// The current number of partitions, at least 1.
    pub fn partitions(&self) -> Result<u32> {
        Ok(self.0.handle.authorized()?.count())
    }
}

/// A send on its way to storage.
pub struct Sent {
    place: Place,
    /// Only the first send of an entry has it.
    publisher: Option<Arc<State>>,
}

impl Sent {
    /// Whether it has joined the entry of the previous send to its partition, and so has the same outcome.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        !self.place.is_first()
    }

    /// Waits until the entry is durable, and returns the index of this send's first message.
    pub async fn stored(self) -> Result<u64> {
        if let Some(publisher) = self.publisher.filter(|it| !it.bursts.lock().is_empty()) {
            tokio::task::yield_now().await;
            publisher.flush();
        }
        self.place.stored().await
    }
}

impl State {
    /// A topic's own size limit applies to a whole entry, so sends do not share one there.
    fn burst_bytes_max(&self) -> usize {
        let Access { session, resource, .. } = &self.handle.access;
        match resource {
            Resource::Topic(topic) if session.message_size_max(topic).is_none() => {
                BURST_BYTES_MAX.min(session.core.config().max_message() / 8)
            }
            _ => 0,
        }
    }

    fn flush(&self) {
        self.bursts.lock().drain(..).for_each(|burst| self.close(burst));
    }

    fn close(&self, burst: Burst) {
        let options = PublishOptions { partition: burst.partition, ..PublishOptions::default() };
        burst.close(|messages| self.queue(messages, options));
    }

    fn queue(&self, messages: &[Message], options: PublishOptions) -> Result<Call> {
        let core = &self.handle.access.session.core;
        let entry = Entry::new(messages, options, core.clock().wall_ms())?;
        let bytes = entry.bytes.len();
        let limit = core.config().max_message();
        let too_large = || format!("{}: {bytes} bytes exceed the limit of {limit}", Code::MESSAGE_TOO_LARGE);
        let refusal = (bytes > limit + METADATA_ALLOWANCE).then(too_large);
        if let Some(reason) = refusal.or_else(|| core.size_limits().refusal(bytes)) {
            return Err(GatewayError::TooLarge(reason));
        }
        let mut partitions = self.handle.authorized()?;
        let hashed = || Some(key_hash(messages.first()?.key.as_ref()?.as_bytes()));
        let index =
            options.partition.or_else(hashed).unwrap_or_else(|| partitions.next_turn()) % partitions.count();
        Ok(partitions.get(index).channel.call(Request::Publish(entry)))
    }
}
