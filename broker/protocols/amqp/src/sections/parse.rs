//! Splits a message into its sections.
//!
//! The stored sections are the client's bytes from the message annotations on, without the entry's body. A data section
//! keeps its descriptor and its size, whose format code becomes that of an unsigned integer of the same width. Other
//! bodies are the entry's body, still encoded and with their footer.

use crate::encoding::Value;
use crate::encoding::descriptor::{
    APPLICATION_PROPERTIES, DATA, DELIVERY_ANNOTATIONS, FOOTER, HEADER, MESSAGE_ANNOTATIONS, PROPERTIES,
    SEQUENCE, VALUE,
};
use crate::entry::Message;
use crate::wire::{Fields, Property};
use bytes::{BufMut as _, BytesMut};

/// The property `type` of a message whose body is encoded sections.
pub(super) const ENCODED_BODY: &[u8] = b"amqp-1.0";
/// The format codes of a binary, each with that of the integer which has the width of its size.
const SIZE_CODES: [(u8, u8); 2] = [(0xa0, 0x50), (0xb0, 0x70)];

/// The names of the fields of the section `properties`, in their order.
pub(super) const PROPERTY_NAMES: [&str; 13] = [
    "message-id",
    "user-id",
    "to",
    "subject",
    "reply-to",
    "correlation-id",
    "content-type",
    "content-encoding",
    "absolute-expiry-time",
    "creation-time",
    "group-id",
    "group-sequence",
    "reply-to-group-id",
];

/// The sections before the body. Missing ones are null.
#[derive(Clone, Copy, Default)]
pub(crate) struct Head<'a> {
    pub(super) header: Value<'a>,
    pub(super) annotations: Value<'a>,
    pub(super) properties: Value<'a>,
    pub(super) application_properties: Value<'a>,
    /// The encoded annotations, and the encoded properties of both kinds.
    pub(super) encoded_annotations: &'a [u8],
    pub(super) encoded_properties: &'a [u8],
}

impl<'a> Head<'a> {
    /// Stops before the first section that is not one of these in their order. Does not look inside them.
    pub(crate) fn read(fields: &mut Fields<'a>) -> Self {
        let mut take = |wanted| {
            let before = *fields;
            // Reading a section of the body could take long, because it may be a string.
            let is_body = matches!(fields.0, [0, 0x53, code, ..] if u64::from(*code) >= DATA);
            let section = (!is_body).then(|| Value::read(fields)?.described()).flatten();
            match section {
                Some((code, value)) if code == wanted => (value, before.0),
                _ => {
                    *fields = before;
                    (Value::Null, before.0)
                }
            }
        };
        let (header, _) = take(HEADER);
        take(DELIVERY_ANNOTATIONS);
        let (annotations, from_annotations) = take(MESSAGE_ANNOTATIONS);
        let (properties, from_properties) = take(PROPERTIES);
        let (application_properties, _) = take(APPLICATION_PROPERTIES);
        Self {
            header,
            annotations,
            properties,
            application_properties,
            encoded_annotations: &from_annotations[..from_annotations.len() - from_properties.len()],
            encoded_properties: &from_properties[..from_properties.len() - fields.0.len()],
        }
    }

    /// A field of the section `properties`, by its name in [`PROPERTY_NAMES`].
    pub(crate) fn property(&self, name: &str) -> Value<'a> {
        let position = PROPERTY_NAMES.iter().position(|other| *other == name);
        position.and_then(|nth| self.properties.elements().nth(nth)).unwrap_or_default()
    }

    pub(crate) fn annotation(&self, key: &str) -> Value<'a> {
        self.annotations.get(key)
    }
}

/// The sections of some bytes, each with its encoded form.
fn each(bytes: &[u8]) -> impl Iterator<Item = (u64, Value<'_>, &[u8])> {
    let mut fields = Fields(bytes);
    std::iter::from_fn(move || {
        let section @ Value::Described(encoded) = Value::read(&mut fields)? else { return None };
        section.described().map(|(code, value)| (code, value, encoded))
    })
}

/// The kind of the body's sections, if the bytes are one valid body and at most a footer.
pub(super) fn body_kind(bytes: &[u8]) -> Option<u64> {
    let mut fields = Fields(bytes);
    let mut kind = None;
    while !fields.0.is_empty() {
        match (kind, Value::read_valid(&mut fields)?.described()?) {
            (None | Some(DATA), (DATA, Value::Binary(_))) => kind = Some(DATA),
            (None | Some(SEQUENCE), (SEQUENCE, Value::List(_))) => kind = Some(SEQUENCE),
            (None, (VALUE, _)) => kind = Some(VALUE),
            (Some(_), (FOOTER, Value::Map(_) | Value::Null)) if fields.0.is_empty() => {}
            _ => return None,
        }
    }
    kind
}

