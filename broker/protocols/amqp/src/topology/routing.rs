//! Finds the queues that a message reaches.

use super::hashing;
use super::matching::{for_each_topic_match, headers_match};
use super::rows::{Destination, ExchangeKind};
use super::state::{ExchangeEntry, QueueEntry, Topology};
use crate::wire::{Properties, Table, Value};
use geminga_common::rng::Rng;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most routing keys in each of the headers `CC` and `BCC`.
pub(crate) const EXTRA_KEYS_MAX: usize = 256;

/// The header with which a message asks a delayed exchange to keep it, in milliseconds.
pub(crate) const DELAY: &str = "x-delay";

/// The exchange at which AMQP can meet MQTT.
pub(crate) const BRIDGE: &str = "amq.topic";

/// The parts of a message by which it is routed.
#[derive(Clone, Copy)]
pub(crate) struct Routed<'a> {
    pub(crate) routing_key: &'a str,
    pub(crate) properties: &'a Properties<'a>,
    /// If not, delayed exchanges route it at once.
    pub(crate) may_wait: bool,
    /// Whether [`BRIDGE`] passes messages to MQTT. It is called only if they reach it.
    pub(crate) is_bridged: &'a (dyn Fn() -> bool + Sync),
}

#[derive(Default)]
pub(crate) struct Targets {
    pub(crate) queues: Vec<Arc<QueueEntry>>,
    /// The delayed exchanges that keep the message, and [`BRIDGE`] if it passes it on.
    pub(crate) exchanges: Vec<String>,
    reused: Reused,
}

/// What matching keeps from one message to the next.
#[derive(Default)]
struct Reused {
    /// A buffer for the search among topic patterns.
    prefix: String,
    rng: Option<Rng>,
}

impl Targets {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.exchanges.is_empty()
    }
}

pub(crate) fn delay_ms(headers: Table<'_>) -> Option<u64> {
    let delay = headers.get(DELAY)?;
    u32::try_from(delay.integer().or_else(|| delay.text()?.parse().ok())?)
        .ok()
        .filter(|ms| *ms > 0)
        .map(u64::from)
}

/// Replaces the contents of `targets`. Each queue appears once, and each exchange is visited once.
pub(crate) fn route(topology: &Topology, exchange: &str, message: Routed<'_>, targets: &mut Targets) {
    let routing_key = message.routing_key;
    let headers = message.properties.headers();
    let Targets { queues, exchanges, reused } = targets;
    exchanges.clear();
    let extra = ["CC", "BCC"].into_iter().filter_map(|name| headers.get(name));
    let extra = extra.flat_map(|keys| keys.items().take(EXTRA_KEYS_MAX)).filter_map(Value::text);
    let extra: Vec<_> = extra.filter(|key| key.len() <= u8::MAX.into()).collect();
    let keys = || std::iter::once(routing_key).chain(extra.iter().copied());
    let mut next = Some(exchange);
    let mut waiting = Vec::new();
    let mut seen = BTreeSet::new();
    queues.clear();
    while let Some(name) = next.take().or_else(|| waiting.pop()) {
        if name.is_empty() {
            queues.extend(keys().filter_map(|key| topology.queues.get(key)).cloned());
            continue;
        }
        let Some(entry) = topology.exchanges.get(name) else { continue };
        if entry.declared.kind == ExchangeKind::Delayed && message.may_wait && delay_ms(headers).is_some() {
            exchanges.push(name.to_owned());
            continue;
        }
        exchanges.extend((name == BRIDGE && (message.is_bridged)()).then(|| name.to_owned()));
        let mut follow = |other| waiting.extend((other != exchange && seen.insert(other)).then_some(other));
        let mut alternate = entry.alternate.as_deref();
        for_each_match(entry, keys(), message, reused, |destination| {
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
    message: Routed<'_>,
    Reused { prefix, rng }: &mut Reused,
    mut visit: impl FnMut(&'a Destination),
) {
    let indexed = |key: &str| exchange.index.get(key).into_iter().flatten();
    match exchange.routing {
        ExchangeKind::ConsistentHash => {
            let hashed =
                hashing::hashed(exchange.declared.arguments.table(), message.routing_key, message.properties);
            hashing::choose(exchange.bindings().map(Arc::as_ref), &hashed).into_iter().for_each(visit);
        }
        ExchangeKind::LocalRandom => {
            let rng = rng.get_or_insert_with(Rng::from_system);
            let chosen = exchange.bindings().max_by_key(|_| rng.next_u64());
            chosen.map(|it| &it.destination).into_iter().for_each(visit);
        }
        ExchangeKind::Fanout | ExchangeKind::Delayed => {
            exchange.bindings().map(|it| &it.destination).for_each(visit)
        }
        ExchangeKind::Direct => keys.flat_map(indexed).map(|it| &it.destination).for_each(visit),
        ExchangeKind::Topic => {
            for key in keys {
                for_each_topic_match(&exchange.index, key, prefix, |bindings| {
                    bindings.iter().for_each(|it| visit(&it.destination));
                });
            }
        }
        ExchangeKind::Headers => {
            let mut sorted: Vec<_> = message.properties.headers().iter().collect();
            sorted.sort_by_key(|(name, _)| *name);
            let matching = exchange.bindings().filter(|it| headers_match(it.arguments.table(), &sorted));
            matching.map(|it| &it.destination).for_each(visit);
        }
    }
}
