//! Converts between RocketMQ's messages and stored ones. The property names here are a stored format.

use crate::wire::{self, Digest, DigestType, Encoding, MessageType, Resource, SystemProperties, Time};
use bytes::Bytes;
use geminga_broker_gateway::{Delivery, Message};
use md5::{Digest as _, Md5};
use std::io::Read;
use std::net::SocketAddr;

pub(crate) const PREFIX: &str = "rocketmq.";
pub(crate) const ID: &str = "rocketmq.message-id";
pub(crate) const TAG: &str = "rocketmq.tag";
/// Separated by spaces.
pub(crate) const KEYS: &str = "rocketmq.keys";
/// Absent for `NORMAL`. With `FIFO`, the key is the message group.
pub(crate) const TYPE: &str = "rocketmq.type";
pub(crate) const BORN_HOST: &str = "rocketmq.born-host";
pub(crate) const TRACE_CONTEXT: &str = "rocketmq.trace-context";
/// `GZIP` if the stored body is compressed, as releases before 0.5 left it.
pub(crate) const ENCODING: &str = "rocketmq.encoding";
/// The topic from which a dead letter came.
pub(crate) const ORIGIN_TOPIC: &str = "rocketmq.origin-topic";

/// Precedes the fields and system properties that only Remoting has.
pub(crate) const SYSTEM_PREFIX: &str = "rocketmq.system.";
/// The IP address and port of a Remoting producer.
pub(crate) const BORN_ADDRESS: &str = "rocketmq.system.born-address";
/// The failed deliveries before a message was copied to a retry or dead-letter topic. Absent if there were none.
pub(crate) const RECONSUMED: &str = "rocketmq.system.reconsumed";
/// Set when a message was appended at its delivery time.
pub(crate) const REAL_TOPIC: &str = "rocketmq.system.REAL_TOPIC";
/// Precedes a Remoting user's property whose name starts with [`PREFIX`].
pub(crate) const USER_PREFIX: &str = "rocketmq.user.";
/// The check-backs before a commit. Consumers see this and the next two as user properties, as with RocketMQ.
pub(crate) const CHECKS: &str = "TRANSACTION_CHECK_TIMES";
/// Added on delivery.
pub(crate) const TRANSACTION_ID: &str = "__transactionId__";
/// Added on delivery.
pub(crate) const MESSAGE_GROUP: &str = "__SHARDINGKEY";

pub(crate) fn property<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    message.properties.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}

/// A stored number; 0 if it is missing.
pub(crate) fn number(message: &Message, name: &str) -> i32 {
    property(message, name).and_then(|it| it.parse().ok()).unwrap_or(0)
}

pub(crate) fn set_property(message: &mut Message, name: &str, value: impl ToString) {
    message.properties.retain(|it| it.0 != name);
    message.properties.push((name.to_owned(), value.to_string()));
}

/// Reads at most one byte more than the limit.
pub(crate) fn read_limited(input: impl Read, bytes_max: usize) -> Option<Bytes> {
    let mut out = Vec::new();
    input.take(bytes_max as u64 + 1).read_to_end(&mut out).ok().map(|_| out.into())
}

/// Whether the producer has chosen a time of delivery, and not a delay level.
pub(crate) fn is_timed(message: &Message) -> bool {
    property(message, TYPE) == Some(MessageType::Delay.as_str_name())
}

/// As in RocketMQ, only `TRANSACTION` is taken as declared. The other types follow from the fields.
pub(crate) fn message_type(system: &SystemProperties) -> MessageType {
    match system.message_type() {
        MessageType::Transaction => MessageType::Transaction,
        _ if system.delivery_timestamp.is_some() => MessageType::Delay,
        _ if !system.message_group().is_empty() => MessageType::Fifo,
        _ => MessageType::Normal,
    }
}

pub(crate) fn to_stored(message: wire::Message) -> Message {
    let system = message.system_properties.unwrap_or_default();
    let kind = message_type(&system);
    let fields = [
        (ID, system.message_id),
        (TAG, system.tag.unwrap_or_default()),
        (KEYS, system.keys.join(" ")),
        (TYPE, if kind == MessageType::Normal { "" } else { kind.as_str_name() }.to_owned()),
        (BORN_HOST, system.born_host),
        (TRACE_CONTEXT, system.trace_context.unwrap_or_default()),
    ];
    let set = fields.into_iter().filter(|(_, value)| !value.is_empty());
    Message {
        key: system.message_group.into_iter().chain(system.keys).find(|key| !key.is_empty()),
        properties: set
            .map(|(name, value)| (name.to_owned(), value))
            .chain(message.user_properties)
            .collect(),
        event_ms: system.born_timestamp.and_then(Time::ms),
        deliver_at_ms: system.delivery_timestamp.and_then(Time::ms),
        payload: message.body,
    }
}

