//! The arguments and results of operations on queues.

use crate::error::{Exception, ReplyCode};
use geminga_bookie_client::entry::HEADER_LEN;
use geminga_broker_gateway::inventory::AckProgress;
use geminga_broker_rules::TopicError;
use geminga_common::names::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// The declaration of a queue. The protocol stores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueueSpec {
    /// The queue's name in its protocol.
    pub name: String,
    /// Distinguishes the queue from all others, including earlier ones of the same name.
    pub id: u64,
    /// Stores the messages if the queue is durable, and selects its rate limits in any case.
    pub topic: TopicName,
    /// Stores the acknowledgements if the queue is durable.
    pub subscription: SubscriptionName,
    /// If not, the messages are in memory and in temporary files.
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// A queue in memory stays at this [home](geminga_broker_gateway::home) while that lasts, so bundle moves do not empty it.
    pub home: u64,
    /// Limits and options.
    pub settings: Settings,
}

/// The limits and options of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    /// The longest time to live of a message.
    pub message_ttl_ms: Option<u64>,
    /// The queue is deleted after this long without a consumer, a `get` or a `touch`.
    pub expires_ms: Option<u64>,
    /// The most ready messages.
    pub max_length: Option<u64>,
    /// The most bytes of ready messages.
    pub max_bytes: Option<u64>,
    /// The behaviour at these two limits.
    pub overflow: Overflow,
    /// Higher priorities count as this one.
    pub max_priority: u8,
    /// How often a message may be requeued.
    pub delivery_limit: Option<u32>,
    /// Whether only the oldest consumer gets messages.
    pub single_active: bool,
    /// Whether removed messages go to [`super::protocol::Protocol::dead_letter`].
    pub dead_letters: bool,
    /// Without `max_priority`, messages of at least this priority get two of every three deliveries.
    #[serde(default)]
    pub high_priority: Option<u8>,
    /// Whether dead letters belong to the queue until they are stored, for its length limit and for a purge.
    #[serde(default)]
    pub keeps_dead_letters: bool,
    /// Whether each consumer reads all messages, and none removes any. `message_ttl_ms` and `max_bytes` are then the
    /// retention of the topic.
    #[serde(default)]
    pub is_stream: bool,
    /// The value that `message_ttl_ms` would have without a policy.
    #[serde(default)]
    pub declared_ttl_ms: Option<u64>,
}

impl Settings {
    pub(crate) fn is_quorum(&self) -> bool {
        self.high_priority.is_some()
    }

    /// Whether a message that the length limit refuses becomes a dead letter.
    pub(crate) fn dead_letters_refused(&self) -> bool {
        self.overflow == Overflow::RejectAndDeadLetter && self.dead_letters
    }

    /// Whether it has a length limit, in messages or in bytes.
    pub(crate) fn is_limited(&self) -> bool {
        !self.is_stream && self.max_length.or(self.max_bytes).is_some()
    }
}

/// How a full queue handles a new message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Overflow {
    /// Removes the message at the head.
    #[default]
    DropHead,
    /// Refuses the new message.
    Reject,
    /// Refuses the new message, and dead-letters it.
    RejectAndDeadLetter,
}

/// The options of a consumer.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerOptions {
    /// Whether it must be the only consumer.
    pub exclusive: bool,
    /// Consumers of a lower priority get only what this one has no credit for.
    pub priority: i64,
    /// The number of messages that it may be sent.
    pub credit: u32,
    /// Where it starts in a stream.
    #[serde(default)]
    pub start: Option<Start>,
}

/// The first message of a stream's consumer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Start {
    /// The one with this index, or the nearest that exists. The highest index means the next new message.
    Index(u64),
    /// The latest one.
    Last,
    /// The first one from this time on, in milliseconds since 1970.
    Time(u64),
}

/// The conditions of a deletion.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct DeleteIf {
    /// The queue has no consumer.
    pub unused: bool,
    /// The queue has no ready message.
    pub empty: bool,
}

