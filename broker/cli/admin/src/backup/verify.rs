//! Reads everything that a restore would read, and marks the damaged chunks for the next backup.

use super::CONCURRENCY;
use super::damage::{Damage, split_damage};
use super::entries::{Batch, Entries};
use super::repository::{Repository, chunk_name, open_store, parse_chunk_name, streams};
use super::tally::Tally;
use crate::output::note;
use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::frames::{HEADER_LEN, after};
use geminga_broker_backup::image::{Chunk, ObjectStore, Stream};
use geminga_common::ids::EntryId;
use geminga_offload::identity::{InBucket, read_identity};
use std::ops::ControlFlow;

/// The size of the entries of these namespaces of a backup.
pub(super) async fn total_bytes(entries: &Entries<'_>, backup: &str, namespaces: &[usize]) -> Result<u64> {
    let size = async |nth: &usize| {
        let image = entries.repository.namespace(backup, *nth).await?;
        anyhow::Ok(image.topics.iter().flat_map(streams).map(|it| it.1.bytes).sum::<u64>())
    };
    stream::iter(namespaces).map(size).buffered(CONCURRENCY).try_fold(0, async |sum, it| Ok(sum + it)).await
}

/// The result of a check.
#[derive(Default)]
pub(super) struct Verification {
    entries: u64,
    damaged: Vec<Damage>,
}

impl Verification {
    /// Checks these namespaces of a backup.
    pub(super) async fn of(entries: &Entries<'_>, backup: &str, namespaces: &[usize]) -> Result<Self> {
        let tally = Tally::new("Verified", total_bytes(entries, backup, namespaces).await?);
        let mut all = Self::default();
        for nth in namespaces {
            let image = entries.repository.namespace(backup, *nth).await?;
            let checks = image.topics.iter().flat_map(streams);
            let checks =
                checks.map(|(directory, stream)| Self::of_stream(entries, directory, stream, &tally));
            let mut checks = stream::iter(checks).buffer_unordered(CONCURRENCY);
            while let Some(checked) = checks.try_next().await? {
                all.entries += checked.entries;
                all.damaged.extend(checked.damaged);
            }
        }
        drop(tally);
        all.mark(entries.repository).await;
        Ok(all)
    }

    /// Checks a backup before the earlier ones are deleted: all its files, and the footers of the objects that they refer to.
    pub(super) async fn before_pruning(repository: &Repository, backup: &str) -> Result<Self> {
        let cluster = repository.manifest(backup).await?.cluster;
        let namespaces: Vec<_> = (0..cluster.namespaces.len()).collect();
        let refers_to_offloaded = repository.settings().await?.refers_to_offloaded;
        let mut store = cluster.store.filter(|_| refers_to_offloaded);
        if let Some(address) = &store
            && !can_read(address, &cluster.name).await
        {
            note(format_args!("Cannot read {} from here, so its objects are not checked", address.url));
            store = None;
        }
        let checked =
            Self::of(&Entries::new(repository, store).without_offloaded(), backup, &namespaces).await;
        checked.context("the earlier backups were kept")
    }

    async fn of_stream(
        entries: &Entries<'_>,
        directory: String,
        stream: &Stream,
        tally: &Tally,
    ) -> Result<Self> {
        let first = match split_damage(count_entries(entries, &directory, stream, tally).await)? {
            Ok(count) => return Ok(Self { entries: count, damaged: Vec::new() }),
            Err(damage) => damage,
        };
        let rest = parse_chunk_name(&first.name).map_or(stream.end_chunk, |(_, number)| number + 1);
        let mut damaged = vec![first];
        for number in rest..stream.end_chunk {
            let read = entries.repository.read::<Chunk>(&chunk_name(&directory, number)).await;
            damaged.extend(split_damage(read)?.err());
        }
        Ok(Self { entries: 0, damaged })
    }

    async fn mark(&self, repository: &Repository) {
        for damage in self.damaged.iter().filter(|damage| parse_chunk_name(&damage.name).is_some()) {
            if let Err(error) = repository.mark_damaged(&damage.name).await {
                return note(format_args!(
                    "Cannot mark the damaged files for the next backup: {error}. Delete them, so that it replaces them"
                ));
            }
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.damaged.is_empty()
    }

    /// Returns the number of entries, or reports all damage.
    pub(super) fn into_result(mut self) -> Result<u64> {
        let Some(mut last) = self.damaged.pop() else { return Ok(self.entries) };
        self.damaged.iter().for_each(note);
        last.text += ". Take a new backup, which copies the damaged parts again";
        Err(last.into())
    }
}

async fn can_read(address: &ObjectStore, cluster: &str) -> bool {
    let Ok(blobs) = open_store(address.clone()) else { return false };
    matches!(read_identity(&*blobs, cluster).await, Ok(InBucket::Is(_)))
}

async fn count_entries(
    entries: &Entries<'_>,
    directory: &str,
    stream: &Stream,
    tally: &Tally,
) -> Result<u64> {
    let share = tally.share(stream.bytes);
    let damaged = |why: String| Err(entries.repository.damaged(directory, why));
    let mut count = 0;
    let mut next = stream.start.get();
    let mut next_index = 0;
    let sink = async |Batch { entries: batch, .. }| {
        for entry in &batch {
            let position = entry.position;
            if position != next && (position < next || position.entry != EntryId(0)) {
                return damaged(format!("entry {position} is out of order"));
            }
            // An empty entry is a placeholder for a lost entry, and its index is only an estimate.
            if !entry.payload.is_empty() && !entry.indexes().is_empty() {
                if entry.indexes().start < next_index {
                    return damaged(format!("the entries before {position} were rolled back in the source"));
                }
                next_index = entry.indexes().end;
            }
            count += 1;
            next = after(position);
        }
        share.add(batch.iter().map(|entry| (HEADER_LEN + entry.payload.len()) as u64).sum());
        Ok(ControlFlow::Continue(()))
    };
    entries.read(directory, stream, None, sink).await?;
    share.finish();
    Ok(count)
}
