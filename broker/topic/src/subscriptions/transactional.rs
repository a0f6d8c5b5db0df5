//! How transactions affect subscriptions: pending acknowledgements, and aborted entries.

use super::subscription::Subscription;
use super::table::Subscriptions;
use super::{acks, filtering, persist};
use crate::request::{Ack, AckedId, InTransaction};
use crate::state::TopicState;
use crate::subscriptions::reserved_names::not_found;
use geminga_broker_dispatch::{ConsumerKey, Share, SubscriptionType};
use geminga_broker_rules::transaction::buffer::Effect;
use geminga_broker_rules::transaction::pending_acks::{Claims, Cursor, PendingAcks};
use geminga_broker_rules::transaction::{
    AckStatus, BufferStats, OpenTransaction, Response, TransactionError,
};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::record::ATTACHMENT_MAX;
use geminga_broker_storage::cursor::state::{BATCH_WORDS_MAX, bits_in_use};
use geminga_broker_storage::cursor::{Batch, DurableFloor, Holes, Log as _, WriteError};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::{EntryId, Position, TransactionId};
use geminga_common::names::SubscriptionName;
use std::borrow::Cow;

/// The most bytes that an acknowledged entry takes in storage, without its bit set.
const ENTRY_BYTES_MAX: usize = 24;

fn is_shared(sub: &Subscription) -> bool {
    matches!(sub.kind, SubscriptionType::Shared | SubscriptionType::KeyShared)
}

fn cursor_of(sub: &Subscription) -> Cursor {
    sub.cursor.map_or(Cursor::NonDurable(sub.incarnation), Cursor::Durable)
}

pub(super) fn pending_acks<'a>(sub: &Subscription, topic: &'a TopicState) -> Option<&'a PendingAcks> {
    topic.transactions.as_ref()?.pending_acks(cursor_of(sub))
}

/// Records acknowledgements that take effect when their transaction commits, and answers once they are durable.
pub(super) fn acknowledge(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    key: ConsumerKey,
    within: &InTransaction,
    mut ack: Ack,
) {
    let Some(sub) = subs.of_consumer(key) else { return };
    let count = ack.ids.len() as u64;
    let result = filtering::translate_acks(sub, topic, key, &mut ack.ids)
        .map_err(TransactionError::Conflict)
        .and_then(|()| claim(sub, topic, within, ack.cumulative, ack.ids));
    if result.is_ok() {
        sub.count_acks(Some(key), count, topic.now());
    }
    let Some(receipt) = ack.receipt else { return };
    match (result, &mut topic.transactions) {
        (Ok(()), Some(buffer)) => {
            let reply = Reply::new(|stored| receipt.send(stored.map(drop)));
            buffer.output.when_durable.push(Effect::Reply(reply, Ok(Response::Done)));
        }
        (result, _) => receipt.send(result.map_err(Into::into)),
    }
}

fn claim(
    sub: &Subscription,
    topic: &mut TopicState,
    within: &InTransaction,
    is_cumulative: bool,
    ids: Vec<AckedId>,
) -> Result<(), TransactionError> {
    let refusal = |text: &str| TransactionError::NotAllowed(text.to_owned());
    if is_cumulative && (is_shared(sub) || ids.len() != 1) {
        return Err(refusal(
            "a cumulative acknowledgement needs one message id and an Exclusive or Failover subscription",
        ));
    }
    let mut entries = Vec::with_capacity(ids.len());
    let mut bytes = ENTRY_BYTES_MAX;
    for AckedId { position, batch_size, ack_set } in ids {
        let words = ack_set.len().max(batch_size.div_ceil(64) as usize);
        bytes += ENTRY_BYTES_MAX + 8 * words;
        if bytes > ATTACHMENT_MAX || words > BATCH_WORDS_MAX {
            return Err(refusal(
                "one acknowledgement in a transaction may take at most 768 KiB; send fewer ids at once",
            ));
        }
        if !sub.log(topic).holds(position)
            || (batch_size == 0 && !is_cumulative && is_stale(sub, topic, position, &ack_set))
        {
            return Err(TransactionError::Conflict(position));
        }
        entries.push((position, Batch { size: batch_size, remaining: ack_set.into() }));
    }
    let buffer = topic.transactions.as_mut().ok_or(TransactionError::NotFound(within.id))?;
    buffer.acknowledge(within.id, &within.owner, cursor_of(sub), &sub.acks, is_cumulative, entries)
}

