//! The kinds of values in policies, with their conversion between text and JSON.

use crate::units::{duration, json_text, parse_count, parse_duration};
use geminga_common::config::ByteSize;
use serde_json::{Map, Value};
use std::time::Duration;

/// The names of an enumeration's values: on the command line, and in JSON.
pub(super) type Names = &'static [(&'static str, &'static str)];

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Count,
    /// A number that may have a fraction.
    Decimal,
    /// A size, which JSON holds as a multiple of this many bytes. It is rounded up.
    Size(u64),
    /// A duration, which JSON holds as a multiple of this many milliseconds.
    Time(u64),
    Switch,
    OneOf(Names),
    SomeOf(Names),
    Name,
    Words,
    Pairs,
    /// Another kind, or a word that stands for a special number, such as `unlimited` for -1.
    Or(&'static Kind, &'static str, i64),
}

pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',']).filter(|word| !word.is_empty())
}

impl Kind {
    pub(super) fn parse(self, text: &str) -> Result<Value, String> {
        let invalid = || format!("'{text}' is not {}", self.syntax());
        match self {
            _ if text.is_empty() => Err("the value is empty".to_owned()),
            Self::Or(_, word, number) if text == word || text.parse() == Ok(number) => Ok(number.into()),
            Self::Or(kind, ..) => kind.parse(text),
            Self::Count => parse_count(text).map(Value::from),
            Self::Decimal => text
                .parse()
                .ok()
                .filter(|it: &f64| it.is_finite() && *it >= 0.0)
                .map(Value::from)
                .ok_or_else(invalid),
            // A bare number here is more likely a duration without its unit than a number of bytes.
            Self::Size(2..) if text != "0" && !text.ends_with(char::is_alphabetic) => {
                Err(format!("'{text}' needs a unit"))
            }
            Self::Size(unit) => text
                .parse::<ByteSize>()
                .map(|size| size.bytes().div_ceil(unit).into())
                .map_err(|error| error.to_string()),
            Self::Time(unit) => {
                let nanos = parse_duration(text)?.as_nanos();
                let step = Duration::from_millis(unit);
                let count =
                    u64::try_from(nanos / step.as_nanos()).ok().filter(|_| nanos % step.as_nanos() == 0);
                count
                    .map(Value::from)
                    .ok_or_else(|| format!("'{text}' is not a multiple of {}", duration(step)))
            }
            Self::Switch => match text {
                "on" | "true" | "yes" => Ok(true.into()),
                "off" | "false" | "no" => Ok(false.into()),
                _ => Err(invalid()),
            },
            Self::OneOf(names) => {
                let is_meant = |(name, json): &&(&str, &str)| {
                    text.eq_ignore_ascii_case(name) || text.eq_ignore_ascii_case(json)
                };
                names.iter().find(is_meant).map(|(_, json)| (*json).into()).ok_or_else(invalid)
            }
            Self::SomeOf(names) => words(text).map(|word| Self::OneOf(names).parse(word)).collect(),
            Self::Name => Ok(text.into()),
            Self::Words => Ok(words(text).collect()),
            Self::Pairs => {
                let pair = |pair: &str| {
                    pair.trim().split_once('=').map(|(name, value)| (name.trim().into(), value.into()))
                };
                text.split(',').map(pair).collect::<Option<Map<_, _>>>().map(Value::from).ok_or_else(invalid)
            }
        }
    }

    pub(super) fn is_size(self) -> bool {
        match self {
            Self::Or(kind, ..) => kind.is_size(),
            kind => matches!(kind, Self::Size(_)),
        }
    }

    pub(super) fn format(self, value: &Value) -> String {
        let scaled = |unit| value.as_u64().and_then(|count| count.checked_mul(unit));
        let formatted = match self {
            Self::Or(_, word, number) if *value == number => Some(word.to_owned()),
            Self::Or(kind, ..) => Some(kind.format(value)),
            Self::Size(unit) => scaled(unit).map(format_size),
            Self::Time(unit) => scaled(unit).map(|ms| duration(Duration::from_millis(ms))),
            Self::Switch => value.as_bool().map(|on| if on { "on" } else { "off" }.to_owned()),
            Self::OneOf(names) => {
                names.iter().find(|(_, json)| value == json).map(|(name, _)| (*name).to_owned())
            }
            Self::SomeOf(names) => value
                .as_array()
                .map(|all| all.iter().map(|it| Self::OneOf(names).format(it)).collect::<Vec<_>>().join(",")),
            Self::Count | Self::Decimal | Self::Name | Self::Words | Self::Pairs => None,
        };
        formatted.unwrap_or_else(|| json_text(value))
    }

    pub(super) fn syntax(self) -> String {
        match self {
            Self::Or(kind, word, _) => format!("{}|{word}", kind.syntax()),
            Self::Count | Self::Decimal => "N".to_owned(),
            Self::Size(_) => "SIZE".to_owned(),
            Self::Time(_) => "DURATION".to_owned(),
            Self::Switch => "on|off".to_owned(),
            Self::OneOf(names) => names.iter().map(|(name, _)| *name).collect::<Vec<_>>().join("|"),
            Self::SomeOf(names) => Self::OneOf(names).syntax() + ",...",
            Self::Name => "NAME".to_owned(),
            Self::Words => "NAME,...".to_owned(),
            Self::Pairs => "NAME=VALUE,...".to_owned(),
        }
    }
}

/// Formats a size exactly, in the binary or decimal unit that gives the shorter text.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    let units = [("TB", 12), ("GB", 9), ("MB", 6), ("kB", 3)].map(|(unit, zeros)| (unit, 10_u64.pow(zeros)));
    let decimal = units.into_iter().find(|(_, factor)| bytes > 0 && bytes.is_multiple_of(*factor));
    let binary = ByteSize(bytes).to_string();
    let decimal = decimal.map(|(unit, it)| format!("{}{unit}", bytes / it));
    decimal.filter(|decimal| decimal.len() + 1 < binary.len()).unwrap_or(binary)
}
