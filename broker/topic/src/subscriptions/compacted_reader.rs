//! Reads a topic's compacted view for one subscription, a block at a time.
//!
//! Entries and messages that compaction has removed are acknowledged as the read passes them, because no
//! consumer will.
//!
//! Most clients never acknowledge a batch with messages that are marked as skipped. Their durable subscriptions get
//! the kept messages as a smaller, *renumbered* batch, and acknowledgements of its parts are translated back.

use super::subscription::Subscription;
use super::subscription::view_block::Block;
use super::table::Subscriptions;
use crate::compacted_view::{START, ViewReader};
use crate::context::TopicContext;
use crate::conversion::{self, Origin};
use crate::request::ConsumerRequest;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use geminga_broker_dispatch::{ConsumerKey, Members};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::{NATIVE, Removal};
use geminga_broker_storage::compacted::CompactedEntry;
use geminga_broker_storage::cursor::Log as _;
use geminga_broker_storage::cursor::state::bits_in_use;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::Position;
use geminga_common::names::TopicName;
use std::sync::Arc;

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
    let is_renumbered = renumbers(sub);
    let entries =
        block.filter(|block| block.is_renumbered == is_renumbered).and_then(|block| block.entries.as_ref());
    let Some(entries) =
        entries.filter(|entries| entries.last().is_none_or(|last| last.read.position >= from))
    else {
        load(sub, topic, resume, from);
        return None;
    };
    let log = topic.positions(true);
    let mut next = from;
    let mut bytes = 0;
    let mut result = Vec::new();
    let entries = &entries[entries.partition_point(|entry| entry.read.position < from)..];
    for CompactedEntry { read, kept } in entries.iter().take(limit.entries) {
        if bytes >= limit.bytes {
            break;
        }
        if next < read.position {
            next = sub.acks.ack_range(next, read.position, &log);
            // Only a durable subscription waits for the list of the ledgers in between, to keep its backlog exact.
            if next < read.position && sub.is_durable() {
                return (next > from).then_some((result, next));
            }
        }
        if is_renumbered && !kept.is_empty() {
            sub.renumbered.insert(read.position, members(read, kept));
        } else {
            sub.renumbered.remove(&read.position);
        }
        if !kept.is_empty() {
            sub.acks.ack_batch(read.position, kept, read.entry.header.messages, &log);
        }
        next = log.next(read.position);
        bytes += read.entry.size();
        result.push(read.clone());
    }
    if Some(next) > view.summary.last() {
        next = sub.acks.ack_range(next, view.summary.horizon, &log);
        if next < view.summary.horizon && sub.is_durable() {
            return (next > from).then_some((result, next));
        }
        next = log.settle(view.summary.horizon);
        sub.compacted = None;
    }
    Some((result, next))
}

fn load(sub: &mut Subscription, topic: &mut TopicState, resume: &Resume<Subscriptions>, from: Position) {
    let Some(reader) = topic.view_reader() else { return };
    let view = reader.view.ledger;
    let is_renumbered = renumbers(sub);
    sub.compacted = Some(Block { view, from, is_renumbered, entries: None });
    let name = sub.name.clone();
    let incarnation = sub.incarnation;
    let resume = resume.clone();
    let context = topic.context.clone();
    let topic_name = topic.name.clone();
    topic.spawn(format!("compacted view of {}", topic.name), async move {
        let read = match read_native(&context, &topic_name, &reader, from).await {
            Ok(entries) if is_renumbered => renumber(&context, entries).await,
            read => read,
        };
        resume.run(move |subs, topic| {
            let Some(sub) = subs.get_same(&name, incarnation) else { return };
            sub.compacted = None;
            match read {
                // The view was replaced during the read, so its ledger may be gone.
                _ if topic.compacted.as_ref().is_none_or(|current| current.ledger != view) => {}
                Ok(entries) => {
                    sub.read_succeeded(topic);
                    sub.compacted = Some(Block { view, from, is_renumbered, entries: Some(entries) });
                }
                Err((code, text)) => sub.read_failed(topic, code, &text),
            }
        });
    });
}

