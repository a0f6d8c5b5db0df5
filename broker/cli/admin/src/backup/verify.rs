//! Reads everything that a restore would read.

use super::CONCURRENCY;
use super::entries::{Batch, Entries};
use super::repository::streams;
use super::tally::Tally;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::frames::{Entry, HEADER_LEN, after};
use geminga_broker_backup::image::Stream;
use geminga_common::ids::EntryId;
use std::ops::ControlFlow;

/// The size of the entries of these namespaces of a backup.
pub(super) async fn total_bytes(entries: &Entries<'_>, backup: &str, namespaces: &[usize]) -> Result<u64> {
    let size = async |nth: &usize| {
        let image = entries.repository.namespace(backup, *nth).await?;
        anyhow::Ok(image.topics.iter().flat_map(streams).map(|it| it.1.bytes).sum::<u64>())
    };
    stream::iter(namespaces).map(size).buffered(CONCURRENCY).try_fold(0, async |sum, it| Ok(sum + it)).await
}

/// Checks these namespaces of a backup, and returns their number of entries.
pub(super) async fn run(entries: &Entries<'_>, backup: &str, namespaces: &[usize]) -> Result<u64> {
    let (tally, mut count) = (Tally::new("Verified", total_bytes(entries, backup, namespaces).await?), 0);
    for nth in namespaces {
        let image = entries.repository.namespace(backup, *nth).await?;
        let checks = image
            .topics
            .iter()
            .flat_map(streams)
            .map(|(directory, it)| check(entries, directory, it, &tally));
        let checks = stream::iter(checks).buffer_unordered(CONCURRENCY);
        count += checks.try_fold(0, async |sum, it| Ok(sum + it)).await?;
    }
    Ok(count)
}

async fn check(entries: &Entries<'_>, directory: String, stream: &Stream, tally: &Tally) -> Result<u64> {
    let (share, mut count, mut next) = (tally.share(stream.bytes), 0, stream.start.get());
    let sink = async |Batch { entries: batch, .. }| {
        for Entry { position, .. } in &batch {
            if *position != next && (*position < next || position.entry != EntryId(0)) {
                return Err(entries
                    .repository
                    .damaged(&directory, format_args!("entry {position} is out of order")));
            }
            (count, next) = (count + 1, after(*position));
        }
        share.add(batch.iter().map(|it| (HEADER_LEN + it.payload.len()) as u64).sum());
        Ok(ControlFlow::Continue(()))
    };
    entries.read((&directory, stream), None, sink).await?;
    share.finish();
    Ok(count)
}
