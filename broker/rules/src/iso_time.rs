//! Times as ISO 8601 text in UTC.

use chrono::{DateTime, Datelike as _, TimeDelta};

/// Formats milliseconds since 1970 like `2026-11-24T11:53:15.442Z`.
#[must_use]
pub fn iso_utc(ms: u64) -> String {
    format!("{}.{:03}Z", date_and_time((ms / 1000) as i64), ms % 1000)
}

/// Formats milliseconds since 1970 as Java's `ISO_OFFSET_DATE_TIME` does: without trailing zeros in the
/// fraction. Times before 1970 are supported.
#[must_use]
pub fn iso_java(ms: i64) -> String {
    let fraction = format!(".{:03}", ms.rem_euclid(1000));
    format!("{}{}Z", date_and_time(ms.div_euclid(1000)), fraction.trim_end_matches(['0', '.']))
}

/// Formats seconds since 1970 as a date and a time. A year outside 0 to 9999 has a sign, as ISO 8601
/// requires.
fn date_and_time(seconds: i64) -> String {
    // A client's time may be beyond the library's range, but the calendar repeats every 400 years.
    const CYCLE_SECONDS: i64 = 146_097 * 86_400;
    let time = DateTime::UNIX_EPOCH + TimeDelta::seconds(seconds.rem_euclid(CYCLE_SECONDS));
    let year = i64::from(time.year()) + 400 * seconds.div_euclid(CYCLE_SECONDS);
    let year = if (0..=9999).contains(&year) { format!("{year:04}") } else { format!("{year:+05}") };
    format!("{year}-{}", time.format("%m-%dT%H:%M:%S"))
}

/// Parses a time such as `2024-05-01T12:00:00.5+02:00` to milliseconds since 1970.
#[must_use]
pub fn parse_iso(text: &str) -> Option<u64> {
    let time = DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M:%S%.f%#z").ok()?;
    time.timestamp_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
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
