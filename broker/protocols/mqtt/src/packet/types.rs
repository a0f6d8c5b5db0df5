//! The packets that clients send, after validation.

use crate::message::Message;
use bytes::Bytes;
use bytestring::ByteString;
use rmqtt_codec::v5::SubscriptionOptions;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The server's Receive Maximum.
pub(crate) const RECEIVE_MAX: u16 = 1024;
/// The most topic aliases in each direction.
pub(super) const ALIASES_MAX: u16 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Version {
    /// 3.1 or 3.1.1.
    #[default]
    V3,
    V5,
}

/// A CONNECT packet without its credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Connect {
    pub(crate) version: Version,
    /// A bridge of version 3. Its subscriptions have No Local and Retain As Published.
    #[serde(default)]
    pub(crate) is_bridge: bool,
    pub(crate) client_id: String,
    /// Whether the server chooses the client id.
    pub(crate) is_id_assigned: bool,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_secs: u16,
    /// `u32::MAX` means never.
    pub(crate) expiry_secs: u32,
    pub(crate) receive_max: u16,
    pub(crate) aliases_max: u16,
    pub(crate) packet_max: u32,
    /// The will message in the entry format.
    pub(crate) will: Option<Vec<u8>>,
    pub(crate) will_delay_secs: u32,
}

impl Connect {
    /// How long the client may be silent.
    pub(crate) fn silence_max(&self) -> Option<Duration> {
        (self.keep_alive_secs > 0).then(|| Duration::from_millis(u64::from(self.keep_alive_secs) * 1500))
    }

    /// The keep-alive to announce: `max_secs`, unless that is 0, or the client uses MQTT 3 or a shorter one. It is not
    /// enforced, because some clients ignore it.
    pub(crate) fn server_keep_alive(&self, max_secs: u16) -> Option<u16> {
        (max_secs > 0 && self.version == Version::V5 && !(1..=max_secs).contains(&self.keep_alive_secs))
            .then_some(max_secs)
    }
}

/// The credentials of a CONNECT packet. It has no `Debug` implementation, so that it cannot be logged.
pub(crate) struct UserInfo {
    pub(crate) name: Option<ByteString>,
    pub(crate) password: Option<Bytes>,
}

/// PUBACK, PUBREC, PUBREL and PUBCOMP, with their first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ack {
    Acknowledged = 0x40,
    Received = 0x50,
    Released = 0x62,
    Completed = 0x70,
}

/// A filter, which may be invalid, and its options.
pub(crate) type Filter = (ByteString, SubscriptionOptions);

/// A step in the transfer of a message. The packet id is 0 for QoS 0.
pub(crate) enum Flow {
    Publish { id: u16, message: Box<Message> },
    Ack { id: u16, kind: Ack, is_error: bool },
}

pub(crate) enum Request {
    /// `subscription_id` is 0 if there is none.
    Subscribe {
        id: u16,
        subscription_id: u32,
        filters: Vec<Filter>,
    },
    Unsubscribe {
        id: u16,
        filters: Vec<ByteString>,
    },
    Ping,
    Disconnect {
        keeps_will: bool,
        expiry_secs: Option<u32>,
    },
}

/// A packet after CONNECT.
pub(crate) enum Packet {
    Flow(Flow),
    Request(Request),
}

/// Splits `$share/group/filter` into the group and the filter, either of which may be empty.
pub(crate) fn split_shared(filter: &str) -> Option<(&str, &str)> {
    filter.strip_prefix("$share/").map(|rest| rest.split_once('/').unwrap_or((rest, "")))
}
