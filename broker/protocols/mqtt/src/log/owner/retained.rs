//! The retained messages of a partition, by topic name. No I/O.

use crate::format::decode;
use crate::log::types::{LogError, Outcome};
use crate::log::wire::{IndexedEntry, RESPONSE_BYTES, Response};
use crate::names::{has_wildcard, literal_prefix};
use bytes::{Buf as _, Bytes};
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_gateway::table::RowChange;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

pub(super) const KEY: u8 = b'r';
/// For each partition of the topic.
const TABLE_BYTES_MAX: usize = 32 << 20;
/// About the memory that a message takes beyond its entry.
const OVERHEAD: usize = 128;
/// The most names that one page examines. A page delays the confirmations of appends.
const PAGE_NAMES_MAX: usize = 1024;

struct Item {
    stored: IndexedEntry,
    expires_ms: u64,
    /// The bytes that count for the table's limit.
    size: usize,
}

#[derive(Default)]
pub(super) struct Retained {
    by_name: BTreeMap<Arc<str>, Item>,
    changed: BTreeSet<Arc<str>>,
    bytes: usize,
}

impl Retained {
    pub(super) fn restore(&mut self, mut row: Bytes) -> Option<()> {
        self.replace(row.try_get_u64().ok()?, row).map(drop)
    }

    /// Fails if there is no room for an entry. A full table still accepts deletions, and replacements up to an eighth
    /// beyond its limit.
    pub(super) fn check(&self, entry: &Bytes, shares: usize) -> Outcome {
        let limit = TABLE_BYTES_MAX * shares;
        let may_replace =
            |old: &Item| entry.len() <= old.stored.entry.len() || self.bytes < limit + limit / 8;
        if self.bytes < limit
            || decode(entry).is_some_and(|it| {
                it.payload.is_empty() || self.by_name.get(&*it.topic).is_some_and(may_replace)
            })
        {
            return Ok(());
        }
        Err(LogError::QuotaExceeded(format!("the partition's retained messages exceed {limit} bytes")))
    }

    /// Applies a durable entry with the retain flag. It is copied, because it may be part of a larger buffer.
    pub(super) fn apply(&mut self, index: u64, entry: &[u8]) {
        let name = self.replace(index, Bytes::copy_from_slice(entry));
        self.changed.extend(name);
    }

    fn replace(&mut self, index: u64, entry: Bytes) -> Option<Arc<str>> {
        let message = decode(&entry)?;
        let name = Arc::<str>::from(&*message.topic);
        self.bytes -= self.by_name.remove(&name).map_or(0, |old| old.size);
        if !message.payload.is_empty() {
            let size = entry.len() + name.len() + OVERHEAD;
            let expires_ms = message.expires_ms().unwrap_or(u64::MAX);
            self.by_name
                .insert(name.clone(), Item { stored: IndexedEntry { index, entry }, expires_ms, size });
            self.bytes += size;
        }
        Some(name)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.delete_where(|_, item| item.expires_ms <= now_ms);
    }

    pub(super) fn keep_only(&mut self, is_own: impl Fn(&str) -> bool) {
        self.delete_where(|name, _| !is_own(name));
    }

    fn delete_where(&mut self, is_deleted: impl Fn(&str, &Item) -> bool) {
        for (name, item) in self.by_name.extract_if(.., |name, item| is_deleted(name, item)) {
            self.bytes -= item.size;
            self.changed.insert(name);
        }
    }

    /// Without a filter, it has all names, also those that start with `$`.
    pub(super) fn page(&self, filter: Option<&str>, after: Option<&str>, now_ms: u64) -> Response {
        let prefix = filter.map_or("", literal_prefix);
        let exact = filter.filter(|filter| !has_wildcard(filter));
        let candidates = self.by_name.range::<str, _>((after.map_or(Included(prefix), Excluded), Unbounded));
        let in_range = |name: &str| exact.map_or_else(|| name.starts_with(prefix), |exact| name == exact);
        let mut page = Response::default();
        let mut bytes = 0;
        for (count, (name, item)) in (1..).zip(candidates.take_while(|(name, _)| in_range(name))) {
            if item.expires_ms > now_ms && filter.is_none_or(|filter| matches(filter, name)) {
                page.entries.push(item.stored.clone());
                bytes += item.size;
            }
            if count >= PAGE_NAMES_MAX || bytes >= RESPONSE_BYTES {
                page.resume = Some(name.to_string());
                break;
            }
        }
        page
    }

    pub(super) fn take_changes(&mut self) -> impl Iterator<Item = RowChange> {
        let row = |item: &Item| [&item.stored.index.to_be_bytes()[..], &item.stored.entry].concat().into();
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(move |name| ([&[KEY], name.as_bytes()].concat().into(), self.by_name.get(&name).map(row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::encode;
    use crate::message::Message;

    fn entry(name: &str, size: usize) -> Bytes {
        encode(&Message {
            topic: name.into(),
            payload: vec![0; size].into(),
            expiry_secs: Some(1),
            ..Message::default()
        })
    }

    #[test]
    fn pages_return_each_unexpired_match_once() {
        let mut table = Retained::default();
        (0..3000).for_each(|n| table.apply(n, &entry(&format!("a/{n:04}/{}", n % 2), 1)));
        let mut pages = vec![table.page(Some("a/+/1"), None, 0)];
        while let Some(after) = pages.last().unwrap().resume.clone() {
            pages.push(table.page(Some("a/+/1"), Some(&after), 0));
        }
        assert_eq!(pages.len(), 3);
        assert!(pages.iter().flat_map(|page| &page.entries).map(|it| it.index).eq((1..3000).step_by(2)));
        assert_eq!(
            [999, 1000].map(|now_ms| table.page(Some("a/0001/1"), None, now_ms).entries.len()),
            [1, 0]
        );
        table.expire(1000);
        assert!(table.bytes == 0 && table.take_changes().all(|(_, row)| row.is_none()));
    }

    #[test]
    fn a_full_table_refuses_only_new_names() {
        let mut table = Retained::default();
        (0..64).for_each(|n| table.apply(n, &entry(&n.to_string(), TABLE_BYTES_MAX / 64)));
        assert!(matches!(table.check(&entry("new", 1), 1), Err(LogError::QuotaExceeded(_))));
        assert_eq!((table.check(&entry("1", 1), 1), table.check(&entry("new", 0), 1)), (Ok(()), Ok(())));
        assert_eq!(table.check(&entry("new", 1), 2), Ok(()));
        table.apply(64, &entry("1", 0));
        assert_eq!(table.check(&entry("new", 1), 1), Ok(()));
    }
}
