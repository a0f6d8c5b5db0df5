//! A producer on all partitions of a topic. A partition is attached when its first message is routed to it.

use super::connect::{Gateway, LINGER};
use super::frames::{Role, Schema};
use super::sender::{Batching, NewMessage, Outgoing, Sender, SenderOptions};
use super::unpack::MessageId;
use crate::error::Failure;
use axum::http::StatusCode;
use futures::future::BoxFuture;
use geminga_broker_schema::SchemaData;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_proto::murmur::key_hash;
use geminga_proto::pulsar::CompressionType;
use prost::Message as _;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The most sends that a caller may have unanswered.
pub const PENDING_MAX: usize = 10_000;

/// [`Publisher::send_all`] sizes its rounds so that they take about this long.
const ROUND_TIME: Duration = Duration::from_secs(1);

/// The hash that maps a key to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hashing {
    /// Java's `String.hashCode`.
    JavaString,
    /// 32-bit Murmur3.
    Murmur3,
}

impl Hashing {
    /// The number whose remainder is a key's partition.
    #[must_use]
    pub fn hash(self, key: &str) -> u32 {
        match self {
            Self::JavaString => {
                key.encode_utf16().fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
                    & 0x7fff_ffff
            }
            Self::Murmur3 => key_hash(key.as_bytes()),
        }
    }
}

/// The settings of a [`Publisher`].
pub struct PublisherOptions {
    /// Generated if `None`.
    pub name: Option<String>,
    /// Wait for a producer of the same name to leave, instead of failing.
    pub waits_for_name: bool,
    /// By default, each partition continues after the last id that it has stored under the name.
    pub first_sequence_id: Option<u64>,
    /// The producer's schema.
    pub schema: Option<SchemaData>,
    /// The codec of the payloads.
    pub compression: CompressionType,
    /// With `None`, each message is one entry.
    pub batching: Option<Batching>,
    /// The time until an unanswered send fails.
    pub send_timeout: Option<Duration>,
    /// Maps keys to partitions.
    pub hashing: Hashing,
    /// Spread messages without a key over all partitions, instead of sending them to one.
    pub round_robin: bool,
    /// Every message has its sequence id, which may be 0.
    pub has_sequence_ids: bool,
}

impl Default for PublisherOptions {
    fn default() -> Self {
        Self {
            name: None,
            waits_for_name: false,
            first_sequence_id: None,
            schema: None,
            compression: CompressionType::None,
            batching: None,
            send_timeout: Some(Duration::from_secs(30)),
            hashing: Hashing::JavaString,
            round_robin: false,
            has_sequence_ids: false,
        }
    }
}

/// Dropping a publisher abandons its unanswered sends.
pub struct Publisher {
    gateway: Gateway,
    topic: TopicName,
    partitions: u32,
    metadata_changes: watch::Receiver<u64>,
    options: Arc<SenderOptions>,
    send_timeout: Option<Duration>,
    hashing: Hashing,
    round_robin: bool,
    has_sequence_ids: bool,
    /// Selects the partition of the next message without a key.
    turn: u32,
    queues: HashMap<u32, mpsc::Sender<Outgoing>>,
    /// Each sender holds one receiver, until the owner has removed its producer.
    running: watch::Sender<()>,
    stop: (CancellationToken, DropGuard),
    /// The version of the producer's schema.
    pub schema_version: Option<u64>,
}

