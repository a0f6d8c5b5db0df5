//! A position in a topic, as the flags `--from` and `--to` take it.

use crate::units::{now_ms, parse_duration};
use std::fmt;
use std::time::UNIX_EPOCH;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Position {
    Earliest,
    Latest,
    /// A publish time in milliseconds since 1970.
    Time(u64),
    Id(MessageId),
}

/// `ledger:entry`, optionally followed by `:partition` (-1 for none) and `:index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageId {
    pub(crate) ledger: u64,
    pub(crate) entry: u64,
    pub(crate) partition: Option<u32>,
    /// The index in a batch.
    pub(crate) index: Option<u32>,
}

impl Position {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_at(text, now_ms()).ok_or_else(|| {
            "expected earliest, latest, a message id like 12:7:-1, a time like 2026-05-01T12:00:00Z, or an age \
             like 2h"
                .to_owned()
        })
    }

    fn parse_at(text: &str, now_ms: u64) -> Option<Self> {
        let age = parse_duration(text.strip_suffix(" ago").unwrap_or(text)).ok().filter(|_| text != "0");
        // A shorter number is more likely a count or a time in seconds, which would select the year 1970.
        let millis = text.parse().ok().filter(|ms| (1_000_000_000_000..1 << 48).contains(ms));
        match (text, age) {
            ("earliest", _) => Some(Self::Earliest),
            ("latest", _) => Some(Self::Latest),
            (_, Some(age)) => Some(Self::Time(now_ms.saturating_sub(age.as_millis().try_into().ok()?))),
            _ => millis.or_else(|| parse_time(text)).map(Self::Time).or(MessageId::parse(text).map(Self::Id)),
        }
    }
}

/// Parses a date, or a date and time. Without an offset, the time is in UTC.
fn parse_time(text: &str) -> Option<u64> {
    let (local, zone) = text.split_at(text.get(10..)?.find(['Z', '+', '-']).map_or(text.len(), |at| at + 10));
    let omitted = " 00:00:00".get(local.len() - 10..).filter(|_| matches!(local.len(), 10 | 16));
    let time = humantime::parse_rfc3339_weak(&format!("{local}{}", omitted.unwrap_or_default())).ok()?;
    let ms = u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    if matches!(zone, "" | "Z") {
        return Some(ms);
    }
    let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_once(':')?;
    let part =
        |text: &str, limit| text.parse::<u64>().ok().filter(|number| text.len() == 2 && *number < limit);
    let offset = (part(hours, 24)? * 60 + part(minutes, 60)?) * 60_000;
    if zone.starts_with('+') { ms.checked_sub(offset) } else { Some(ms + offset) }
}

impl MessageId {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':');
        // The API's ids are signed, and it reads the largest ledger id as "latest".
        let mut id = || parts.next()?.parse::<u64>().ok().filter(|id| *id < i64::MAX as u64);
        let ledger = id()?;
        let entry = id()?;
        let mut optional = || match parts.next() {
            None | Some("-1") => Some(None),
            Some(part) => u32::try_from(part.parse::<i32>().ok()?).ok().map(Some),
        };
        let id = Self { ledger, entry, partition: optional()?, index: optional()? };
        parts.next().is_none().then_some(id)
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.ledger, self.entry, self.partition.map_or(-1, i64::from))?;
        self.index.map_or(Ok(()), |index| write!(f, ":{index}"))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Time(ms) => f.write_str(&crate::units::time((*ms).max(1))),
            Self::Id(id) => id.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::tests::seeded;
    use proptest::option;
    use proptest::prelude::*;

    #[test]
    fn times_are_absolute_or_relative() {
        let noon = 1_777_636_800_000;
        for text in [
            "2026-05-01T12:00:00Z",
            "2026-05-01 12:00",
            "2026-05-01T14:30+02:30",
            "1777636800000",
            "1h",
            "60m ago",
        ] {
            assert_eq!(Position::parse_at(text, noon + 3_600_000), Some(Position::Time(noon)), "{text}");
        }
        assert_eq!(Position::parse_at("2026-05-01", 0), Some(Position::Time(noon - 43_200_000)));
        for text in
            ["", "0", "100", "1777636800", "2026-13-01", "2026-05-01T12:00+2", "1:2:3:4:5", "-1:0", "1:2:-2"]
        {
            assert_eq!(Position::parse_at(text, noon), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn positions_round_trip(
            (ledger, entry, seconds) in (0..1_u64 << 62, 0..1_u64 << 62, 1..200_000_000_000_u64),
            (partition, index) in (option::of(0..1_u32 << 31), option::of(0..1_u32 << 31)),
            (at, noise) in (0..20_usize, "\\PC{0,3}"),
        ) {
            let time = Position::Time(seconds * 1000);
            for position in [Position::Id(MessageId { ledger, entry, partition, index }), time] {
                prop_assert_eq!(Position::parse_at(&position.to_string(), 0), Some(position));
            }
            let mut text = time.to_string();
            text.insert_str(at, &format!("{noise}?"));
            prop_assert_eq!(Position::parse_at(&text, 0), None);
        }
    }
}
