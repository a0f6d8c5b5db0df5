//! Finds the sends that repeat stored messages, and removes such messages from a batch that also has new ones.

use super::Publisher;
use super::sequences::{Producer, Sent};
use crate::publisher::Publish;
use crate::request::NewEntry;
use crate::state::TopicState;
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_rules::format::{EntryFormats, NATIVE, UndeclaredIds};
use std::collections::HashMap;

fn is_undeclared(entry: &NewEntry) -> bool {
    entry.messages > 1 && entry.ids.highest.is_none()
}

/// Records a send. Returns `false` if all its messages are stored already, and otherwise leaves only the new ones in it.
pub(super) fn accept(
    producer: &mut Producer,
    formats: &EntryFormats,
    entry: &mut NewEntry,
    chunk: Option<ChunkRef>,
) -> bool {
    let look_up =
        |it: &NewEntry| formats.undeclared_ids(NATIVE, &it.payload.clone().into_bytes(), it.messages);
    let sequence = entry.ids.last();
    let hides_ids = is_undeclared(entry) || producer.accepted.is_undecided(sequence);
    let mut ids = hides_ids.then(|| look_up(entry)).flatten();
    let declares_first = matches!(ids, Some(UndeclaredIds::Plain { first, .. }) if first == sequence);
    let is_stored = |id| producer.has_stored(id, declares_first);
    let is_partly_new = match &ids {
        Some(UndeclaredIds::Plain { last, sparse, .. }) if !sparse.is_empty() => {
            !is_stored(*last) && sparse.iter().copied().any(is_stored)
        }
        Some(UndeclaredIds::Plain { first, last, .. }) => {
            (is_stored(*first) && !is_stored(*last)) || producer.accepted.ends_in(*first..*last)
        }
        _ => producer.accepted.ends_in(entry.ids.first as i64..sequence),
    };
    if is_partly_new
        && let Ok(format) = formats.of(NATIVE)
        && let Some(rest) =
            format.without_stored(&entry.payload.clone().into_bytes(), entry.messages, &is_stored)
    {
        entry.payload = rest.payload.into();
        entry.messages = rest.messages;
        ids = look_up(entry);
    }
    let NewEntry { messages, publish_ms, .. } = *entry;
    producer.accept(Sent { sequence, messages, ids: ids.as_ref(), publish_ms, chunk })
}

impl Publisher {
    /// The bytes that deduplication may have to decompress for these sends.
    pub(crate) fn bytes_to_unpack<'a>(
        &self,
        topic: &TopicState,
        sends: impl Iterator<Item = &'a Publish>,
    ) -> usize {
        let Some(deduplication) = &self.deduplication else { return 0 };
        let mut last_ids = HashMap::new();
        let mut total = 0;
        for publish in sends {
            let Some(producer) = self.producers.get(publish.producer) else { continue };
            let known = || deduplication.sequences.get(&producer.name)?.accepted.last();
            let last = last_ids.entry(publish.producer).or_insert_with(known);
            for entry in &publish.entries {
                if is_undeclared(entry) || Some(entry.ids.first as i64) <= *last {
                    let info = topic.context.formats.inspect_new(&entry.payload);
                    let bytes = info.map_or(0, |it| it.unpacked_bytes as usize);
                    total += if bytes > entry.payload.len() { bytes } else { 0 };
                }
                // An undeclared batch may end at any id.
                *last = (*last).max(Some(if is_undeclared(entry) { i64::MAX } else { entry.ids.last() }));
            }
        }
        total
    }
}
