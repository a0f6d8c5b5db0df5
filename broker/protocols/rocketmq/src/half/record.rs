//! The stored forms of half messages and commit decisions. Both are text fields separated by spaces, and start with
//! the version, 1. The entry and the cursor log provide the checksums.
//!
//! | Record | Place | Fields after the version |
//! |---|---|---|
//! | [`Header`] | the message's last property, `rocketmq.half` | id, time of the first check, interval, most checks, topic, and from Remoting the producer group |
//! | [`Sequence`] | a row whose key is the id (8 bytes, big endian) | partition, producer, number |

use bytes::Bytes;
use geminga_broker_gateway::Message;
use std::borrow::Cow;

pub(super) const HEADER_PROPERTY: &str = "rocketmq.half";

/// Describes a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Header {
    /// A random number.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// In milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(crate) first_check_ms: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) interval_ms: u32,
    #[prost(uint32, tag = "4")]
    pub(crate) max_checks: u32,
    /// The name of the message's topic within the namespace.
    #[prost(string, tag = "5")]
    pub(crate) topic: String,
    /// The producer group that gets the check-backs. Empty for gRPC, where any producer of the topic does.
    #[prost(string, tag = "6")]
    pub(crate) group: String,
}

impl Header {
    pub(super) fn to_text(&self) -> String {
        format!(
            "1 {} {} {} {} {}",
            self.id,
            self.first_check_ms,
            self.interval_ms,
            self.max_checks,
            checker(&self.topic, &self.group)
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix("1 ")?.split(' ');
        Some(Self {
            id: fields.next()?.parse().ok()?,
            first_check_ms: fields.next()?.parse().ok()?,
            interval_ms: fields.next()?.parse().ok()?,
            max_checks: fields.next()?.parse().ok()?,
            topic: fields.next()?.to_owned(),
            group: fields.next().unwrap_or_default().to_owned(),
        })
    }
}

/// Names the producers that can decide a transaction.
pub(crate) fn checker<'a>(topic: &'a str, group: &str) -> Cow<'a, str> {
    if group.is_empty() { topic.into() } else { format!("{topic} {group}").into() }
}

/// Returns the header and the message without it, or `None` if the entry is not a half message.
pub(crate) fn decode_entry(payload: &Bytes) -> Option<(Header, Message)> {
    let mut message = geminga_broker_gateway::decode(payload).ok()?.pop()?;
    let (_, text) = message.properties.pop_if(|(name, _)| name == HEADER_PROPERTY)?;
    Some((Header::parse(&text)?, message))
}

/// The identity of a committed message in the deduplication of its partition.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Sequence {
    #[prost(uint32, tag = "1")]
    pub(crate) partition: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) producer: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) number: u32,
}

impl Sequence {
    /// The start of a producer whose id is derived from a transaction's.
    pub(crate) fn first(partition: u32, transaction: u64) -> Self {
        Self { partition, producer: transaction >> 1, number: 0 }
    }

    pub(super) fn to_row(self) -> Bytes {
        format!("1 {} {} {}", self.partition, self.producer, self.number).into()
    }

    pub(super) fn parse(row: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(row).ok()?.strip_prefix("1 ")?.split(' ');
        Some(Self {
            partition: fields.next()?.parse().ok()?,
            producer: fields.next()?.parse().ok()?,
            number: fields.next()?.parse().ok()?,
        })
    }
}

pub(super) fn row_key(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_match_their_golden_text() {
        let header = Header {
            id: 2,
            first_check_ms: 3,
            interval_ms: 4,
            max_checks: 5,
            topic: "t".into(),
            group: String::new(),
        };
        let of_group = Header { group: "g".into(), ..header.clone() };
        assert_eq!(
            (of_group.to_text(), Header::parse("1 2 3 4 5 t g")),
            ("1 2 3 4 5 t g".into(), Some(of_group))
        );
        assert_eq!(header.to_text(), "1 2 3 4 5 t");
        assert_eq!((Header::parse("1 2 3 4 5 t"), Header::parse("2 2 3 4 5 t")), (Some(header), None));
        let sequence = Sequence::first(2, 6);
        assert_eq!((row_key(6), sequence.to_row()), ("\0\0\0\0\0\0\0\x06".into(), "1 2 3 0".into()));
        assert_eq!((Sequence::parse(b"1 2 3 0"), Sequence::parse(b"1 2 3")), (Some(sequence), None));
    }
}
