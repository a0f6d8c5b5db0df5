//! The arguments and results of the crate's operations.

use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_broker_rules::format;
use geminga_broker_topic::Start;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::SubscriptionName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most messages in one entry, and so in one publish.
pub const BATCH_MAX: usize = 1 << 16;

/// A message. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Message {
    /// Its key. A binary key of another protocol is in base64.
    pub key: Option<String>,
    /// Its properties.
    pub properties: Vec<(String, String)>,
    /// Its time by the producer's clock.
    pub event_ms: Option<u64>,
    /// The earliest time of delivery. Messages that are published together must agree on it.
    pub deliver_at_ms: Option<u64>,
    /// Its body.
    #[serde(skip)]
    pub payload: Bytes,
}

impl Message {
    /// About how many bytes of memory the message occupies.
    #[must_use]
    pub fn size(&self) -> usize {
        let property = |(name, value): &(String, String)| 2 * size_of::<String>() + name.len() + value.len();
        let text =
            self.properties.iter().map(property).sum::<usize>() + self.key.as_ref().map_or(0, String::len);
        size_of::<Self>() + text + self.payload.len()
    }
}

impl format::Message for Message {
    fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    fn is_tombstone(&self) -> bool {
        self.payload.is_empty()
    }

    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str)) {
        self.properties.iter().for_each(|(name, value)| visit(name, value));
    }
}

/// The options of one publish.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublishOptions {
    /// Taken modulo the partition count. By default the first message's key is hashed, or partitions take turns.
    pub partition: Option<u32>,
    /// A producer id below 2^63 and a sequence number. The partition drops a repeated publish, also after a crash,
    /// by the rules of [`geminga_broker_rules::format::BatchSequence`].
    pub sequence: Option<(u64, u32)>,
    /// Do not replicate the messages to other clusters.
    pub is_local: bool,
}

/// Where messages are durably stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Published {
    /// The partition; 0 if the topic has none.
    pub partition: u32,
    /// The entry; `None` for a dropped duplicate.
    pub position: Option<Position>,
    /// The index of the first message within the partition.
    pub index: u64,
}

/// The settings of a subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SubscribeOptions {
    /// Its name.
    pub name: SubscriptionName,
    /// Whether it is stored. Otherwise it ends with its last handle.
    pub durable: bool,
    /// While a message is leased or deferred, no other poll gets a later message with its key.
    pub fifo: bool,
    /// Where it starts if it is new.
    pub start: Start,
}

/// A request for messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Poll {
    /// The most messages.
    pub messages_max: u32,
    /// The most bytes. Only the first message may exceed it.
    pub bytes_max: usize,
    /// The time after which a message is delivered again, unless it is acknowledged.
    pub lease: Duration,
    /// How long to wait for the first message.
    pub wait: Duration,
    /// A selector. The messages that it rejects are acknowledged.
    pub filter: Option<String>,
}

/// A request for the messages from an index on. It leases none, and ignores their delivery times.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fetch {
    /// The index of the first message.
    pub from: u64,
    /// The most messages.
    pub messages_max: u32,
    /// The most bytes. Only the first message may exceed it.
    pub bytes_max: usize,
    /// A larger message is set aside.
    pub message_bytes_max: Option<usize>,
    /// How long to wait at the end of the partition.
    pub wait: Duration,
    /// A selector.
    pub filter: Option<String>,
    /// An index below which the messages may be acknowledged. The owner does that at most once a second.
    pub commit: Option<u64>,
}

/// The result of a [`Fetch`]. It has no messages if that began outside `first..=end`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fetched {
    /// The selected messages. Their receipts have attempt 0.
    pub deliveries: Vec<Delivery>,
    /// The index at which to continue.
    pub next: u64,
    /// The first index of the partition.
    pub first: u64,
    /// The index after its last committed message.
    pub end: u64,
}

/// Identifies a message within a partition: its entry, and its index in that entry.
pub(crate) type MessageId = (Position, u32);

/// Identifies one delivery to any broker. It grants nothing: a forged one affects only the caller's subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The partition; 0 if the topic has none.
    pub partition: u32,
    pub(crate) id: MessageId,
    pub(crate) batch_size: u32,
    /// The number of this delivery, from 1.
    pub attempt: u32,
}

impl Receipt {
    /// The length of the binary form.
    pub const BYTES: usize = 32;

    /// Big-endian: ledger id and entry id in eight bytes; batch index, batch size, partition and attempt in four.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let (position, nth) = self.id;
        let mut bytes = [0; Self::BYTES];
        let mut out = &mut bytes[..];
        [position.ledger.0, position.entry.0].into_iter().for_each(|id| out.put_u64(id));
        [nth, self.batch_size, self.partition, self.attempt]
            .into_iter()
            .for_each(|number| out.put_u32(number));
        bytes
    }

    /// Parses the result of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != Self::BYTES {
            return None;
        }
        let position = Position::new(LedgerId(bytes.get_u64()), EntryId(bytes.get_u64()));
        let [nth, batch_size, partition, attempt] = std::array::from_fn(|_| bytes.get_u32());
        let is_valid = nth < batch_size && batch_size as usize <= BATCH_MAX;
        is_valid.then_some(Self { partition, id: (position, nth), batch_size, attempt })
    }
}

/// A leased message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// Its receipt, with the partition and the attempt.
    pub receipt: Receipt,
    /// Its index within the partition.
    pub index: u64,
    /// When the broker accepted it, in milliseconds since 1970.
    pub publish_ms: u64,
    /// The message.
    pub message: Message,
}

/// The sums over a topic's partitions. Counters start when a partition is loaded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopicStats {
    /// Published messages.
    pub messages: u64,
    /// Published bytes.
    pub bytes: u64,
    /// Messages that wait for the first subscription.
    pub unclaimed: u64,
    /// Whether the whole topic is paused.
    pub paused: bool,
    /// The subscriptions by name, without replicators and the placeholder for the first one.
    pub subscriptions: BTreeMap<String, SubscriptionStats>,
}

/// The state of a subscription.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SubscriptionStats {
    /// Messages that wait for delivery. A batch between acknowledged entries may count as one.
    pub depth: u64,
    /// Leased messages.
    pub in_flight: u64,
    /// Messages that wait for their delivery time, or for the end of a release's delay.
    pub deferred: u64,
    /// Messages read for the subscription.
    pub messages: u64,
    /// Releases since the subscription was last idle.
    pub released: u64,
    /// Expired leases since the subscription was last idle.
    pub expired: u64,
    /// Attached handles.
    pub receivers: u64,
    /// Whether the subscription itself is paused.
    pub paused: bool,
    /// Messages read for the subscription per minute, recently.
    #[serde(default)]
    pub per_minute: u64,
}
