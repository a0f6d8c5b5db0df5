//! The form in which Remoting's clients receive a message: that of a record in RocketMQ's commit log.

use super::message::{
    FLAG, NAME_END, PROPERTY_BYTES_MAX, PROPERTY_END, SHARED_NAMES, SYSTEM_FLAGS, TIMER_DUE,
};
use crate::message::{
    BORN_ADDRESS, ENCODING, ID, KEYS, MESSAGE_GROUP, ORIGIN_TOPIC, PREFIX, RECONSUMED, SYSTEM_PREFIX,
    TRANSACTION_ID, TYPE, USER_PREFIX, number, property, read_limited,
};
use bytes::BufMut as _;
use geminga_broker_gateway::Message;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

pub(super) const REGION: &str = "DefaultRegion";
const MAGIC: u32 = 0xDAA3_20A7;

pub(super) const COMMITTED: i32 = 8;
const BORN_HOST_V6: i32 = 16;
const STORE_HOST_V6: i32 = 32;
/// Counts the properties of another protocol's message that a record cannot hold.
const OMITTED: &str = "rocketmq.omitted-properties";
/// A client closes its connection at a frame above 16 MiB.
pub(super) const BODY_BYTES_MAX: usize = 15 << 20;

/// Takes the place of RocketMQ's commit log offset, by which a client names a message that it returns.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Locator {
    /// The message is in its group's retry topic, and not in the topic that the client names.
    pub(super) is_retry: bool,
    pub(super) queue: u32,
    pub(super) index: u64,
}

impl Locator {
    const INDEX_BITS: u32 = 47;
    const QUEUE_BITS: u32 = 15;

    pub(super) fn to_offset(self) -> u64 {
        (u64::from(self.is_retry) << Self::QUEUE_BITS | u64::from(self.queue)) << Self::INDEX_BITS
            | self.index
    }

    pub(super) fn of_offset(offset: u64) -> Self {
        let upper = offset >> Self::INDEX_BITS;
        let index = offset % (1 << Self::INDEX_BITS);
        Self {
            is_retry: upper >> Self::QUEUE_BITS != 0,
            queue: upper as u32 % (1 << Self::QUEUE_BITS),
            index,
        }
    }
}

/// RocketMQ's offset message id: the broker's address and the commit log offset, in hexadecimal.
pub(super) struct OffsetId(pub(super) SocketAddr, pub(super) u64);

impl fmt::Display for OffsetId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut put = |bytes: &[u8]| {
            let mut text = [0; 32];
            for (digits, byte) in text.as_chunks_mut().0.iter_mut().zip(bytes) {
                *digits = [byte >> 4, byte & 15].map(|it| b"0123456789ABCDEF"[usize::from(it)]);
            }
            out.write_str(str::from_utf8(&text[..2 * bytes.len()]).map_err(|_| fmt::Error)?)
        };
        match self.0.ip() {
            IpAddr::V4(ip) => put(&ip.octets())?,
            IpAddr::V6(ip) => put(&ip.octets())?,
        }
        put(&u32::from(self.0.port()).to_be_bytes())?;
        put(&self.1.to_be_bytes())
    }
}

/// The fields that depend on where a message is stored.
pub(super) struct Place<'a> {
    pub(super) cluster: &'a str,
    pub(super) host: SocketAddr,
    pub(super) topic: &'a str,
    pub(super) queue: u32,
    pub(super) index: u64,
    pub(super) offset: u64,
    pub(super) stored_ms: u64,
    pub(super) is_half: bool,
}

fn put_host(out: &mut Vec<u8>, host: SocketAddr) {
    match host.ip() {
        IpAddr::V4(ip) => out.put_u32(ip.to_bits()),
        IpAddr::V6(ip) => out.put_u128(ip.to_bits()),
    }
    out.put_u32(host.port().into());
}

/// Overwrites the length at `at`.
fn set_length(out: &mut [u8], at: usize, bytes: usize, length: usize) {
    (&mut out[at..]).put_uint(length as u64, bytes);
}

pub(super) fn put(out: &mut Vec<u8>, message: &Message, place: &Place<'_>) {
    let unpacked = property(message, ENCODING)
        .and_then(|_| read_limited(flate2::bufread::GzDecoder::new(&message.payload[..]), BODY_BYTES_MAX));
    let unpacked = unpacked.filter(|it| it.len() <= BODY_BYTES_MAX);
    let body = unpacked.as_ref().unwrap_or(&message.payload);
    let kind = property(message, TYPE);
    let born = property(message, BORN_ADDRESS).and_then(|it| it.parse().ok()).unwrap_or(place.host);
    let flags = [
        (!place.is_half && kind == Some("TRANSACTION"), COMMITTED),
        (born.is_ipv6(), BORN_HOST_V6),
        (place.host.is_ipv6(), STORE_HOST_V6),
    ];
    let start = out.len();
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, body) as u32;
    [0, MAGIC, checksum & i32::MAX as u32, place.queue, number(message, FLAG) as u32]
        .into_iter()
        .for_each(|it| out.put_u32(it));
    out.put_u64(place.index);
    out.put_u64(place.offset);
    out.put_i32(
        flags
            .into_iter()
            .filter(|it| it.0)
            .fold(number(message, SYSTEM_FLAGS) & 7 << 8, |all, it| all | it.1),
    );
    out.put_u64(message.event_ms.unwrap_or(place.stored_ms));
    put_host(out, born);
    out.put_u64(place.stored_ms);
    put_host(out, place.host);
    out.put_i32(number(message, RECONSUMED));
    out.put_u64(0);
    out.put_u32(body.len() as u32);
    out.put_slice(body);
    out.put_u8(place.topic.len() as u8);
    out.put_slice(place.topic.as_bytes());
    put_properties(out, message, place, unpacked.is_none());
    let length = out.len() - start;
    set_length(out, start, 4, length);
}