fn are_valid(bytes: &[u8]) -> bool {
    let mut fields = Fields(bytes);
    while !fields.0.is_empty() {
        if Value::read_valid(&mut fields).is_none() {
            return false;
        }
    }
    true
}

/// A valid message of a client.
pub(crate) struct Sections<'a> {
    pub(crate) head: Head<'a>,
    /// The encoded body and footer.
    pub(super) rest: &'a [u8],
    pub(super) has_data: bool,
}

impl<'a> Sections<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let mut fields = Fields(bytes);
        let head = Head::read(&mut fields);
        let rest = fields.0;
        let is_list = |value| matches!(value, Value::List(_) | Value::Null);
        let is_map = |value| matches!(value, Value::Map(_) | Value::Null);
        let is_valid = [head.header, head.properties].into_iter().all(is_list)
            && [head.annotations, head.application_properties].into_iter().all(is_map)
            && are_valid(&bytes[..bytes.len() - rest.len()]);
        match body_kind(rest) {
            Some(kind) if is_valid => Ok(Self { head, rest, has_data: kind == DATA }),
            None if is_valid && rest.is_empty() => Err("message has no body"),
            _ => Err("the message is malformed, or nested more than 32 levels deep"),
        }
    }

    /// The content of the section `amqp-value`, or null.
    pub(crate) fn value(&self) -> Value<'a> {
        each(self.rest).find(|(code, ..)| *code == VALUE).map_or(Value::Null, |(_, value, _)| value)
    }

    /// The parts of the entry's body.
    pub(super) fn body(&self) -> impl Iterator<Item = &'a [u8]> {
        let (data, encoded) = if self.has_data { (self.rest, None) } else { (&[][..], Some(self.rest)) };
        each(data).filter(|(code, ..)| *code == DATA).filter_map(|(_, value, _)| value.bytes()).chain(encoded)
    }

    pub(super) fn put_stored(&self, out: &mut BytesMut) {
        out.put_slice(self.head.encoded_annotations);
        out.put_slice(self.head.encoded_properties);
        for (code, value, encoded) in each(if self.has_data { self.rest } else { &[] }) {
            match value {
                Value::Binary(data) if code == DATA => {
                    put_resized(out, &encoded[..encoded.len() - data.len()])
                }
                _ => out.put_slice(encoded),
            }
        }
    }
}

/// Copies the start of a data section, and turns the format code of a binary into that of its size, or back.
fn put_resized(out: &mut BytesMut, start: &[u8]) {
    let mut after_descriptor = Fields(&start[1..]);
    Value::read(&mut after_descriptor);
    out.put_slice(start);
    let at = out.len() - after_descriptor.0.len();
    for (binary, size) in SIZE_CODES {
        if out[at] == binary || out[at] == size {
            out[at] ^= binary ^ size;
        }
    }
}

/// Writes the body and the footer from what follows the head in the stored sections. The end of `body` is not copied
/// unless something follows it. Returns that end, or `None` if the two do not belong together.
pub(super) fn put_body<'a>(out: &mut BytesMut, stored: &[u8], mut body: &'a [u8]) -> Option<&'a [u8]> {
    if stored.is_empty() {
        return Some(body);
    }
    let mut last: &[u8] = &[];
    for (code, value, encoded) in each(stored) {
        out.put_slice(std::mem::take(&mut last));
        if code == DATA {
            put_resized(out, encoded);
            last = body.split_off(..value.integer::<usize>()?)?;
        } else {
            out.put_slice(encoded);
        }
    }
    body.is_empty().then_some(last)
}

/// Whether stored sections of unknown origin give a valid message with this body, and claim no user.
pub(crate) fn is_harmless(stored: &[u8], body: &[u8]) -> bool {
    let mut fields = Fields(stored);
    Head::read(&mut fields);
    let mut message = BytesMut::from(&stored[..stored.len() - fields.0.len()]);
    let Some(end) = put_body(&mut message, fields.0, body) else { return false };
    message.put_slice(end);
    Sections::parse(&message).is_ok_and(|sections| sections.head.property("user-id") == Value::Null)
}

/// The bytes of a body that is one string or binary in the section `amqp-value`.
pub(crate) fn plain_body<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    message.sections?;
    message.parsed_properties().get(Property::Type).filter(|it| *it == ENCODED_BODY)?;
    each(message.body).next().filter(|(code, ..)| *code == VALUE)?.1.bytes()
}
