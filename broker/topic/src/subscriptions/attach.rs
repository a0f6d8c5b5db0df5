//! Creating and deleting subscriptions, and adding and removing consumers. A change to a durable subscription is
//! answered only after it is in the cursor log.

use super::subscription::{ConsumerIdentity, Subscription};
use super::table::{Creating, Subscriptions};
use super::unclaimed::{self, UNCLAIMED_SUBSCRIPTION};
use super::{deleted_records, filtering};
use crate::request::{Attach, ConsumerSpec, InitialPosition, SeekTarget};
use crate::sink::ConsumerClosed;
use crate::state::TopicState;
use crate::subscriptions::replicated_flag;
use crate::subscriptions::reserved_names::{check_name, is_reserved};
use geminga_broker_catalog::reserved::is_copying;
use geminga_broker_dispatch::{ConsumerKey, SubscriptionType};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{Acked, CursorId, CursorImage, LOST_CURSORS, Log as _, WriteError};
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

type Attached = Reply<Attach<ConsumerKey>>;

/// Adds a consumer, and creates its subscription if necessary.
pub(crate) fn subscribe(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    spec: Box<ConsumerSpec>,
    reply: Attached,
) {
    if topic.closing {
        return reply.send(Err(TopicError::NotReady));
    }
    if let Err(kind) = topic.policies.subscription_types.check(spec.kind) {
        let text = format!("Topic[{}] doesn't support {kind} sub type!", topic.name);
        return reply.send(Err(TopicError::NotAllowed(text)));
    }
    if let Some(rate) = topic.policies.rates.subscribe
        && let Err(error) = subs.subscribe_counts.admit(rate, &spec, topic.mono())
    {
        return reply.send(Err(error));
    }
    if spec.reads_compacted && matches!(spec.kind, SubscriptionType::Shared | SubscriptionType::KeyShared) {
        let text = "the compacted view can only be read by Exclusive and Failover subscriptions";
        return reply.send(Err(TopicError::NotAllowed(text.to_owned())));
    }
    if is_reserved(&spec.subscription) {
        return reply
            .send(Err(TopicError::NotAllowed(format!("subscription {} is reserved", spec.subscription))));
    }
    if let Err(error) = check_name(&spec.subscription).and(filtering::check_syntax(&spec)) {
        return reply.send(Err(error));
    }
    let name = &spec.subscription;
    // After a seek, a non-durable subscription is kept until its reader reconnects. If a different reader
    // uses the name, drop the subscription, so that this reader gets its own start position.
    let awaits_another = |sub: &Subscription| {
        sub.is_abandoned() && !sub.fenced && !sub.closed_by_seek.contains(&ConsumerIdentity::of(&spec))
    };
    if subs.get(name).is_some_and(awaits_another) {
        subs.by_name.remove(name);
    }
    // A queue without a consumer reads the log itself, so both would get every message.
    if subs.get(name).is_some_and(|sub| sub.work.as_ref().is_some_and(|it| it.scans())) {
        return reply.send(Err(TopicError::ConsumerBusy("A share group uses the subscription")));
    }
    if subs.get(name).is_some() {
        return reply.send(join(subs, topic, spec));
    }
    if spec.durable && !topic.policies.auto_create_subscriptions {
        return reply.send(Err(TopicError::SubscriptionNotFound(name.to_string())));
    }
    if let Some(marker) = subs.by_name.get(LOST_CURSORS).filter(|_| spec.durable) {
        tracing::warn!(
            code = %Code::LOST_FOR_GOOD, topic = %topic.name, subscription = %name,
            "cursors of this topic were lost and this subscription may have been among them, so it starts at the earliest message"
        );
        let start = marker.floor(topic);
        return subscribe_at(subs, topic, spec, start, reply);
    }
    if spec.rollback_secs > 0 {
        let since_ms = topic.wall_ms().saturating_sub(spec.rollback_secs.saturating_mul(1000));
        let reads_compacted = spec.reads_compacted;
        let found = subs.resume.reply(|subs, topic, found| match found {
            Ok(_) if subs.get(&spec.subscription).is_some() => reply.send(join(subs, topic, spec)),
            Ok(start) => subscribe_at(subs, topic, spec, start, reply),
            Err(error) => reply.send(Err(error)),
        });
        return topic.find_for_reader(since_ms, reads_compacted, found);
    }
    let start = start_position(topic, &spec);
    subscribe_at(subs, topic, spec, start, reply);
}

fn start_position(topic: &TopicState, spec: &ConsumerSpec) -> Position {
    let log = topic.positions(spec.reads_compacted);
    let initial = match spec.initial {
        InitialPosition::Latest => log.end(),
        InitialPosition::Earliest => log.first(),
    };
    match spec.start.as_ref().filter(|_| !spec.durable) {
        None => initial,
        Some(SeekTarget::Earliest | SeekTarget::Time(_)) => log.first(),
        Some(SeekTarget::Latest) => log.end(),
        Some(SeekTarget::Entry(position, _)) if *position >= log.end() => initial,
        Some(SeekTarget::Entry(position, _)) => log.clamp(*position),
    }
}

