//! Keeps the ledgers that subscriptions and requests need in memory, on a topic whose ledger list is paged.

use super::table::Subscriptions;
use super::{acks, admin, unacked_runs};
use crate::request::{AdminRequest, BacklogRange, ExpireLimit};
use crate::state::TopicState;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_storage::cursor::Log;
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;

/// Lets floors advance after a read of the ledger list. This also requests the ledgers of other floors.
pub(crate) fn listed(subs: &mut Subscriptions, topic: &TopicState) {
    for sub in subs.by_name.values_mut().filter(|sub| !sub.fenced && !topic.closing) {
        let old_floor = sub.acks.floor();
        if sub.acks.catch_up(&sub.log(topic)) {
            acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
        }
    }
}

/// Frees the ledgers that no subscription is near.
pub(crate) fn evict(subs: &Subscriptions, topic: &mut TopicState) {
    if let Some(ledgers) = topic.log.ledgers() {
        let in_use = subs.iter().flat_map(|sub| [sub.acks.floor(), sub.dispatcher.read_position()]);
        ledgers.evict_ledgers(in_use.map(|at| at.ledger));
    }
}

/// Makes the queries on which the answer to a request depends, so that the log records a ledger that they miss.
pub(crate) fn probe(subs: &Subscriptions, topic: &mut TopicState, request: &AdminRequest) {
    use AdminRequest as R;
    match request {
        R::Snapshot(_) => subs.iter().for_each(|sub| {
            topic.log.previous_position(sub.floor(topic));
        }),
        R::Skip(name, Some(entries), _) | R::Peek(name, entries, _) => {
            probe_backlog(subs, topic, name, *entries)
        }
        R::ListDelayed(name, ..) => probe_backlog(subs, topic, name, u64::MAX),
        R::UnackedRuns(name, BacklogRange { entries: Some(entries), .. }, _) => {
            probe_backlog(subs, topic, name, *entries)
        }
        R::UnackedRuns(name, range, _) => {
            let _probed = unacked_runs::list(subs, topic, name, *range);
            let _probed = range.before.map(|(end, _)| topic.log.previous_position(end));
        }
        R::Expire(name, ..) => _ = subs.get(name).map(|sub| sub.floor(topic)),
        R::ExpireTo(name, ExpireLimit::Before(at) | ExpireLimit::Through(at), _) => {
            let _probed = subs.get(name).map(|sub| (sub.floor(topic), topic.log.next(*at)));
        }
        R::ReadBacklog(name, from, _) => {
            let from = from.unwrap_or(topic.log.first_position());
            let _probed = subs.get(name).map(|sub| admin::committed_run(sub, topic, from, 1));
        }
        R::LastMessage(_) => _ = topic.last_committed(),
        R::Fragments(ledger, _) => _ = topic.fragments_of(*ledger),
        R::Ledgers(window, _) => _ = topic.ledger_stats(*window),
        R::NthEntry(from_start, nth, _) => _ = topic.nth_entry(*from_start, *nth),
        R::SizeFrom(at, _) => _ = topic.log.size_between(*at, *at),
        R::Offload(to, _) => {
            if let Some(ledgers) = topic.log.ledgers()
                && let Some(first) = ledgers.first_not_offloaded()
            {
                ledgers.need_range(Position::new(first, EntryId(0)), *to, 0);
            }
        }
        _ => {}
    }
}

/// Probes the ledgers of the oldest `entries` of a backlog.
fn probe_backlog(subs: &Subscriptions, topic: &mut TopicState, name: &SubscriptionName, entries: u64) {
    let Some(acks) = subs.get(name).map(|sub| &sub.acks) else { return };
    let floor = acks.floor();
    let end = topic.log.end();
    let aborted = topic.transactions.as_ref().map_or(0, |buffer| buffer.aborted().count_between(floor, end));
    if let Some(ledgers) = topic.log.ledgers() {
        ledgers.need_range(
            floor,
            floor,
            entries.saturating_add(aborted + acks.acked().holes.count_between(floor, end)),
        );
    }
}

/// Probes the floor of a consumer's subscription.
pub(crate) fn probe_consumer(subs: &Subscriptions, topic: &TopicState, key: ConsumerKey) {
    let _probed = subs.by_consumer.get(&key).and_then(|name| subs.get(name)).map(|sub| sub.floor(topic));
}
