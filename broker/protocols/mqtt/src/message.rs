//! An application message, independent of the protocol version and of its stored form.

use bytes::Bytes;
use bytestring::ByteString;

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
}

impl Message {
    /// When the message expires, in milliseconds since 1970.
    pub(crate) fn expires_ms(&self) -> Option<u64> {
        self.expiry_secs.map(|secs| self.time_ms.saturating_add(u64::from(secs) * 1000))
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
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
}