/// Creates the subscription at `start` and adds the consumer.
fn subscribe_at(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    spec: Box<ConsumerSpec>,
    start: Position,
    reply: Attached,
) {
    let name = spec.subscription.clone();
    let properties = spec.properties.clone();
    if spec.durable {
        let image = CursorImage { properties, replicated: spec.replicated, ..new_cursor(topic, start) };
        let created = subs.resume.reply(|subs, topic, created| {
            reply.send(created.and_then(|()| join(subs, topic, spec)));
        });
        return create(subs, topic, name, image, created);
    }
    let mut sub = Subscription::new(topic, name.clone(), None, Acked::below(start));
    sub.set_properties(properties);
    if let Some(SeekTarget::Entry(position, ack_set)) = &spec.start
        && *position == start
        && !ack_set.is_empty()
    {
        sub.acks.reset(start, Some((ack_set, 0)), &topic.positions(spec.reads_compacted));
    }
    // A work queue has no sink. It comes here again after a move, and keeps its backlog.
    if spec.sink.is_some() {
        deleted_records::skip(&mut sub.acks, topic);
        sub.dispatcher.reset(sub.acks.floor());
    }
    subs.by_name.insert(sub);
    let joined = join(subs, topic, spec);
    if subs.get(&name).is_some_and(Subscription::is_abandoned) {
        subs.by_name.remove(&name);
    }
    reply.send(joined);
}

/// Adds a consumer to a subscription that exists.
fn join(
    subs: &mut Subscriptions,
    topic: &TopicState,
    spec: Box<ConsumerSpec>,
) -> Result<Attach<ConsumerKey>, TopicError> {
    let name = spec.subscription.clone();
    let limits = topic.policies.limits;
    let consumers = subs.consumer_count();
    let sub = subs.by_name.get_mut(&name).ok_or(TopicError::NotReady)?;
    if sub.is_durable() != spec.durable {
        return Err(TopicError::NotAllowed(
            "the subscription exists with a different durability; use another subscription name".to_owned(),
        ));
    }
    if topic.closing || sub.fenced {
        return Err(TopicError::NotReady);
    }
    let selector = filtering::check_consumer(sub, &spec)?;
    if limits.consumers.is_some_and(|max| consumers as u64 >= max) {
        return Err(TopicError::ConsumerBusy("Topic reached max consumers limit"));
    }
    if limits.consumers_per_subscription.is_some_and(|max| sub.consumers.len() as u64 >= max) {
        return Err(TopicError::ConsumerBusy("Subscription reached max consumers limit"));
    }
    let starts_replication = spec.replicated && !sub.replicated && topic.stores_state();
    let attached = sub.add_consumer(topic, spec)?;
    if let Attach::Done(key) = attached {
        filtering::add_consumer(sub, key, selector);
        if starts_replication {
            replicated_flag::set(subs, topic, &name, true, Reply::new(drop));
        }
        subs.awaiting_readers.remove(&name);
        subs.by_consumer.insert(key, name);
    }
    Ok(attached)
}

pub(crate) fn remove_consumer(subs: &mut Subscriptions, topic: &TopicState, key: ConsumerKey) {
    let Some(name) = subs.by_consumer.remove(&key) else { return };
    let Some(sub) = subs.by_name.get_mut(&name) else { return };
    let is_shared = matches!(sub.kind, SubscriptionType::Shared | SubscriptionType::KeyShared);
    if is_shared && topic.context.config.count_disconnect_as_redelivery {
        sub.redeliver(key, None, None, topic);
    }
    let mut effects = sub.dispatcher.remove_consumer(key, topic.wall_ms());
    sub.consumers.remove(&key);
    sub.filtering.iter_mut().for_each(|filtering| filtering.queue.remove(key));
    sub.notify(&mut effects);
    if sub.is_abandoned() {
        subs.by_name.remove(&name);
    }
}

/// The state of a cursor that is created now at `start`.
pub(crate) fn new_cursor(topic: &TopicState, start: Position) -> CursorImage {
    CursorImage {
        acked: Acked::below(start),
        ack_properties: Vec::new(),
        properties: BTreeMap::new(),
        created_ms: topic.wall_ms(),
        replicated: false,
    }
}

/// Creates a producer's initial subscription at the first entry.
pub(crate) fn create_initial(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    reply: Reply<()>,
) {
    if let Err(error) = check_name(&name) {
        return reply.send(Err(error));
    }
    if !topic.policies.auto_create_subscriptions {
        let text = "cannot create the producer's initial subscription: subscription auto-creation is off";
        return reply.send(Err(TopicError::NotAllowed(text.to_owned())));
    }
    let image = new_cursor(topic, topic.log.first_position());
    create(subs, topic, name, image, reply);
}

