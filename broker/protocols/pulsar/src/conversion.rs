//! Converts Pulsar entries to and from the records that all protocols share.
//!
//! Keys and properties are text. A binary key is stored in base64 with Pulsar's flag for that, and a binary header
//! in base64 under its name plus [`BASE64_SUFFIX`].

use crate::batches::{malformed, members, open};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_bookie_client::entry::Header;
use geminga_broker_rules::format::{EntryEncoder, Opaque, Record};
use geminga_broker_schema::SchemaVersion;
use geminga_proto::compression::{UNCOMPRESSED_BYTES_MAX, compress, decompress};
use geminga_proto::member_view::{COMPACTED_OUT, PropertiesView};
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::{CompressionType, KeyValue, MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The producer name of messages from other protocols.
const CONVERTER: &str = "converted";
const BASE64_SUFFIX: &str = ".b64";
/// A larger payload is compressed, so that a batch that arrived compressed still fits into a frame.
const PLAIN_BYTES_MAX: usize = 1 << 20;
const PROPERTIES_MAX: usize = 1 << 16;

/// The fields of `SingleMessageMetadata` that its view lacks.
#[derive(Clone, PartialEq, prost::Message)]
struct MemberExtras {
    #[prost(uint64, tag = "5")]
    event_time: u64,
    #[prost(bool, tag = "6")]
    key_is_base64: bool,
}

/// The field of `MessageMetadata` that holds the event time.
#[derive(Clone, PartialEq, prost::Message)]
struct EventTime {
    #[prost(uint64, tag = "12")]
    ms: u64,
}

/// Implements [`geminga_broker_rules::format::EntryFormat::join`]. Each chunk has the metadata of the whole message.
pub(crate) fn join(chunks: Vec<Bytes>) -> Result<Bytes, Opaque> {
    let mut metadata = MessageMetadata::default();
    let mut body = Vec::with_capacity(chunks.iter().map(Bytes::len).sum());
    for chunk in chunks {
        let parts = parse_payload(chunk).map_err(malformed)?;
        metadata = MessageMetadata::decode(parts.metadata()).map_err(malformed)?;
        body.extend_from_slice(parts.payload());
    }
    let total = metadata.total_chunk_msg_size.take();
    if metadata.encryption_keys.is_empty() && total.is_some_and(|total| total as usize != body.len()) {
        return Err(malformed("the chunks do not have the size of their message"));
    }
    let mut out = BytesMut::new();
    encode_payload(
        &MessageMetadata { uuid: None, chunk_id: None, num_chunks_from_msg: None, ..metadata },
        &body,
        &mut out,
    );
    Ok(out.freeze())
}

/// Implements [`geminga_broker_rules::format::EntryFormat::split`].
pub(crate) fn split(record: &Record<'_>, id: u64, publish_ms: u64, bytes_max: usize) -> Vec<Bytes> {
    let (key, is_base64) = record.key.map(text).unzip();
    let value = record.value.unwrap_or_default();
    let mut metadata = MessageMetadata {
        producer_name: CONVERTER.to_owned(),
        publish_time: publish_ms,
        properties: properties(record),
        partition_key: key,
        partition_key_b64_encoded: is_base64.filter(|is_base64| *is_base64),
        event_time: record.time_ms.filter(|ms| *ms > 0),
        uncompressed_size: Some(value.len() as u32),
        uuid: Some(format!("{CONVERTER}-{id:x}")),
        num_chunks_from_msg: Some(value.len().div_ceil(bytes_max) as i32),
        total_chunk_msg_size: Some(value.len() as i32),
        ..Default::default()
    };
    let encode = |(number, part)| {
        let mut out = BytesMut::new();
        metadata.chunk_id = Some(number);
        encode_payload(&metadata, part, &mut out);
        out.freeze()
    };
    (0..).zip(value.chunks(bytes_max)).map(encode).collect()
}

/// Implements [`geminga_broker_rules::format::EntryFormat::decode`].
pub(crate) fn decode(payload: &Bytes, count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
    let parts = parse_payload(payload.clone()).map_err(malformed)?;
    let view = MetadataView::parse(parts.metadata()).map_err(malformed)?;
    if view.encryption_keys > 0 {
        return Err(Opaque::Encrypted);
    }
    if view.is_chunk() {
        return Err(malformed("it is a chunk of a larger message"));
    }
    let time = |event_ms| Some(if event_ms > 0 { event_ms } else { view.publish_time });
    if !view.is_batch() {
        let value = match view.compression {
            0 => Cow::Borrowed(parts.payload()),
            codec => {
                decompress(codec, view.uncompressed_size as usize, parts.payload()).map_err(malformed)?.into()
            }
        };
        let time_ms = time(EventTime::decode(parts.metadata()).map_err(malformed)?.ms);
        let key = view.partition_key.map(str::as_bytes);
        let value = (!view.null_value).then_some(&*value);
        let record = Record { nth: 0, key, value, headers: &[], time_ms };
        return complete(
            record,
            view.partition_key_b64_encoded,
            PropertiesView::of_entry(parts.metadata()),
            visit,
        );
    }
    for (nth, member) in members(&open(&parts, &view, count)?, count).filter(|(_, it)| !it.compacted_out) {
        // A message is the size of its metadata in four bytes, the metadata and the payload.
        let (metadata, value) = member.encoded.split_at(member.encoded.len() - member.payload_size);
        let extras = MemberExtras::decode(&metadata[4..]).map_err(malformed)?;
        let key = member.key.map(str::as_bytes);
        let value = (!member.null_value).then_some(value);
        let record = Record { nth, key, value, headers: &[], time_ms: time(extras.event_time) };
        complete(record, extras.key_is_base64, member.properties, visit)?;
    }
    Ok(())
}

/// Adds the headers to a record, undoes base64, and passes it to `visit`.
fn complete(
    record: Record<'_>,
    key_is_base64: bool,
    properties: PropertiesView<'_>,
    visit: &mut dyn FnMut(&Record<'_>),
) -> Result<(), Opaque> {
    let mut decoded = Vec::new();
    properties.for_each(|name, value| {
        let binary = || STANDARD.decode(value).ok().filter(|bytes| str::from_utf8(bytes).is_err());
        let header = name.strip_suffix(BASE64_SUFFIX).and_then(|name| Some((name, Cow::Owned(binary()?))));
        if decoded.len() <= PROPERTIES_MAX {
            decoded.push(header.unwrap_or((name, Cow::Borrowed(value.as_bytes()))));
        }
    });
    if decoded.len() > PROPERTIES_MAX {
        return Err(malformed(format!("a message has more than {PROPERTIES_MAX} properties")));
    }
    let headers: Vec<_> = decoded.iter().map(|(name, value)| (*name, Some(&**value))).collect();
    let key = record.key.filter(|_| key_is_base64).and_then(|key| STANDARD.decode(key).ok());
    visit(&Record { key: key.as_deref().or(record.key), headers: &headers, ..record });
    Ok(())
}

/// The bytes as text, and whether that is base64.
fn text(bytes: &[u8]) -> (String, bool) {
    str::from_utf8(bytes).map_or_else(|_| (STANDARD.encode(bytes), true), |text| (text.to_owned(), false))
}

/// Of headers with the same name, the last one wins.
fn properties(record: &Record<'_>) -> Vec<KeyValue> {
    let property = |(name, value): (&str, Option<&[u8]>)| {
        let (value, is_base64) = text(value.unwrap_or_default());
        KeyValue { key: [name, if is_base64 { BASE64_SUFFIX } else { "" }].concat(), value }
    };
    record.headers.iter().copied().collect::<BTreeMap<_, _>>().into_iter().map(property).collect()
}

/// Builds an unbatched message or a batch. Sequence ids are the message indexes.
pub(crate) struct Encoder {
    metadata: MessageMetadata,
    plain: Vec<u8>,
    count: u32,
}

impl Encoder {
    pub(crate) fn new(header: &Header) -> Self {
        let first = header.first_index.0;
        let is_batch = header.messages > 1;
        let metadata = MessageMetadata {
            producer_name: CONVERTER.to_owned(),
            sequence_id: first,
            highest_sequence_id: is_batch.then(|| first + u64::from(header.messages) - 1),
            num_messages_in_batch: is_batch.then_some(header.messages as i32),
            publish_time: header.timestamp_ms,
            ..Default::default()
        };
        Self { metadata, plain: Vec::new(), count: 0 }
    }

    /// Adds placeholders for the messages before `nth` that compaction has removed.
    fn fill_to(&mut self, nth: u32) {
        (self.count..nth).for_each(|_| self.plain.extend_from_slice(&COMPACTED_OUT));
        self.count = nth + 1;
    }
}

impl EntryEncoder for Encoder {
    fn push(&mut self, record: &Record<'_>) {
        let (key, is_base64) = record.key.map(text).unzip();
        let value = record.value.unwrap_or_default();
        let single = SingleMessageMetadata {
            properties: properties(record),
            partition_key: key,
            partition_key_b64_encoded: is_base64.filter(|is_base64| *is_base64),
            payload_size: value.len() as i32,
            event_time: record.time_ms.filter(|ms| *ms > 0),
            sequence_id: Some(self.metadata.sequence_id + u64::from(record.nth)),
            null_value: record.value.is_none().then_some(true),
            ..Default::default()
        };
        let entry = &mut self.metadata;
        if self.count == 0 {
            entry.partition_key.clone_from(&single.partition_key);
            entry.partition_key_b64_encoded = single.partition_key_b64_encoded;
        }
        if entry.num_messages_in_batch.is_none() {
            entry.properties = single.properties;
            entry.event_time = single.event_time;
            entry.null_value = single.null_value;
        } else {
            self.fill_to(record.nth);
            self.plain.put_u32(single.encoded_len() as u32);
            single.encode_raw(&mut self.plain);
        }
        self.plain.extend_from_slice(value);
    }

    fn set_schema_version(&mut self, version: SchemaVersion) {
        self.metadata.schema_version = Some(version.to_bytes());
    }

    fn finish(mut self: Box<Self>) -> Result<(Bytes, usize), Opaque> {
        self.fill_to(self.metadata.num_messages_in_batch.unwrap_or(0) as u32);
        let size = self.plain.len();
        let mut out = BytesMut::new();
        self.metadata.uncompressed_size = Some(size as u32);
        if size > UNCOMPRESSED_BYTES_MAX {
            return Err(malformed(format!("it would have {size} bytes")));
        }
        if size > PLAIN_BYTES_MAX {
            self.metadata.set_compression(CompressionType::Zstd);
            self.plain = compress(CompressionType::Zstd as i32, &self.plain).map_err(malformed)?;
        }
        encode_payload(&self.metadata, &self.plain, &mut out);
        Ok((out.freeze(), size))
    }
}
