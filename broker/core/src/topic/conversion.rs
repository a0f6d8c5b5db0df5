//! Converts entries for readers of another protocol, away from the topic's task. Readers share the results through
//! a small cache.

use crate::topic::context::TopicContext;
use crate::topic::set_aside::Unreadable;
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError};
use geminga_common::ids::Position;
use geminga_common::low_priority::INLINE_BYTES;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// A call stops converting when it has processed this many bytes.
const STEP_BYTES: usize = 4 << 20;
/// The size of each of the cache's two generations.
const GENERATION_BYTES: usize = 4 << 20;
const CACHE_OVERHEAD: usize = 128;

#[derive(Default)]
struct Generations {
    new: HashMap<(Position, Kind), Bytes>,
    old: HashMap<(Position, Kind), Bytes>,
    new_bytes: usize,
}

/// Recently converted payloads by position and format. Ledger ids are unique, so topics can share it.
#[derive(Default)]
pub(crate) struct ConversionCache(Mutex<Generations>);

impl ConversionCache {
    fn get(&self, key: (Position, Kind)) -> Option<Bytes> {
        let cache = self.0.lock();
        cache.new.get(&key).or_else(|| cache.old.get(&key)).cloned()
    }

    fn insert(&self, key: (Position, Kind), payload: Bytes) {
        let mut cache = self.0.lock();
        cache.new_bytes += payload.len() + CACHE_OVERHEAD;
        cache.new.insert(key, payload);
        if cache.new_bytes >= GENERATION_BYTES {
            let old = std::mem::take(&mut cache.new);
            let expired = std::mem::replace(&mut *cache, Generations { old, ..Generations::default() });
            drop(cache);
            drop(expired);
        }
    }
}

/// Where entries were read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Log,
    /// These entries lack messages that the log has at the same positions, so they bypass the cache.
    CompactedView,
    /// Some of these were joined from chunks, and are too large for the cache.
    Joined,
}

pub(crate) fn is_needed(entries: &[ReadEntry], to: Kind) -> bool {
    entries.iter().any(|read| read.entry.header.kind != to)
}

/// Converts at least the first of `entries`. It stops before an entry that cannot be converted, and fails if that is
/// the first.
pub(crate) async fn convert(
    context: &Arc<TopicContext>,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
) -> Result<Vec<ReadEntry>, ReadError> {
    let Converted { mut entries, unreadable, .. } = convert_readable(context, entries, origin, to).await?;
    if let Some((at, reason)) = unreadable.into_iter().next() {
        entries.retain(|read| read.position < at);
        if entries.is_empty() {
            return Err(ReadError::Unconvertible(at, reason));
        }
    }
    Ok(entries)
}

#[derive(Default)]
pub(super) struct Converted {
    pub(super) entries: Vec<ReadEntry>,
    pub(super) unreadable: Unreadable,
    /// The index and position of the first entry that was left for another call.
    pub(super) rest: Option<(u64, Position)>,
}

/// Like [`convert`], but it continues after an entry that cannot be converted.
pub(super) async fn convert_readable(
    context: &Arc<TopicContext>,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
) -> Result<Converted, ReadError> {
    let foreign = entries.iter().filter(|read| read.entry.header.kind != to);
    let sizes =
        foreign.filter_map(|read| context.formats.inspect(read, false)).map(|it| it.unpacked_bytes as usize);
    if sizes.sum::<usize>() < INLINE_BYTES {
        return Ok(convert_now(context, entries, origin, to));
    }
    let (first, shared) = (entries[0].position, context.clone());
    let converted = context.background.run(async move { convert_now(&shared, entries, origin, to) });
    Box::pin(converted).await.map_err(|_| ReadError::Unavailable(first))
}

fn convert_now(context: &TopicContext, entries: Vec<ReadEntry>, origin: Origin, to: Kind) -> Converted {
    let (cache, mut bytes) = ((origin == Origin::Log).then_some(&context.conversions), 0);
    let mut out = Converted { entries: Vec::with_capacity(entries.len()), ..Converted::default() };
    for mut read in entries {
        if bytes >= STEP_BYTES {
            out.rest = Some((read.indexes().start, read.position));
            break;
        }
        if read.entry.header.kind != to {
            let key = (read.position, to);
            let convert = || {
                let (payload, processed) = context.formats.convert(&read, to)?;
                cache.inspect(|cache| cache.insert(key, payload.clone()));
                bytes += processed.saturating_sub(payload.len());
                Ok::<_, crate::format::Opaque>(payload)
            };
            match cache.and_then(|cache| cache.get(key)).map_or_else(convert, Ok) {
                Ok(payload) => (read.entry.header.kind, read.entry.payload) = (to, payload),
                Err(reason) => {
                    bytes +=
                        context.formats.inspect(&read, false).map_or(0, |info| info.unpacked_bytes as usize);
                    out.unreadable.push((read.position, reason.to_string()));
                    continue;
                }
            }
            bytes += read.entry.payload.len();
        }
        out.entries.push(read);
    }
    out
}
