//! Reads the payloads of classic members whose protocol type is `consumer`. All versions start alike: a version
//! (2 bytes) and an array of topics. Nothing is allocated from a declared length.

use bytes::Buf as _;
use std::collections::HashSet;

/// The protocol type of consumers, as opposed to that of Connect workers, for example.
pub(crate) const CONSUMER: &str = "consumer";

fn string<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = bytes.try_get_u16().ok()?;
    let (text, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}

/// The topics in a member's metadata. `None` if it is malformed.
pub(crate) fn subscribed_topics(metadata: &[u8]) -> Option<HashSet<&str>> {
    let (mut bytes, mut topics) = (metadata.get(2..)?, HashSet::new());
    for _ in 0..bytes.try_get_u32().ok()? {
        topics.insert(string(&mut bytes)?);
    }
    Some(topics)
}

/// The partitions in a member's assignment. `None` if it is malformed.
pub(crate) fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(&str, Vec<i32>)>> {
    let (mut bytes, mut topics) = (assignment.get(2..)?, Vec::new());
    for _ in 0..bytes.try_get_u32().ok()? {
        let (topic, mut partitions) = (string(&mut bytes)?, Vec::new());
        for _ in 0..bytes.try_get_u32().ok()? {
            partitions.push(bytes.try_get_i32().ok()?);
        }
        topics.push((topic, partitions));
    }
    Some(topics)
}
