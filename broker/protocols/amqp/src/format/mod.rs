//! AMQP's entry format. `entry` has the stored form, `records` the mapping for other protocols, and `death` the
//! headers of dead letters.

mod death;
mod entry;
mod records;

pub(crate) use death::{Death, cycle_queues, is_death_header, last_death};
pub(crate) use entry::Message;

use crate::wire::Fields;
use bytes::Bytes;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_core::format::{
    DeclaredTtl, EntryEncoder, EntryFormat, EntryInfo, Opaque, Record, Removal, RestoredNamespace,
};
use geminga_broker_core::table::{Rows, Table};
use geminga_common::names::{NamespaceName, TopicName};

/// Parses entries that AMQP clients have published.
pub struct AmqpFormat;

fn for_each(payload: &[u8], mut visit: impl FnMut(Message<'_>)) -> Result<(), Opaque> {
    let mut fields = Fields(payload);
    while !fields.0.is_empty() {
        visit(
            Message::read(&mut fields).ok_or_else(|| Opaque::Malformed("malformed AMQP entry".to_owned()))?,
        );
    }
    Ok(())
}

/// Passes on the messages of an entry with their indexes. Each is a valid payload of its own.
pub(crate) fn split(entry: &Bytes, visit: &mut dyn FnMut(u32, Bytes)) -> Option<()> {
    let mut rest = entry.clone();
    for_each(entry, |it| visit(it.nth, rest.split_to(it.head_size() + it.body.len()))).ok()
}

/// Encodes one message of another protocol.
pub(crate) fn from_record(record: &Record<'_>, arrival_ms: u64) -> Bytes {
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
