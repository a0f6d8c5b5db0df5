//! Layered configuration: flags > environment > file > default.
//!
//! One TOML file holds a table for each role. Each role's crate defines its own struct, and this module loads
//! it once at start-up. The struct and its nested tables derive `Serialize`, `Deserialize` and `Default` with
//! `#[serde(default)]`. The serialised default value defines the known keys. An `Option` that defaults to
//! `None` would be missing from it, so use an empty string or list for "not set".
//!
//! No setting is silently ignored: an unknown key in the file or the environment is an error that suggests
//! the closest known key.

use crate::error::{Code, Coded};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use toml::{Table, Value};

mod size;
#[cfg(test)]
mod tests;

pub use size::ByteSize;

/// Where a setting came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The configuration file.
    File,
    /// The environment.
    Environment,
    /// The command line.
    Flags,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::File => "the configuration file",
            Source::Environment => "the environment",
            Source::Flags => "the command line",
        })
    }
}

/// Why a configuration is invalid.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is not TOML.
    #[error("the configuration file is not valid TOML, line {line}: {reason}")]
    Syntax {
        /// Line number, starting at 1.
        line: usize,
        /// The parser's message.
        reason: String,
    },
    /// An unknown key.
    #[error("unknown key '{key}' in {source_of}{}", nearest.as_ref().map(|n| format!("; did you mean '{n}'?")).unwrap_or_default())]
    UnknownKey {
        /// The key as the user wrote it.
        key: String,
        /// The most similar known key, if any is close.
        nearest: Option<String>,
        /// Where the key was set.
        source_of: Source,
    },
    /// A value has the wrong type or is out of range.
    #[error("invalid value for '{key}' in {source_of}: {reason}")]
    Value {
        /// The key whose value is invalid.
        key: String,
        /// Why the value is invalid.
        reason: String,
        /// Where the value was set.
        source_of: Source,
    },
    /// A role's table is invalid as a whole, after the file, the environment and the flags were merged.
    #[error("invalid table [{table}]: {reason}")]
    Table {
        /// The name of the TOML table, such as `broker`.
        table: String,
        /// Why the table is invalid.
        reason: String,
    },
}

impl Coded for ConfigError {
    fn code(&self) -> Code {
        match self {
            ConfigError::Syntax { .. } => Code::CONFIG_UNREADABLE,
            ConfigError::UnknownKey { .. } => Code::CONFIG_UNKNOWN_KEY,
            ConfigError::Value { .. } | ConfigError::Table { .. } => Code::CONFIG_INVALID,
        }
    }
}

impl ConfigError {
    /// Prefixes the key that this error names with `table`, so that `port` becomes `table.port`.
    fn within(self, table: &str) -> Self {
        let from_top = |key: String| format!("{table}.{key}");
        match self {
            Self::UnknownKey { key, nearest, source_of } => {
                Self::UnknownKey { key: from_top(key), nearest: nearest.map(from_top), source_of }
            }
            Self::Value { key, reason, source_of } => Self::Value { key: from_top(key), reason, source_of },
            other => other,
        }
    }

    /// Whether the error is in the configuration file.
    #[must_use]
    pub fn is_in_file(&self) -> bool {
        match self {
            ConfigError::Syntax { .. } => true,
            ConfigError::UnknownKey { source_of, .. } | ConfigError::Value { source_of, .. } => {
                *source_of == Source::File
            }
            ConfigError::Table { .. } => false,
        }
    }
}

fn parse(file: &str) -> Result<Table, ConfigError> {
    file.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| file.get(..span.start)).unwrap_or_default();
        let line = 1 + before.bytes().filter(|byte| *byte == b'\n').count();
        ConfigError::Syntax { line, reason: error.message().replace('\n', "; ") }
    })
}

/// Rejects a file with a top-level table that belongs to no role (broker, bookie and so on). [`load`] checks
/// only its own table.
///
/// # Errors
/// If the file is not valid TOML or has a top-level key that is not in `tables`.
pub fn check_tables(file: &str, tables: &[&str]) -> Result<(), ConfigError> {
    match parse(file)?.keys().find(|key| !tables.contains(&key.as_str())) {
        Some(key) => Err(unknown(key, tables.iter().copied(), Source::File)),
        None => Ok(()),
    }
}

/// Validates the file's table for a role (broker, bookie and so on) that this process does not run. Otherwise
/// a typo there would show only when that role starts, perhaps on another machine.
///
/// # Errors
/// As [`load`].
pub fn check<T: DeserializeOwned + Serialize + Default>(table: &str, file: &str) -> Result<(), ConfigError> {
    load::<T>(table, Some(file), std::iter::empty(), Table::new()).map(drop)
}

