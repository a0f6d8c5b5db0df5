//! Converts messages to and from ordinary Pulsar entries.

use crate::error::{GatewayError, Result};
use crate::types::{BATCH_MAX, Delivery, Message, PublishOptions, Receipt};
use bytes::{BufMut as _, Bytes};
use geminga_broker_rules::format::{BatchSequence, NATIVE, Opaque};
use geminga_broker_rules::stored_message::{Metadata, QueueMessage, queue_message};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_broker_topic::NewBatch;
use geminga_common::checksum::crc32c;
use geminga_proto::compression::decompress;
use geminga_proto::member_view::{MemberView, PropertiesView};
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::{MAGIC_CHECKSUM, parse_payload};
use geminga_proto::pulsar::{MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, string};
use serde::{Deserialize, Serialize};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const PRODUCER_NAME: &str = "geminga";
/// The most properties of all messages of an entry. A decoded property can be ten times its stored size.
const PROPERTIES_MAX: usize = 1 << 20;

/// Key_Shared spreads messages without a key by their sequence ids, so these must differ.
static SEQUENCE_ID: AtomicU64 = AtomicU64::new(0);

/// An encoded entry on its way to the owner.
#[derive(Clone, Serialize, Deserialize)]
pub struct Entry {
    #[serde(skip)]
    pub(crate) bytes: Bytes,
    messages: u32,
    publish_ms: u64,
    sequence: Option<(u64, u32)>,
}

fn batch_sequence((producer, first): (u64, u32)) -> BatchSequence {
    BatchSequence { producer, epoch: 0, first }
}

impl Entry {
    pub(crate) fn new(messages: &[Message], options: PublishOptions, publish_ms: u64) -> Result<Self> {
        let first = check(messages)?;
        let (producer_name, sequence_id) = match options.sequence.map(batch_sequence) {
            Some(sequence) => (sequence.producer_name(), sequence.first.into()),
            None => (PRODUCER_NAME.to_owned(), SEQUENCE_ID.fetch_add(messages.len() as u64, Relaxed)),
        };
        let metadata = MessageMetadata {
            producer_name,
            sequence_id,
            publish_time: publish_ms,
            partition_key: first.key.clone(),
            deliver_at_time: first.deliver_at_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX)),
            replicate_to: options.is_local.then(|| "__local__".to_owned()).into_iter().collect(),
            ..Default::default()
        };
        let bytes =
            if messages.len() == 1 { encode_one(metadata, first) } else { encode_batch(metadata, messages) };
        Ok(Self { bytes, messages: messages.len() as u32, publish_ms, sequence: options.sequence })
    }

    pub(crate) fn into_batch(self) -> NewBatch {
        NewBatch {
            kind: NATIVE,
            payload: self.bytes.into(),
            messages: self.messages,
            max_time_ms: self.publish_ms,
            sequence: self.sequence.map(batch_sequence),
            is_transactional: false,
        }
    }
}

/// Returns the first message if all fit into one entry.
fn check(messages: &[Message]) -> Result<&Message> {
    if messages.len() > BATCH_MAX
        || messages.iter().map(|it| it.properties.len()).sum::<usize>() > PROPERTIES_MAX
    {
        let text = format!("a batch may have at most {BATCH_MAX} messages and {PROPERTIES_MAX} properties");
        return Err(GatewayError::TooLarge(text));
    }
    let first =
        messages.first().filter(|first| messages.iter().all(|it| it.deliver_at_ms == first.deliver_at_ms));
    first.ok_or_else(|| {
        GatewayError::Refused("a batch needs messages that all have the same delivery time".into())
    })
}

fn pair_bytes((name, value): &(String, String)) -> usize {
    string::encoded_len(1, name) + string::encoded_len(2, value)
}

/// The size of what [`put_properties`] writes.
fn properties_bytes(properties: &[(String, String)]) -> usize {
    properties.iter().map(pair_bytes).map(|it| 1 + prost::length_delimiter_len(it) + it).sum()
}

