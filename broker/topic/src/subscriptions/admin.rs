//! Administrative operations on subscriptions.

use super::reserved_names::not_found;
use super::subscription::Subscription;
use super::subscription::filtering::Filtering;
use super::subscription::replicator_start::PREPARED;
use super::table::Subscriptions;
use super::{acks, attach, filtering, persist, replication, selectors};
use crate::request::{BacklogEntry, ExpireLimit, SeekTarget};
use crate::state::TopicState;
use crate::subscriptions::reserved_names::check_name;
use crate::subscriptions::subscription::replicated_property::with_replicated_flag;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{self, CursorImage};
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// The most that one [`read_backlog`] returns.
pub(super) const BACKLOG_READ: ReadLimit = ReadLimit { entries: 1000, bytes: 1 << 20 };

pub(crate) fn past_the_end(topic: &TopicState, action: &str, position: impl std::fmt::Display) -> TopicError {
    let last = topic.log.last_confirmed().map_or_else(|| "none".to_owned(), |last| last.to_string());
    TopicError::Conflict(format!(
        "{}: cannot {action} up to position {position}: it lies after the last entry of {} (last entry: {last}). \
         Nothing was changed. Pass the id of a message in this topic.",
        Code::INVALID_POSITION,
        topic.name
    ))
}

pub(crate) fn create(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    at: &SeekTarget,
    mut properties: BTreeMap<String, String>,
    reply: Reply<()>,
) {
    if subs.get(&name).is_some() {
        return reply.send(Err(TopicError::Conflict("Subscription already exists for topic".to_owned())));
    }
    // A replicator that is being started creates its own subscription.
    if replication::may_prepare(topic, &name) && !subs.creating.contains_key(&name) {
        properties = [(PREPARED.to_owned(), "true".to_owned())].into();
    } else if let Err(error) = check_name(&name).and(Filtering::of(&properties)) {
        return reply.send(Err(error));
    }
    let start = match at {
        SeekTarget::Earliest | SeekTarget::Time(_) => topic.positions(true).first(),
        SeekTarget::Latest => topic.log.end(),
        SeekTarget::Entry(position, _) => topic.positions(true).clamp(*position),
    };
    // The policy may name the cluster while the cursor is written.
    let reply = if is_replicator(name.as_str()) {
        subs.resume.reply(|subs, topic, created| {
            replication::reconcile(subs, topic);
            reply.send(created);
        })
    } else {
        reply
    };
    let image = CursorImage { properties, ..attach::new_cursor(topic, start) };
    attach::create(subs, topic, name, image, reply);
}

pub(crate) fn delete(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: SubscriptionName,
    force: bool,
    reply: Reply<()>,
) {
    if let Err(error) = check_name(&name)
        && !subs.get(&name).is_some_and(|sub| sub.properties.contains_key(PREPARED))
    {
        return reply.send(Err(error));
    }
    if !force
        && subs.get(&name).is_some_and(|sub| sub.consumers.len() + topic.offset_readers.count(&name) > 0)
    {
        let text = "Subscription has active connected consumers";
        return reply.send(Err(TopicError::Precondition(text.to_owned())));
    }
    attach::delete(subs, topic, name, None, reply);
}

/// Acknowledges the next `count` entries, or all. Answers once that is durable.
pub(crate) fn skip(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    count: Option<u64>,
    reply: Reply<()>,
) {
    let Some(sub) = subs.by_name.get_mut(name) else { return reply.send(Err(not_found(name))) };
    let old_floor = sub.acks.floor();
    if let Some(count) = count {
        sub.acks.skip(count, &sub.queue_log(topic));
    } else {
        sub.acks.advance_floor(topic.log.end(), &topic.log);
    }
    acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
    if sub.is_durable() { sub.writes.receipts.push(reply) } else { reply.send(Ok(())) }
}

/// Acknowledges the entries below a position. Answers once that is durable.
pub(crate) fn skip_to(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    to: Position,
    reply: Reply<()>,
) {
    let Some(sub) = subs.by_name.get_mut(name) else { return reply.send(Err(not_found(name))) };
    let old_floor = sub.acks.floor();
    sub.acks.advance_floor(to, &sub.queue_log(topic));
    acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
    if sub.is_durable() { sub.writes.receipts.push(reply) } else { reply.send(Ok(())) }
}

/// Acknowledges all entries on all subscriptions.
pub(crate) fn skip_everything(subs: &mut Subscriptions, topic: &TopicState) {
    for sub in subs.by_name.values_mut() {
        let old_floor = sub.acks.floor();
        sub.acks.advance_floor(topic.log.end(), &topic.log);
        acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
    }
    persist::persist_all(subs, topic);
}

pub(crate) fn expire_by_age(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    seconds: u64,
    reply: Reply<u64>,
) {
    if subs.get(&name).is_none() {
        return reply.send(Err(not_found(&name)));
    }
    let before_ms = topic.wall_ms().saturating_sub(seconds.saturating_mul(1000));
    let found = subs.resume.reply(move |subs, topic, found| expire_below(subs, topic, &name, found, reply));
    topic.find_by_time(before_ms, found);
}

pub(crate) fn expire_to(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    limit: ExpireLimit,
    reply: Reply<u64>,
) {
    let below = match limit {
        ExpireLimit::Earliest => Ok(topic.log.first_position()),
        ExpireLimit::Latest => Err(past_the_end(topic, "expire messages", "latest")),
        ExpireLimit::Before(at) | ExpireLimit::Through(at) if Some(at) > topic.log.last_confirmed() => {
            Err(past_the_end(topic, "expire messages", at))
        }
        ExpireLimit::Before(at) => Ok(at),
        ExpireLimit::Through(at) => Ok(topic.log.next(at)),
    };
    expire_below(subs, topic, name, below, reply);
}