/// The name under which a client gets a stored property, unless that is a field of the record.
fn sent_name(stored: &str, is_packed: bool) -> Option<&str> {
    match stored {
        _ if !stored.starts_with(PREFIX) => Some(stored),
        TYPE | BORN_ADDRESS | FLAG | SYSTEM_FLAGS | RECONSUMED => None,
        ENCODING if !is_packed => None,
        ORIGIN_TOPIC => Some("DLQ_ORIGIN_TOPIC"),
        _ => {
            let shared = SHARED_NAMES.iter().find(|it| it.1 == stored).map(|it| it.0);
            shared
                .or(stored.strip_prefix(SYSTEM_PREFIX))
                .or(stored.strip_prefix(USER_PREFIX))
                .or(Some(stored))
        }
    }
}

/// A later property replaces an earlier one of the same name.
fn put_properties(out: &mut Vec<u8>, message: &Message, place: &Place<'_>, is_packed: bool) {
    let start = out.len();
    let mut omitted = 0;
    let kind = property(message, TYPE);
    let mut put = |out: &mut Vec<u8>, name: &str, value: &str, reserve: usize| {
        let fits = out.len() - start + name.len() + value.len() + reserve <= PROPERTY_BYTES_MAX;
        if fits
            && [name, value].iter().all(|it| !it.bytes().fold(false, |any, byte| any | matches!(byte, 1 | 2)))
        {
            out.put_slice(name.as_bytes());
            out.put_u8(NAME_END as u8);
            out.put_slice(value.as_bytes());
            out.put_u8(PROPERTY_END as u8);
        } else {
            omitted += 1;
        }
    };
    out.put_u16(0);
    let is_remoting = property(message, BORN_ADDRESS).is_some();
    let is_transactional = kind == Some("TRANSACTION");
    let due = message.deliver_at_ms.filter(|_| !is_remoting).map(|ms| ms.to_string());
    let appended = property(message, TIMER_DUE).map(|_| place.stored_ms.to_string());
    let key_name = if kind == Some("FIFO") { MESSAGE_GROUP } else { "KEYS" };
    let added = [
        ("MSG_REGION", Some(REGION)),
        ("TRACE_ON", Some("true")),
        ("CLUSTER", Some(place.cluster)),
        (
            key_name,
            message.key.as_deref().filter(|_| kind == Some("FIFO") || property(message, KEYS).is_none()),
        ),
        (TRANSACTION_ID, property(message, ID).filter(|_| is_transactional)),
        ("TIMER_DELIVER_MS", due.as_deref()),
        ("TIMER_DEQUEUE_MS", appended.as_deref()),
        ("TRAN_MSG", is_transactional.then_some("true")),
        ("WAIT", is_remoting.then_some(if place.is_half { "false" } else { "true" })),
    ];
    let stored = message
        .properties
        .iter()
        .filter_map(|(name, value)| Some((sent_name(name, is_packed)?, value.as_str())));
    for (name, value) in added.into_iter().filter_map(|(name, value)| Some((name, value?))).chain(stored) {
        // The id of another protocol's message comes last, and must fit.
        put(out, name, value, if name == "UNIQ_KEY" { 64 } else { 256 });
    }
    if omitted > 0 {
        out.put_slice(format!("{OMITTED}{NAME_END}{omitted}{PROPERTY_END}").as_bytes());
    }
    let length = out.len() - start - 2;
    set_length(out, start, 2, length);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locator_fits_a_positive_offset() {
        let last =
            Locator { is_retry: true, queue: geminga_broker_catalog::PARTITIONS_MAX, index: (1 << 47) - 1 };
        for locator in [last, Locator { is_retry: false, queue: 3, index: 5 }] {
            assert!(i64::try_from(locator.to_offset()).is_ok());
            assert_eq!(Locator::of_offset(locator.to_offset()), locator);
        }
    }

    #[test]
    fn properties_that_a_record_cannot_hold_are_counted() {
        let properties = [("large", "x".repeat(40_000)), ("a", "\u{2}".into()), ("b", "c".into())];
        let message = Message {
            properties: properties.map(|(name, it)| (name.to_owned(), it)).into(),
            ..Message::default()
        };
        let host = ([127, 0, 0, 1], 1).into();
        let mut out = Vec::new();
        let place = Place {
            cluster: "c",
            host,
            topic: "t",
            queue: 0,
            index: 0,
            offset: 0,
            stored_ms: 0,
            is_half: false,
        };
        put(&mut out, &message, &place);
        assert!(out.len() < 1000 && out.ends_with(b"b\x01c\x02rocketmq.omitted-properties\x012\x02"));
    }
}
