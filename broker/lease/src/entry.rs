//! Converts messages to and from ordinary Pulsar entries.

use crate::error::{LeaseError, Result};
use crate::types::{BATCH_MAX, Message, PublishOptions};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_broker_core::format::NATIVE;
use geminga_broker_core::topic::{BatchSequence, NewBatch};
use geminga_proto::compression::decompress;
use geminga_proto::member_view::{MemberView, PropertiesView};
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::{KeyValue, MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const PRODUCER_NAME: &str = "geminga";
/// The most properties of all messages of an entry. A decoded property can be ten times its stored size.
const PROPERTIES_MAX: usize = 1 << 20;

/// Key_Shared spreads messages without a key by their sequence ids, so these must differ.
static SEQUENCE_ID: AtomicU64 = AtomicU64::new(0);

/// An encoded entry on its way to the owner.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(skip)]
    pub(crate) bytes: Bytes,
    messages: u32,
    publish_ms: u64,
    sequence: Option<(u64, u32)>,
}

fn batch_sequence((producer, first): (u64, u32)) -> BatchSequence {
    BatchSequence { producer, epoch: 0, first }
}

fn key_values(message: &Message) -> Vec<KeyValue> {
    message.properties.iter().cloned().map(|(key, value)| KeyValue { key, value }).collect()
}

impl Entry {
    pub(crate) fn new(messages: &[Message], options: PublishOptions, publish_ms: u64) -> Result<Self> {
        let first = check(messages)?;
        let (producer_name, sequence_id) = match options.sequence.map(batch_sequence) {
            Some(sequence) => (sequence.producer_name(), sequence.first.into()),
            None => (PRODUCER_NAME.to_owned(), SEQUENCE_ID.fetch_add(messages.len() as u64, Relaxed)),
        };
        let mut metadata = MessageMetadata {
            producer_name,
            sequence_id,
            publish_time: publish_ms,
            partition_key: first.key.clone(),
            deliver_at_time: first.deliver_at_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX)),
            replicate_to: options.is_local.then(|| "__local__".to_owned()).into_iter().collect(),
            ..Default::default()
        };
        let body: &[u8] = if messages.len() == 1 {
            (metadata.properties, metadata.event_time) = (key_values(first), first.event_ms);
            &first.payload
        } else {
            metadata.num_messages_in_batch = Some(messages.len() as i32);
            &pack(messages)
        };
        metadata.uncompressed_size = Some(body.len() as u32);
        let mut out = BytesMut::new();
        encode_payload(&metadata, body, &mut out);
        Ok(Self {
            bytes: out.freeze(),
            messages: messages.len() as u32,
            publish_ms,
            sequence: options.sequence,
        })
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
        return Err(LeaseError::TooLarge(text));
    }
    let first =
        messages.first().filter(|first| messages.iter().all(|it| it.deliver_at_ms == first.deliver_at_ms));
    first.ok_or_else(|| {
        LeaseError::Refused("a batch needs messages that all have the same delivery time".into())
    })
}

fn pack(messages: &[Message]) -> Vec<u8> {
    let mut out = Vec::with_capacity(messages.iter().map(|it| it.payload.len() + 8).sum());
    for message in messages {
        let single = SingleMessageMetadata {
            properties: key_values(message),
            partition_key: message.key.clone(),
            payload_size: message.payload.len() as i32,
            event_time: message.event_ms,
            ..Default::default()
        };
        out.put_u32(single.encoded_len() as u32);
        single.encode_raw(&mut out);
        out.put_slice(&message.payload);
    }
    out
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

fn unreadable(reason: impl ToString) -> LeaseError {
    LeaseError::Unreadable(reason.to_string())
}

/// About how many bytes [`decode`] processes.
pub(crate) fn decoding_cost(payload: &Bytes) -> usize {
    let cost = || {
        let parts = parse_payload(payload.clone()).ok()?;
        let view = MetadataView::parse(parts.metadata()).ok()?;
        Some(parts.metadata().len() + if view.compression == 0 { 0 } else { view.uncompressed_size as usize })
    };
    cost().unwrap_or(0)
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
    let (deliver_at_ms, mut seen) = (view.deliver_at_time.and_then(|ms| u64::try_from(ms).ok()), 0);
    let mut message = |key: Option<&str>, stored: PropertiesView<'_>, event_ms: Option<u64>, payload| {
        let mut properties = Vec::new();
        stored.for_each(|name, value| {
            seen += 1;
            properties.extend((seen <= PROPERTIES_MAX).then(|| (name.to_owned(), value.to_owned())));
        });
        if seen > PROPERTIES_MAX {
            return Err(unreadable(format!("it has more than {PROPERTIES_MAX} properties")));
        }
        let (key, event_ms) = (key.map(str::to_owned), event_ms.filter(|ms| *ms > 0));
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
    (0..count).map(member).collect()
}