impl Publisher {
    /// Attaches to one partition, so that a refusal is reported before the first send.
    pub fn open(
        gateway: Gateway,
        topic: TopicName,
        options: PublisherOptions,
    ) -> BoxFuture<'static, Result<Self, Failure>> {
        Box::pin(Self::attach(gateway, topic, options))
    }

    async fn attach(gateway: Gateway, topic: TopicName, options: PublisherOptions) -> Result<Self, Failure> {
        let metadata_changes = gateway.namespaces.changes();
        let stop = CancellationToken::new();
        let name = options.name.unwrap_or_else(|| format!("http-{:x}", gateway.id));
        let role = Role::Producer { name: name.clone(), schema: options.schema.map(Schema::of) };
        // A named producer returns to its partition, where deduplication knows its ids.
        let turn = key_hash(name.as_bytes());
        let mut publisher = Self {
            partitions: gateway.cached_partitions(&topic).await?,
            topic,
            metadata_changes,
            options: Arc::new(SenderOptions {
                name,
                role,
                first_sequence_id: options.first_sequence_id,
                compression: options.compression,
                batching: options.batching,
            }),
            send_timeout: options.send_timeout,
            hashing: options.hashing,
            round_robin: options.round_robin,
            has_sequence_ids: options.has_sequence_ids,
            turn,
            queues: HashMap::new(),
            running: watch::Sender::new(()),
            stop: (stop.clone(), stop.drop_guard()),
            schema_version: None,
            gateway,
        };
        // HTTP opens a publisher for each request, so the metadata store is asked only after a failure.
        while let Err(failure) = publisher.attach_first(options.waits_for_name).await {
            match publisher.gateway.partitions(&publisher.topic).await {
                Ok(count) if count > publisher.partitions => publisher.partitions = count,
                _ => return Err(failure),
            }
        }
        Ok(publisher)
    }

    async fn attach_first(&mut self, waits_for_name: bool) -> Result<(), Failure> {
        let index = self.turn % self.partitions.max(1);
        let sender = self.sender(index);
        self.schema_version = sender.attach(waits_for_name).await?;
        self.start_sender(index, sender);
        Ok(())
    }

    fn sender(&self, index: u32) -> Sender {
        let topic = if self.partitions == 0 { self.topic.clone() } else { self.topic.partition(index) };
        Sender::new(&self.gateway, topic, self.options.clone(), self.running.subscribe())
    }

    fn start_sender(&mut self, index: u32, sender: Sender) {
        let (queue, messages) = mpsc::channel(PENDING_MAX);
        let stop = self.stop.0.clone();
        self.gateway.spawn(async move {
            stop.run_until_cancelled(sender.run(messages)).await;
        });
        self.queues.insert(index, queue);
    }

    fn route(&mut self, key: Option<&str>) -> u32 {
        if self.partitions > 0 && self.metadata_changes.has_changed().unwrap_or(false) {
            self.metadata_changes.mark_unchanged();
            self.partitions = self.gateway.namespaces.partition_count(&self.topic).unwrap_or(self.partitions);
        }
        let number = key.map_or(self.turn, |key| self.hashing.hash(key));
        self.turn = self.turn.wrapping_add((self.round_robin && key.is_none()).into());
        number % self.partitions.max(1)
    }

    /// Checks a message against the limit on message size.
    pub fn check_size(gateway: &Gateway, message: &NewMessage) -> Result<(), Failure> {
        let limit = gateway.core.size_limits().announced(gateway.core.clock().mono());
        let bytes = message.metadata.encoded_len() + message.payload.len();
        if bytes <= limit {
            return Ok(());
        }
        let reason =
            format!("{}: the message has {bytes} bytes; the limit is {limit}", Code::MESSAGE_TOO_LARGE);
        Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, reason))
    }

    /// Queues a message at once. The future ends when the message is durable or has failed.
    pub fn send(
        &mut self,
        mut message: NewMessage,
    ) -> impl Future<Output = Result<MessageId, Failure>> + Send + use<> {
        let (reply, result) = oneshot::channel();
        if let Err(failure) = Self::check_size(&self.gateway, &message) {
            drop(reply.send(Err(failure)));
        } else {
            let metadata = &mut message.metadata;
            metadata.publish_time = self.gateway.core.clock().wall_ms();
            let index = self.route(metadata.partition_key.as_deref());
            if !self.queues.contains_key(&index) {
                self.start_sender(index, self.sender(index));
            }
            let deadline = self.send_timeout.map(|timeout| Instant::now() + timeout);
            let needs_sequence_id = message.metadata.sequence_id == 0 && !self.has_sequence_ids;
            drop(self.queues[&index].try_send(Outgoing { message, needs_sequence_id, deadline, reply }));
        }
        async { result.await.unwrap_or_else(|_| Err(Failure::temporary("the broker is stopping"))) }
    }

    /// Sends messages in order, and returns the results of those that it has sent.
    ///
    /// Under a publish rate it sends them in rounds, so that no message spends its send timeout behind the others.
    /// It starts no round after `until`, or after a temporary failure.
    pub async fn send_all(
        &mut self,
        messages: Vec<NewMessage>,
        until: Option<Instant>,
    ) -> Vec<Result<MessageId, Failure>> {
        let is_limited = self.gateway.session.has_publish_rate(&self.topic);
        let total = messages.len();
        let mut rest = messages.into_iter();
        let mut results = Vec::with_capacity(total);
        let mut count = if is_limited { 1 } else { total };
        loop {
            let began = Instant::now();
            let mut has_failed = false;
            let round: Vec<_> = rest.by_ref().take(count).map(|message| self.send(message)).collect();
            for sent in round {
                let result = sent.await;
                has_failed |= result.as_ref().is_err_and(|failure| failure.is_temporary);
                results.push(result);
            }
            if results.len() == total || has_failed || until.is_some_and(|until| Instant::now() >= until) {
                return results;
            }
            count = if began.elapsed() < ROUND_TIME { count * 2 } else { count.div_ceil(2) };
        }
    }

    /// Gives the queued messages a few seconds to be stored, and detaches from all partitions.
    pub async fn close(mut self) {
        self.queues.clear();
        let _stopped_either_way = tokio::time::timeout(LINGER, self.running.closed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_hash_as_in_the_java_client() {
        let hashes =
            ["", "hello", "polygenelubricants", "\u{1f600}"].map(|key| Hashing::JavaString.hash(key));
        assert_eq!(hashes, [0, 99_162_322, 0, 1_772_899]);
    }
}
