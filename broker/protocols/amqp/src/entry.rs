//! The payload of an entry of kind `Amqp`: a sequence of messages. The entry's header has the checksum.
//!
//! | Bytes | Field of a message (big endian) |
//! |---|---|
//! | 1 | version: 1 |
//! | 1 | flags: 1 for a dead letter; 2 if it has `BCC` keys; 4 if it has sections, from level 8 on |
//! | 4 | index within the entry |
//! | 8 | time of arrival, in milliseconds since 1970 |
//! | 1 + n | exchange |
//! | 1 + n | routing key |
//! | 4 + n | only with flag 2: the items of the `BCC` array |
//! | 4 + n | only with flag 4: the [sections](crate::sections) of a message of AMQP 1.0 |
//! | 4 + n | property flags and values, as in a content header |
//! | 4 + n | body |

use crate::wire::{Fields, Properties, Property, Value, put_long, put_short};
use bytes::{BufMut as _, Bytes};
use geminga_broker_queue::Attributes;
use geminga_broker_rules::format::Opaque;

const VERSION: u8 = 1;
const DEAD_LETTER: u8 = 1;
const HAS_BCC: u8 = 2;
const HAS_SECTIONS: u8 = 4;
const FIXED_BYTES: usize = 24;

/// A stored message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Message<'a> {
    /// The broker wrote its `x-death` header.
    pub(crate) is_dead_letter: bool,
    pub(crate) nth: u32,
    pub(crate) arrival_ms: u64,
    pub(crate) exchange: &'a str,
    pub(crate) routing_key: &'a str,
    /// The routing keys that consumers must not see. A dead letter is routed by them too.
    pub(crate) bcc: Option<&'a [u8]>,
    /// What AMQP 1.0 needs besides the body to deliver the message as it was sent.
    pub(crate) sections: Option<&'a [u8]>,
    pub(crate) properties: &'a [u8],
    pub(crate) body: &'a [u8],
}

impl<'a> Message<'a> {
    pub(crate) fn read(fields: &mut Fields<'a>) -> Option<Self> {
        fields.u8().filter(|version| *version == VERSION)?;
        let flags = fields.u8().filter(|flags| flags & !(DEAD_LETTER | HAS_BCC | HAS_SECTIONS) == 0)?;
        Some(Self {
            is_dead_letter: flags & DEAD_LETTER != 0,
            nth: fields.u32()?,
            arrival_ms: fields.u64()?,
            exchange: fields.text()?,
            routing_key: fields.text()?,
            bcc: if flags & HAS_BCC == 0 { None } else { Some(fields.long()?) },
            sections: if flags & HAS_SECTIONS == 0 { None } else { Some(fields.long()?) },
            properties: fields.long()?,
            body: fields.long()?,
        })
    }

    /// The first message of a payload.
    pub(crate) fn decode(payload: &'a [u8]) -> Option<Self> {
        Self::read(&mut Fields(payload))
    }

    pub(crate) fn parsed_properties(&self) -> Properties<'a> {
        Properties::parse(self.properties).unwrap_or_default()
    }

    pub(crate) fn attributes(&self) -> Attributes {
        let properties = self.parsed_properties();
        Attributes {
            arrival_ms: self.arrival_ms,
            ttl_ms: properties.ttl_ms(),
            priority: properties.priority().unwrap_or(0),
            size: self.body.len() as u32,
        }
    }

    /// The properties with a further header, which replaces one of its name.
    pub(crate) fn properties_with(&self, name: &str, value: Value<'_>) -> Vec<u8> {
        let mut properties = self.parsed_properties();
        let mut headers = properties.headers().without(&[name]);
        value.put_named(&mut headers, name);
        properties.set(Property::Headers, Some(&headers));
        properties.encode()
    }

    /// The encoded size without the body.
    pub(crate) fn head_size(&self) -> usize {
        let optional: usize = [self.bcc, self.sections].iter().flatten().map(|field| 4 + field.len()).sum();
        FIXED_BYTES + optional + self.exchange.len() + self.routing_key.len() + self.properties.len()
    }

    /// Writes everything but the body, which the caller appends.
    pub(crate) fn put_head(&self, out: &mut Vec<u8>, body_size: usize) {
        out.put_u8(VERSION);
        let optional = self.bcc.map_or(0, |_| HAS_BCC) | self.sections.map_or(0, |_| HAS_SECTIONS);
        out.put_u8(u8::from(self.is_dead_letter) | optional);
        out.put_u32(self.nth);
        out.put_u64(self.arrival_ms);
        put_short(out, self.exchange.as_bytes());
        put_short(out, self.routing_key.as_bytes());
        for field in [self.bcc, self.sections].into_iter().flatten() {
            put_long(out, field);
        }
        put_long(out, self.properties);
        out.put_u32(body_size as u32);
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.reserve(self.head_size() + self.body.len());
        self.put_head(out, self.body.len());
        out.put_slice(self.body);
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }
}

pub(crate) fn for_each(payload: &[u8], mut visit: impl FnMut(Message<'_>)) -> Result<(), Opaque> {
    let mut fields = Fields(payload);
    while !fields.0.is_empty() {
        visit(
            Message::read(&mut fields).ok_or_else(|| Opaque::Malformed("malformed AMQP entry".to_owned()))?,
        );
    }
    Ok(())
}

/// Passes on the messages of an entry with their indexes. Each is a valid payload of its own.
pub(crate) fn split(entry: &Bytes, visit: &mut dyn FnMut(u32, Bytes)) -> Option<()> {
    let mut rest = entry.clone();
    for_each(entry, |it| visit(it.nth, rest.split_to(it.head_size() + it.body.len()))).ok()
}
