//! Decodes and validates the packets of clients.

use super::layout::{BRIDGE, prepare, variable_integer};
use super::types::{ALIASES_MAX, Ack, Connect, Flow, Packet, Request, UserInfo, Version};
use crate::message::Message;
use crate::names::is_valid_name;
use crate::reason::Reason;
use bytes::BytesMut;
use bytestring::ByteString;
use rmqtt_codec::error::DecodeError;
use rmqtt_codec::types::Publish;
use rmqtt_codec::{v3, v5};
use std::collections::HashMap;
use std::num::{NonZeroU16, NonZeroU32};
use tokio_util::codec::Decoder as _;

const CLIENT_ID_BYTES_MAX: usize = 512;

/// The protocol level of a CONNECT packet, which may be incomplete or malformed.
fn level_of(packet: &[u8]) -> Option<u8> {
    let (_, size) = variable_integer(packet.get(1..)?).ok()??;
    let body = &packet[1 + size..];
    body.strip_prefix(b"\0\x04MQTT").or_else(|| body.strip_prefix(b"\0\x06MQIsdp"))?.first().copied()
}

/// The version in which to answer a CONNECT packet, which may be incomplete or malformed.
pub(crate) fn version_of(packet: &[u8]) -> Version {
    if level_of(packet).is_some_and(|level| level & !BRIDGE == 5) { Version::V5 } else { Version::V3 }
}

fn decode(mut packet: BytesMut, version: Version) -> Result<v5::Packet, Reason> {
    prepare(&mut packet, version)?;
    let decoded = match version {
        Version::V3 => v3::Codec::new(0).decode(&mut packet).map(|it| upgrade(it?.0)),
        Version::V5 => v5::Codec::default().decode(&mut packet).map(|it| Some(it?.0)),
    };
    match decoded {
        Ok(Some(packet)) => Ok(packet),
        Err(DecodeError::InvalidClientId) => Err(Reason::InvalidClientId),
        _ => Err(Reason::Malformed),
    }
}

/// The packet of version 5 that has the same meaning. `None` if only servers send it.
fn upgrade(packet: v3::Packet) -> Option<v5::Packet> {
    let first = |packet_id| v5::PublishAck { packet_id, ..Default::default() };
    let second = |packet_id| v5::PublishAck2 { packet_id, ..Default::default() };
    let user_properties = Vec::new();
    Some(match packet {
        v3::Packet::Connect(connect) => v5::Packet::Connect(Box::new(upgrade_connect(*connect))),
        v3::Packet::Publish(publish) => v5::Packet::Publish(publish),
        v3::Packet::PublishAck { packet_id } => v5::Packet::PublishAck(first(packet_id)),
        v3::Packet::PublishReceived { packet_id } => v5::Packet::PublishReceived(first(packet_id)),
        v3::Packet::PublishRelease { packet_id } => v5::Packet::PublishRelease(second(packet_id)),
        v3::Packet::PublishComplete { packet_id } => v5::Packet::PublishComplete(second(packet_id)),
        v3::Packet::Subscribe { packet_id, topic_filters } => {
            let with_options =
                |(filter, qos)| (filter, v5::SubscriptionOptions { qos, ..Default::default() });
            let topic_filters = topic_filters.into_iter().map(with_options).collect();
            v5::Packet::Subscribe(v5::Subscribe { packet_id, id: None, user_properties, topic_filters })
        }
        v3::Packet::Unsubscribe { packet_id, topic_filters } => {
            v5::Packet::Unsubscribe(v5::Unsubscribe { packet_id, user_properties, topic_filters })
        }
        v3::Packet::PingRequest => v5::Packet::PingRequest,
        v3::Packet::Disconnect => v5::Packet::Disconnect(v5::Disconnect::default()),
        _ => return None,
    })
}

fn upgrade_connect(connect: v3::Connect) -> v5::Connect {
    let last_will = connect.last_will.map(|will| v5::LastWill {
        qos: will.qos,
        retain: will.retain,
        topic: will.topic,
        message: will.message,
        will_delay_interval_sec: None,
        correlation_data: None,
        message_expiry_interval: None,
        content_type: None,
        user_properties: Vec::new(),
        is_utf8_payload: None,
        response_topic: None,
    });
    v5::Connect {
        clean_start: connect.clean_session,
        keep_alive: connect.keep_alive,
        session_expiry_interval_secs: if connect.clean_session { 0 } else { u32::MAX },
        last_will,
        client_id: connect.client_id,
        username: connect.username,
        password: connect.password,
        ..Default::default()
    }
}

/// The first packet of a connection, before its fields are checked.
pub(crate) struct UncheckedConnect {
    version: Version,
    is_bridge: bool,
    packet: Box<v5::Connect>,
}

impl UncheckedConnect {
    pub(crate) fn decode(packet: BytesMut) -> Result<Self, Reason> {
        let version = version_of(&packet);
        let is_bridge = version == Version::V3 && level_of(&packet).is_some_and(|level| level & BRIDGE != 0);
        let v5::Packet::Connect(packet) = decode(packet, version)? else { return Err(Reason::ProtocolError) };
        Ok(Self { version, is_bridge, packet })
    }

    pub(crate) fn client_id(&self) -> &str {
        &self.packet.client_id
    }

    pub(crate) fn will_topic(&self) -> Option<&str> {
        self.packet.last_will.as_ref().map(|will| &*will.topic)
    }

