//! Test support for crates that cannot import the Pulsar protocol.

use crate::types::Message;
use bytes::Bytes;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_rules::format::{EntryEncoder, EntryFormat, EntryInfo, NATIVE, Opaque, Record, Removal};
use geminga_broker_rules::stored_message::QueueMessage;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_proto::payload::parse_payload;
use geminga_proto::pulsar::MessageMetadata;
use prost::Message as _;

/// The part of Pulsar's format that delays and deduplication need.
pub struct MetadataOnly;

fn metadata(payload: &Bytes) -> Option<MessageMetadata> {
    MessageMetadata::decode(parse_payload(payload.clone()).ok()?.metadata()).ok()
}

impl EntryFormat for MetadataOnly {
    fn kind(&self) -> Kind {
        NATIVE
    }

    fn inspect(&self, payload: &Bytes, _: bool) -> Option<EntryInfo> {
        let deliver_at_ms = metadata(payload)?.deliver_at_time.map(|ms| ms as u64);
        Some(EntryInfo { deliver_at_ms, ..EntryInfo::default() })
    }

    fn queue_messages(&self, read: &ReadEntry, out: &mut Vec<QueueMessage>) -> Result<(), Opaque> {
        crate::entry::queue_messages(read, out)
    }

    fn origin(&self, payload: &Bytes) -> Option<(String, i64)> {
        metadata(payload).map(|it| (it.producer_name, it.sequence_id as i64))
    }

    fn decode(&self, _: &Bytes, _: u32, _: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        Err(Opaque::Encrypted)
    }

    fn encoder(&self, _: &Header) -> Box<dyn EntryEncoder> {
        unreachable!("no other format is installed")
    }

    fn repack(&self, _: &Bytes, _: u32, _: &dyn Fn(u32) -> bool, _: Removal) -> Result<Bytes, Opaque> {
        Err(Opaque::Encrypted)
    }
}

/// A message for a word such as `key:text`, or text without a key.
pub fn message(word: &str) -> Message {
    let key = word.split_once(':').map(|(key, _)| key.into());
    let properties = vec![("word".into(), word.into())];
    Message { key, properties, payload: word.to_owned().into(), ..Message::default() }
}

/// Messages for words that are joined by `+`.
pub fn batch(word: &str) -> Vec<Message> {
    word.split('+').map(message).collect()
}
