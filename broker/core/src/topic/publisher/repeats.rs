//! Finds the sends that repeat stored messages, and removes such messages from a batch that also has new ones.

use super::Publisher;
use super::sequences::{Progress, Sent};
use crate::format::{EntryFormats, NATIVE, UndeclaredIds};
use crate::topic::message::Message;
use crate::topic::request::NewEntry;
use crate::topic::state::TopicState;
use geminga_broker_dispatch::ChunkRef;
use std::collections::HashMap;

fn is_undeclared(entry: &NewEntry) -> bool {
    entry.messages > 1 && entry.ids.highest.is_none()
}

/// Records a send. Returns `false` if all its messages are stored already, and otherwise leaves only the new ones in it.
pub(super) fn accept(
    progress: &mut Progress,
    formats: &EntryFormats,
    entry: &mut NewEntry,
    chunk: Option<ChunkRef>,
) -> bool {
    let look_up =
        |it: &NewEntry| formats.undeclared_ids(NATIVE, &it.payload.clone().into_bytes(), it.messages);
    let sequence = entry.ids.last();
    let ids = (is_undeclared(entry) || progress.is_undecided(sequence)).then(|| look_up(entry)).flatten();
    let mut sent = Sent { sequence, messages: entry.messages, ids, publish_ms: entry.publish_ms, chunk };
    let (first, last) = match ids {
        Some(UndeclaredIds::Plain { first, last, .. }) => (first, last),
        _ => (entry.ids.first as i64, sequence),
    };
    if progress.last().is_some_and(|stored| (first..last).contains(&stored))
        && let Ok(format) = formats.of(NATIVE)
        && let Some(rest) =
            format.without_stored(&entry.payload.clone().into_bytes(), entry.messages, &|id| {
                progress.has_stored(id)
            })
    {
        entry.payload = rest.payload.into();
        entry.messages = rest.messages;
        sent = Sent { messages: rest.messages, ids: look_up(entry), ..sent };
    }
    progress.accept(sent)
}

impl Publisher {
    /// The bytes that deduplication may have to decompress for the sends among `messages`.
    pub(in crate::topic) fn bytes_to_unpack(&self, topic: &TopicState, messages: &[Message]) -> usize {
        let Some(deduplication) = &self.deduplication else { return 0 };
        let mut last_ids = HashMap::new();
        let mut total = 0;
        for message in messages {
            let Message::Publish(publish) = message else { continue };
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