/// Answers with the number of expired entries, once the change is durable.
fn expire_below(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    below: Result<Position, TopicError>,
    reply: Reply<u64>,
) {
    let Some(sub) = subs.by_name.get_mut(name) else { return reply.send(Err(not_found(name))) };
    match below.map(|below| acks::expire(sub, &mut subs.durable, topic, below)) {
        Ok(expired) if sub.is_durable() && expired > 0 => {
            sub.writes.receipts.push(Reply::new(move |durable| reply.send(durable.map(|()| expired))));
        }
        result => reply.send(result),
    }
}

pub(crate) fn set_properties(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: SubscriptionName,
    mut properties: BTreeMap<String, String>,
    reply: Reply<()>,
) {
    if let Err(error) = check_name(&name) {
        return reply.send(Err(error));
    }
    let Some(sub) = subs.by_name.get_mut(&name) else { return reply.send(Err(not_found(&name))) };
    let changes_filter = match filtering::prepare_change(sub, &mut properties) {
        Ok(changes) => changes,
        Err(error) => return reply.send(Err(error)),
    };
    let Some(cursor) = sub.cursor else {
        sub.set_properties(properties);
        return reply.send(Ok(()));
    };
    // Nothing may be delivered before the new filter is in effect.
    if changes_filter {
        sub.fenced = true;
        sub.dispatcher.set_fenced(true);
    }
    let incarnation = sub.incarnation;
    let stored = with_replicated_flag(properties.clone(), sub);
    let cursors = subs.cursor_log();
    let resume = subs.resume.clone();
    topic.spawn(format!("properties of {name}"), async move {
        let result = cursors.update_properties(cursor, stored).await;
        resume.run(move |subs, _| {
            if let Some(sub) = subs.get_same(&name, incarnation) {
                if changes_filter {
                    sub.fenced = false;
                    sub.dispatcher.set_fenced(false);
                }
                if result.is_ok() {
                    sub.set_properties(properties);
                    sub.idle.properties_replaced();
                }
            }
            reply.send(result.map_err(|error| TopicError::storage(&error)));
        });
    });
}

/// The next consecutive entries that the subscription can receive now.
pub(super) fn committed_run(
    sub: &Subscription,
    topic: &TopicState,
    from: Position,
    entries_max: u64,
) -> Option<cursor::Run> {
    let none = cursor::Holes::default();
    let aborted = topic.transactions.as_ref().map_or(&none, |buffer| buffer.aborted());
    super::delay_reader::next_run(&sub.acks, aborted, from..topic.stable_end(), entries_max, &topic.log)
}

/// Reads the n-th unacknowledged entry, counted from 1.
pub(crate) fn peek(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: &SubscriptionName,
    nth: u64,
    reply: Reply<Option<ReadEntry>>,
) {
    let Some(sub) = subs.get(name) else { return reply.send(Err(not_found(name))) };
    let mut from = sub.acks.floor();
    let mut left = nth.max(1);
    while let Some(run) = committed_run(sub, topic, from, left) {
        if run.entries >= left {
            let position = Position::new(run.first.ledger, EntryId(run.first.entry.0 + left - 1));
            return topic.read_entry(position, reply);
        }
        left -= run.entries;
        from = topic.log.next(run.last());
    }
    reply.send(Ok(None));
}

/// Reads some consecutive unacknowledged entries, starting at or after `from`.
pub(crate) fn read_backlog(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: &SubscriptionName,
    from: Option<Position>,
    reply: Reply<Vec<BacklogEntry>>,
) {
    let Some(sub) = subs.get(name) else { return reply.send(Err(not_found(name))) };
    let from = from.map_or(sub.acks.floor(), |from| from.max(sub.acks.floor()));
    let run = committed_run(sub, topic, from, BACKLOG_READ.entries as u64);
    let Some(run) = run else { return reply.send(Ok(Vec::new())) };
    let limit = ReadLimit { entries: run.entries as usize, ..BACKLOG_READ };
    let outcome = topic.log.read(run.first, limit, ReadClass::CatchUp);
    topic.when_read(outcome, describe_later(subs, name.clone(), reply));
}

fn describe_later(
    subs: &Subscriptions,
    name: SubscriptionName,
    reply: Reply<Vec<BacklogEntry>>,
) -> Reply<Vec<ReadEntry>> {
    subs.resume.reply(move |subs, topic, read: Result<Vec<ReadEntry>, TopicError>| {
        let Some(sub) = subs.get(&name) else { return reply.send(Err(not_found(&name))) };
        match read {
            Ok(entries) if super::converter::must_wait(sub, topic, &entries) => {
                describe_later(subs, name, reply).send(Ok(entries));
            }
            read => reply.send(read.map(|entries| describe(sub, topic, &entries))),
        }
    })
}

/// Describes at least the first entry. It stops when the filter has unpacked as much as one read returns.
fn describe(sub: &Subscription, topic: &TopicState, entries: &[ReadEntry]) -> Vec<BacklogEntry> {
    let filtering = sub.filtering.as_ref().filter(|it| it.drops_messages());
    let mut bytes = 0;
    let describe = |read: &ReadEntry| {
        (bytes < BACKLOG_READ.bytes).then(|| {
            let position = read.position;
            let messages = read.entry.header.messages;
            bytes += filtering.map_or(0, |_| selectors::inspect(topic, read).1);
            let accepted = filtering.map_or(messages, |it| it.count(topic, read));
            let unacked = sub.acks.unacked_in_batch(position).map_or(accepted, |left| left.min(accepted));
            BacklogEntry { position, messages, accepted, unacked }
        })
    };
    entries.iter().map_while(describe).collect()
}
