//! A message to publish, in the JSON form that HTTP produce and WebSocket producers share.

use crate::gateway::NewMessage;
use bytes::Bytes;
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// A message to publish.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ProducerMessage {
    /// The value as text. On a WebSocket, its bytes in base64.
    pub payload: Option<String>,
    /// Geminga extension: the message is a tombstone. Its payload must be empty.
    pub null_value: bool,
    /// Any text, which the answer repeats.
    pub context: Option<String>,
    /// The message's key, which selects its partition.
    pub key: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    event_time: Option<Time>,
    /// The producer's sequence id. 0 selects the next one.
    pub sequence_id: Option<u64>,
    /// The earliest time of delivery, in milliseconds since 1970.
    deliver_at: Option<u64>,
    /// The delay before delivery, in milliseconds.
    deliver_after_ms: Option<u64>,
    replication_clusters: Option<Vec<String>>,
    disable_replication: Option<bool>,
}

/// Milliseconds since 1970, or a time in ISO 8601 with an offset.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum Time {
    Millis(u64),
    Text(String),
}

impl ProducerMessage {
    /// Combines the metadata with the decoded payload.
    pub fn with_payload(self, payload: Bytes, now_ms: u64) -> Result<NewMessage, String> {
        let event_time = match self.event_time {
            Some(Time::Millis(ms)) => Some(ms),
            Some(Time::Text(text)) if !text.is_empty() => {
                let ms = text.parse().ok().or_else(|| parse_iso(&text));
                Some(ms.ok_or(
                    "eventTime must be milliseconds since 1970, or a time like 2024-05-01T12:00:00Z",
                )?)
            }
            _ => None,
        };
        if self.sequence_id.is_some_and(|id| id > i64::MAX as u64) {
            return Err("sequenceId must be below 2^63".to_owned());
        }
        if self.null_value && !payload.is_empty() {
            return Err("a message with nullValue must have an empty payload".to_owned());
        }
        let delayed = self.deliver_after_ms.filter(|ms| *ms > 0).map(|ms| now_ms.saturating_add(ms));
        let deliver_at = delayed.or(self.deliver_at.filter(|at| *at > 0));
        let local =
            self.disable_replication.filter(|disabled| *disabled).map(|_| vec!["__local__".to_owned()]);
        let metadata = MessageMetadata {
            sequence_id: self.sequence_id.unwrap_or(0),
            properties: self
                .properties
                .into_iter()
                .flatten()
                .map(|(key, value)| KeyValue { key, value })
                .collect(),
            partition_key: self.key,
            event_time,
            null_value: self.null_value.then_some(true),
            deliver_at_time: deliver_at.map(|at| i64::try_from(at).unwrap_or(i64::MAX)),
            replicate_to: local.or(self.replication_clusters).unwrap_or_default(),
            ..Default::default()
        };
        Ok(NewMessage { metadata, payload })
    }
}

/// Splits `text` into `N` unsigned numbers of at most four digits.
fn numbers<const N: usize>(text: &str, separator: char) -> Option<[i64; N]> {
    let number =
        |part: &str| (part.len() <= 4 && !part.starts_with(['+', '-'])).then(|| part.parse().ok())?;
    text.split(separator).map(number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Parses a time such as `2024-05-01T12:00:00.5+02:00` to milliseconds since 1970.
pub fn parse_iso(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once('T')?;
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-')?;
    let [hour, minute, second] = numbers(time, ':')?;
    let [zone_hours, zone_minutes] =
        if zone == "Z" { [0, 0] } else { numbers(zone.strip_prefix(['+', '-'])?, ':')? };
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let lengths = [31, 28 + i64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (earlier_months, later_months) = lengths.split_at_checked(usize::try_from(month - 1).ok()?)?;
    let is_valid = (1..=*later_months.first()?).contains(&day)
        && hour.max(zone_hours) < 24
        && minute.max(second).max(zone_minutes) < 60
        && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let leap_days = |year: i64| year / 4 - year / 100 + year / 400;
    let days = (year - 1970) * 365 + leap_days(year - 1) - leap_days(1969)
        + earlier_months.iter().sum::<i64>()
        + day
        - 1;
    let offset = (zone_hours * 60 + zone_minutes) * if zone.starts_with('-') { -1 } else { 1 };
    let seconds = ((days * 24 + hour) * 60 + minute - offset) * 60 + second;
    let millis: i64 = format!("{fraction:0<3.3}").parse().ok()?;
    u64::try_from(seconds * 1000 + millis).ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_core::iso_time::iso_java;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn times_round_trip_in_any_zone(ms in 10_000_000..200_000_000_000_000u64, at in 0..19usize, text: String) {
            let utc = iso_java(ms as i64);
            prop_assert_eq!(parse_iso(&utc), Some(ms));
            prop_assert_eq!(parse_iso(&utc.replace('Z', "+02:30")), Some(ms - 9_000_000));
            prop_assert_eq!(parse_iso(&utc.replace('Z', "-01:00")), Some(ms + 3_600_000));
            prop_assert_eq!(parse_iso(&format!("{}{text}?{}", &utc[..at], &utc[at..])), None);
        }
    }
}