/// Loads a role's configuration. Each layer overrides the previous one key by key: table `table` of the file,
/// the environment variables `GEMINGA_{TABLE}_{KEY}` (nested keys are joined by `_`, as in
/// `GEMINGA_STANDALONE_PULSAR_PORT`), and `flags`.
///
/// # Errors
/// If any layer has an unknown key or an invalid value.
pub fn load<T: DeserializeOwned + Serialize + Default>(
    table: &str,
    file: Option<&str>,
    env: impl Iterator<Item = (String, String)>,
    flags: Table,
) -> Result<T, ConfigError> {
    let reject = |reason: String| ConfigError::Table { table: table.to_owned(), reason };
    let mut merged = Table::try_from(T::default()).map_err(|e| reject(e.to_string()))?;
    if let Some(file) = file {
        match parse(file)?.remove(table) {
            Some(Value::Table(layer)) => {
                overlay::<T>(&mut merged, layer, Source::File).map_err(|error| error.within(table))?;
            }
            Some(other) => {
                let reason = format!("expected a table, found {}", kind(&other));
                return Err(ConfigError::Value { key: table.to_owned(), reason, source_of: Source::File });
            }
            None => {}
        }
    }
    let known = paths(&merged);
    let prefix = format!("GEMINGA_{}_", table.to_uppercase().replace('-', "_"));
    for (name, text) in env {
        let Some(rest) = name.strip_prefix(&prefix) else { continue };
        let name_of = |path: &Path| path.join("_").to_uppercase().replace('-', "_");
        let Some(path) = known.iter().find(|path| name_of(path) == rest) else {
            let names: Vec<_> = known.iter().map(|path| format!("{prefix}{}", name_of(path))).collect();
            return Err(unknown(&name, names.iter().map(String::as_str), Source::Environment));
        };
        let now = at(&merged, path).expect("known paths lead to values");
        let invalid =
            |reason| ConfigError::Value { key: name.clone(), reason, source_of: Source::Environment };
        let value = parse_like(now, &text).map_err(invalid)?;
        set::<T>(&mut merged, path, value).map_err(invalid)?;
    }
    overlay::<T>(&mut merged, flags, Source::Flags)?;
    merged.try_into().map_err(|e: toml::de::Error| reject(e.message().to_owned()))
}

/// The location of a setting: the nested TOML keys that lead to it from the table of its role, such as
/// `[broker]`.
type Path = Vec<String>;

fn kind(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Table(_) => "a table",
        _ => "a single value",
    }
}

/// The dotted names of all keys in the same table as `path`.
fn siblings(table: &Table, path: &[String]) -> Vec<String> {
    let Some((_, above)) = path.split_last() else { return Vec::new() };
    let inner = above.iter().try_fold(table, |table, key| table.get(key)?.as_table());
    let name_of = |key: &String| [above, std::slice::from_ref(key)].concat().join(".");
    inner.map(|inner| inner.keys().map(name_of).collect()).unwrap_or_default()
}

/// The key paths of all settings in `table`, including those in nested tables.
fn paths(table: &Table) -> Vec<Path> {
    let mut found = Vec::new();
    for (key, value) in table {
        match value {
            Value::Table(inner) => {
                found.extend(paths(inner).into_iter().map(|rest| [vec![key.clone()], rest].concat()));
            }
            _ => found.push(vec![key.clone()]),
        }
    }
    found
}

fn at<'t>(table: &'t Table, path: &[String]) -> Option<&'t Value> {
    let (last, tables) = path.split_last()?;
    let inner = tables.iter().try_fold(table, |table, key| table.get(key)?.as_table())?;
    inner.get(last)
}

/// Stores `value` at `path` in `merged`, if `merged` then still deserialises as `T`. Settings are applied one
/// at a time so that an error can name its key.
fn set<T: DeserializeOwned>(merged: &mut Table, path: &[String], value: Value) -> Result<(), String> {
    let mut tried = merged.clone();
    let (last, tables) = path.split_last().expect("a path has a key");
    let mut inner = &mut tried;
    for key in tables {
        inner = inner.get_mut(key).and_then(Value::as_table_mut).expect("known paths lead through tables");
    }
    inner.insert(last.clone(), value);
    T::deserialize(tried.clone()).map_err(|e: toml::de::Error| e.message().to_owned())?;
    *merged = tried;
    Ok(())
}

fn overlay<T: DeserializeOwned>(
    merged: &mut Table,
    layer: Table,
    source_of: Source,
) -> Result<(), ConfigError> {
    let known = paths(merged);
    let mut waiting: Vec<(Path, Value)> = layer.into_iter().map(|(key, value)| (vec![key], value)).collect();
    while let Some((path, value)) = waiting.pop() {
        let dotted = path.join(".");
        match (at(merged, &path), value) {
            (None, _) => {
                let mut names: Vec<_> = known.iter().map(|path| path.join(".")).collect();
                // Include table names, so that a misspelt table gets its own name as the suggestion.
                names.extend(siblings(merged, &path));
                return Err(unknown(&dotted, names.iter().map(String::as_str), source_of));
            }
            (Some(Value::Table(_)), Value::Table(inner)) => {
                waiting.extend(
                    inner.into_iter().map(|(key, value)| ([path.clone(), vec![key]].concat(), value)),
                );
            }
            (Some(now), value) => {
                let invalid = |reason| ConfigError::Value { key: dotted.clone(), reason, source_of };
                // Accept a quoted number or boolean, because deployment templates often quote every value.
                let value = match (now, value) {
                    (Value::Integer(_) | Value::Float(_) | Value::Boolean(_), Value::String(text)) => {
                        parse_like(now, &text).map_err(invalid)?
                    }
                    (_, value) => value,
                };
                set::<T>(merged, &path, value).map_err(invalid)?;
            }
        }
    }
    Ok(())
}