async fn read_native(
    context: &Arc<TopicContext>,
    topic: &TopicName,
    reader: &ViewReader,
    from: Position,
) -> Result<Vec<CompactedEntry>, (Code, String)> {
    let block = reader.read(from).await.map_err(|error| (error.code(), error.to_string()))?;
    let (entries, kept): (_, Vec<_>) = block.into_iter().map(|entry| (entry.read, entry.kept)).unzip();
    let entries = conversion::convert(context, topic, entries, Origin::CompactedView, NATIVE).await;
    let entries = entries.map_err(|error| (error.code(), error.to_string()))?;
    Ok(entries.into_iter().zip(kept).map(|(read, kept)| CompactedEntry { read, kept }).collect())
}

/// Whether a reader of the view has got messages, but has yet to get the entry at a position.
pub(crate) fn has_reader_before(subs: &Subscriptions, at: Position) -> bool {
    subs.iter().any(|sub| {
        sub.reads_compacted && sub.counters.messages_out > 0 && sub.dispatcher.read_position() <= at
    })
}

/// Whether the subscription's active consumer gets renumbered batches.
pub(super) fn renumbers(sub: &Subscription) -> bool {
    let active = || sub.consumers.get(&sub.dispatcher.active_consumer()?);
    sub.reads_compacted
        && sub.is_durable()
        && active()
            .and_then(|it| it.spec.sink.as_ref())
            .is_some_and(|sink| !sink.acknowledges_partial_batches())
}

fn members(read: &ReadEntry, kept: &[u64]) -> Members {
    Members::new(read.entry.header.messages, |_| true, Some(kept))
}

/// Leaves the removed messages out of the payloads. The headers keep the original counts.
async fn renumber(
    context: &TopicContext,
    mut entries: Vec<CompactedEntry>,
) -> Result<Vec<CompactedEntry>, (Code, String)> {
    let formats = context.formats.clone();
    let repack = async move {
        for CompactedEntry { read, kept } in entries.iter_mut().filter(|entry| !entry.kept.is_empty()) {
            let members = members(read, kept);
            let payload = formats.repack(read, &|nth| members.contains(nth), Removal::Omit);
            read.entry.payload = payload.map_err(|error| (Code::MESSAGE_UNREADABLE, error.to_string()))?;
        }
        Ok(entries)
    };
    context.background.run(repack).await.map_err(|_| (Code::INTERNAL, "the broker is stopping".to_owned()))?
}

impl Subscriptions {
    /// Rewrites acknowledgements of parts of renumbered batches in terms of the stored ones. It leaves out those
    /// that belong to an earlier delivery, whose numbering is unknown.
    pub(crate) fn translate_view_acks(
        &mut self,
        topic: &TopicState,
        key: ConsumerKey,
        request: &mut ConsumerRequest,
    ) {
        let is_cut = topic.batches.as_ref().is_some_and(|index| index.truncated.0 > 0);
        let ack = match request {
            _ if topic.compacted.is_none() && !is_cut => return,
            ConsumerRequest::Ack(ack) => ack,
            ConsumerRequest::AckIn(request) => &mut request.1,
            _ => return,
        };
        let Some(sub) = self.of_consumer(key) else { return };
        let spec = sub.consumers.get(&key).map(|it| &it.spec).filter(|it| it.reads_compacted && it.durable);
        let sink = spec.and_then(|it| it.sink.as_ref()).filter(|sink| !sink.acknowledges_partial_batches());
        let view = topic.compacted.as_ref().filter(|_| sink.is_some());
        if view.is_none() && (!is_cut || sub.renumbered.is_empty()) {
            return;
        }
        let count = ack.ids.len();
        let undelivered = sub.dispatcher.read_position()..view.map_or(START, |view| view.summary.horizon);
        ack.ids.retain_mut(|id| match sub.renumbered.get(&id.position) {
            _ if id.ack_set.is_empty() => {
                sub.renumbered.remove(&id.position);
                true
            }
            Some(members) => {
                let is_current = bits_in_use(&id.ack_set).max(id.batch_size) <= members.count();
                id.ack_set = members.widen(&id.ack_set);
                id.batch_size = members.batch_size;
                is_current
            }
            None => !undelivered.contains(&id.position),
        });
        if let Some(receipt) = ack.receipt.take_if(|_| ack.ids.len() < count) {
            let text = "the acknowledgement refers to an earlier delivery, so it was not applied";
            receipt.send(Err(TopicError::Precondition(text.to_owned())));
        }
        while let Some(first) = sub.renumbered.first_entry().filter(|first| sub.acks.is_acked(*first.key())) {
            first.remove();
        }
    }
}
