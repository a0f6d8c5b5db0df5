//! The identifiers and values of the SQL filters of AMQP 1.0, as RabbitMQ has them.

use super::NAMES_MAX;
use super::evaluate::{Bindings, Dialect, Expression, Number, Value};

/// The prefixes of the identifiers of a parsed filter.
const APPLICATION_PROPERTY: &str = "a.";
const PROPERTY: &str = "p.";
const PRIORITY: &str = "h.priority";
pub(super) const NOW: &str = "UTC()";
const PROPERTIES: [&str; 13] = [
    "absolute_expiry_time",
    "content_encoding",
    "content_type",
    "correlation_id",
    "creation_time",
    "group_id",
    "group_sequence",
    "message_id",
    "reply_to",
    "reply_to_group_id",
    "subject",
    "to",
    "user_id",
];

/// What an identifier of an AMQP filter stands for.
#[derive(Clone, Copy, Debug)]
pub enum AmqpField<'a> {
    /// The current time, in milliseconds since 1970.
    Now,
    /// The priority in the message's header.
    Priority,
    /// A field of the section `properties`, by its name in the standard, such as `message-id`.
    Property(&'a str),
    /// An entry of the section `application-properties`.
    ApplicationProperty(&'a str),
}

/// The value of a field of an AMQP message.
#[derive(Clone, Copy, Debug)]
pub enum AmqpValue<'a> {
    /// A string, a symbol or a binary.
    Bytes(&'a [u8]),
    /// An integer of any width, or a timestamp.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// A boolean.
    Boolean(bool),
}

impl<'a> AmqpValue<'a> {
    /// Whether a filter's `=` holds.
    #[must_use]
    pub fn equals(self, other: Self) -> bool {
        self.operand().equals(other.operand()) == Some(true)
    }

    fn operand(self) -> Value<'a> {
        match self {
            Self::Bytes(bytes) => str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String),
            Self::Integer(number) => Value::Number(Number::Integer(number)),
            Self::Float(number) => Value::Number(Number::Float(number)),
            Self::Boolean(value) => Value::Boolean(value),
        }
    }
}

/// The identifier for a name in square brackets, which never names a section.
pub(super) fn delimited(name: &str) -> String {
    format!("{APPLICATION_PROPERTY}{name}")
}

/// The identifier for a word, which may start with a section.
pub(super) fn identifier(word: &str) -> Result<String, &'static str> {
    match word.split_once('.') {
        None => Ok(delimited(word)),
        Some(("a" | "application_properties", name)) => Ok(delimited(name)),
        Some(("h" | "header", "priority")) => Ok(PRIORITY.to_owned()),
        Some(("p" | "properties", name)) if PROPERTIES.contains(&name) => {
            Ok(format!("{PROPERTY}{}", name.replace('_', "-")))
        }
        Some(_) => Err("unknown section or field"),
    }
}

pub(super) fn matches<'a>(
    condition: &Expression,
    names: &[String],
    lookup: &dyn Fn(AmqpField<'_>) -> Option<AmqpValue<'a>>,
) -> bool {
    let mut values = [None; NAMES_MAX];
    for (value, name) in values.iter_mut().zip(names) {
        let field = match (name.strip_prefix(APPLICATION_PROPERTY), name.strip_prefix(PROPERTY)) {
            (Some(name), _) => AmqpField::ApplicationProperty(name),
            (_, Some(name)) => AmqpField::Property(name),
            _ if name == NOW => AmqpField::Now,
            _ => AmqpField::Priority,
        };
        *value = lookup(field).map(AmqpValue::operand);
    }
    condition.truth(&Bindings { values, dialect: Dialect::Amqp }) == Some(true)
}
