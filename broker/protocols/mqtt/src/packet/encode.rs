//! Encodes the server's packets.
//!
//! The codec's encoder takes owned packets, which would clone a message's fields for every subscriber.

use super::types::{ALIASES_MAX, Ack, Connect, RECEIVE_MAX, Version};
use crate::message::Message;
use crate::reason::Reason;
use bytes::BufMut as _;
use std::collections::HashMap;

const PAYLOAD_FORMAT: u8 = 0x01;
const MESSAGE_EXPIRY: u8 = 0x02;
const CONTENT_TYPE: u8 = 0x03;
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;
const SUBSCRIPTION_ID: u8 = 0x0B;
const ASSIGNED_CLIENT_ID: u8 = 0x12;
const SERVER_KEEP_ALIVE: u8 = 0x13;
const RECEIVE_MAXIMUM: u8 = 0x21;
const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
const TOPIC_ALIAS: u8 = 0x23;
const USER_PROPERTY: u8 = 0x26;
const MAXIMUM_PACKET_SIZE: u8 = 0x27;

/// The largest packet that the protocol can express.
const PACKET_MAX: usize = (1 << 28) + 4;
/// Longer topic names get no alias.
const ALIASED_BYTES_MAX: usize = 256;
/// The most that an alias adds to a packet: the property, and a byte in each of two lengths.
const ALIAS_BYTES: usize = 5;

fn put_integer(out: &mut Vec<u8>, value: usize) {
    prost::encoding::encode_varint(value as u64, out);
}

/// The size of a field together with the Variable Byte Integer that precedes it.
fn with_length(size: usize) -> usize {
    size + 1 + size.max(1).ilog2() as usize / 7
}

fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

fn put_header(out: &mut Vec<u8>, first: u8, length: usize) {
    out.reserve(1 + with_length(length));
    out.push(first);
    put_integer(out, length);
}

/// A CONNACK that accepts the client.
pub(crate) fn accept(
    out: &mut Vec<u8>,
    connect: &Connect,
    is_resumed: bool,
    packet_max: usize,
    keep_alive_secs: Option<u16>,
) {
    if connect.version == Version::V3 {
        return out.extend([0x20, 2, is_resumed.into(), 0]);
    }
    let mut properties = vec![TOPIC_ALIAS_MAXIMUM];
    properties.put_u16(ALIASES_MAX);
    if connect.is_id_assigned {
        properties.push(ASSIGNED_CLIENT_ID);
        put_binary(&mut properties, connect.client_id.as_bytes());
    }
    if let Some(seconds) = keep_alive_secs {
        properties.push(SERVER_KEEP_ALIVE);
        properties.put_u16(seconds);
    }
    properties.push(MAXIMUM_PACKET_SIZE);
    properties.put_u32(packet_max.min(PACKET_MAX) as u32);
    properties.push(RECEIVE_MAXIMUM);
    properties.put_u16(RECEIVE_MAX);
    put_header(out, 0x20, 2 + with_length(properties.len()));
    out.extend([is_resumed.into(), 0]);
    put_integer(out, properties.len());
    out.extend(properties);
}

/// A CONNACK that refuses the client, if its version has a code for the reason.
pub(crate) fn refuse(out: &mut Vec<u8>, version: Version, reason: Reason) {
    let reason = match reason {
        // These codes are not valid in CONNACK.
        Reason::ShuttingDown
        | Reason::TakenOver
        | Reason::AdministrativeAction
        | Reason::KeepAliveTimeout => Reason::Unavailable,
        other => other,
    };
    match (version, reason.return_code()) {
        (Version::V3, Some(code)) => out.extend([0x20, 2, 0, code]),
        (Version::V5, _) => out.extend([0x20, 3, 0, reason as u8, 0]),
        (Version::V3, None) => {}
    }
}

/// A DISCONNECT, which a server sends only in version 5.
pub(crate) fn disconnect(out: &mut Vec<u8>, version: Version, reason: Reason) {
    let reason = match reason {
        Reason::Closed => return,
        // These codes are valid only in CONNACK.
        Reason::Unavailable => Reason::ShuttingDown,
        Reason::BadCredentials => Reason::NotAuthorized,
        Reason::UnsupportedVersion | Reason::InvalidClientId => Reason::ProtocolError,
        other => other,
    };
    if version == Version::V5 {
        out.extend([0xE0, 1, reason as u8]);
    }
}

pub(crate) fn ping_response(out: &mut Vec<u8>) {
    out.extend([0xD0, 0]);
}

pub(crate) fn ack(out: &mut Vec<u8>, version: Version, kind: Ack, id: u16, reason: Reason) {
    let has_reason = version == Version::V5 && reason != Reason::Success;
    put_header(out, kind as u8, 2 + usize::from(has_reason));
    out.put_u16(id);
    out.extend(has_reason.then_some(reason as u8));
}

pub(crate) fn subscribed(out: &mut Vec<u8>, version: Version, id: u16, reasons: &[Reason]) {
    put_reasons(out, 0x90, version, id, reasons);
}

