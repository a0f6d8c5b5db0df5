//! Deduplication of the copies that another cluster's replicator sends.
//!
//! A replicator mixes the sequence ids of many producers, so its own name cannot be the key. A copy that carries
//! its position in the source cluster is recognised by that. Older releases of Pulsar send none; their copies are
//! recognised by the original producer's name and sequence id.

use super::Publisher;
use super::pending_sends::Run;
use crate::request::NewEntry;
use crate::state::TopicState;
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::clusters::is_replicator;
use std::sync::Arc;

/// Like [`Publisher::queue`], with one run for consecutive entries of the same key.
pub(super) fn queue(
    publisher: &mut Publisher,
    topic: &mut TopicState,
    mut run: Run,
    entries: Vec<NewEntry>,
) -> Run {
    let mut group = Vec::new();
    let mut key = None;
    for entry in entries {
        let own = key_of(topic, &entry);
        if own != key && !group.is_empty() {
            let mut next = Run::new(run.producer, run.sink.clone(), 1, topic.mono());
            next.transaction = run.transaction;
            let full = publisher.queue(topic, run, key.map(Arc::from), std::mem::take(&mut group));
            publisher.pending.push(full, topic);
            run = next;
        }
        key = own;
        group.push(entry);
    }
    publisher.queue(topic, run, key.map(Arc::from), group)
}

fn key_of(topic: &TopicState, entry: &NewEntry) -> Option<String> {
    let formats = &topic.context.formats;
    let payload = entry.payload.clone().into_bytes();
    let producer = || formats.producer_of_new(&payload).filter(|name| !is_replicator(name));
    formats.source(Kind::Messages, &payload).map(|(key, _)| key).or_else(producer)
}
