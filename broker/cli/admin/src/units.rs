//! Numbers, sizes, durations and times, as people write and read them.

use serde::Serialize;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The end of the year 9999, after which a time cannot be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Parses a duration such as `90s`, `1h30m` or `7d`. Upper-case units are refused, so that `10M` is always a
/// size and never ten months.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = humantime::parse_duration(text).ok().filter(|_| !text.contains(char::is_uppercase));
    parsed.ok_or_else(|| format!("'{text}' is not a duration like 30s, 15m, 12h or 7d"))
}

/// Parses a count such as `1000`, `50_000` or `50k`.
pub(crate) fn parse_count(text: &str) -> Result<u64, String> {
    let (digits, factor) = text.strip_suffix('k').map_or((text, 1), |digits| (digits, 1000));
    let count = digits.replace('_', "").parse::<u64>().ok().and_then(|count| count.checked_mul(factor));
    count.ok_or_else(|| format!("'{text}' is not a whole number"))
}

/// Formats a duration in days and smaller units, which have a fixed length.
pub(crate) fn duration(duration: Duration) -> String {
    let mut text = String::new();
    let mut rest = duration.as_millis();
    for (unit, ms) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)] {
        if rest >= ms {
            text += &format!("{}{unit}", rest / ms);
            rest %= ms;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

#[allow(clippy::disallowed_methods)] // times on the command line are relative to the real clock
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// For example `1 message` or `3 messages`.
pub(crate) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A cell with any value.
pub(crate) fn text(value: impl Serialize) -> String {
    json_text(&json!(value))
}

fn json_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.to_owned(),
        Value::Array(all) => all.iter().map(json_text).collect::<Vec<_>>().join(", "),
        Value::Object(all) => all
            .iter()
            .map(|(name, value)| format!("{name}={}", json_text(value)))
            .collect::<Vec<_>>()
            .join(", "),
        other => other.to_string(),
    }
}

/// The first ten items, and the number of the others.
pub(crate) fn some_of(all: impl IntoIterator<Item = impl ToString>) -> String {
    let mut all = all.into_iter();
    let first = all.by_ref().take(10).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match all.count() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}

/// A cell with the messages of a backlog.
pub(crate) fn backlog(messages: u64, is_estimate: bool) -> String {
    format!("{}{messages}", if is_estimate { "~" } else { "" })
}

/// A cell with a number of bytes. The API reports an unknown size as -1.
pub(crate) fn size(bytes: impl Serialize) -> String {
    let Some(bytes) = json!(bytes).as_f64().filter(|bytes| *bytes >= 0.0) else { return String::new() };
    let units =
        [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)].map(|(unit, bits)| (unit, 2_f64.powi(bits)));
    let unit = units.into_iter().find(|(_, factor)| bytes >= *factor);
    unit.map_or_else(|| format!("{bytes:.0} B"), |(unit, factor)| format!("{:.1} {unit}", bytes / factor))
}

/// A cell with events per second.
pub(crate) fn rate(value: impl Into<Option<f64>>) -> String {
    let format =
        |rate: f64| if rate == 0.0 || rate >= 10.0 { format!("{rate:.0}/s") } else { format!("{rate:.1}/s") };
    // The sum of no rates is -0.
    value.into().map(f64::abs).map(format).unwrap_or_default()
}

/// A cell with bytes per second.
pub(crate) fn throughput(value: f64) -> String {
    size(value) + "/s"
}

/// A cell with a time in milliseconds since 1970. The API reports "never" as 0.
pub(crate) fn time(ms: impl Into<Option<u64>>) -> String {
    match ms.into() {
        Some(ms @ 1..=TIME_MS_MAX) => {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        Some(0) | None => String::new(),
        Some(far) => far.to_string(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[test]
    fn a_rate_of_zero_has_no_sign() {
        assert_eq!(rate(-0.0), "0/s");
    }
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    pub(crate) fn seeded() -> ProptestConfig {
        ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() }
    }

    #[test]
    fn ambiguous_values_are_refused() {
        assert_eq!(["50k", "1_000"].map(parse_count), [Ok(50_000), Ok(1000)]);
        assert!(
            ["", "k", "-1", "1.5", "10M", "99999999999999999k"].iter().all(|it| parse_count(it).is_err())
        );
        assert!(["", "7", "10M", "-1s", "soon"].iter().all(|it| parse_duration(it).is_err()));
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn durations_round_trip_and_no_input_panics(ms in 0..1_u64 << 50, any: u64, text: String) {
            let original = Duration::from_millis(ms);
            prop_assert_eq!(parse_duration(&duration(original)), Ok(original));
            let text = text + "?";
            prop_assert!(parse_duration(&text).is_err() && parse_count(&text).is_err());
            prop_assert_eq!(time(any).is_empty(), any == 0);
        }
    }
}