/// The Go client, which states no batch size, acknowledges one message at a time and repeats the earlier ones of
/// its batch, even those whose transaction was aborted. Accepting such a set would lose these messages.
fn is_stale(sub: &Subscription, topic: &TopicState, position: Position, ack_set: &[u64]) -> bool {
    let Some(size) = sub.aborted_batches.get(&position) else { return false };
    pending_acks(sub, topic).unwrap_or(&PendingAcks::default()).count_new(position, *size, ack_set, &sub.acks)
        > 1
}

/// Applies the acknowledgements of a committed transaction, unless their subscription was deleted.
pub(crate) fn commit(subs: &mut Subscriptions, topic: &TopicState, cursor: Cursor, claims: Claims) {
    let Some(sub) = subs.by_name.values_mut().find(|sub| cursor_of(sub) == cursor) else { return };
    let old_floor = sub.acks.floor();
    if let Some((last, _)) = &claims.cumulative {
        sub.acks.advance_floor(*last, &sub.log(topic));
    }
    for (position, batch) in claims.individual.into_iter().chain(claims.cumulative) {
        acks::acknowledge_one(
            sub,
            topic,
            &AckedId { position, batch_size: batch.size, ack_set: batch.remaining.into() },
        );
    }
    sub.writes.has_commit = sub.is_durable();
    sub.withheld.remove_below(sub.acks.floor());
    acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
}

/// Queues the write of committed acknowledgements, which must precede the deletion of their pending records.
pub(crate) fn persist_commits(subs: &mut Subscriptions, topic: &TopicState) -> Result<(), TopicError> {
    let mut is_refused = false;
    subs.by_name.for_each_active(|sub| {
        if std::mem::take(&mut sub.writes.has_commit) {
            persist::persist(sub, &subs.cursors, &subs.resume, topic);
            is_refused |= sub.acks.is_dirty();
        }
    });
    if is_refused { Err(TopicError::storage(&WriteError::Busy)) } else { Ok(()) }
}

/// Redelivers the messages that an aborted transaction had acknowledged individually. After a cumulative
/// acknowledgement the client must ask for that, as with Pulsar, because only then does it clear its queue.
pub(crate) fn abort(subs: &mut Subscriptions, topic: &TopicState, cursor: Cursor, claims: &Claims) {
    let Some(sub) = subs.by_name.values_mut().find(|sub| cursor_of(sub) == cursor) else { return };
    let positions: Vec<_> = claims.individual.keys().copied().filter(|at| !sub.acks.is_acked(*at)).collect();
    sub.aborted_batches.retain(|at, _| !sub.acks.is_acked(*at));
    for (at, batch) in claims.individual.iter().filter(|(_, it)| it.size == 0 && !it.remaining.is_empty()) {
        let cached = topic.log.cached_batch_size(*at).filter(|_| sub.filtering.is_none());
        sub.aborted_batches.insert(*at, cached.unwrap_or_else(|| bits_in_use(&batch.remaining)));
    }
    if is_shared(sub) {
        for key in sub.consumers.keys().copied().collect::<Vec<_>>() {
            // Consumers keep the parts of a batch that the transaction has not touched.
            let is_affected = |at: &Position| match sub.dispatcher.held(key, *at) {
                Share::Part(members, _) => {
                    members.count_in(&claims.individual[at].remaining) < members.count()
                }
                Share::Nothing | Share::Whole => true,
            };
            let affected: Vec<_> = positions.iter().copied().filter(is_affected).collect();
            sub.redeliver(key, Some(&affected), None, topic);
        }
    }
    let unheld = positions.iter().find(|at| !is_shared(sub) || sub.withheld.contains(**at));
    if let Some(first) = unheld.filter(|first| **first < sub.dispatcher.read_position()) {
        sub.dispatcher.rewind(*first);
    }
    // Other transactions may still have claims on a batch.
    let pending = pending_acks(sub, topic);
    let released = positions.iter().filter(|at| pending.is_none_or(|it| it.holder(**at, None).is_none()));
    released.for_each(|at| sub.withheld.remove(*at));
}

