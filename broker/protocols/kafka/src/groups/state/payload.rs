//! Reads and writes the payloads of classic members whose protocol type is `consumer`. All versions start alike: a version
//! (2 bytes) and an array of topics. Nothing is allocated from a declared length.

use bytes::{Buf as _, BufMut as _, Bytes};
use std::collections::HashSet;

/// The protocol type of consumers, as opposed to that of Connect workers, for example.
pub(crate) const CONSUMER: &str = "consumer";

/// Topic names with partition indexes.
pub(crate) type NamedPartitions<'a> = Vec<(&'a str, Vec<i32>)>;

fn string<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = bytes.try_get_u16().ok()?;
    let (text, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}

fn names<'a>(bytes: &mut &'a [u8]) -> Option<HashSet<&'a str>> {
    let mut topics = HashSet::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        topics.insert(string(bytes)?);
    }
    Some(topics)
}

fn partitions<'a>(bytes: &mut &'a [u8]) -> Option<NamedPartitions<'a>> {
    let mut topics = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        let topic = string(bytes)?;
        let mut partitions = Vec::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            partitions.push(bytes.try_get_i32().ok()?);
        }
        topics.push((topic, partitions));
    }
    Some(topics)
}

fn user_data<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_i32().ok()?.max(0);
    bytes.split_off(..length as usize)
}

/// The topics in a member's metadata. `None` if it is malformed.
pub(crate) fn subscribed_topics(metadata: &[u8]) -> Option<HashSet<&str>> {
    names(&mut metadata.get(2..)?)
}

/// The partitions that a member keeps during a rebalance, which its metadata has from version 1 on.
pub(crate) fn owned_partitions(mut metadata: &[u8]) -> Option<NamedPartitions<'_>> {
    if metadata.try_get_i16().ok()? < 1 {
        return Some(Vec::new());
    }
    names(&mut metadata)?;
    user_data(&mut metadata)?;
    partitions(&mut metadata)
}

/// The partitions in a member's assignment. `None` if it is malformed.
pub(crate) fn assigned_partitions(assignment: &[u8]) -> Option<NamedPartitions<'_>> {
    partitions(&mut assignment.get(2..)?)
}

/// Whether an assignment has data of its assignor after the partitions.
pub(crate) fn has_user_data(assignment: &[u8]) -> bool {
    let mut rest = assignment.get(2..).unwrap_or_default();
    partitions(&mut rest).and_then(|_| user_data(&mut rest)).is_some_and(|it| !it.is_empty())
}

/// An assignment in version 0, which every client reads.
pub(crate) fn assignment(topics: &NamedPartitions<'_>) -> Bytes {
    let mut out = vec![0, 0];
    out.put_u32(topics.len() as u32);
    for (name, indexes) in topics {
        out.put_u16(name.len() as u16);
        out.put_slice(name.as_bytes());
        out.put_u32(indexes.len() as u32);
        indexes.iter().for_each(|index| out.put_i32(*index));
    }
    out.put_u32(0);
    out.into()
}