pub(crate) fn unsubscribed(out: &mut Vec<u8>, version: Version, id: u16, reasons: &[Reason]) {
    put_reasons(out, 0xB0, version, id, if version == Version::V5 { reasons } else { &[] });
}

fn put_reasons(out: &mut Vec<u8>, first: u8, version: Version, id: u16, reasons: &[Reason]) {
    let is_v5 = version == Version::V5;
    put_header(out, first, 2 + usize::from(is_v5) + reasons.len());
    out.put_u16(id);
    out.extend(is_v5.then_some(0));
    // Version 3 has one code for all failures.
    out.extend(reasons.iter().map(|reason| if is_v5 { *reason as u8 } else { (*reason as u8).min(0x80) }));
}

/// The fields of a PUBLISH that differ between subscribers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Envelope {
    /// 0 until the message is in flight, and for QoS 0.
    pub(crate) id: u16,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) is_duplicate: bool,
    pub(crate) subscription_ids: Vec<u32>,
}

/// Encodes the PUBLISH packets of one connection. The first topic names get the aliases that the client allows.
pub(crate) struct PublishEncoder {
    version: Version,
    packet_max: usize,
    aliases_max: usize,
    aliases: HashMap<Box<str>, u16>,
}

impl PublishEncoder {
    pub(crate) fn new(connect: &Connect) -> Self {
        let packet_max = PACKET_MAX.min(connect.packet_max as usize);
        Self {
            version: connect.version,
            packet_max,
            aliases_max: connect.aliases_max.into(),
            aliases: HashMap::new(),
        }
    }

    /// For a second encoder of a connection.
    pub(crate) fn without_aliases(self) -> Self {
        Self { aliases_max: 0, ..self }
    }

    /// Returns false, and writes nothing, if the packet exceeds the client's Maximum Packet Size.
    pub(crate) fn encode(
        &mut self,
        out: &mut Vec<u8>,
        message: &Message,
        envelope: &Envelope,
        now_ms: u64,
    ) -> bool {
        let is_v5 = self.version == Version::V5;
        let mut properties = if is_v5 { properties(message, envelope, now_ms) } else { Vec::new() };
        let fixed = 2 + if envelope.qos > 0 { 2 } else { 0 } + message.payload.len();
        let length = |topic: &str, properties: &[u8]| {
            fixed + topic.len() + if is_v5 { with_length(properties.len()) } else { 0 }
        };
        let mut topic = &*message.topic;
        let Some(spare) = self.packet_max.checked_sub(1 + with_length(length(topic, &properties))) else {
            return false;
        };
        if spare >= ALIAS_BYTES
            && let Some(alias) = self.alias(&mut topic)
        {
            properties.push(TOPIC_ALIAS);
            properties.put_u16(alias);
        }
        let flags = u8::from(envelope.is_duplicate) << 3 | envelope.qos << 1 | u8::from(envelope.retain);
        put_header(out, 0x30 | flags, length(topic, &properties));
        put_binary(out, topic.as_bytes());
        if envelope.qos > 0 {
            out.put_u16(envelope.id);
        }
        if is_v5 {
            put_integer(out, properties.len());
            out.extend(properties);
        }
        out.put_slice(&message.payload);
        true
    }

    /// Finds or assigns an alias. Clears the name if the client knows the alias.
    fn alias(&mut self, topic: &mut &str) -> Option<u16> {
        if let Some(alias) = self.aliases.get(*topic) {
            *topic = "";
            return Some(*alias);
        }
        let alias = self.aliases.len() + 1;
        (alias <= self.aliases_max && topic.len() <= ALIASED_BYTES_MAX)
            .then(|| *self.aliases.entry((*topic).into()).or_insert(alias as u16))
    }
}

fn properties(message: &Message, envelope: &Envelope, now_ms: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for id in &envelope.subscription_ids {
        out.push(SUBSCRIPTION_ID);
        put_integer(&mut out, *id as usize);
    }
    if message.is_utf8 {
        out.extend([PAYLOAD_FORMAT, 1]);
    }
    for (property, value) in [
        (CONTENT_TYPE, message.content_type.as_deref().map(str::as_bytes)),
        (RESPONSE_TOPIC, message.response_topic.as_deref().map(str::as_bytes)),
        (CORRELATION_DATA, message.correlation_data.as_deref()),
    ] {
        if let Some(value) = value {
            out.push(property);
            put_binary(&mut out, value);
        }
    }
    for (name, value) in &message.user_properties {
        out.push(USER_PROPERTY);
        put_binary(&mut out, name.as_bytes());
        put_binary(&mut out, value.as_bytes());
    }
    if let Some(secs) = message.expiry_secs {
        let waited_secs = now_ms.saturating_sub(message.time_ms) / 1000;
        out.push(MESSAGE_EXPIRY);
        out.put_u32(u64::from(secs).saturating_sub(waited_secs).max(1) as u32);
    }
    out
}
