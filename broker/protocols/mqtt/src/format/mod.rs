//! MQTT's entry format. `entry` has the stored form, and `records` the mapping for other protocols.

mod entry;
mod records;
#[cfg(test)]
mod tests;

pub(crate) use entry::{EntryBuilder, Once, Summary, decode, decode_all, encode};

use crate::message::Message;
use bytes::Bytes;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_broker_rules::format::{EntryEncoder, EntryFormat, EntryInfo, Opaque, Record, Removal};

/// Parses entries that MQTT clients have published.
pub struct MqttFormat;

fn malformed() -> Opaque {
    Opaque::Malformed("malformed MQTT entry".to_owned())
}

impl EntryFormat for MqttFormat {
    fn kind(&self) -> Kind {
        Kind::Mqtt
    }

    /// Subscriptions hash keys only after the conversion.
    fn inspect(&self, payload: &Bytes, _hash_key: bool) -> Option<EntryInfo> {
        let publish_ms = Summary::of(payload)?.message.time_ms;
        Some(EntryInfo { publish_ms, unpacked_bytes: payload.len() as u32, ..EntryInfo::default() })
    }

    fn decode(&self, payload: &Bytes, _count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        for (nth, message) in decode_all(payload).ok_or_else(malformed)? {
            records::to_record(nth, &message, visit);
        }
        Ok(())
    }

    fn encoder(&self, header: &Header) -> Box<dyn EntryEncoder> {
        Box::new(Encoder { entry: EntryBuilder::empty(), time_ms: header.timestamp_ms, deliver_at_ms: 0 })
    }

    /// Messages carry their own indexes, so removed ones need no placeholders.
    fn repack(
        &self,
        payload: &Bytes,
        _count: u32,
        is_kept: &dyn Fn(u32) -> bool,
        _: Removal,
    ) -> Result<Bytes, Opaque> {
        let messages = decode_all(payload).ok_or_else(malformed)?;
        let mut entry = EntryBuilder::empty();
        messages
            .into_iter()
            .filter(|(nth, _)| is_kept(*nth))
            .for_each(|(nth, message)| entry.push(nth, message));
        Ok(entry.seal(None))
    }
}

struct Encoder {
    entry: EntryBuilder,
    time_ms: u64,
    deliver_at_ms: u64,
}

impl EntryEncoder for Encoder {
    fn push(&mut self, record: &Record<'_>) {
        if let Some(message) = records::from_record(record, self.time_ms) {
            self.entry.push(record.nth, Message { deliver_at_ms: self.deliver_at_ms, ..message });
        }
    }

    fn set_delivery_time(&mut self, at_ms: u64) {
        self.deliver_at_ms = at_ms;
    }

    fn finish(self: Box<Self>) -> Result<(Bytes, usize), Opaque> {
        let size = self.entry.size();
        Ok((self.entry.seal(None), size))
    }
}

/// Parses arbitrary bytes as an entry. Panics if a message does not survive being encoded again.
pub(crate) fn fuzz(bytes: &[u8]) {
    let entry = Bytes::copy_from_slice(bytes);
    let _any = MqttFormat.inspect(&entry, true);
    for (nth, message) in decode_all(&entry).unwrap_or_default() {
        records::to_record(nth, &message, &mut |record| drop(records::from_record(record, 0)));
        assert_eq!(decode(&encode(&message)), Some(message));
    }
}
