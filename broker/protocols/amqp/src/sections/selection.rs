//! RabbitMQ's filters, by which the consumer of a stream selects messages.

use super::parse::{Head, PROPERTY_NAMES};
use crate::encoding::Value;
use crate::encoding::descriptor::{APPLICATION_PROPERTIES_FILTER, PROPERTIES_FILTER, SQL_FILTER};
use crate::wire::Fields;
use bytes::BytesMut;
use geminga_broker_rules::filter::{AmqpField, AmqpValue, Filter, FilterError};
use std::collections::BTreeSet;

/// The most fields in each of the two filters on properties.
const FIELDS_MAX: usize = 16;
/// The most values of `rabbitmq:stream-filter`. Its clients check each message again, because RabbitMQ may send others.
const VALUES_MAX: usize = 256;
const DEFAULT_PRIORITY: u8 = 4;

#[derive(Default)]
pub(crate) struct Selection {
    /// The accepted values of the annotation `x-stream-filter-value`.
    values: Option<BTreeSet<String>>,
    /// Whether a message in which that annotation is missing or empty is accepted too.
    matches_unfiltered: bool,
    /// Each is an encoded map of the wanted values, or empty.
    properties: BytesMut,
    application_properties: BytesMut,
    sql: Option<Filter>,
}

fn comparable(value: Value<'_>) -> Option<AmqpValue<'_>> {
    Some(match value {
        Value::Bool(value) => AmqpValue::Boolean(value),
        Value::Float(number) => AmqpValue::Float(number.into()),
        Value::Double(number) => AmqpValue::Float(number),
        Value::Timestamp(ms) => AmqpValue::Integer(ms),
        Value::Uuid(bytes) => AmqpValue::Bytes(bytes),
        Value::ULong(number) if number > i64::MAX.cast_unsigned() => AmqpValue::Float(number as f64),
        _ => return value.bytes().map(AmqpValue::Bytes).or_else(|| value.integer().map(AmqpValue::Integer)),
    })
}

/// A string that starts with `&` asks for a prefix or a suffix, or has that character doubled.
fn is_valid_reference(reference: Value<'_>) -> bool {
    let Value::String(text) = reference else { return true };
    !text.starts_with('&') || ["&p:", "&s:", "&&"].iter().any(|start| text.starts_with(start))
}

fn matches(reference: Value<'_>, value: Value<'_>) -> bool {
    let modified = if let Value::String(text) = reference { text.as_bytes() } else { &[] };
    match (modified, value.bytes()) {
        ([b'&', b'p', b':', prefix @ ..], Some(bytes)) => bytes.starts_with(prefix),
        ([b'&', b's', b':', suffix @ ..], Some(bytes)) => bytes.ends_with(suffix),
        ([b'&', rest @ ..], bytes) => bytes == Some(rest),
        _ => match (comparable(reference), comparable(value)) {
            (Some(wanted), Some(found)) => wanted.equals(found),
            _ => reference == Value::Null && value != Value::Null,
        },
    }
}

fn entries(encoded: &[u8]) -> impl Iterator<Item = (&str, Value<'_>)> {
    let map = Value::read(&mut Fields(encoded)).unwrap_or_default();
    map.entries().filter_map(|(key, value)| Some((key.text()?, value)))
}

impl Selection {
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_none() && self.sql.is_none() && !self.has_property_filter()
    }

    fn has_property_filter(&self) -> bool {
        !self.properties.is_empty() || !self.application_properties.is_empty()
    }

    /// Adds one of RabbitMQ's own filters, and returns whether it is valid.
    pub(crate) fn add_named(&mut self, name: &str, value: Value<'_>) -> bool {
        match (name, value) {
            ("rabbitmq:stream-filter", Value::String(_) | Value::List(_))
                if value.elements().count() <= VALUES_MAX =>
            {
                let texts = value.elements().chain([value]).filter_map(Value::text);
                self.values = Some(texts.map(str::to_owned).collect());
            }
            ("rabbitmq:stream-match-unfiltered", Value::Bool(matches)) => self.matches_unfiltered = matches,
            _ => return false,
        }
        true
    }

    /// Adds a filter expression, and returns whether it is valid. SQL and the filters on properties exclude each other.
    /// Fails if SQL exceeds our limits, because RabbitMQ might apply it.
    pub(crate) fn add_expression(&mut self, descriptor: u64, value: Value<'_>) -> Result<bool, FilterError> {
        let slot = match descriptor {
            _ if self.sql.is_some() => return Ok(false),
            SQL_FILTER if !self.has_property_filter() => {
                self.sql = match value.text().map(Filter::parse_amqp) {
                    Some(Err(error)) if error.is_limit => return Err(error),
                    parsed => parsed.and_then(Result::ok),
                };
                return Ok(self.sql.is_some());
            }
            PROPERTIES_FILTER => &mut self.properties,
            APPLICATION_PROPERTIES_FILTER => &mut self.application_properties,
            _ => return Ok(false),
        };
        let is_valid_entry = |(key, reference): (Value<'_>, Value<'_>)| {
            let is_known = |name| descriptor != PROPERTIES_FILTER || PROPERTY_NAMES.contains(&name);
            key.text().is_some_and(is_known) && is_valid_reference(reference)
        };
        let is_valid = slot.is_empty()
            && (1..=FIELDS_MAX).contains(&value.entries().count())
            && value.entries().all(is_valid_entry);
        if is_valid {
            value.put(slot);
        }
        Ok(is_valid)
    }

    pub(crate) fn accepts(&self, head: &Head<'_>, now_ms: u64) -> bool {
        let has_value = |values: &BTreeSet<String>| match head.annotation("x-stream-filter-value").text() {
            None | Some("") => self.matches_unfiltered,
            Some(value) => values.contains(value),
        };
        let field = |field: AmqpField<'_>| match field {
            AmqpField::Now => Some(AmqpValue::Integer(now_ms.cast_signed())),
            AmqpField::Priority => {
                let [_, priority] = head.header.fields();
                Some(AmqpValue::Integer(priority.integer().unwrap_or(DEFAULT_PRIORITY.into())))
            }
            AmqpField::Property(name) => comparable(head.property(name)),
            AmqpField::ApplicationProperty(name) => comparable(head.application_properties.get(name)),
        };
        self.values.as_ref().is_none_or(has_value)
            && entries(&self.properties).all(|(name, wanted)| matches(wanted, head.property(name)))
            && entries(&self.application_properties)
                .all(|(name, wanted)| matches(wanted, head.application_properties.get(name)))
            && self.sql.as_ref().is_none_or(|sql| sql.matches_amqp(&field))
    }
}
