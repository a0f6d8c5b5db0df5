//! Finds the queues that a message reaches.

use super::matching::{headers_match, prefixes, topic_matches};
use super::rows::{Destination, ExchangeKind};
use super::state::{ExchangeEntry, QueueEntry, Topology};
use crate::wire::{Table, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most routing keys in each of the headers `CC` and `BCC`.
pub(crate) const EXTRA_KEYS_MAX: usize = 256;

/// Replaces the contents of `queues`. Each queue appears once, and each exchange is visited once.
pub(crate) fn route(
    topology: &Topology,
    exchange: &str,
    routing_key: &str,
    headers: Table<'_>,
    queues: &mut Vec<Arc<QueueEntry>>,
) {
    let extra = ["CC", "BCC"].into_iter().filter_map(|name| headers.get(name));
    let extra = extra.flat_map(|keys| keys.items().take(EXTRA_KEYS_MAX)).filter_map(Value::text);
    let extra: Vec<_> = extra.filter(|key| key.len() <= u8::MAX.into()).collect();
    let keys = || std::iter::once(routing_key).chain(extra.iter().copied());
    let (mut next, mut waiting, mut seen) = (Some(exchange), Vec::new(), BTreeSet::new());
    queues.clear();
    while let Some(name) = next.take().or_else(|| waiting.pop()) {
        if name.is_empty() {
            queues.extend(keys().filter_map(|key| topology.queues.get(key)).cloned());
            continue;
        }
        let Some(entry) = topology.exchanges.get(name) else { continue };
        let mut follow = |other| waiting.extend((other != exchange && seen.insert(other)).then_some(other));
        let mut alternate = entry.declared.alternate.as_deref();
        for_each_match(entry, keys(), headers, |destination| {
            alternate = None;
            match destination {
                Destination::Queue(name) => queues.extend(topology.queues.get(name).cloned()),
                Destination::Exchange(name) => follow(name.as_str()),
            }
        });
        alternate.into_iter().for_each(follow);
    }
    queues.sort_unstable_by_key(Arc::as_ptr);
    queues.dedup_by(|a, b| Arc::ptr_eq(a, b));
}

fn for_each_match<'a, 'k>(
    exchange: &'a ExchangeEntry,
    keys: impl Iterator<Item = &'k str>,
    headers: Table<'_>,
    visit: impl FnMut(&'a Destination),
) {
    let indexed = |key: &str| exchange.index.get(key).into_iter().flatten();
    match exchange.declared.kind {
        ExchangeKind::Fanout => exchange.bindings().map(|it| &it.destination).for_each(visit),
        ExchangeKind::Direct => keys.flat_map(indexed).map(|it| &it.destination).for_each(visit),
        ExchangeKind::Topic => {
            let matching =
                |key| prefixes(key).flat_map(indexed).filter(move |it| topic_matches(&it.key, key));
            keys.flat_map(matching).map(|it| &it.destination).for_each(visit);
        }
        ExchangeKind::Headers => {
            let mut sorted: Vec<_> = headers.iter().collect();
            sorted.sort_by_key(|(name, _)| *name);
            let matching = exchange.bindings().filter(|it| headers_match(it.arguments.table(), &sorted));
            matching.map(|it| &it.destination).for_each(visit);
        }
    }
}
