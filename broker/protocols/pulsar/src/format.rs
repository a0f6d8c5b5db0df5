//! Pulsar's entry format: the bytes of a SEND frame from the magic number on.

use crate::{batches, conversion};
use base64::Engine as _;
use bytes::{Bytes, BytesMut};
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_catalog::reserved::{REDRIVE_PRODUCER, Table, addressee};
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_dispatch::hashing::sticky_hash;
use geminga_broker_gateway::entry as native;
use geminga_broker_gateway::table::Rows;
use geminga_broker_rules::format::{
    EntryEncoder, EntryFormat, EntryInfo, Message, Opaque, ReadEntry, Record, Remainder, Removal,
    RestoredNamespace, UndeclaredIds,
};
use geminga_broker_rules::replication::SourcePosition;
use geminga_broker_rules::stored_message::QueueMessage;
use geminga_broker_schema::SchemaVersion;
use geminga_broker_topic::SequenceIds;
use geminga_common::ids::{EntryId, LedgerId, Position, TransactionId};
use geminga_proto::compression::UNCOMPRESSED_BYTES_MAX;
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::MessageMetadata;
use geminga_proto::replication::{source_incarnation, source_positions};
use prost::Message as _;

/// The first byte of the field `producer_name`.
const PRODUCER_NAME_KEY: u8 = 0x0a;

/// Parses entries that Pulsar clients have published.
pub struct PulsarFormat;

impl EntryFormat for PulsarFormat {
    fn queue_messages(&self, read: &ReadEntry, out: &mut Vec<QueueMessage>) -> Result<(), Opaque> {
        native::queue_messages(read, out)
    }

    fn queueing_cost(&self, read: &ReadEntry) -> usize {
        native::queueing_cost(read)
    }

    /// The consumers of the source are not those of the restored namespace.
    fn restore_rows(&self, table: Table, rows: &mut Rows, _: &RestoredNamespace) -> bool {
        if table == Table::PulsarGroups {
            rows.clear();
        }
        true
    }

    fn kind(&self) -> Kind {
        Kind::Messages
    }

    fn inspect(&self, payload: &Bytes, hash_key: bool) -> Option<EntryInfo> {
        let parts = parse_payload(payload.clone()).ok()?;
        let view = MetadataView::parse(parts.metadata()).ok()?;
        Some(EntryInfo {
            batch_size: view.num_messages_in_batch.and_then(|count| u32::try_from(count).ok()).unwrap_or(0),
            publish_ms: view.publish_time,
            deliver_at_ms: view.deliver_at_time.and_then(|at| u64::try_from(at).ok()).filter(|at| *at > 0),
            key_hash: if hash_key { key_hash(&view) } else { 0 },
            mixes_keys: view.mixes_keys,
            chunk: chunk(&view),
            unpacked_bytes: (payload.len() as u32)
                .max(view.uncompressed_size.min(UNCOMPRESSED_BYTES_MAX as u32)),
        })
    }

    fn origin(&self, payload: &Bytes) -> Option<(String, i64)> {
        let parts = parse_payload(payload.clone()).ok()?;
        let view = MetadataView::parse(parts.metadata()).ok()?;
        let ids = SequenceIds { first: view.sequence_id, highest: view.highest_sequence_id };
        Some((view.producer_name.to_owned(), ids.last()))
    }