/// Writes a repeated field of `KeyValue`s, whose number is below 16.
fn put_properties(field: u32, properties: &[(String, String)], out: &mut Vec<u8>) {
    for property in properties {
        encode_key(field, WireType::LengthDelimited, out);
        encode_varint(pair_bytes(property) as u64, out);
        string::encode(1, &property.0, out);
        string::encode(2, &property.1, out);
    }
}

/// Builds an entry in one buffer, so that properties and bodies are copied only once.
fn frame(
    mut metadata: MessageMetadata,
    properties: &[(String, String)],
    body_bytes: usize,
    put_body: impl FnOnce(&mut Vec<u8>),
) -> Bytes {
    const PROPERTIES_FIELD: u32 = 4;
    const CHECKSUM: std::ops::Range<usize> = 2..6;
    metadata.uncompressed_size = Some(body_bytes as u32);
    let metadata_bytes = metadata.encoded_len() + properties_bytes(properties);
    let mut out = Vec::with_capacity(CHECKSUM.end + size_of::<u32>() + metadata_bytes + body_bytes);
    out.put_u16(MAGIC_CHECKSUM);
    out.put_u32(0);
    out.put_u32(metadata_bytes as u32);
    metadata.encode_raw(&mut out);
    put_properties(PROPERTIES_FIELD, properties, &mut out);
    put_body(&mut out);
    let checksum = crc32c(&out[CHECKSUM.end..]);
    out[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
    out.into()
}

fn encode_one(metadata: MessageMetadata, message: &Message) -> Bytes {
    let metadata = MessageMetadata { event_time: message.event_ms, ..metadata };
    frame(metadata, &message.properties, message.payload.len(), |out| out.put_slice(&message.payload))
}

fn encode_batch(metadata: MessageMetadata, messages: &[Message]) -> Bytes {
    const PROPERTIES_FIELD: u32 = 1;
    let head = |message: &Message| SingleMessageMetadata {
        partition_key: message.key.clone(),
        payload_size: message.payload.len() as i32,
        event_time: message.event_ms,
        ..Default::default()
    };
    let head_bytes = |message: &Message| properties_bytes(&message.properties) + head(message).encoded_len();
    let bytes = messages.iter().map(|it| size_of::<u32>() + head_bytes(it) + it.payload.len()).sum();
    let metadata = MessageMetadata { num_messages_in_batch: Some(messages.len() as i32), ..metadata };
    frame(metadata, &[], bytes, |out| {
        for message in messages {
            let head = head(message);
            out.put_u32((properties_bytes(&message.properties) + head.encoded_len()) as u32);
            put_properties(PROPERTIES_FIELD, &message.properties, out);
            head.encode_raw(out);
            out.put_slice(&message.payload);
        }
    })
}

/// Builds one entry of the messages. It does not check the limit on message size.
pub fn encode(messages: &[Message], options: PublishOptions, now_ms: u64) -> Result<NewBatch> {
    Entry::new(messages, options, now_ms).map(Entry::into_batch)
}

/// The field of `SingleMessageMetadata` that its view lacks.
#[derive(prost::Message)]
struct EventTime {
    #[prost(uint64, optional, tag = "5")]
    ms: Option<u64>,
}

fn unreadable(reason: impl ToString) -> GatewayError {
    GatewayError::Unreadable(reason.to_string())
}

/// About how many bytes [`queue_messages`] processes.
pub fn queueing_cost(read: &ReadEntry) -> usize {
    let cost = || {
        let parts = parse_payload(read.entry.payload.clone()).ok()?;
        let view = MetadataView::parse(parts.metadata()).ok()?;
        Some(parts.metadata().len() + if view.compression == 0 { 0 } else { view.uncompressed_size as usize })
    };
    cost().unwrap_or(0) + 32 * read.entry.header.messages as usize
}

/// Appends the messages of an entry for a work queue.
pub fn queue_messages(read: &ReadEntry, out: &mut Vec<QueueMessage>) -> std::result::Result<(), Opaque> {
    let messages = decode(&read.entry.payload).map_err(|error| Opaque::Malformed(error.to_string()))?;
    for (nth, message) in (0..).zip(messages) {
        let bytes = message.size();
        let Message { key, properties, event_ms, deliver_at_ms, payload } = message;
        let metadata = Metadata { key, properties, event_ms, deliver_at_ms };
        let mut message = QueueMessage { bytes, ..queue_message(read, nth, payload) };
        message.content.metadata = (metadata != Metadata::default()).then(|| Box::new(metadata));
        out.push(message);
    }
    Ok(())
}

/// The messages of a stored entry, with attempt 0.
pub(crate) fn deliveries(read: &ReadEntry, partition: u32) -> Result<impl Iterator<Item = Delivery> + use<>> {
    let position = read.position;
    let header = read.entry.header;
    Ok((0..).zip(decode(&read.entry.payload)?).map(move |(nth, message)| Delivery {
        receipt: Receipt { partition, id: (position, nth), batch_size: header.messages, attempt: 0 },
        index: header.first_index.0 + u64::from(nth),
        publish_ms: header.timestamp_ms,
        message,
    }))
}

/// Returns all messages of an entry. Their bodies share one buffer.
pub fn decode(payload: &Bytes) -> Result<Vec<Message>> {
    let parts = parse_payload(payload.clone()).map_err(unreadable)?;
    let view = MetadataView::parse(parts.metadata()).map_err(unreadable)?;
    if view.encryption_keys > 0 || view.is_chunk() {
        return Err(unreadable(if view.is_chunk() {
            "it is a chunk of a larger message"
        } else {
            "it is encrypted"
        }));
    }
    let body: Bytes = match view.compression {
        0 => parts.payload_bytes(),
        codec => {
            decompress(codec, view.uncompressed_size as usize, parts.payload()).map_err(unreadable)?.into()
        }
    };
    let deliver_at_ms = view.deliver_at_time.and_then(|ms| u64::try_from(ms).ok());
    let mut seen = 0;
    let mut message = |key: Option<&str>, stored: PropertiesView<'_>, event_ms: Option<u64>, payload| {
        let mut properties = Vec::new();
        stored.for_each(|name, value| {
            seen += 1;
            properties.extend((seen <= PROPERTIES_MAX).then(|| (name.to_owned(), value.to_owned())));
        });
        if seen > PROPERTIES_MAX {
            return Err(unreadable(format!("it has more than {PROPERTIES_MAX} properties")));
        }
        let key = key.map(str::to_owned);
        let event_ms = event_ms.filter(|ms| *ms > 0);
        Ok(Message { key, properties, event_ms, deliver_at_ms, payload })
    };
    let Some(count) = view.num_messages_in_batch else {
        let properties = PropertiesView::of_entry(parts.metadata());
        return Ok(vec![message(view.partition_key, properties, view.event_time, body)?]);
    };
    if !(1..=BATCH_MAX as i32).contains(&count) {
        return Err(unreadable(format!("it has {count} messages, and the limit is {BATCH_MAX}")));
    }
    let mut rest = &body[..];
    let member = |_| {
        let member = MemberView::take(&mut rest).map_err(unreadable)?;
        let (metadata, value) = member.encoded.split_at(member.encoded.len() - member.payload_size);
        let time = EventTime::decode(&metadata[size_of::<u32>()..]).map_err(unreadable)?;
        message(member.key, member.properties, time.ms, body.slice_ref(value))
    };
    // Collecting results would not reserve. A member has at least its size.
    let mut messages = Vec::with_capacity((count as usize).min(body.len() / size_of::<u32>()));
    (0..count).map(member).try_for_each(|it| it.map(|it| messages.push(it))).map(|()| messages)
}

#[cfg(test)]
mod tests;
