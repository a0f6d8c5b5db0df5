//! JMS header fields and typed properties, as DataStax's client stores them in a Pulsar message.

use super::NAMES_MAX;
use super::evaluate::{Bindings, Dialect, Expression, Number, Value};
use crate::format::Message;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_common::ids::Position;
use std::collections::BTreeMap;

/// The property that turns server-side selectors on or off.
pub const JMS_FILTERING: &str = "jms.filtering";
/// The property with the selector of a subscription or a consumer.
pub const JMS_SELECTOR: &str = "jms.selector";
/// A property that is not a string has a second one with this suffix (spelled as in the client) for its type.
const TYPE_SUFFIX: &str = "_jsmtype";
const CORRELATION_ID: &str = "JMSCorrelationID";
const MESSAGE_ID: &str = "JMSMessageID";
/// Holds the id of a message that had one before it was sent.
const MESSAGE_ID_PROPERTY: &str = "JMSMessageId";
const DEFAULT_PRIORITY: i64 = 4;
/// Identifiers whose values belong to a delivery, not to the stored message.
pub(super) const UNSUPPORTED: [&str; 3] = ["JMSDestination", "JMSRedelivered", "JMSXDeliveryCount"];

/// The JMS selector in subscription properties or in consumer metadata.
#[must_use]
pub fn jms_selector(properties: &BTreeMap<String, String>) -> Option<&str> {
    let is_on = properties.get(JMS_FILTERING).is_none_or(|value| value == "true");
    properties.get(JMS_SELECTOR).map(String::as_str).filter(|text| is_on && !text.trim().is_empty())
}

/// When a message's time to live ends, in milliseconds since 1970.
pub fn jms_expiration_ms(message: &dyn Message) -> Option<u64> {
    let mut found = None;
    message.properties(&mut |name, value| {
        found = found.or_else(|| (name == "JMSExpiration").then(|| value.parse().ok())?)
    });
    found.filter(|ms| *ms > 0)
}

/// Where an unbatched message is stored. The client derives `JMSMessageID` from it.
#[derive(Clone, Copy)]
pub struct Location {
    /// The message's entry.
    pub position: Position,
    /// The index of its partition.
    pub partition: Option<u32>,
}

impl Location {
    fn message_id(self) -> String {
        format!(
            "ID:{}:{}:{}",
            self.position.ledger.0,
            self.position.entry.0,
            self.partition.map_or(-1, i64::from)
        )
    }
}

pub(super) fn matches(
    condition: &Expression,
    names: &[String],
    message: &dyn Message,
    location: Option<Location>,
) -> bool {
    let index_of = |name: &str| names.iter().position(|known| known == name);
    let mut texts = [None; NAMES_MAX];
    let mut types = [None; NAMES_MAX];
    message.properties(&mut |name, value| {
        if let Some(index) = index_of(if name == MESSAGE_ID_PROPERTY { MESSAGE_ID } else { name }) {
            texts[index] = Some(value);
        } else if let Some(index) = name.strip_suffix(TYPE_SUFFIX).and_then(index_of) {
            types[index] = Some(value);
        }
    });
    let decoded = index_of(CORRELATION_ID).and_then(|index| BASE64_STANDARD.decode(texts[index]?).ok());
    let correlation_id = decoded.as_deref().map(String::from_utf8_lossy);
    let message_id = index_of(MESSAGE_ID).and(location).map(Location::message_id);
    let mut values = [None; NAMES_MAX];
    for (index, name) in names.iter().enumerate() {
        values[index] = match (name.as_str(), texts[index]) {
            (CORRELATION_ID, text) => correlation_id.as_deref().or(text).map(Value::String),
            (MESSAGE_ID, text) => text.or(message_id.as_deref()).map(Value::String),
            (name, text) => header(name, text, message).or_else(|| typed(text?, types[index])),
        };
    }
    condition.truth(&Bindings { values, dialect: Dialect::Jms }) == Some(true)
}

/// The value of a header field. The client stores none that has its default value.
fn header<'a>(name: &str, text: Option<&'a str>, message: &'a dyn Message) -> Option<Value<'a>> {
    let stored = || text?.parse::<i64>().ok();
    let number = match name {
        "JMSDeliveryMode" => {
            return Some(Value::String(if stored() == Some(1) { "NON_PERSISTENT" } else { "PERSISTENT" }));
        }
        "JMSXGroupID" => return Some(Value::String(message.key().unwrap_or_default())),
        "JMSPriority" => stored().filter(|priority| (0..10).contains(priority)).unwrap_or(DEFAULT_PRIORITY),
        "JMSTimestamp" => message.event_time_ms().unwrap_or(0) as i64,
        "JMSExpiration" => stored().unwrap_or(0),
        _ => return None,
    };
    Some(Value::Number(Number::Integer(number)))
}

fn typed<'a>(text: &'a str, type_name: Option<&str>) -> Option<Value<'a>> {
    Some(match type_name {
        Some("boolean") => Value::Boolean(text.eq_ignore_ascii_case("true")),
        Some("byte" | "short" | "int" | "long") => Value::Number(Number::Integer(text.parse().ok()?)),
        Some("float") => Value::Number(Number::Float(text.parse::<f32>().ok()?.into())),
        Some("double") => Value::Number(Number::Float(text.parse().ok()?)),
        _ => Value::String(text),
    })
}
