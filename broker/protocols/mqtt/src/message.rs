//! An application message, independent of the protocol version and of its stored form.

use bytes::Bytes;
use bytestring::ByteString;
use geminga_bookie_client::entry::HEADER_LEN;
use geminga_broker_gateway::bridge::Bridged;
use geminga_broker_rules::quota::Arrival;
use prost::encoding::{decode_varint, encode_varint};

/// For each partition, the index after the messages that were confirmed at some time, as varints. It may be empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ends(pub(crate) Bytes);

impl Ends {
    pub(crate) fn new(ends: impl Iterator<Item = u64>) -> Self {
        let mut bytes = Vec::new();
        ends.for_each(|end| encode_varint(end, &mut bytes));
        Self(bytes.into())
    }

    /// The partitions that still have such messages. `position` gives the first index of a partition that is still to come.
    pub(crate) fn unreached(&self, position: impl Fn(usize) -> u64) -> impl Iterator<Item = usize> {
        let mut rest = &self.0[..];
        let ends = std::iter::from_fn(move || (!rest.is_empty()).then(|| decode_varint(&mut rest).ok())?);
        ends.enumerate()
            .filter(move |(partition, end)| *end > position(*partition))
            .map(|(partition, _)| partition)
    }
}

/// A published message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Message {
    /// A valid topic name.
    pub(crate) topic: ByteString,
    pub(crate) payload: Bytes,
    /// 0, 1 or 2.
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    /// The time of arrival, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The publisher's client id, for the No Local option. Empty for a message of another protocol.
    pub(crate) client_id: ByteString,
    /// The Message Expiry Interval, counted from `time_ms`.
    pub(crate) expiry_secs: Option<u32>,
    /// The Payload Format Indicator.
    pub(crate) is_utf8: bool,
    pub(crate) content_type: Option<ByteString>,
    pub(crate) response_topic: Option<ByteString>,
    pub(crate) correlation_data: Option<Bytes>,
    pub(crate) user_properties: Vec<(ByteString, ByteString)>,
    /// The messages that it follows.
    pub(crate) after: Ends,
    /// Whether the broker itself has published it.
    pub(crate) is_system: bool,
    /// The time before which no shared subscription delivers it, or 0. Only other protocols set it.
    pub(crate) deliver_at_ms: u64,
}

impl Message {
    /// When the message expires, in milliseconds since 1970.
    pub(crate) fn expires_ms(&self) -> Option<u64> {
        self.expiry_secs.map(|secs| self.time_ms.saturating_add(u64::from(secs) * 1000))
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub(crate) fn to_bridged(&self, arrival: Arrival) -> Bridged {
        Bridged {
            name: self.topic.to_string(),
            payload: self.payload.clone(),
            headers: self
                .user_properties
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
            content_type: self.content_type.as_deref().map(str::to_owned),
            correlation: self.correlation_data.clone(),
            reply_to: self.response_topic.as_deref().map(str::to_owned),
            ttl_ms: self.expiry_secs.map(|secs| u64::from(secs) * 1000),
            is_persistent: self.qos > 0,
            arrival,
        }
    }

    /// About how many bytes of memory the message takes.
    pub(crate) fn size(&self) -> usize {
        let texts =
            [&self.topic, &self.client_id].into_iter().chain(&self.content_type).chain(&self.response_topic);
        let properties =
            self.user_properties.iter().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        let binary = self.payload.len() + self.correlation_data.as_ref().map_or(0, Bytes::len);
        size_of::<Self>() + binary + texts.map(|text| text.len()).chain(properties).sum::<usize>()
    }

    /// A little less than its size in the log.
    pub(crate) fn stored_size(&self) -> u64 {
        (HEADER_LEN + self.size() - size_of::<Self>() - size_of_val(&self.user_properties[..])) as u64
    }
}
