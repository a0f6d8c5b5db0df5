//! Kafka's entry format: one record batch, as its producer sent it.

use crate::batch::compression::{compress, decompress};
use crate::batch::header::{BatchHeader, CODEC, HEADER_LEN, TRANSACTIONAL};
use crate::batch::records;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_catalog::{NamespaceError, Namespaces, kafka_configs};
use geminga_broker_rules::format::{
    BatchSequence, EntryEncoder, EntryFormat, EntryInfo, Opaque, ReadEntry, Record, Removal,
    RestoredNamespace,
};
use geminga_broker_rules::stored_message::{QueueMessage, queue_message};
use geminga_broker_rules::transaction::ProducerTransaction;
use geminga_broker_schema::SchemaVersion;
use geminga_broker_topic::table::Rows;
use geminga_common::ids::TransactionId;
use geminga_common::names::TopicName;
use geminga_proto::compression::UNCOMPRESSED_BYTES_MAX;

/// A generous guess of how much a compressed batch expands.
const EXPANSION: u32 = 64;

/// Parses entries that Kafka clients have produced.
pub struct KafkaFormat;

fn malformed(error: impl std::fmt::Display) -> Opaque {
    Opaque::Malformed(error.to_string())
}

/// The records were checked before they were stored, so an error comes before the first of them.
fn for_each(payload: &[u8], visit: impl FnMut(&Record<'_>, &[u8])) -> Result<BatchHeader, Opaque> {
    let header = BatchHeader::parse(payload).map_err(malformed)?;
    let plain = decompress(&header, &payload[HEADER_LEN..], UNCOMPRESSED_BYTES_MAX).map_err(malformed)?;
    records::for_each(&header, &plain, visit).map(|()| header).map_err(malformed)
}

impl EntryFormat for KafkaFormat {
    fn kind(&self) -> Kind {
        Kind::KafkaBatch
    }

    fn has_schema_ids(&self) -> bool {
        true
    }

    fn mixes_keys(&self) -> bool {
        true
    }

    fn schema_version(&self, payload: &Bytes) -> Option<SchemaVersion> {
        BatchHeader::parse(payload).ok()?.schema_version()
    }

    /// Subscriptions hash keys only after the conversion.
    fn inspect(&self, payload: &Bytes, _hash_key: bool) -> Option<EntryInfo> {
        let header = BatchHeader::parse(payload).ok()?;
        Some(EntryInfo {
            batch_size: if header.last_delta > 0 { header.last_delta.checked_add(1)? } else { 0 },
            publish_ms: header.max_time.max(0) as u64,
            unpacked_bytes: (payload.len() as u32).saturating_mul(if header.has(CODEC) {
                EXPANSION
            } else {
                1
            }),
            ..EntryInfo::default()
        })
    }

    fn transaction(&self, payload: &Bytes) -> Option<TransactionId> {
        let header = BatchHeader::parse(payload).ok().filter(|header| header.has(TRANSACTIONAL))?;
        Some(ProducerTransaction::any_of(header.sequence()?.producer))
    }

    fn transaction_table(&self) -> Option<Table> {
        Some(Table::KafkaTransactions)
    }

    fn restore_rows(&self, table: Table, rows: &mut Rows, to: &RestoredNamespace) -> bool {
        crate::restored_rows::adapt(table, rows, to).is_some()
    }

    fn adopt<'a>(
        &self,
        namespaces: &'a Namespaces,
        topic: &'a TopicName,
    ) -> Option<BoxFuture<'a, Result<(), NamespaceError>>> {
        Some(Box::pin(kafka_configs::adopt(namespaces, topic)))
    }

    fn sequence(&self, payload: &Bytes) -> Option<BatchSequence> {
        BatchHeader::parse(payload).ok()?.sequence()
    }

    fn decode(&self, payload: &Bytes, _count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        for_each(payload, |record, _| visit(record)).map(drop)
    }

    fn encoder(&self, header: &Header) -> Box<dyn EntryEncoder> {
        let header = BatchHeader { last_delta: header.messages.saturating_sub(1), ..BatchHeader::EMPTY };
        Box::new(Encoder { header, body: Vec::new() })
    }

    /// Records carry their own offsets, so removed ones need no placeholders.
    /// The batch is not unpacked: each message has all of it. Clients acknowledge the offsets that it has no record for.
    fn queue_messages(&self, read: &ReadEntry, out: &mut Vec<QueueMessage>) -> Result<(), Opaque> {
        let batch = &read.entry.payload;
        let count = read.entry.header.messages;
        let bytes = batch.len().div_ceil(count.max(1) as usize);
        out.extend((0..count).map(|nth| QueueMessage { bytes, ..queue_message(read, nth, batch.clone()) }));
        Ok(())
    }

    fn repack(
        &self,
        payload: &Bytes,
        _count: u32,
        is_kept: &dyn Fn(u32) -> bool,
        _: Removal,
    ) -> Result<Bytes, Opaque> {
        let mut body = Vec::new();
        let mut records = 0;
        let header = for_each(payload, |record, encoded| {
            if is_kept(record.nth) {
                body.extend_from_slice(encoded);
                records += 1;
            }
        })?;
        Ok(BatchHeader { records, ..header }.seal(&compress(&header, body).map_err(malformed)?))
    }
}

struct Encoder {
    header: BatchHeader,
    body: Vec<u8>,
}

impl EntryEncoder for Encoder {
    fn push(&mut self, record: &Record<'_>) {
        records::push(&mut self.header, &mut self.body, record);
    }

    fn set_schema_version(&mut self, version: SchemaVersion) {
        self.header = self.header.with_schema_version(Some(version));
    }

    fn finish(self: Box<Self>) -> Result<(Bytes, usize), Opaque> {
        Ok((self.header.seal(&self.body), self.body.len()))
    }
}
