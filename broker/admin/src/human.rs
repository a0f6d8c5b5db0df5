//! Numbers, sizes and durations for people to read.

/// A whole number with its digits in groups of three, such as `50 000`.
pub(crate) fn number(value: u64) -> String {
    match value {
        ..1000 => value.to_string(),
        _ => format!("{} {:03}", number(value / 1000), value % 1000),
    }
}

/// A number of messages, such as `about 20 messages`.
pub(crate) fn messages(estimate: geminga_broker_rules::MessageEstimate) -> String {
    format!("{}{}", if estimate.is_exact { "" } else { "about " }, count(estimate.messages, "message"))
}

/// A number with its noun, such as `1 entry` or `2 entries`.
pub(crate) fn count(value: u64, noun: &str) -> String {
    match (value, noun.strip_suffix("ry")) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{} {stem}ries", number(value)),
        (_, None) => format!("{} {noun}s", number(value)),
    }
}

/// A size in binary units, such as `1.5 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    match bytes.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{:.1} {unit}", bytes as f64 / 1024f64.powi(power as i32))
        }
    }
}

/// A duration in its largest unit that fits at least twice, rounded down, such as `14 minutes`.
pub(crate) fn duration(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| ms >= 2 * length).unwrap_or((1000, "second"));
    count(ms / length, unit)
}

/// Quotes a word for a POSIX shell, unless it needs no quotes.
pub(crate) fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_for_people() {
        assert_eq!([number(999), number(50_000), number(1_000_001)], ["999", "50 000", "1 000 001"]);
        assert_eq!(
            [count(1, "entry"), count(0, "entry"), count(2, "day")],
            ["1 entry", "0 entries", "2 days"]
        );
        assert_eq!(
            [size(0), size(1023), size(3 << 19), size(u64::MAX)],
            ["0 B", "1023 B", "1.5 MiB", "16.0 EiB"]
        );
        assert_eq!(
            [duration(1999), duration(119_000), duration(840_000)],
            ["1 second", "119 seconds", "14 minutes"]
        );
        assert_eq!([shell_word("a/b-1"), shell_word("$(x) 'y")], ["a/b-1", r"'$(x) '\''y'"]);
    }
}
