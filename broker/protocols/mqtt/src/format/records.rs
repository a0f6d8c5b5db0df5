//! Converts messages to and from the records that all protocols share. The topic name is the key, user properties
//! are headers, and other fields are headers that start with `mqtt.`.

use crate::message::Message;
use crate::names::{is_valid_name, is_valid_text};
use bytes::Bytes;
use bytestring::ByteString;
use geminga_broker_rules::format::Record;

/// The topic name of records without a key. Filters that start with a wildcard do not match it.
const NO_KEY: &[u8] = b"$no-key";
const QOS: &str = "mqtt.qos";
const RETAIN: &str = "mqtt.retain";
const CLIENT_ID: &str = "mqtt.client-id";
const EXPIRY: &str = "mqtt.message-expiry-interval";
const FORMAT: &str = "mqtt.payload-format-indicator";
const CONTENT_TYPE: &str = "mqtt.content-type";
const RESPONSE_TOPIC: &str = "mqtt.response-topic";
const CORRELATION_DATA: &str = "mqtt.correlation-data";

pub(super) fn to_record(nth: u32, message: &Message, visit: &mut dyn FnMut(&Record<'_>)) {
    let qos = [b'0' + message.qos];
    let expiry = message.expiry_secs.map(|secs| secs.to_string());
    let fields = [
        (QOS, Some(&qos[..])),
        (RETAIN, message.retain.then_some(&b"1"[..])),
        (CLIENT_ID, Some(&message.client_id.as_bytes()[..])),
        (EXPIRY, expiry.as_deref().map(str::as_bytes)),
        (FORMAT, message.is_utf8.then_some(&b"1"[..])),
        (CONTENT_TYPE, message.content_type.as_deref().map(str::as_bytes)),
        (RESPONSE_TOPIC, message.response_topic.as_deref().map(str::as_bytes)),
        (CORRELATION_DATA, message.correlation_data.as_deref()),
    ];
    // A user property must not pass for a field, such as another client's id.
    let properties =
        message.user_properties.iter().map(|(name, value)| (&**name, Some(&value.as_bytes()[..])));
    let mut headers: Vec<_> =
        properties.filter(|(name, _)| fields.iter().all(|field| field.0 != *name)).collect();
    headers.extend(fields.iter().filter(|(_, value)| value.is_some()));
    let is_deletion = message.retain && message.payload.is_empty();
    visit(&Record {
        nth,
        key: Some(message.topic.as_bytes()),
        value: (!is_deletion).then_some(&message.payload[..]),
        headers: &headers,
        time_ms: Some(message.time_ms),
    });
}

/// `None` if the key is not a topic name. Headers that MQTT cannot carry are left out.
pub(super) fn from_record(record: &Record<'_>, time_ms: u64) -> Option<Message> {
    let topic = str::from_utf8(record.key.unwrap_or(NO_KEY)).ok().filter(|key| is_valid_name(key))?.into();
    let payload = Bytes::copy_from_slice(record.value.unwrap_or_default());
    let mut message = Message { topic, payload, qos: 1, time_ms, ..Message::default() };
    for &(name, value) in record.headers {
        let value = value.unwrap_or_default();
        match (name, str::from_utf8(value).ok().filter(|text| is_valid_text(text))) {
            (CORRELATION_DATA, _) if value.len() <= usize::from(u16::MAX) => {
                message.correlation_data = Some(Bytes::copy_from_slice(value));
            }
            (QOS, Some("0" | "1" | "2")) => message.qos = value[0] - b'0',
            (EXPIRY, Some(secs)) => message.expiry_secs = secs.parse().ok(),
            (FORMAT, text) => message.is_utf8 = text == Some("1"),
            (CONTENT_TYPE, text) => message.content_type = text.map(ByteString::from),
            (RESPONSE_TOPIC, Some(topic)) if is_valid_name(topic) => {
                message.response_topic = Some(topic.into())
            }
            (_, Some(text)) if is_valid_text(name) => {
                message.user_properties.push((name.into(), text.into()))
            }
            _ => {}
        }
    }
    message.is_utf8 = message.is_utf8 && str::from_utf8(&message.payload).is_ok();
    Some(message)
}
