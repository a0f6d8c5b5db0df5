//! AMQP's entry format. `records` has the mapping for other protocols, and `death` the
//! headers of dead letters.

mod death;
mod records;

use crate::entry::{Message, for_each};
use bytes::Bytes;
pub(crate) use death::{Death, cycle_queues, is_death_header, last_death, restored};
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::table::Rows;
use geminga_broker_rules::format::{
    DeclaredTtl, EntryEncoder, EntryFormat, EntryInfo, Opaque, ReadEntry, Record, Removal, RestoredNamespace,
};
use geminga_broker_rules::stored_message::{QueueMessage, queue_message};
use geminga_common::names::{NamespaceName, TopicName};

/// Parses entries that AMQP clients have published.
pub struct AmqpFormat;

/// Encodes one message of another protocol.
pub fn from_record(record: &Record<'_>, arrival_ms: u64) -> Bytes {
    let mut payload = Vec::new();
    records::put_record(record, arrival_ms, &mut payload);
    payload.into()
}

impl EntryFormat for AmqpFormat {
    fn kind(&self) -> Kind {
        Kind::Amqp
    }

    /// Subscriptions hash keys only after the conversion.
    fn inspect(&self, payload: &Bytes, _hash_key: bool) -> Option<EntryInfo> {
        let publish_ms = Message::decode(payload)?.arrival_ms;
        Some(EntryInfo { publish_ms, unpacked_bytes: payload.len() as u32, ..EntryInfo::default() })
    }

    fn restore_rows(&self, table: Table, rows: &mut Rows, _: &RestoredNamespace) -> bool {
        table != Table::AmqpTopology || crate::topology::adapt_restored(rows).is_some()
    }

    fn declared_ttls(
        &self,
        table: Table,
        rows: &Rows,
        namespace: &NamespaceName,
    ) -> Vec<(TopicName, DeclaredTtl)> {
        if table == Table::AmqpTopology { crate::topology::queue_ttls(rows, namespace) } else { Vec::new() }
    }

    fn decode(&self, payload: &Bytes, _count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        for_each(payload, |message| records::to_record(&message, false, visit))
    }

    /// Each message is a valid payload of its own.
    fn queue_messages(&self, read: &ReadEntry, out: &mut Vec<QueueMessage>) -> Result<(), Opaque> {
        let mut rest = read.entry.payload.clone();
        for_each(&read.entry.payload, |message| {
            let payload = rest.split_to(message.head_size() + message.body.len());
            out.push(QueueMessage {
                attributes: message.attributes(),
                ..queue_message(read, message.nth, payload)
            });
        })
    }

    fn decode_exactly(&self, payload: &Bytes, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        for_each(payload, |message| records::to_record(&message, true, visit))
    }

    fn encoder(&self, header: &Header) -> Box<dyn EntryEncoder> {
        Box::new(Encoder { payload: Vec::new(), arrival_ms: header.timestamp_ms })
    }

    /// Messages carry their own indexes, so removed ones need no placeholders.
    fn repack(
        &self,
        payload: &Bytes,
        _count: u32,
        is_kept: &dyn Fn(u32) -> bool,
        _: Removal,
    ) -> Result<Bytes, Opaque> {
        let mut kept = Vec::new();
        for_each(payload, |message| {
            if is_kept(message.nth) {
                message.put(&mut kept);
            }
        })?;
        Ok(kept.into())
    }
}

struct Encoder {
    payload: Vec<u8>,
    arrival_ms: u64,
}

impl EntryEncoder for Encoder {
    fn push(&mut self, record: &Record<'_>) {
        records::put_record(record, self.arrival_ms, &mut self.payload);
    }

    fn finish(self: Box<Self>) -> Result<(Bytes, usize), Opaque> {
        let size = self.payload.len();
        Ok((self.payload.into(), size))
    }
}