/// The end of a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The message is removed.
    Ack,
    /// The message is removed and dead-lettered.
    Reject,
    /// The message returns to its place, and counts as delivered.
    Requeue,
    /// The message returns to its place, and no client has seen it.
    Unsent,
    /// The client has left while it held an older message too. This never exceeds the delivery limit. It needs cluster level 8.
    Interrupted,
}

/// The counts of a queue.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Stats {
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that were delivered and are not settled.
    pub unacked: u64,
    /// Consumers.
    pub consumers: u64,
    /// Messages that have arrived.
    #[serde(default)]
    pub published: Flow,
    /// Deliveries.
    #[serde(default)]
    pub delivered: Flow,
    /// Acknowledgements.
    #[serde(default)]
    pub acked: Flow,
    /// Messages that wait for their delivery time.
    pub delayed: u64,
    /// Set only on request, because it visits every unsettled message.
    #[serde(default)]
    pub progress: Option<AckProgress>,
    /// Set only on request.
    #[serde(default)]
    pub room: Option<Room>,
    /// Dead letters that their targets have not yet stored.
    #[serde(default)]
    pub dead_letters: u64,
}

/// What a queue can take before it drops or refuses a message. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Room {
    /// Under its length limit.
    pub messages: Option<u64>,
    /// The bytes of bodies, under its byte limit.
    pub body_bytes: Option<u64>,
    /// The bytes of entries, under its topic's backlog quota.
    pub stored_bytes: Option<u64>,
}

impl Room {
    /// Subtracts a message if it fits, and returns whether it does.
    pub fn take(&mut self, payload_bytes: usize, body_bytes: usize) -> bool {
        // The second part covers the metadata of chunks.
        let stored_bytes = HEADER_LEN + payload_bytes + payload_bytes / 1024;
        let mut fits = true;
        let mut rest = |room: Option<u64>, needed: usize| {
            fits &= room.is_none_or(|room| room >= needed as u64);
            room.map(|room| room.saturating_sub(needed as u64))
        };
        let rest = Self {
            messages: rest(self.messages, 1),
            body_bytes: rest(self.body_bytes, body_bytes),
            stored_bytes: rest(self.stored_bytes, stored_bytes),
        };
        if fits {
            *self = rest;
        }
        fits
    }
}

/// A count of events since the queue was loaded.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Flow {
    /// The count.
    pub total: u64,
    /// Its rise per second, over about the last 5 seconds.
    pub rate: f64,
}

/// Why an operation on a queue failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum QueueError {
    /// The queue no longer exists.
    #[error("the queue was deleted")]
    Deleted,
    /// The queue has an exclusive consumer, or an exclusive consumer would not be alone.
    #[error("the queue is in exclusive use")]
    ExclusiveConsumer,
    /// The queue has consumers.
    #[error("the queue is in use")]
    InUse,
    /// The queue has messages.
    #[error("the queue is not empty")]
    NotEmpty,
    /// The queue has reached its length limit.
    #[error("the queue is full")]
    Full,
    /// A quota or a policy forbids the operation, or messages cannot be read.
    #[error("{0}")]
    Refused(String),
    /// The queue is moving, or the broker is stopping. Handles retry in the first case.
    #[error("the queue is not available")]
    Unavailable,
}

impl From<TopicError> for QueueError {
    fn from(error: TopicError) -> Self {
        match error {
            // A namespace is also missing during a deletion that then fails.
            TopicError::NamespaceNotFound(_)
            | TopicError::NotReady
            | TopicError::NotOwner(_)
            | TopicError::Deleting(_)
            | TopicError::SubscriptionNotFound(_)
            | TopicError::Persistence(..)
            | TopicError::Metadata(..) => Self::Unavailable,
            TopicError::NotFound(_) => {
                Self::Refused(format!("{error}, and its namespace forbids auto-creation"))
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<QueueError> for Exception {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Deleted => ReplyCode::NotFound.with(error),
            QueueError::ExclusiveConsumer => ReplyCode::AccessRefused.with(error),
            QueueError::Unavailable => Self::unavailable(),
            _ => Self::precondition(error),
        }
    }
}