/// Acknowledges aborted entries on all subscriptions, so that they count in no backlog.
pub(crate) fn discard(subs: &mut Subscriptions, topic: &TopicState, entries: &Holes) {
    for sub in subs.by_name.values_mut().filter(|sub| !sub.fenced) {
        discard_on(sub, &mut subs.durable, topic, entries);
    }
}

/// Acknowledges entries that a subscription will never get.
pub(super) fn discard_on(
    sub: &mut Subscription,
    durable: &mut DurableFloor,
    topic: &TopicState,
    entries: &Holes,
) {
    let old_floor = sub.acks.floor();
    for (ledger, ids) in entries.runs() {
        let at = |entry| Position::new(ledger, EntryId(entry));
        sub.acks.ack_range(at(ids.start), at(ids.end), &topic.positions(true));
    }
    acks::after_change(sub, durable, topic, old_floor, topic.now());
}

/// Removes and acknowledges the entries of a read that are aborted or for another subscription. If there were any, the
/// result is owned, and the caller must follow up on the acknowledgements.
pub(super) fn without_hidden<'a>(
    sub: &mut Subscription,
    topic: &TopicState,
    entries: &'a [ReadEntry],
) -> Cow<'a, [ReadEntry]> {
    let is_hidden = |entry: &ReadEntry| {
        topic.is_aborted(entry.position)
            || topic.context.formats.is_for_another(entry, Some(sub.name.as_str()))
    };
    if !entries.iter().any(is_hidden) {
        return entries.into();
    }
    let (hidden, committed): (Vec<_>, Vec<_>) = entries.iter().cloned().partition(is_hidden);
    for entry in hidden {
        acks::acknowledge_one(
            sub,
            topic,
            &AckedId { position: entry.position, batch_size: 0, ack_set: Vec::new() },
        );
    }
    committed.into()
}

/// The open transaction that has acknowledged the subscription's oldest entry.
pub(super) fn oldest_claim(sub: &Subscription, topic: &TopicState) -> Option<OpenTransaction> {
    topic.transactions.as_ref()?.get(pending_acks(sub, topic)?.holder(sub.floor(topic), None)?).cloned()
}

pub(crate) fn stats(subs: &Subscriptions, topic: &TopicState, only: Option<TransactionId>) -> BufferStats {
    let buffer = topic.transactions.as_ref();
    let open: Vec<_> = match only {
        Some(id) => buffer.and_then(|it| it.get(id)).into_iter().cloned().collect(),
        None => buffer.into_iter().flat_map(|it| it.open()).cloned().collect(),
    };
    let acks_of = |sub| {
        let claims =
            open.iter().filter_map(|it| pending_acks(sub, topic)?.by_transaction.get_key_value(&it.id));
        claims.map(|(id, claims)| (*id, claims.cumulative.as_ref().map(|(last, _)| *last))).collect()
    };
    BufferStats {
        last_stable: topic.log.previous_position(topic.stable_end()),
        is_aborted: buffer.zip(only).is_some_and(|(buffer, id)| buffer.was_recently_aborted(id)),
        counts: buffer.map(|it| it.counts()).unwrap_or_default(),
        acks: subs
            .iter()
            .filter(|sub| sub.is_durable())
            .map(|sub| (sub.name.clone(), acks_of(sub)))
            .collect(),
        open,
    }
}

pub(crate) fn ack_status(
    subs: &Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    at: Position,
    index: Option<u32>,
) -> Result<AckStatus, TopicError> {
    let sub = subs.get(name).ok_or_else(|| not_found(name))?;
    Ok(if at < sub.floor(topic) {
        AckStatus::MarkDelete
    } else if !topic.log.holds(at)
        || index.zip(topic.log.cached_batch_size(at)).is_some_and(|(index, size)| index >= size)
    {
        AckStatus::InvalidPosition
    } else if pending_acks(sub, topic).is_some_and(|pending| pending.holder(at, index).is_some()) {
        AckStatus::PendingAck
    } else {
        AckStatus::NotInPendingAck
    })
}
