//! Starts new and moved subscriptions after the records that Kafka's DeleteRecords has deleted.
//!
//! Those records stay in the log for the subscriptions that already had them in their backlog.

use super::subscription::Subscription;
use crate::state::TopicState;
use geminga_broker_dispatch::Members;
use geminga_broker_rules::format::Removal;
use geminga_broker_storage::cursor::{AckState, Acked};
use geminga_broker_storage::managed_ledger::ReadEntry;
use std::borrow::Cow;

/// Acknowledges the deleted records.
pub(super) fn skip(acks: &mut AckState, topic: &TopicState) {
    let Some(index) = topic.batches.as_ref().filter(|index| index.truncated.0 > 0) else { return };
    let log = topic.positions(true);
    acks.advance_floor(index.truncated.1, &log);
    if let Some(cut) = index.cut_batch() {
        acks.ack_batch(cut.position, &cut.kept(), cut.messages, &log);
    }
}

/// Like [`skip`], for a cursor that is not stored yet.
pub(super) fn skipped(acked: Acked, topic: &TopicState) -> Acked {
    let mut acks = AckState::new(acked);
    skip(&mut acks, topic);
    acks.acked().clone()
}

/// Leaves the deleted records out of the batch that has the first remaining one, if the subscription has skipped them.
/// Most clients would never acknowledge a batch in which they are only marked.
pub(super) fn renumber<'a>(
    sub: &mut Subscription,
    topic: &TopicState,
    entries: &'a [ReadEntry],
) -> Cow<'a, [ReadEntry]> {
    let mut entries = Cow::Borrowed(entries);
    let Some(cut) = topic.batches.as_ref().and_then(|index| index.cut_batch()) else { return entries };
    let Some(remaining) = sub.acks.remaining(cut.position) else { return entries };
    let kept = cut.kept();
    let has_skipped = remaining.iter().zip(&kept).all(|(remaining, kept)| remaining & !kept == 0);
    let needs_it = sub
        .consumers
        .values()
        .any(|it| it.spec.sink.as_ref().is_some_and(|sink| !sink.acknowledges_partial_batches()));
    // A filter reads the batch in its stored numbering.
    if has_skipped
        && needs_it
        && sub.is_durable()
        && sub.filtering.is_none()
        && let Some(nth) = entries.iter().position(|entry| entry.position == cut.position)
    {
        let members = Members::new(cut.messages, |_| true, Some(&kept));
        // A batch that cannot be repacked, such as an encrypted one, is delivered with the marks.
        if let Ok(payload) =
            topic.context.formats.repack(&entries[nth], &|nth| members.contains(nth), Removal::Omit)
        {
            entries.to_mut()[nth].entry.payload = payload;
            sub.renumbered.insert(cut.position, members);
        }
    }
    entries
}
