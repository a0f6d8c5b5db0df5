//! Converts messages to and from the records that all protocols share.

use crate::entry::Message;
use crate::sections;
use crate::wire::{FRAME_MAX, Properties, Property, Value};
use geminga_broker_rules::format::Record;
use std::borrow::Cow;

const EXCHANGE: &str = "amqp.exchange";
/// Holds a key that cannot be a routing key.
const KEY: &str = "x-key";
/// Holds a message without its body, in the entry format.
const HEAD: &str = "amqp.head";
const PERSISTENT: u8 = 2;

/// With `is_exact`, [`put_record`] restores the message with the types of its headers.
pub(super) fn to_record(message: &Message<'_>, is_exact: bool, visit: &mut dyn FnMut(&Record<'_>)) {
    let mut properties = message.parsed_properties();
    let plain_body = sections::plain_body(message).filter(|_| !is_exact);
    if plain_body.is_some() {
        properties.set(Property::Type, None);
    }
    let table = properties.headers().iter();
    let mut headers: Vec<_> =
        table.map(|(name, value)| (String::from_utf8_lossy(name), value.untyped())).collect();
    if !message.exchange.is_empty() {
        headers.push((EXCHANGE.into(), Some(message.exchange.as_bytes().into())));
    }
    for (property, name) in Property::ALL {
        let value: Cow<'_, [u8]> = match (property, properties.get(property)) {
            (Property::Headers | Property::Timestamp, _) | (_, None) => continue,
            (Property::DeliveryMode | Property::Priority, Some([number])) => {
                number.to_string().into_bytes().into()
            }
            (_, Some(text)) => text.into(),
        };
        headers.push((name.into(), Some(value)));
    }
    if is_exact {
        headers.push((HEAD.into(), Some(Vec::from(Message { body: &[], ..*message }.encode()).into())));
    }
    visit(&Record {
        nth: message.nth,
        key: Some(message.routing_key.as_bytes()).filter(|key| !key.is_empty()),
        value: plain_body.or(Some(message.body)),
        headers: &headers.iter().map(|(name, value)| (&**name, value.as_deref())).collect::<Vec<_>>(),
        time_ms: properties.timestamp_ms().or(Some(message.arrival_ms)),
    });
}

fn short_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.len() <= u8::MAX.into())
}

fn typed(bytes: &[u8]) -> Value<'_> {
    str::from_utf8(bytes).map_or(Value { tag: b'x', bytes }, Value::string)
}

/// Any producer can write this header, so it may hold only what an AMQP client could send without being checked.
fn parse_head(head: &[u8]) -> Option<Message<'_>> {
    let is_harmless = |it: Properties<'_>| it.headers().is_valid() && it.get(Property::UserId).is_none();
    Message::decode(head).filter(|it| {
        it.properties.len() <= FRAME_MAX && Properties::parse(it.properties).is_some_and(is_harmless)
    })
}

/// Appends a record to a payload. `amqp.user-id` stays a header, because consumers trust the property.
pub(super) fn put_record(record: &Record<'_>, arrival_ms: u64, out: &mut Vec<u8>) {
    if let Some(head) =
        record.headers.iter().find(|(name, _)| *name == HEAD).and_then(|(_, head)| parse_head((*head)?))
    {
        let body = record.value.unwrap_or_default();
        let sections = head.sections.filter(|stored| sections::is_harmless(stored, body));
        return Message { nth: record.nth, sections, body, ..head }.put(out);
    }
    let mut properties = Properties::default();
    let mut headers = Vec::new();
    let mut exchange = "";
    let mut delivery_mode = PERSISTENT;
    let mut priority = None;
    for &(name, value) in record.headers {
        let text = value.and_then(short_text);
        let known = Property::ALL.iter().find(|(_, other)| *other == name).map(|(property, _)| *property);
        match (known, text, text.and_then(|text| text.parse::<u8>().ok())) {
            (None, Some(text), _) if name == EXCHANGE => exchange = text,
            (Some(Property::DeliveryMode), _, Some(number)) => delivery_mode = number,
            (Some(Property::Priority), _, Some(number)) => priority = Some(number),
            (Some(property), Some(_), _) if is_free_text(property) => properties.set(property, value),
            _ => value
                .map_or(Value::VOID, typed)
                .put_named(&mut headers, &name[..name.floor_char_boundary(255)]),
        }
    }
    let key = record.key.unwrap_or_default();
    let routing_key = short_text(key).unwrap_or_else(|| {
        typed(key).put_named(&mut headers, KEY);
        ""
    });
    let timestamp = (record.time_ms.unwrap_or(arrival_ms) / 1000).to_be_bytes();
    properties.set(Property::Timestamp, Some(&timestamp));
    properties.set(Property::DeliveryMode, Some(std::slice::from_ref(&delivery_mode)));
    properties.set(Property::Priority, priority.as_ref().map(std::slice::from_ref));
    properties.set(Property::Headers, Some(&headers[..]).filter(|headers| !headers.is_empty()));
    let properties = &properties.encode();
    let body = record.value.unwrap_or_default();
    Message {
        is_dead_letter: false,
        nth: record.nth,
        arrival_ms,
        exchange,
        routing_key,
        bcc: None,
        sections: None,
        properties,
        body,
    }
    .put(out);
}

fn is_free_text(property: Property) -> bool {
    use Property::{DeliveryMode, Headers, Priority, Timestamp, UserId};
    !matches!(property, Headers | DeliveryMode | Priority | Timestamp | UserId)
}
