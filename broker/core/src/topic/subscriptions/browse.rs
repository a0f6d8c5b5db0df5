//! Reads and acknowledges entries for an administrator, without a consumer.

use super::table::Subscriptions;
use super::{acks, admin};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::request::{AckedId, BrowseRange, BrowsedEntries};
use crate::topic::state::TopicState;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

const READ_BYTES_MAX: usize = 1 << 20;

type Read = Result<Vec<ReadEntry>, ReadError>;

/// Reads the next entries of a range. It skips those that are trimmed, permanently lost, aborted or acknowledged.
pub(in crate::topic) fn read(
    subs: &Subscriptions,
    topic: &mut TopicState,
    range: BrowseRange,
    reply: Reply<BrowsedEntries>,
) {
    let end = range.until.map_or(topic.stable_end(), |until| until.min(topic.stable_end()));
    let mut from = topic.log.clamp(range.from);
    if let Some(name) = &range.subscription {
        let Some(sub) = subs.get(name) else { return reply.send(Err(admin::not_found(name))) };
        from = sub.acks.next_unacked_run(from, end, 1, &topic.log).map_or(end, |run| run.first);
    }
    if from >= end {
        return reply.send(Ok(BrowsedEntries { entries: Vec::new(), next: end, is_at_end: true }));
    }
    let limit = ReadLimit { entries: range.entries_max, bytes: READ_BYTES_MAX };
    let done = subs.resume.reply(move |subs, topic, read: Result<Read, TopicError>| {
        let name = range.subscription.as_ref();
        reply.send(read.and_then(|read| unacknowledged(subs, topic, name, read, end)));
    });
    let outcome = topic.log.read(from, limit, ReadClass::CatchUp);
    topic.after_native_read(outcome, |read| done.send(Ok(read)));
}

fn unacknowledged(
    subs: &Subscriptions,
    topic: &TopicState,
    name: Option<&SubscriptionName>,
    read: Read,
    end: Position,
) -> Result<BrowsedEntries, TopicError> {
    let sub = name.map(|name| subs.get(name).ok_or_else(|| admin::not_found(name))).transpose()?;
    let after = |last: &ReadEntry| Position::new(last.position.ledger, last.position.entry.next());
    let (next, entries) = match read {
        Ok(entries) => (entries.last().map_or(end, after), entries),
        Err(ReadError::Trimmed(first)) => (first, Vec::new()),
        Err(ReadError::Lost(first, last)) => (Position::new(first.ledger, last.next()), Vec::new()),
        Err(error) => return Err(TopicError::read(&error)),
    };
    let entries = entries
        .into_iter()
        .filter(|entry| entry.position < end && !sub.is_some_and(|sub| sub.acks.is_acked(entry.position)))
        .filter(|entry| !topic.is_aborted(entry.position))
        .map(|entry| {
            let remaining = sub.and_then(|sub| sub.acks.remaining(entry.position));
            (entry, remaining.map(<[u64]>::to_vec).unwrap_or_default())
        })
        .collect();
    Ok(BrowsedEntries { entries, next: next.min(end), is_at_end: topic.log.clamp(next) >= end })
}

/// Acknowledges messages, and answers once that is durable.
pub(in crate::topic) fn acknowledge(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    ids: &[AckedId],
    reply: Reply<()>,
) {
    let Some(sub) = subs.by_name.get_mut(name) else { return reply.send(Err(admin::not_found(name))) };
    if sub.fenced || topic.closing {
        return reply.send(Err(TopicError::NotReady));
    }
    let old_floor = sub.acks.floor();
    ids.iter().for_each(|id| acks::acknowledge_one(sub, topic, id));
    acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
    if sub.is_durable() { sub.writes.receipts.push(reply) } else { reply.send(Ok(())) }
}
