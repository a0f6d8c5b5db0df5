//! Times as ISO 8601 text in UTC.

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
    let days = seconds.div_euclid(86_400);
    let of_day = seconds.rem_euclid(86_400);
    // Years are counted from March, so that the leap day comes last (Howard Hinnant's civil_from_days).
    let z = days + 719_468;
    let era = z.div_euclid(146_097);
    let day_of_era = z.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    let year = if (0..=9999).contains(&year) { format!("{year:04}") } else { format!("{year:+05}") };
    let hour = of_day / 3600;
    let minute = of_day / 60 % 60;
    let second = of_day % 60;
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")
}
