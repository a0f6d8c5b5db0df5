//! Turns a message of AMQP 1.0 into the entry format.

use super::parse::{ENCODED_BODY, Head, Sections};
use super::values::put_field;
use crate::encoding::descriptor::MESSAGE_ANNOTATIONS;
use crate::encoding::{Compound, Value, put_described};
use crate::entry::Message;
use crate::wire::{self, FRAME_MAX, Fields, Properties, Property};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_common::names::percent_decode;
use std::borrow::Cow;
use std::collections::BTreeSet;
use uuid::Uuid;

const SHORT_MAX: usize = u8::MAX as usize;

/// The header of 0-9-1 for an annotation, if it has one.
fn header_name(key: Value<'_>) -> Option<&str> {
    match key.text().filter(|key| key.starts_with("x-"))? {
        "x-cc" => Some("CC"),
        "x-exchange" | "x-routing-key" | "x-death" | "x-opt-deaths" => None,
        name => Some(name).filter(|name| !name.starts_with("x-basic-")),
    }
}

fn put_annotations(headers: &mut Vec<u8>, annotations: Value<'_>) {
    for (key, value) in annotations.entries() {
        header_name(key).into_iter().for_each(|name| put_field(headers, name.as_bytes(), value));
    }
}

/// Returns the property for a message id or a correlation id. One that does not fit there becomes a header.
fn convert_id<'a>(id: Value<'a>, header: &str, headers: &mut Vec<u8>) -> Option<Cow<'a, str>> {
    match id {
        Value::Uuid(bytes) => return Some(Uuid::from_slice(bytes).ok()?.urn().to_string().into()),
        Value::ULong(number) => return Some(number.to_string().into()),
        Value::String(text) if text.len() <= SHORT_MAX => return Some(text.into()),
        Value::String(text) => wire::Value::string(text).put_named(headers, header),
        Value::Binary(bytes) => wire::Value { tag: b'x', bytes }.put_named(headers, header),
        _ => {}
    }
    None
}

/// Has the buffers for the conversion, so that a message needs one allocation.
#[derive(Default)]
pub(crate) struct Converter {
    headers: Vec<u8>,
    properties: Vec<u8>,
    sections: BytesMut,
}

impl Converter {
    /// Returns the message without its body, its exchange, its routing key and its time.
    pub(crate) fn head(&mut self, sections: &Sections<'_>) -> Message<'_> {
        self.sections.clear();
        sections.put_stored(&mut self.sections);
        self.convert_properties(&sections.head, sections.has_data);
        Message { properties: &self.properties, sections: Some(&self.sections), ..Message::default() }
    }

    pub(crate) fn body_size(sections: &Sections<'_>) -> usize {
        sections.body().map(<[u8]>::len).sum()
    }

    /// Completes the result of [`Self::head`].
    pub(crate) fn encode(head: &Message<'_>, sections: &Sections<'_>, body_size: usize) -> Bytes {
        let mut payload = Vec::with_capacity(head.head_size() + body_size);
        head.put_head(&mut payload, body_size);
        sections.body().for_each(|part| payload.extend_from_slice(part));
        payload.into()
    }

    fn convert_properties(&mut self, head: &Head<'_>, has_data: bool) {
        let [durable, priority, ttl] = head.header.fields();
        let [message_id, user_id, _, _, reply_to, correlation_id, content_type, rest @ ..] =
            head.properties.fields::<11>();
        let [content_encoding, _, creation_time, group_id] = rest;

        let headers = &mut self.headers;
        headers.clear();
        put_annotations(headers, head.annotations);
        let correlation_id = convert_id(correlation_id, "x-correlation-id", headers);
        let message_id = convert_id(message_id, "x-message-id", headers);
        for (key, value) in head.application_properties.entries() {
            key.text().into_iter().for_each(|name| put_field(headers, name.as_bytes(), value));
        }

        let reply_to = reply_to.text().and_then(|address| match address.strip_prefix("/queues/") {
            Some(name) => percent_decode(name).map(Cow::from),
            None => Some(address.into()),
        });
        let priority = priority.integer().or_else(|| head.annotation("x-basic-priority").integer::<u8>());
        let expiration = ttl.integer::<u32>().map(|ms| ms.to_string());
        let seconds = match creation_time {
            Value::Timestamp(ms) => Some((ms / 1000).to_be_bytes()),
            _ => None,
        };
        let kind = if has_data { head.annotation("x-basic-type").bytes() } else { Some(ENCODED_BODY) };
        let mut properties = Properties::default();
        for (property, value) in [
            (Property::ContentType, content_type.bytes()),
            (Property::ContentEncoding, content_encoding.bytes()),
            (Property::DeliveryMode, durable.is_true().then_some(&[2][..])),
            (Property::Priority, priority.as_ref().map(std::slice::from_ref)),
            (Property::CorrelationId, correlation_id.as_deref().map(str::as_bytes)),
            (Property::ReplyTo, reply_to.as_deref().map(str::as_bytes)),
            (Property::Expiration, expiration.as_deref().map(str::as_bytes)),
            (Property::MessageId, message_id.as_deref().map(str::as_bytes)),
            (Property::Timestamp, seconds.as_ref().map(|bytes| &bytes[..])),
            (Property::Type, kind),
            (Property::UserId, user_id.bytes()),
            (Property::AppId, group_id.bytes()),
        ] {
            properties.set(property, value.filter(|bytes| bytes.len() <= SHORT_MAX));
        }
        properties.set(Property::Headers, Some(&headers[..]).filter(|headers| !headers.is_empty()));
        self.properties.clear();
        properties.put(&mut self.properties);
    }
}

/// Adds a consumer's annotations to a stored message, in place of those with the same keys. `None` if the result would
/// leave no room for the headers of a dead letter.
pub(crate) fn annotate(message: &Message<'_>, annotations: Value<'_>) -> Option<Bytes> {
    // A dead letter is routed by `CC`, and the consumer's right to publish has not been checked.
    let is_allowed = |key| header_name(key).is_some_and(|name| name != "CC");
    let allowed = Compound::of_entries(annotations.entries().filter(|(key, _)| is_allowed(*key)));
    let annotations = allowed.map();
    let keys: BTreeSet<_> = annotations.entries().filter_map(|(key, _)| key.text()).collect();
    let mut properties = message.parsed_properties();
    let mut headers = Vec::new();
    for (name, value) in properties.headers().iter() {
        if !str::from_utf8(name).is_ok_and(|name| keys.contains(name)) {
            value.put_named(&mut headers, name);
        }
    }
    put_annotations(&mut headers, annotations);
    properties.set(Property::Headers, Some(&headers));
    let sections = message.sections.map(|stored| {
        let mut fields = Fields(stored);
        let head = Head::read(&mut fields);
        let kept =
            head.annotations.entries().filter(|(key, _)| key.text().is_none_or(|key| !keys.contains(key)));
        let mut sections = BytesMut::new();
        let merged = Compound::of_entries(kept.chain(annotations.entries()));
        put_described(&mut sections, MESSAGE_ANNOTATIONS, merged.map());
        sections.put_slice(head.encoded_properties);
        sections.put_slice(fields.0);
        sections
    });
    let properties = properties.encode();
    let fits = properties.len().max(sections.as_ref().map_or(0, BytesMut::len)) <= FRAME_MAX / 2;
    fits.then(|| Message { properties: &properties, sections: sections.as_deref(), ..*message }.encode())
}
