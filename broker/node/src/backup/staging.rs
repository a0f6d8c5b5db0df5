//! Continues a staged restore with a later backup from the same place.
//!
//! A staged topic has a property that names its source and the end of its chunks. Backups share chunks only within one
//! history. So if the later backup has a chunk from before that end, the staged ledgers are a part of its log.

use super::errors::{of_import, of_metadata};
use geminga_broker_backup::calls::STAGED;
use geminga_broker_backup::image::{NamespaceImage, TopicImage};
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::import::Import;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::ids::{LedgerId, MessageIndex, Position};
use geminga_common::metadata::list_all_keys;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::HashSet;

/// Its value is the source topic's id, its time of creation, and the number after that of its last chunk.
const PROPERTY: &str = "geminga.staged";

/// Copies what an image says about a topic, apart from its ledgers.
pub(super) fn describe(state: &mut State, origin: &str, image: &TopicImage) {
    state.properties.clone_from(&image.properties);
    if origin.starts_with(STAGED) {
        state.properties.insert(
            PROPERTY.to_owned(),
            format!("{} {} {}", image.id, image.created_ms, image.log.end_chunk),
        );
    }
    state.next_index = MessageIndex(image.next_index);
    state.last_stamp_ms = image.last_timestamp_ms;
    state.topic_epoch = image.epoch;
    state.terminated = image.is_terminated;
    state.last = image.last.map(|last| last.get());
    state.batch = state.last.zip(image.last_batch);
    state.restored_through = state.restored_through.max(Some(LedgerId(image.highest_ledger)));
}

/// Removes from a staged topic what `image` does not have. Returns whether the topic was staged.
pub(super) async fn advance(
    import: &Import,
    state: &State,
    origin: &str,
    image: &TopicImage,
) -> Result<bool, TopicError> {
    let Some(staged) = state.properties.get(PROPERTY) else { return Ok(false) };
    let start = image.log.start.get().ledger;
    let end_chunk =
        staged.strip_prefix(&format!("{} {} ", image.id, image.created_ms)).and_then(|it| it.parse().ok());
    let is_continued = end_chunk
        .is_some_and(|end: u64| image.log.first_chunk < end && end <= image.log.end_chunk)
        && state.segments().first().is_none_or(|first| first.id() <= start)
        && state
            .segments()
            .last()
            .is_none_or(|last| Position::new(last.id(), last.last()) < image.log.end.get());
    let is_empty = image.log.start == image.log.end;
    import
        .trim_before(if is_continued && !is_empty { start } else { LedgerId(u64::MAX) })
        .await
        .map_err(of_import)?;
    let view = image.view.as_ref().filter(|_| is_continued || is_empty);
    let update = |state: &mut State| {
        let is_same_topic = end_chunk.is_some();
        state.side.retain(|side| is_same_topic && view.is_some_and(|view| view.summary == side.summary));
        describe(state, origin, image);
    };
    import.update(update).await.map(|()| true).map_err(of_import)
}

/// The staged topics that `image` no longer has.
pub(super) async fn deleted_topics(
    storage: &Storage,
    name: &NamespaceName,
    image: &NamespaceImage,
) -> Result<Vec<TopicName>, TopicError> {
    let wanted: HashSet<_> = image.topics.iter().map(|topic| topic.name.as_str()).collect();
    let stored =
        list_all_keys(&*storage.metadata, &storage.keys.topics_prefix(name)).await.map_err(of_metadata)?;
    let topics = stored.iter().filter_map(|it| storage.keys.topic_of_key(&it.key));
    Ok(topics.filter(|topic| !wanted.contains(topic.local())).collect())
}
