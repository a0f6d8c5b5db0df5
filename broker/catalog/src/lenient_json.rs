//! Lenient JSON parsing that matches Pulsar's, because clients rely on it. An integer may be written as `5`,
//! `"5"`, `5.9` (truncated) or `null` (0 or absent), and a boolean also as `"true"`. Request bodies and
//! policies all use these functions, so that they accept the same input.

use serde::Deserialize;
use serde::de::{Deserializer, Error};
use serde_json::Value;

/// Converts a JSON value to an integer. Returns `None` if it is not a number in one of the accepted forms.
#[must_use]
pub fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Null => Some(0),
        Value::Number(n) => n.as_i64().or_else(|| n.as_f64().and_then(truncate)),
        Value::String(s) => s.trim().parse::<i64>().ok(),
        _ => None,
    }
}

fn truncate(number: f64) -> Option<i64> {
    // 2^63 is exact in f64, and every value of smaller magnitude fits in i64.
    (number.is_finite() && number.abs() < 9_223_372_036_854_775_808.0).then_some(number as i64)
}

/// Converts a JSON value to a boolean. Also accepts strings such as `"true"`, `"True"` and `"TRUE"`.
#[must_use]
pub fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(b) => Some(*b),
        Value::String(s) => match s.as_str() {
            "true" | "True" | "TRUE" => Some(true),
            "false" | "False" | "FALSE" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

/// Deserializes an integer field.
///
/// # Errors
/// The value is not a number or is out of range for the field's type.
pub fn int<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<T, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = integer(&value).ok_or_else(|| D::Error::custom(format!("{value} is not a whole number")))?;
    T::try_from(number).map_err(|_| D::Error::custom(format!("{number} is out of range")))
}

/// Deserializes an optional integer field.
///
/// # Errors
/// The value is neither null nor a number in the range of the field's type.
pub fn opt_int<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let value = Value::deserialize(deserializer)?;
    if value.is_null() {
        return Ok(None);
    }
    let number = integer(&value).ok_or_else(|| D::Error::custom(format!("{value} is not a whole number")))?;
    T::try_from(number).map(Some).map_err(|_| D::Error::custom(format!("{number} is out of range")))
}

/// Deserializes a field in which null means the default value, such as `"properties": null`.
///
/// # Errors
/// The value is neither null nor a valid `T`.
pub fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}

/// Reads the name of an enum's variant. An empty string, which the Go client sends for an unset value, is `None`.
pub(crate) fn opt_variant<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    let name = Option::<String>::deserialize(from)?.filter(|name| !name.is_empty());
    name.map(|name| T::deserialize(serde::de::value::StringDeserializer::new(name))).transpose()
}