/// Creates a durable subscription. A second request for the same name shares the result of the first.
pub(crate) fn create(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    mut image: CursorImage,
    reply: Reply<()>,
) {
    if let Some(creating) = subs.creating.get_mut(&name) {
        return creating.replies.push(reply);
    }
    let names =
        || subs.iter().filter(|sub| sub.is_durable()).map(|sub| &sub.name).chain(subs.creating.keys());
    let count =
        || names().filter(|name| !is_copying(name.as_str()) && **name != *UNCLAIMED_SUBSCRIPTION).count();
    if !is_copying(name.as_str())
        && topic.policies.limits.subscriptions.is_some_and(|max| count() as u64 >= max)
    {
        let text = "Exceed the maximum number of subscriptions of the topic";
        return reply.send(Err(TopicError::NotAllowed(text.to_owned())));
    }
    if let Some(placeholder) = subs.get(&UNCLAIMED_SUBSCRIPTION)
        && unclaimed::is_replaced_by(&name)
        && image.acked.floor >= topic.log.end()
    {
        image.acked = placeholder.acks.acked().clone();
    }
    // After a loss of cursors, the subscription may be an existing one.
    if !is_copying(name.as_str()) && !is_reserved(&name) && subs.by_name.get(LOST_CURSORS).is_none() {
        image.acked = deleted_records::skipped(image.acked, topic);
    }
    subs.creating.insert(name.clone(), Creating { start: image.acked.floor, replies: vec![reply] });
    topic.trim_due = true;
    let cursors = subs.cursor_log();
    let id = topic.log.topic_id();
    let resume = subs.resume.clone();
    topic.spawn(format!("create subscription {name}"), async move {
        let result = cursors.create(id, name.clone(), image.clone()).await;
        resume.try_run(|subs, topic| created(subs, topic, name, image, result));
    });
}

fn created(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    image: CursorImage,
    result: Result<CursorId, WriteError>,
) -> Result<(), TopicError> {
    let replies = subs.creating.remove(&name).map(|creating| creating.replies).unwrap_or_default();
    // After this error the cursor log accepts no more writes, so close the topic. Its next load reopens the
    // log.
    let is_fatal = matches!(result, Err(WriteError::Failed(_)));
    let result = result.map_err(|error| TopicError::storage(&error)).map(|cursor| {
        if subs.get(&UNCLAIMED_SUBSCRIPTION).is_some() && unclaimed::is_replaced_by(&name) && !topic.closing {
            delete(subs, topic, UNCLAIMED_SUBSCRIPTION.clone(), None, Reply::new(drop));
        }
        if subs.get(&name).is_none() {
            subs.insert_durable(topic, name, cursor, image);
        }
    });
    replies.into_iter().for_each(|reply| reply.send(result.clone()));
    topic.trim_due = true;
    if is_fatal { result } else { Ok(()) }
}

/// Deletes the subscription of a consumer.
pub(super) fn unsubscribe(
    subs: &mut Subscriptions,
    topic: &TopicState,
    key: ConsumerKey,
    force: bool,
    reply: Reply<()>,
) {
    let Some(sub) = subs.of_consumer(key) else { return reply.send(Err(TopicError::NotReady)) };
    if sub.consumers.len() > 1 && !force {
        let text = "Unconnected or shared consumer attempting to unsubscribe: other consumers are connected";
        return reply.send(Err(TopicError::Precondition(text.to_owned())));
    }
    let name = sub.name.clone();
    delete(subs, topic, name, Some(key), reply);
}

/// Deletes a subscription and closes its consumers, except the one that requested it.
pub(super) fn delete(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: SubscriptionName,
    requester: Option<ConsumerKey>,
    reply: Reply<()>,
) {
    let Some(sub) = subs.by_name.get_mut(&name) else {
        return reply.send(Err(TopicError::SubscriptionNotFound(name.to_string())));
    };
    sub.fenced = true;
    sub.is_being_deleted = true;
    sub.dispatcher.set_fenced(true);
    for (key, consumer) in std::mem::take(&mut sub.consumers) {
        sub.dispatcher.remove_consumer(key, topic.wall_ms());
        subs.by_consumer.remove(&key);
        if Some(key) != requester
            && let Some(sink) = &consumer.spec.sink
        {
            sink.closed(ConsumerClosed::ByBroker);
        }
    }
    let Some(cursor) = sub.cursor else {
        subs.by_name.remove(&name);
        return reply.send(Ok(()));
    };
    // Unwritten acknowledgements no longer matter, and a write after the deletion would find no cursor.
    sub.writes.receipts.drain(..).for_each(|receipt| receipt.send(Ok(())));
    sub.writes.dirty_since = None;
    let incarnation = sub.incarnation;
    let cursors = subs.cursor_log();
    let resume = subs.resume.clone();
    topic.spawn(format!("delete subscription {name}"), async move {
        let result = cursors.delete(cursor).await;
        resume.try_run(move |subs, topic| {
            let result = match result {
                Ok(()) => Ok(()),
                // A concurrent request has already deleted the cursor.
                Err(WriteError::NoSuchCursor(_)) => Err(TopicError::SubscriptionNotFound(name.to_string())),
                Err(error) => {
                    reply.send(Err(TopicError::storage(&error)));
                    return Err(TopicError::storage(&error));
                }
            };
            if subs.get_same(&name, incarnation).is_some() {
                subs.by_name.remove(&name);
            }
            subs.durable.remove(cursor);
            subs.followers.remove(&cursor);
            topic.trim_due = true;
            reply.send(result);
            Ok(())
        });
    });
}