/// `system` has the fields that depend on the delivery.
pub(crate) fn to_wire(stored: Message, topic: Resource, mut system: SystemProperties) -> wire::Message {
    let mut message = wire::Message { topic: Some(topic), body: stored.payload, ..Default::default() };
    let mut origin = None;
    system.set_body_encoding(Encoding::Identity);
    for (name, value) in stored.properties {
        match name.as_str() {
            ID => system.message_id = value,
            TAG => system.tag = Some(value),
            KEYS => system.keys = value.split(' ').map(str::to_owned).collect(),
            TYPE => system.set_message_type(MessageType::from_str_name(&value).unwrap_or_default()),
            BORN_HOST => system.born_host = value,
            TRACE_CONTEXT => {
                // RocketMQ shows it in both places.
                message.user_properties.insert("TRACE_CONTEXT".to_owned(), value.clone());
                system.trace_context = Some(value);
            }
            RECONSUMED => {
                system.delivery_attempt =
                    system.delivery_attempt.map(|it| it.saturating_add(value.parse().unwrap_or(0)))
            }
            ENCODING if value == Encoding::Gzip.as_str_name() => system.set_body_encoding(Encoding::Gzip),
            ORIGIN_TOPIC => origin = Some(value),
            BORN_ADDRESS if system.born_host.is_empty() => {
                system.born_host = value.parse().map_or(value, |it: SocketAddr| it.ip().to_string());
            }
            _ if name.starts_with(SYSTEM_PREFIX) => {}
            _ if name.starts_with(USER_PREFIX) => {
                drop(message.user_properties.insert(name[USER_PREFIX.len()..].to_owned(), value))
            }
            _ => drop(message.user_properties.insert(name, value)),
        }
    }
    if system.message_type() == MessageType::Fifo {
        message.user_properties.extend(stored.key.clone().map(|key| (MESSAGE_GROUP.to_owned(), key)));
        system.message_group = stored.key;
    } else if system.keys.is_empty() {
        system.keys.extend(stored.key);
    }
    if system.message_type() == MessageType::Transaction {
        message.user_properties.insert(TRANSACTION_ID.to_owned(), system.message_id.clone());
    }
    system.dead_letter_queue =
        origin.map(|topic| wire::DeadLetterQueue { topic, message_id: system.message_id.clone() });
    system.born_timestamp = stored.event_ms.map(timestamp).or(system.store_timestamp);
    system.delivery_timestamp = stored.deliver_at_ms.map(timestamp);
    system.set_message_type(message_type(&system));
    system.body_digest = Some(digest(&message.body));
    message.system_properties = Some(system);
    message
}

/// RocketMQ also sends MD5, so every client has been tested with its text form.
pub(crate) fn digest(body: &[u8]) -> Digest {
    let checksum = format!("{:032X}", u128::from_be_bytes(Md5::digest(body).into()));
    Digest { r#type: DigestType::Md5.into(), checksum }
}

/// The Java client fails a whole response for a time after the year 9999, which other protocols can store.
fn timestamp(ms: u64) -> Time {
    Time::from_ms(ms.min(253_402_300_799_999))
}

/// The message of a delivery. One from another protocol gets an id made of its ledger, entry and batch index.
pub(crate) fn identified(delivery: Delivery) -> Message {
    let mut message = delivery.message;
    if message.properties.iter().all(|(name, _)| name != ID) {
        let digits = delivery.receipt.to_bytes().into_iter().take(20).flat_map(|byte| [byte >> 4, byte & 15]);
        let id = digits.map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])).collect();
        message.properties.push((ID.to_owned(), id));
    }
    message
}

pub(crate) fn dead_letter(mut message: Message, origin: &str, failures: u32) -> Message {
    let failures = number(&message, RECONSUMED).saturating_add_unsigned(failures);
    set_property(&mut message, RECONSUMED, failures);
    set_property(&mut message, ORIGIN_TOPIC, origin);
    Message { deliver_at_ms: None, ..message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_matches_its_golden_properties_and_converts_back() {
        let checksum = "0CC175B9C0F1B6A831C399E269772661".to_owned();
        let system = SystemProperties {
            message_id: "id".into(),
            tag: Some("t".into()),
            keys: vec!["k1".into(), "k2".into()],
            message_group: Some("g".into()),
            message_type: MessageType::Fifo.into(),
            body_encoding: Encoding::Identity.into(),
            body_digest: Some(Digest { r#type: DigestType::Md5.into(), checksum }),
            born_host: "h".into(),
            born_timestamp: Some(Time::from_ms(1234)),
            trace_context: Some("c".into()),
            ..Default::default()
        };
        let mut sent = wire::Message {
            topic: Some(Resource::default()),
            user_properties: [("a".into(), "b".into())].into(),
            system_properties: Some(system),
            body: "a".into(),
        };
        let stored = to_stored(sent.clone());
        assert_eq!((stored.key.as_deref(), stored.event_ms), (Some("g"), Some(1234)));
        sent.user_properties
            .extend([(MESSAGE_GROUP.into(), "g".into()), ("TRACE_CONTEXT".into(), "c".into())]);
        assert_eq!(to_wire(stored.clone(), Resource::default(), SystemProperties::default()), sent);
        let pairs: Vec<_> = dead_letter(stored, "o", 2)
            .properties
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            pairs.join(","),
            "rocketmq.message-id=id,rocketmq.tag=t,rocketmq.keys=k1 k2,rocketmq.type=FIFO,rocketmq.born-host=h,\
             rocketmq.trace-context=c,a=b,rocketmq.system.reconsumed=2,rocketmq.origin-topic=o"
        );
    }

    #[test]
    fn a_body_that_is_stored_compressed_is_delivered_as_such() {
        let properties = vec![("rocketmq.encoding".into(), "GZIP".into())];
        let sent =
            to_wire(Message { properties, ..Default::default() }, Resource::default(), Default::default());
        assert_eq!(sent.system_properties.unwrap().body_encoding(), Encoding::Gzip);
    }

    #[test]
    fn a_foreign_message_keeps_its_key_and_gets_a_valid_time() {
        let stored = Message { key: Some("a b".into()), event_ms: Some(u64::MAX), ..Default::default() };
        let system = to_wire(stored, Resource::default(), Default::default()).system_properties.unwrap();
        assert_eq!(system.keys, ["a b"]);
        assert_eq!(system.born_timestamp.unwrap().seconds, 253_402_300_799);
    }
}