    fn addressee<'a>(&self, payload: &'a Bytes) -> Option<&'a str> {
        // A redrive's entry starts with the magic number, the checksum, the metadata's size and the producer name.
        let mut rest = payload.get(10..)?.strip_prefix(&[PRODUCER_NAME_KEY])?;
        let length = usize::try_from(prost::encoding::decode_varint(&mut rest).ok()?).ok()?;
        let name = rest.get(..length).filter(|name| name.starts_with(REDRIVE_PRODUCER.as_bytes()))?;
        addressee(str::from_utf8(name).ok()?)
    }

    fn schema_version(&self, payload: &Bytes) -> Option<SchemaVersion> {
        let parts = parse_payload(payload.clone()).ok()?;
        SchemaVersion::from_bytes(MetadataView::parse(parts.metadata()).ok()?.schema_version?)
    }

    fn with_schema_version(&self, payload: &Bytes, version: Option<SchemaVersion>) -> Option<Bytes> {
        let parts = parse_payload(payload.clone()).ok()?;
        let mut metadata = MessageMetadata::decode(parts.metadata()).ok()?;
        metadata.schema_version = version.map(SchemaVersion::to_bytes);
        let mut entry = BytesMut::new();
        encode_payload(&metadata, parts.payload(), &mut entry);
        Some(entry.freeze())
    }

    fn transaction(&self, payload: &Bytes) -> Option<TransactionId> {
        let parts = parse_payload(payload.clone()).ok()?;
        let view = MetadataView::parse(parts.metadata()).ok()?;
        crate::transactions::id_of(view.txnid_most_bits, view.txnid_least_bits)
    }

    fn source(&self, payload: &Bytes) -> Option<(String, Option<SourcePosition>)> {
        let parts = parse_payload(payload.clone()).ok()?;
        let cluster = MetadataView::parse(parts.metadata()).ok()?.replicated_from?;
        let original = source_positions(parts.metadata()).last().map(|(ledger, entry)| SourcePosition {
            incarnation: source_incarnation(parts.metadata()),
            position: Position::new(LedgerId(ledger), EntryId(entry)),
        });
        Some((cluster.to_owned(), original))
    }

    fn undeclared_ids(&self, payload: &Bytes, count: u32) -> Option<UndeclaredIds> {
        batches::undeclared_ids(payload, count)
    }

    fn without_stored(
        &self,
        payload: &Bytes,
        count: u32,
        is_stored: &dyn Fn(i64) -> bool,
    ) -> Option<Remainder> {
        batches::without_stored(payload, count, is_stored)
    }

    fn decode(&self, payload: &Bytes, count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        conversion::decode(payload, count, visit)
    }

    fn join(&self, chunks: Vec<Bytes>) -> Result<Bytes, Opaque> {
        conversion::join(chunks)
    }

    fn split(&self, record: &Record<'_>, id: u64, publish_ms: u64, bytes_max: usize) -> Vec<Bytes> {
        conversion::split(record, id, publish_ms, bytes_max)
    }

    fn encoder(&self, header: &Header) -> Box<dyn EntryEncoder> {
        Box::new(conversion::Encoder::new(header))
    }

    fn unpack(
        &self,
        payload: &Bytes,
        count: u32,
        visit: &mut dyn FnMut(u32, &dyn Message),
    ) -> Result<(), Opaque> {
        batches::unpack(payload, count, visit)
    }

    fn repack(
        &self,
        payload: &Bytes,
        count: u32,
        is_kept: &dyn Fn(u32) -> bool,
        removal: Removal,
    ) -> Result<Bytes, Opaque> {
        batches::repack(payload, count, is_kept, removal)
    }
}

/// Hashes the ordering key, else the partition key, else the producer name and sequence id. The metadata of a batch
/// holds the key of its first message.
fn key_hash(view: &MetadataView<'_>) -> u32 {
    if let Some(key) = view.ordering_key {
        return sticky_hash(key);
    }
    let Some(key) = view.partition_key else {
        return sticky_hash(format!("{}-{}", view.producer_name, view.sequence_id).as_bytes());
    };
    // A key that is wrongly flagged as base64 is hashed as text.
    let decoded =
        view.partition_key_b64_encoded.then(|| base64::engine::general_purpose::STANDARD.decode(key).ok());
    sticky_hash(decoded.flatten().as_deref().unwrap_or(key.as_bytes()))
}

fn chunk(view: &MetadataView<'_>) -> Option<ChunkRef> {
    let total = view.num_chunks_from_msg.filter(|total| *total > 1)?;
    Some(ChunkRef {
        uuid_hash: fnv1a(view.uuid?.as_bytes()),
        chunk_id: view.chunk_id?.max(0) as u32,
        total: total as u32,
    })
}

/// Hashes the uuid of a chunked message. A collision only sends two such messages to the same consumer.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
