//! The stored form of messages: the byte 1 (version), then an [`Entry`] in Protocol Buffers. The ledger entry
//! around it has the checksum.
//!
//! A stored entry has one message. Only the conversion of another protocol's batch has more, or none.

use crate::message::{Ends, Message};
use bytes::Bytes;
use bytestring::ByteString;
use prost::Message as _;
use prost::encoding::message as field;

const VERSION: u8 = 1;
const ITEMS_FIELD: u32 = 1;
const ONCE_FIELD: u32 = 2;
const GENERATION_FIELD: u32 = 3;
/// The most bytes that [`EntryBuilder::in_generation`] and [`EntryBuilder::seal`] add.
const TRAILER_BYTES_MAX: usize = 39;

/// Identifies an append, so that repeating it stores nothing.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Once {
    /// A random number.
    #[prost(fixed64, tag = "1")]
    pub(crate) producer: u64,
    /// Rises with each of the producer's messages. It may skip numbers.
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// The lowest sequence that the producer may still append. Lower ones count as duplicates from now on.
    #[prost(uint64, tag = "3")]
    pub(crate) settled: u64,
}

#[derive(prost::Message)]
struct Entry {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Item>,
    #[prost(message, optional, tag = "2")]
    once: Option<Once>,
}

#[derive(prost::Message)]
struct Item {
    #[prost(bytes = "bytes", tag = "1")]
    topic: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    payload: Bytes,
    #[prost(uint32, tag = "3")]
    qos: u32,
    #[prost(bool, tag = "4")]
    retain: bool,
    #[prost(uint64, tag = "5")]
    time_ms: u64,
    #[prost(bytes = "bytes", tag = "6")]
    client_id: Bytes,
    #[prost(uint32, optional, tag = "7")]
    expiry_secs: Option<u32>,
    #[prost(bool, tag = "8")]
    is_utf8: bool,
    #[prost(bytes = "bytes", optional, tag = "9")]
    content_type: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "10")]
    response_topic: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "11")]
    correlation_data: Option<Bytes>,
    /// Names and values in turn.
    #[prost(bytes = "bytes", repeated, tag = "12")]
    user_properties: Vec<Bytes>,
    /// The message's index within the entry.
    #[prost(uint32, tag = "13")]
    nth: u32,
    #[prost(bytes = "bytes", tag = "14")]
    after: Bytes,
    #[prost(bool, tag = "15")]
    is_system: bool,
    #[prost(uint64, tag = "16")]
    deliver_at_ms: u64,
}

/// The fields of a stored [`Entry`] that can be read without an allocation.
#[derive(prost::Message)]
pub(crate) struct Summary {
    #[prost(message, required, tag = "1")]
    pub(crate) message: ItemSummary,
    #[prost(message, required, tag = "2")]
    pub(crate) once: Once,
    /// That of the routing which has chosen the entry's partition.
    #[prost(uint32, tag = "3")]
    pub(crate) generation: u32,
}

#[derive(prost::Message)]
pub(crate) struct ItemSummary {
    #[prost(bool, tag = "4")]
    pub(crate) retain: bool,
    #[prost(uint64, tag = "5")]
    pub(crate) time_ms: u64,
}

impl Summary {
    pub(crate) fn of(entry: &[u8]) -> Option<Self> {
        Self::decode(entry.strip_prefix(&[VERSION])?).ok()
    }
}

impl Item {
    fn new(nth: u32, message: Message) -> Self {
        let properties = message.user_properties.into_iter().flat_map(<[ByteString; 2]>::from);
        Self {
            topic: message.topic.into_bytes(),
            payload: message.payload,
            qos: message.qos.into(),
            retain: message.retain,
            time_ms: message.time_ms,
            client_id: message.client_id.into_bytes(),
            expiry_secs: message.expiry_secs,
            is_utf8: message.is_utf8,
            content_type: message.content_type.map(ByteString::into_bytes),
            response_topic: message.response_topic.map(ByteString::into_bytes),
            correlation_data: message.correlation_data,
            user_properties: properties.map(ByteString::into_bytes).collect(),
            nth,
            after: message.after.0,
            is_system: message.is_system,
            deliver_at_ms: message.deliver_at_ms,
        }
    }

    fn into_message(self) -> Option<Message> {
        let text = |bytes: Bytes| ByteString::try_from(bytes).ok();
        let optional = |bytes: Option<Bytes>| bytes.map(ByteString::try_from).transpose().ok();
        let pair = |pair: &[Bytes]| text(pair.first()?.clone()).zip(text(pair.get(1)?.clone()));
        Some(Message {
            topic: text(self.topic)?,
            payload: self.payload,
            qos: (self.qos <= 2).then_some(self.qos as u8)?,
            retain: self.retain,
            time_ms: self.time_ms,
            client_id: text(self.client_id)?,
            expiry_secs: self.expiry_secs,
            is_utf8: self.is_utf8,
            content_type: optional(self.content_type)?,
            response_topic: optional(self.response_topic)?,
            correlation_data: self.correlation_data,
            user_properties: self.user_properties.chunks(2).map(pair).collect::<Option<_>>()?,
            after: Ends(self.after),
            is_system: self.is_system,
            deliver_at_ms: self.deliver_at_ms,
        })
    }
}

pub(crate) struct EntryBuilder(Vec<u8>);

impl EntryBuilder {
    pub(super) fn empty() -> Self {
        Self(vec![VERSION])
    }

    pub(crate) fn of(message: &Message) -> Self {
        let item = Item::new(0, message.clone());
        let mut bytes = Vec::with_capacity(1 + field::encoded_len(ITEMS_FIELD, &item) + TRAILER_BYTES_MAX);
        bytes.push(VERSION);
        field::encode(ITEMS_FIELD, &item, &mut bytes);
        Self(bytes)
    }

    pub(crate) fn in_generation(mut self, generation: u32) -> Self {
        if generation > 0 {
            prost::encoding::uint32::encode(GENERATION_FIELD, &generation, &mut self.0);
        }
        self
    }

    pub(super) fn push(&mut self, nth: u32, message: Message) {
        field::encode(ITEMS_FIELD, &Item::new(nth, message), &mut self.0);
    }

    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn seal(mut self, once: Option<Once>) -> Bytes {
        once.iter().for_each(|once| field::encode(ONCE_FIELD, once, &mut self.0));
        self.0.into()
    }
}

/// Encodes a message for a row.
pub(crate) fn encode(message: &Message) -> Bytes {
    EntryBuilder::of(message).seal(None)
}

/// The message of a row or of a stored entry. It shares the memory of `entry`.
pub(crate) fn decode(entry: &Bytes) -> Option<Message> {
    items(entry)?.pop()?.into_message()
}

/// The messages of an entry, with their indexes in it.
pub(crate) fn decode_all(entry: &Bytes) -> Option<Vec<(u32, Message)>> {
    items(entry)?.into_iter().map(|item| Some((item.nth, item.into_message()?))).collect()
}

fn items(entry: &Bytes) -> Option<Vec<Item>> {
    Some(Entry::decode(entry.slice_ref(entry.strip_prefix(&[VERSION])?)).ok()?.items)
}
