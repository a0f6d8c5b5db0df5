//! Object keys: `{cluster}/{yyyymm}/{hash}/{topic id}/{ledger}-{attempt}`.
//!
//! These keys contain no tenant or topic name. They are derived from immutable values, so the topic record does not
//! have to store them. The files of an Iceberg table are below `{cluster}/tables/{tenant}/{table id}`.

use geminga_common::checksum::crc32c;
use geminga_common::ids::{LedgerId, TopicId};
use std::fmt;

/// The ledger id in the key of an archive node, which lists old ledgers of a topic.
pub const ARCHIVE_NODE: LedgerId = LedgerId(u64::MAX);
/// The ledger id in the key of the copy of a topic's schemas.
pub const SCHEMAS: LedgerId = LedgerId(u64::MAX - 1);
/// The ledger id in the key of the list of aborted entries, for objects whose footers do not have them.
pub const ABORTED: LedgerId = LedgerId(u64::MAX - 2);
/// The ledger id in the key of the state that a rebuild has collected for a topic's first load.
pub const RESTORED: LedgerId = LedgerId(u64::MAX - 3);
/// The ledger id in the key of the copy of the start of a topic's log.
pub const START: LedgerId = LedgerId(u64::MAX - 4);

/// Whether this id in a key is that of a ledger, and not one of the constants above.
#[must_use]
pub fn is_ledger(id: LedgerId) -> bool {
    id < START
}

/// Random id of one upload attempt. Never reused within a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId(pub u64);

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {self}")
    }
}

/// Returns the key under which an upload attempt that started at `begun_ms` stores a ledger.
#[must_use]
pub fn object(cluster: &str, begun_ms: u64, topic: TopicId, ledger: LedgerId, attempt: AttemptId) -> String {
    let (year, month) = month_of(begun_ms);
    let below = cluster_prefix(cluster);
    let hash = topic_hash(topic);
    format!("{below}/{year:04}{month:02}/{hash}/{topic}/{ledger}-{attempt}")
}

/// Returns the key of the identity object, which marks the object store as this cluster's.
#[must_use]
pub fn identity(cluster: &str) -> String {
    format!("{}/geminga.id", cluster_prefix(cluster))
}

/// Returns the prefix of all keys of a cluster, without the trailing slash.
#[must_use]
pub fn cluster_prefix(cluster: &str) -> String {
    escaped(cluster)
}

/// Escapes the characters of a name that are unsafe in a key.
fn escaped(name: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    name.chars().map(|c| if plain(c) { c.to_string() } else { format!("={:x}", c as u32) }).collect()
}

/// Returns the prefix of the files of all tables, with the trailing slash.
#[must_use]
pub fn tables_prefix(cluster: &str) -> String {
    format!("{}/tables/", cluster_prefix(cluster))
}

/// Returns the prefix of a table's files, without the trailing slash. A bucket's policy can grant a tenant its own.
#[must_use]
pub fn table(cluster: &str, tenant: &str, id: u64) -> String {
    format!("{}{}/{id:016x}", tables_prefix(cluster), escaped(tenant))
}

/// The fields of a parsed object key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParsedKey {
    /// The id of the topic that the object belongs to.
    pub topic: TopicId,
    /// The id of the object's ledger, or of its first ledger if it holds several.
    pub ledger: LedgerId,
    /// The upload attempt that wrote the object.
    pub attempt: AttemptId,
    /// Start of the month in which the attempt began, in ms since 1970. This is enough to rebuild the key.
    pub begun_ms: u64,
}

/// Parses a key that [`object`] produced. Returns `None` for any other key.
#[must_use]
pub fn parse(cluster: &str, key: &str) -> Option<ParsedKey> {
    let rest = key.strip_prefix(&cluster_prefix(cluster))?.strip_prefix('/')?;
    let [month, _hash, topic, name]: [&str; 4] = rest.split('/').collect::<Vec<_>>().try_into().ok()?;
    let (ledger, attempt) = name.split_once('-')?;
    let topic = TopicId(topic.parse().ok()?);
    let ledger = LedgerId(ledger.parse().ok()?);
    let attempt = AttemptId(u64::from_str_radix(attempt, 16).ok()?);
    let begun_ms = month_start_ms(month.get(..4)?.parse().ok()?, month.get(4..)?.parse().ok()?)?;
    (object(cluster, begun_ms, topic, ledger, attempt) == key).then_some(ParsedKey {
        topic,
        ledger,
        attempt,
        begun_ms,
    })
}

