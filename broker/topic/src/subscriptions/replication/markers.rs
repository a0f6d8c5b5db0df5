//! Replicated subscriptions: sends and answers markers, and moves subscriptions as other clusters report.

use super::{frontiers, link_mut, uncopied};
use crate::compacted_view::START;
use crate::state::TopicState;
use crate::subscriptions::replication_state::{Link, Replication};
use crate::subscriptions::reserved_names::check_name;
use crate::subscriptions::table::Subscriptions;
use crate::subscriptions::{acks, attach, replicated_flag};
use geminga_broker_catalog::reserved::COMPACTION_SUBSCRIPTION;
use geminga_broker_rules::Reply;
use geminga_broker_rules::replication::Marker;
use geminga_broker_storage::cursor::{CursorImage, LOST_CURSORS};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

/// The most markers that wait for one replicator. The oldest are dropped, and their snapshots time out.
const WAITING_MAX: usize = 64;

fn send_after(link: &mut Link, end: Position, marker: Marker) {
    if link.markers.len() == WAITING_MAX {
        link.markers.pop_front();
    }
    link.markers.push_back((end, marker));
}

fn request_all(replication: &mut Replication, id: &str, end: Position) {
    replication.links.values_mut().for_each(|link| send_after(link, end, Marker::Request(id.to_owned())));
}

/// Handles a marker from the cluster `from`. The messages that were sent before it must be stored.
pub(crate) fn received(subs: &mut Subscriptions, topic: &mut TopicState, from: &str, marker: Marker) {
    let end = topic.log.end();
    // A subscription can only follow between clusters that replicate to each other.
    let Some(link) = link_mut(subs, from).filter(|_| !topic.closing) else { return };
    match marker {
        Marker::Request(id) => send_after(link, end, Marker::Response(id, end)),
        Marker::Response(id, remote) => {
            if let Some(replication) = &mut subs.replication
                && let Some(next) = replication.snapshots.responded(from, &id, remote, end)
            {
                request_all(replication, &next, end);
            }
        }
        // A position past the end belongs to an earlier topic of this name.
        Marker::Update(_, below) if below > end => {}
        Marker::Update(name, below) => advance(subs, topic, from, name, below),
        Marker::Consumed(name, frontier) => frontiers::received(subs, topic, from, name, frontier),
    }
}

/// Acknowledges the entries before `below` that the other cluster has, and creates the subscription if necessary.
fn advance(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    from: &str,
    name: SubscriptionName,
    below: Position,
) {
    if check_name(&name).is_err() || [LOST_CURSORS, COMPACTION_SUBSCRIPTION].contains(&name.as_str()) {
        return;
    }
    let kept = subs.get(&name).and_then(|sub| uncopied::end(subs, topic, sub, from));
    if let Some(end) = kept.filter(|end| *end < below) {
        uncopied::pass_copies(subs, &name, from, end);
    }
    if let Some(sub) = subs.by_name.get_mut(&name) {
        let old_floor = sub.acks.floor();
        let log = sub.log(topic);
        let has_moved = match kept {
            _ if !sub.is_durable() || sub.fenced => false,
            None => sub.acks.advance_floor(below, &log),
            Some(end) => {
                let first = sub.acks.next_unacked(end, &log).filter(|first| *first < below);
                first.map(|first| sub.acks.ack_range(first, below, &log)).is_some()
            }
        };
        if has_moved {
            acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
            sub.is_consumed_here = false;
        }
        let incarnation = sub.incarnation;
        if !sub.replicated && !sub.fenced {
            replicated_flag::set(subs, topic, &name, true, Reply::new(drop));
        }
        if let Some(link) = link_mut(subs, from) {
            link.updated.entry(incarnation).or_insert(START);
        }
        return;
    }
    let start = topic.positions(true).clamp(below);
    let image = CursorImage { replicated: true, created_ms: 0, ..attach::new_cursor(topic, start) };
    let subscription = name.clone();
    let from = from.to_owned();
    // This may share a creation that is in progress at an earlier position.
    let created: Reply<()> = subs.resume.reply(move |subs, topic, created| match created {
        Ok(()) if topic.closing => {}
        Ok(()) => advance(subs, topic, &from, subscription, below),
        Err(error) => {
            tracing::debug!(topic = %topic.name, %subscription, %error, "cannot create a replicated subscription");
        }
    });
    attach::create(subs, topic, name, image, created);
}

/// Starts a snapshot if one is due, and passes the markers that are ready to the replicators.
pub(crate) fn finish_turn(subs: &mut Subscriptions, topic: &TopicState) {
    let Some(replication) = &mut subs.replication else { return };
    let replicated = || subs.by_name.values().filter(|sub| sub.replicated);
    let end = topic.log.end();
    let links = &replication.links;
    let is_connected = !links.is_empty() && links.values().all(|link| link.connection.is_ok());
    replication.wake = None;
    if let Some(lowest) = replicated().map(|sub| sub.floor(topic)).min().filter(|_| is_connected) {
        replication.snapshots.forget_before(lowest);
        if replication.snapshots.due(end).is_some_and(|due| due <= topic.mono()) {
            let id = replication.snapshots.start(links.keys().cloned().collect(), end, topic.mono());
            request_all(replication, &id, end);
        }
        replication.wake = replication.snapshots.due(end);
    }
    for (cluster, link) in &mut replication.links {
        let (Ok(feed), Some(own)) = (&link.connection, subs.by_name.get(&link.subscription)) else {
            continue;
        };
        while let Some((_, marker)) =
            link.markers.pop_front_if(|(after, _)| end.min(*after) <= own.floor(topic))
        {
            feed.push_marker(marker);
        }
        if link.updated.len() > 2 * subs.by_name.len() {
            link.updated.retain(|incarnation, _| replicated().any(|sub| sub.incarnation == *incarnation));
            link.scanned.retain(|incarnation| link.updated.contains_key(incarnation));
        }
        for sub in replicated().filter(|sub| !sub.fenced) {
            let passed = replication.snapshots.passed(sub.floor(topic)).filter(|_| sub.is_consumed_here);
            let known = passed.and_then(|snapshot| snapshot.remote.get(cluster).copied());
            // Without a position the update only creates the subscription, so that its messages are kept there.
            let below = known.unwrap_or(START);
            if link.updated.insert(sub.incarnation, below) < Some(below) {
                feed.push_marker(Marker::Update(sub.name.clone(), below));
            }
        }
    }
    if is_connected {
        frontiers::report(subs, topic);
    }
}
