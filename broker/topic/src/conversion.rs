//! Converts entries for readers of another protocol, away from the topic's task. Readers share the results through
//! a small cache.

use crate::context::TopicContext;
use crate::schema_conversion;
use geminga_bookie_client::entry::Kind;
use geminga_broker_schema::{Dictionary, History, Unknown, converts_schemas};
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError};
use geminga_common::ids::Position;
use geminga_common::low_priority::INLINE_BYTES;
use geminga_common::names::TopicName;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A call stops converting when it has processed this many bytes.
const STEP_BYTES: usize = 4 << 20;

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
    topic: &TopicName,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
) -> Result<Vec<ReadEntry>, ReadError> {
    let Converted { mut entries, unreadable, .. } =
        convert_readable(context, topic, entries, origin, to).await?;
    if let Some((at, reason)) = unreadable.into_iter().next() {
        entries.retain(|read| read.position < at);
        if entries.is_empty() {
            return Err(ReadError::Unconvertible(at, reason));
        }
    }
    Ok(entries)
}

#[derive(Default)]
pub(crate) struct Converted {
    pub(crate) entries: Vec<ReadEntry>,
    pub(crate) unreadable: Unreadable,
    /// The index and position of the first entry that was left for another call.
    pub(crate) rest: Option<(u64, Position)>,
    /// Schemas that must be looked up before the entries are converted again.
    unknown: BTreeSet<Unknown>,
}

/// Like [`convert`], but it continues after an entry that cannot be converted.
pub(crate) async fn convert_readable(
    context: &Arc<TopicContext>,
    topic: &TopicName,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
) -> Result<Converted, ReadError> {
    let first = entries.iter().find(|read| read.entry.header.kind != to).map(|read| read.position);
    let Some(first) = first.filter(|_| converts_schemas(&context.namespaces, topic)) else {
        return convert_step(context, entries, origin, to, None).await;
    };
    let dictionaries = &context.conversions.1;
    let mut dictionary = dictionaries.get(first.ledger, context.clock.mono());
    loop {
        let converted = convert_step(context, entries.clone(), origin, to, Some(dictionary.clone())).await?;
        if converted.unknown.is_empty() {
            return Ok(converted);
        }
        let history = History::of(&context.schemas, &context.namespaces, topic);
        dictionary.look_up(&history, converted.unknown).await.map_err(|_| ReadError::Unavailable(first))?;
        dictionaries.put(first.ledger, dictionary.clone(), context.clock.mono());
    }
}

async fn convert_step(
    context: &Arc<TopicContext>,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
    dictionary: Option<Dictionary>,
) -> Result<Converted, ReadError> {
    let foreign = entries.iter().filter(|read| read.entry.header.kind != to);
    let sizes =
        foreign.filter_map(|read| context.formats.inspect(read, false)).map(|it| it.unpacked_bytes as usize);
    if sizes.sum::<usize>() < INLINE_BYTES {
        return Ok(convert_now(context, entries, origin, to, dictionary));
    }
    let first = entries[0].position;
    let shared = context.clone();
    let converted =
        context.background.run(async move { convert_now(&shared, entries, origin, to, dictionary) });
    Box::pin(converted).await.map_err(|_| ReadError::Unavailable(first))
}

fn convert_now(
    context: &TopicContext,
    entries: Vec<ReadEntry>,
    origin: Origin,
    to: Kind,
    dictionary: Option<Dictionary>,
) -> Converted {
    let cache = (origin == Origin::Log).then_some(&context.conversions);
    let mut bytes = 0;
    let mut out = Converted { entries: Vec::with_capacity(entries.len()), ..Converted::default() };
    for mut read in entries {
        if bytes >= STEP_BYTES {
            out.rest = Some((read.indexes().start, read.position));
            break;
        }
        if read.entry.header.kind != to {
            let key = (read.position, to, dictionary.is_some());
            let convert = || {
                let (payload, processed) = match &dictionary {
                    Some(known) => {
                        schema_conversion::convert(&context.formats, &read, to, known, &mut out.unknown)?
                    }
                    None => context.formats.convert(&read, to)?,
                };
                cache.filter(|_| out.unknown.is_empty()).inspect(|cache| cache.insert(key, payload.clone()));
                bytes += processed.saturating_sub(payload.len());
                Ok::<_, geminga_broker_rules::format::Opaque>(payload)
            };
            match cache.and_then(|cache| cache.get(key)).map_or_else(convert, Ok) {
                Ok(payload) => {
                    read.converted_from = Some(std::mem::replace(&mut read.entry.header.kind, to));
                    read.entry.payload = payload;
                }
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

/// Entries with the reasons why they cannot be decoded.
pub(crate) type Unreadable = Vec<(Position, String)>;