/// Extracts the topic id from a path that ends in an object key. The prefix is ignored.
#[must_use]
pub fn topic_of(name: &str) -> Option<TopicId> {
    let mut parts = name.rsplit('/');
    let object = parts.next()?;
    let topic = parts.next()?;
    let hash = parts.next()?;
    let (ledger, attempt) = object.split_once('-')?;
    let topic = TopicId(topic.parse().ok()?);
    let named = ledger.parse::<u64>().is_ok() && u64::from_str_radix(attempt, 16).is_ok();
    (named && hash == topic_hash(topic)).then_some(topic)
}

/// Returns the short hash of a topic id that is part of its object keys. Object stores partition by key
/// prefix, so the hash spreads topics over the partitions.
fn topic_hash(topic: TopicId) -> String {
    format!("{:02x}", crc32c(&topic.0.to_be_bytes()) as u8)
}

/// Returns the start of a month in UTC, in ms since 1970.
fn month_start_ms(year: u64, month: u64) -> Option<u64> {
    if !(1970..=9999).contains(&year) || !(1..=12).contains(&month) {
        return None;
    }
    let years = (1970..year).map(|year| month_lengths(year).iter().sum::<u64>()).sum::<u64>();
    let months = month_lengths(year)[..month as usize - 1].iter().sum::<u64>();
    Some((years + months) * 86_400_000)
}

/// Returns the number of days in each month of a year.
fn month_lengths(year: u64) -> [u64; 12] {
    let every = |years: u64| year.is_multiple_of(years);
    let leap = every(4) && (!every(100) || every(400));
    [31, 28 + u64::from(leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

/// Converts ms since 1970 to the year and month in UTC.
fn month_of(ms: u64) -> (u64, u64) {
    // Clamp to the year 9999. A later time can only come from corrupt data.
    let mut days = (ms / 86_400_000).min(2_932_896);
    let mut year = 1970;
    loop {
        for (month, length) in (1..).zip(month_lengths(year)) {
            if days < length {
                return (year, month);
            }
            days -= length;
        }
        year += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_malformed_keys_are_rejected() {
        let key = object("eu west/1", 1_700_000_000_000, TopicId(77), LedgerId(5), AttemptId(0xab));
        assert_eq!(key, "eu=20west=2f1/202311/e5/77/5-00000000000000ab");
        let named = parse("eu west/1", &key).unwrap();
        assert_eq!((named.topic, named.ledger, named.attempt), (TopicId(77), LedgerId(5), AttemptId(0xab)));
        assert_eq!(object("eu west/1", named.begun_ms, named.topic, named.ledger, named.attempt), key);
        for other in [
            "eu=20west=2f1/geminga.id",
            "eu=20west=2f1/202311/e5/77/5-ab",
            "eu=20west=2f1/202313/e5/77/5-00000000000000ab",
            "eu=20west=2f1/202311/e6/77/5-00000000000000ab",
            "eu=20west=2f1/202311/e5/77/05-00000000000000ab",
            "other/202311/e5/77/5-00000000000000ab",
        ] {
            assert_eq!(parse("eu west/1", other), None, "{other}");
        }
    }

    #[test]
    fn months_follow_the_calendar() {
        for (ms, month) in [
            (0, (1970, 1)),
            (951_782_400_000, (2000, 2)),
            (951_868_800_000, (2000, 3)),
            (1_709_164_800_000, (2024, 2)),
            (1_709_251_200_000, (2024, 3)),
            (1_735_689_599_999, (2024, 12)),
            (1_735_689_600_000, (2025, 1)),
            (4_107_542_400_000, (2100, 3)),
        ] {
            assert_eq!(month_of(ms), month, "{ms}");
            let begin = month_start_ms(month.0, month.1).unwrap();
            assert!(begin <= ms && ms - begin < 31 * 86_400_000, "{month:?} begins at {begin}");
            assert_eq!((month_of(begin), begin == 0 || month_of(begin - 1) != month), (month, true));
        }
    }
}