    pub(crate) fn check(self) -> Result<(Connect, UserInfo), Reason> {
        let Self { version, is_bridge, packet } = self;
        Reason::BadAuthenticationMethod.unless(packet.auth_method.is_none())?;
        Reason::ProtocolError.unless(packet.auth_data.is_none())?;
        Reason::InvalidClientId.unless(packet.client_id.len() <= CLIENT_ID_BYTES_MAX)?;
        let will_delay_secs = packet.last_will.as_ref().and_then(|will| will.will_delay_interval_sec);
        let connect = Connect {
            version,
            is_bridge,
            client_id: packet.client_id.to_string(),
            is_id_assigned: packet.client_id.is_empty(),
            clean_start: packet.clean_start,
            keep_alive_secs: packet.keep_alive,
            expiry_secs: packet.session_expiry_interval_secs,
            receive_max: packet.receive_max.map_or(u16::MAX, NonZeroU16::get),
            aliases_max: packet.topic_alias_max.min(ALIASES_MAX),
            packet_max: packet.max_packet_size.map_or(u32::MAX, NonZeroU32::get),
            will_delay_secs: will_delay_secs.unwrap_or(0),
            will: packet.last_will.map(will_entry).transpose()?,
        };
        Ok((connect, UserInfo { name: packet.username, password: packet.password }))
    }
}

fn will_entry(will: v5::LastWill) -> Result<Vec<u8>, Reason> {
    let message = Message {
        topic: will.topic,
        payload: will.message,
        qos: will.qos.value(),
        retain: will.retain,
        expiry_secs: will.message_expiry_interval.map(NonZeroU32::get),
        is_utf8: will.is_utf8_payload.unwrap_or(false),
        content_type: will.content_type,
        response_topic: will.response_topic,
        correlation_data: will.correlation_data,
        user_properties: will.user_properties,
        ..Message::default()
    };
    check_names(&message)?;
    Reason::InvalidPayloadFormat.unless(!message.is_utf8 || str::from_utf8(&message.payload).is_ok())?;
    Ok(crate::format::encode(&message).into())
}

fn check_names(message: &Message) -> Result<(), Reason> {
    Reason::InvalidTopicName.unless(is_valid_name(&message.topic))?;
    Reason::ProtocolError.unless(message.response_topic.as_deref().is_none_or(is_valid_name))
}

/// Decodes the packets that follow CONNECT, and resolves their topic aliases.
pub(crate) struct Decoder {
    version: Version,
    client_id: ByteString,
    aliases: HashMap<NonZeroU16, ByteString>,
}

impl Decoder {
    pub(crate) fn new(version: Version, client_id: &str) -> Self {
        Self { version, client_id: client_id.into(), aliases: HashMap::new() }
    }

    pub(crate) fn decode(&mut self, packet: BytesMut, now_ms: u64) -> Result<Packet, Reason> {
        let ack = |kind, id: NonZeroU16, is_error| Packet::Flow(Flow::Ack { id: id.get(), kind, is_error });
        Ok(match decode(packet, self.version)? {
            v5::Packet::Publish(publish) => Packet::Flow(self.publish(*publish, now_ms)?),
            v5::Packet::PublishAck(it) => ack(Ack::Acknowledged, it.packet_id, it.reason_code as u8 >= 0x80),
            v5::Packet::PublishReceived(it) => ack(Ack::Received, it.packet_id, it.reason_code as u8 >= 0x80),
            v5::Packet::PublishRelease(it) => ack(Ack::Released, it.packet_id, false),
            v5::Packet::PublishComplete(it) => ack(Ack::Completed, it.packet_id, false),
            v5::Packet::Subscribe(it) => Packet::Request(Request::Subscribe {
                id: it.packet_id.get(),
                subscription_id: it.id.map_or(0, NonZeroU32::get),
                filters: it.topic_filters,
            }),
            v5::Packet::Unsubscribe(it) => {
                Packet::Request(Request::Unsubscribe { id: it.packet_id.get(), filters: it.topic_filters })
            }
            v5::Packet::PingRequest => Packet::Request(Request::Ping),
            v5::Packet::Disconnect(it) => Packet::Request(Request::Disconnect {
                keeps_will: it.reason_code != v5::DisconnectReasonCode::NormalDisconnection,
                expiry_secs: it.session_expiry_interval_secs,
            }),
            _ => return Err(Reason::ProtocolError),
        })
    }

    fn publish(&mut self, publish: Publish, now_ms: u64) -> Result<Flow, Reason> {
        let properties = publish.properties.unwrap_or_default();
        Reason::ProtocolError.unless(properties.subscription_ids.is_empty())?;
        let message = Box::new(Message {
            topic: self.resolve(publish.topic, properties.topic_alias)?,
            payload: publish.payload,
            qos: publish.qos.value(),
            retain: publish.retain,
            time_ms: now_ms,
            client_id: self.client_id.clone(),
            expiry_secs: properties.message_expiry_interval.map(NonZeroU32::get),
            is_utf8: properties.is_utf8_payload,
            content_type: properties.content_type,
            response_topic: properties.response_topic,
            correlation_data: properties.correlation_data,
            user_properties: properties.user_properties,
            ..Message::default()
        });
        check_names(&message)?;
        Ok(Flow::Publish { id: publish.packet_id.map_or(0, NonZeroU16::get), message })
    }

    fn resolve(&mut self, topic: ByteString, alias: Option<NonZeroU16>) -> Result<ByteString, Reason> {
        Reason::InvalidTopicAlias.unless(alias.is_none_or(|alias| alias.get() <= ALIASES_MAX))?;
        if topic.is_empty() {
            return alias.and_then(|alias| self.aliases.get(&alias).cloned()).ok_or(Reason::ProtocolError);
        }
        if let Some(alias) = alias {
            // A copy, because a slice would keep the whole packet in memory.
            self.aliases.insert(alias, ByteString::from(&*topic));
        }
        Ok(topic)
    }
}
