//! The `X-Pulsar-*` response headers that carry a message's metadata, in Pulsar's spelling and encoding.

use super::api::StoredEntry;
use base64::Engine as _;
use geminga_broker_rules::iso_time::iso_java;
use geminga_proto::payload::MessageParts;
use geminga_proto::pulsar::{BrokerEntryMetadata, CompressionType, MessageMetadata};
use prost::Message as _;
use std::collections::BTreeMap;

/// Header names and values. A name repeats for a repeated field.
#[derive(Default)]
struct Headers(Vec<(&'static str, Vec<u8>)>);

impl Headers {
    /// Adds one `name` header for each of `values`. An absent metadata field has no values and adds no
    /// header.
    fn text(&mut self, name: &'static str, values: impl IntoIterator<Item = impl ToString>) {
        self.0.extend(values.into_iter().map(|value| (name, encode_text(&value.to_string()))));
    }

    fn base64(&mut self, name: &'static str, values: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        self.text(
            name,
            values.into_iter().map(|bytes| base64::engine::general_purpose::STANDARD.encode(bytes)),
        );
    }

    /// Adds a header with `value` printed as a signed number, because Pulsar and its clients treat the
    /// protocol's unsigned 64-bit fields as signed.
    fn signed(&mut self, name: &'static str, value: Option<u64>) {
        self.text(name, value.map(|value| value as i64));
    }

    fn time(&mut self, name: &'static str, ms: Option<u64>) {
        self.text(name, ms.map(|ms| iso_java(ms as i64)));
    }
}

/// The headers for an entry. No value contains a control character other than tab.
pub(super) fn describe(
    entry: &StoredEntry,
    parts: &MessageParts,
    m: &MessageMetadata,
) -> Vec<(&'static str, Vec<u8>)> {
    let mut h = Headers::default();
    h.text("X-Pulsar-Message-ID", [entry.position]);
    h.text("X-Pulsar-PROPERTY", [properties_json(m)]);
    if let Some(broker) = parts.broker_entry().and_then(|bytes| BrokerEntryMetadata::decode(bytes).ok()) {
        h.time("X-Pulsar-Broker-Entry-METADATA-timestamp", broker.broker_timestamp);
        h.signed("X-Pulsar-Broker-Entry-METADATA-index", broker.index);
    }
    h.time("X-Pulsar-publish-time", Some(m.publish_time));
    h.time("X-Pulsar-event-time", m.event_time);
    h.text("X-Pulsar-deliver-at-time", m.deliver_at_time.map(iso_java));
    h.text("X-Pulsar-num-batch-message", m.num_messages_in_batch);
    h.text(
        "X-Pulsar-batch-size",
        m.num_messages_in_batch.map(|_| entry.bytes.len() - parts.metadata().len()),
    );
    h.text("X-Pulsar-null-value", m.null_value);
    h.text("X-Pulsar-PROPERTY-TOTAL-CHUNKS", m.num_chunks_from_msg);
    h.text("X-Pulsar-PROPERTY-CHUNK-ID", m.num_chunks_from_msg.and(m.chunk_id));
    h.text("X-Pulsar-Is-Encrypted", [!m.encryption_keys.is_empty()]);
    h.text("X-Pulsar-producer-name", [&m.producer_name]);
    h.signed("X-Pulsar-sequence-id", Some(m.sequence_id));
    h.text("X-Pulsar-replicated-from", &m.replicated_from);
    h.text("X-Pulsar-replicated-to", &m.replicate_to);
    h.text("X-Pulsar-partition-key", &m.partition_key);
    let compression = m.compression.and_then(|number| CompressionType::try_from(number).ok());
    h.text("X-Pulsar-compression", compression.map(|kind| kind.as_str_name()));
    h.text("X-Pulsar-uncompressed-size", m.uncompressed_size.map(|size| size as i32));
    h.text("X-Pulsar-encryption-algo", &m.encryption_algo);
    h.base64("X-Pulsar-Base64-encryption-keys", m.encryption_keys.iter().map(|key| key.encode_to_vec()));
    h.base64("X-Pulsar-Base64-encryption-param", &m.encryption_param);
    h.base64("X-Pulsar-Base64-schema-version", &m.schema_version);
    h.text("X-Pulsar-partition-key-b64-encoded", m.partition_key_b64_encoded);
    h.base64("X-Pulsar-Base64-ordering-key", &m.ordering_key);
    h.text("X-Pulsar-marker-type", m.marker_type);
    h.signed("X-Pulsar-txnid-least-bits", m.txnid_least_bits);
    h.signed("X-Pulsar-txnid-most-bits", m.txnid_most_bits);
    h.signed("X-Pulsar-highest-sequence-id", m.highest_sequence_id);
    h.text("X-Pulsar-uuid", &m.uuid);
    h.text("X-Pulsar-num-chunks-from-msg", m.num_chunks_from_msg);
    h.text("X-Pulsar-total-chunk-msg-size", m.total_chunk_msg_size);
    h.text("X-Pulsar-chunk-id", m.chunk_id);
    h.text("X-Pulsar-null-partition-key", m.null_partition_key);
    // Aborted and uncommitted messages are never shown.
    h.text("X-Pulsar-txn-aborted", m.txnid_most_bits.and(m.txnid_least_bits).map(|_| false));
    h.text("X-Pulsar-txn-uncommitted", [false]);
    h.0
}

/// The properties as a JSON object in ASCII, so that every client reads them unchanged. The last of duplicate
/// keys wins.
fn properties_json(metadata: &MessageMetadata) -> String {
    let properties: BTreeMap<&str, &str> =
        metadata.properties.iter().map(|pair| (pair.key.as_str(), pair.value.as_str())).collect();
    let mut ascii = String::new();
    for unit in serde_json::json!(properties).to_string().encode_utf16() {
        // Pulsar escapes the characters that are special in HTML, too.
        match u8::try_from(unit).ok().filter(|byte| *byte < 0x7f && !b"<>&='".contains(byte)) {
            Some(byte) => ascii.push(char::from(byte)),
            None => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    ascii
}

/// Encodes text as ISO 8859-1, which Pulsar writes and its Java client reads. Text outside that character set
/// is sent as UTF-8, where Pulsar replaces it with spaces. Control characters become `?`, so that user text
/// cannot end the header.
fn encode_text(text: &str) -> Vec<u8> {
    let printable = text.chars().map(|c| if c.is_control() && c != '\t' { '?' } else { c });
    let latin1: Option<Vec<u8>> = printable.clone().map(|c| u8::try_from(c).ok()).collect();
    latin1.unwrap_or_else(|| printable.collect::<String>().into_bytes())
}