/// Parses `text` as a TOML value of the same type as `now`, the setting's current value. Lists are
/// comma-separated.
fn parse_like(now: &Value, text: &str) -> Result<Value, String> {
    let text = text.trim();
    let bad = |kind: &str| format!("'{text}' is not {kind}");
    match now {
        Value::Integer(_) => text.parse().map(Value::Integer).map_err(|_| bad("a whole number")),
        Value::Float(_) => text.parse().map(Value::Float).map_err(|_| bad("a number")),
        Value::Boolean(_) => text.parse().map(Value::Boolean).map_err(|_| bad("true or false")),
        Value::Array(_) if text.is_empty() => Ok(Value::Array(Vec::new())),
        Value::Array(items) => {
            let kind = items.first().cloned().unwrap_or(Value::String(String::new()));
            text.split(',').map(|item| parse_like(&kind, item)).collect::<Result<_, _>>().map(Value::Array)
        }
        _ => Ok(Value::String(text.to_owned())),
    }
}

fn unknown<'k>(key: &str, known: impl Iterator<Item = &'k str>, source_of: Source) -> ConfigError {
    let nearest = known.map(|known| (distance(key, known), known)).min();
    // Suggest a name only if at most a third of its characters differ.
    let nearest = nearest.filter(|(far, known)| *far <= known.len().max(key.len()).div_ceil(3));
    ConfigError::UnknownKey {
        key: key.to_owned(),
        nearest: nearest.map(|(_, known)| known.to_owned()),
        source_of,
    }
}

/// Edit distance: insertions, deletions and replacements, over bytes.
fn distance(a: &str, b: &str) -> usize {
    let a = a.as_bytes();
    let b = b.as_bytes();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

/// Splits `500ms` into 500 and `ms`. A number that overflows becomes `u128::MAX`.
fn number_and_unit(text: &str) -> Option<(u128, &str)> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number = match text[..digits].parse::<u128>() {
        Err(error) if *error.kind() == std::num::IntErrorKind::PosOverflow => u128::MAX,
        other => other.ok()?,
    };
    Some((number, text[digits..].trim()))
}

/// Multiplies the number in `text`, such as `30s`, by the factor that `unit` returns for its suffix. Returns
/// `None` if `text` is malformed, and an error if the product overflows.
fn scaled(text: &str, unit: impl Fn(&str) -> Option<u64>) -> Option<Result<u64, UnitError>> {
    let (number, name) = number_and_unit(text)?;
    let small = number.checked_mul(u128::from(unit(name)?)).and_then(|n| u64::try_from(n).ok());
    Some(small.ok_or_else(|| UnitError::TooLarge(text.trim().to_owned())))
}

/// A string that is not a valid size or duration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnitError {
    /// The string is not a valid byte size.
    #[error("'{0}' is not a size; it should look like 512M, 8MiB, 0.5GiB or 4096 (bytes)")]
    Size(String),
    /// The string is not a valid duration.
    #[error("'{0}' is not a duration; it should look like 500ms, 30s, 10m, 12h or 7d")]
    Duration(String),
    /// The value overflows 64 bits.
    #[error("'{0}' is too large; the maximum is 16777215TiB for sizes and 213503d for durations")]
    TooLarge(String),
}

/// A duration that is parsed and printed with a unit, such as `500ms`. A number without a unit is rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Duration(pub std::time::Duration);

const TIMES: [(&str, u64); 7] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1000),
    ("ns", 1),
];

impl Duration {
    /// A duration of `n` milliseconds.
    #[must_use]
    pub const fn millis(n: u64) -> Self {
        Self(std::time::Duration::from_millis(n))
    }

    /// A duration of `n` seconds.
    #[must_use]
    pub const fn secs(n: u64) -> Self {
        Self(std::time::Duration::from_secs(n))
    }
}

impl From<Duration> for std::time::Duration {
    fn from(duration: Duration) -> Self {
        duration.0
    }
}

impl FromStr for Duration {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let unit = |unit: &str| TIMES.iter().find(|(name, _)| *name == unit).map(|of| of.1);
        let nanos = scaled(text, unit).ok_or_else(|| UnitError::Duration(text.to_owned()))??;
        Ok(Self(std::time::Duration::from_nanos(nanos)))
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0.as_nanos();
        let whole = |(_, unit): &&(&str, u64)| nanos > 0 && nanos.is_multiple_of(u128::from(*unit));
        let (unit, size) = TIMES.iter().find(whole).unwrap_or(&("s", 1_000_000_000));
        write!(f, "{}{unit}", nanos / u128::from(*size))
    }
}

impl fmt::Debug for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Duration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Duration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
