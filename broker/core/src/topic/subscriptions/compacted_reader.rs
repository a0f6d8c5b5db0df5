//! Reads a topic's compacted view for one subscription, a block at a time.
//!
//! Entries and messages that compaction has removed are acknowledged as the read passes them, because no
//! consumer will.

use super::subscription::Subscription;
use super::table::Subscriptions;
use crate::format::NATIVE;
use crate::topic::compaction::ViewReader;
use crate::topic::context::TopicContext;
use crate::topic::continuation::Resume;
use crate::topic::conversion::{self, Origin};
use crate::topic::state::TopicState;
use geminga_broker_storage::compacted::CompactedEntry;
use geminga_broker_storage::cursor::Log as _;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{LedgerId, Position};
use std::sync::Arc;

/// The part of a compacted view that a subscription has in memory.
pub(super) struct Block {
    /// The view's ledger.
    view: LedgerId,
    from: Position,
    /// The view's next entries from `from` on, which are none at its end. `None` while they are being read.
    entries: Option<Vec<CompactedEntry>>,
}

impl Block {
    pub(super) fn is_loading(&self) -> bool {
        self.entries.is_none()
    }
}

/// Returns the next entries from `from`, which lies below the view's horizon, and the position after them.
/// Returns `None` if a block must be read first; the topic's task wakes when it is there.
///
/// The caller must follow up on the acknowledgements that this makes.
pub(super) fn read(
    sub: &mut Subscription,
    topic: &mut TopicState,
    resume: &Resume<Subscriptions>,
    from: Position,
    limit: ReadLimit,
) -> Option<(Vec<ReadEntry>, Position)> {
    let view = topic.compacted.as_ref()?;
    let block = sub.compacted.as_ref().filter(|block| block.view == view.ledger && block.from <= from);
    let entries = block.and_then(|block| block.entries.as_ref());
    let Some(entries) =
        entries.filter(|entries| entries.last().is_none_or(|last| last.read.position >= from))
    else {
        load(sub, topic, resume, from);
        return None;
    };
    let (log, mut next, mut bytes, mut result) = (topic.positions(true), from, 0, Vec::new());
    let entries = &entries[entries.partition_point(|entry| entry.read.position < from)..];
    for CompactedEntry { read, kept } in entries.iter().take(limit.entries) {
        if bytes >= limit.bytes {
            break;
        }
        if next < read.position {
            sub.acks.ack_range(next, read.position, &log);
        }
        if !kept.is_empty() {
            sub.acks.ack_batch(read.position, kept, read.entry.header.messages, &log);
        }
        (next, bytes) = (log.next(read.position), bytes + read.entry.size());
        result.push(read.clone());
    }
    if Some(next) > view.summary.last() {
        sub.acks.ack_range(next, view.summary.horizon, &log);
        (next, sub.compacted) = (log.settle(view.summary.horizon), None);
    }
    Some((result, next))
}

fn load(sub: &mut Subscription, topic: &mut TopicState, resume: &Resume<Subscriptions>, from: Position) {
    let Some(reader) = topic.view_reader() else { return };
    let view = reader.view.ledger;
    sub.compacted = Some(Block { view, from, entries: None });
    let (name, incarnation, resume) = (sub.name.clone(), sub.incarnation, resume.clone());
    let context = topic.context.clone();
    topic.spawn(format!("compacted view of {}", topic.name), async move {
        let read = read_native(&context, &reader, from).await;
        resume.run(move |subs, topic| {
            let Some(sub) = subs.get_same(&name, incarnation) else { return };
            sub.compacted = None;
            match read {
                // The view was replaced during the read, so its ledger may be gone.
                _ if topic.compacted.as_ref().is_none_or(|current| current.ledger != view) => {}
                Ok(entries) => {
                    sub.read_succeeded(topic);
                    sub.compacted = Some(Block { view, from, entries: Some(entries) });
                }
                Err((code, text)) => sub.read_failed(topic, code, &text),
            }
        });
    });
}

async fn read_native(
    context: &Arc<TopicContext>,
    reader: &ViewReader,
    from: Position,
) -> Result<Vec<CompactedEntry>, (Code, String)> {
    let block = reader.read(from).await.map_err(|error| (error.code(), error.to_string()))?;
    let (entries, kept): (_, Vec<_>) = block.into_iter().map(|entry| (entry.read, entry.kept)).unzip();
    let entries = conversion::convert(context, entries, Origin::CompactedView, NATIVE).await;
    let entries = entries.map_err(|error| (error.code(), error.to_string()))?;
    Ok(entries.into_iter().zip(kept).map(|(read, kept)| CompactedEntry { read, kept }).collect())
}
