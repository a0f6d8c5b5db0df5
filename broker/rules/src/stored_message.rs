//! A single message of an entry, as work queues hold it.

use bytes::Bytes;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;

/// Where a message is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// Its entry.
    pub position: Position,
    /// Its index within the entry.
    pub nth: u32,
    /// The number of messages in the entry.
    pub batch_size: u32,
}

/// A message with the attributes by which its queue orders and expires it.
pub type QueueMessage = geminga_broker_queue::Message<StoredMessage>;

/// One message of an entry.
pub struct StoredMessage {
    /// The part of the entry that the format's consumers need.
    pub payload: Bytes,
    /// Where it is stored.
    pub place: Place,
    /// When the broker accepted it, in milliseconds since 1970.
    pub publish_ms: u64,
    /// `None` if the message has none, or if `payload` includes it.
    pub metadata: Option<Box<Metadata>>,
}

/// The fields of a message apart from its body. Times are milliseconds since 1970.
#[derive(Default, PartialEq)]
pub struct Metadata {
    /// Its key.
    pub key: Option<String>,
    /// Its properties.
    pub properties: Vec<(String, String)>,
    /// Its time by the producer's clock.
    pub event_ms: Option<u64>,
    /// The earliest time of delivery.
    pub deliver_at_ms: Option<u64>,
}

/// The message `nth` of an entry, without attributes and metadata.
pub fn queue_message(read: &ReadEntry, nth: u32, payload: Bytes) -> QueueMessage {
    let header = &read.entry.header;
    let place = Place { position: read.position, nth, batch_size: header.messages };
    QueueMessage {
        index: header.first_index.0 + u64::from(nth),
        attributes: Default::default(),
        key: None,
        bytes: payload.len(),
        content: StoredMessage { payload, place, publish_ms: header.timestamp_ms, metadata: None },
    }
}
