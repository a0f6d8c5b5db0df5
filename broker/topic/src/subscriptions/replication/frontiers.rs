//! Lets a replicated subscription follow to the exact entry, where snapshots are too coarse or missing.
//!
//! The consuming cluster reads the entries that the subscription has passed since its last snapshot, and sends their
//! [`Frontier`]. The other cluster reads from its own floor on, and acknowledges entries until one is not before the
//! frontier. A busy subscription keeps passing snapshots, so it causes no such reads.

use super::reading::{after, read};
use super::uncopied;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::acks;
use crate::subscriptions::replication_state::Report;
use crate::subscriptions::subscription::Subscription;
use crate::subscriptions::table::Subscriptions;
use geminga_broker_rules::replication::{Frontier, Marker, SourcePosition};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

fn own_cluster(topic: &TopicState) -> &str {
    topic.context.namespaces.clusters().names().own
}

fn own_position(topic: &TopicState, position: Position) -> SourcePosition {
    SourcePosition { incarnation: Some(topic.log.created_ms()), position }
}

/// Sends the frontiers that are ready, and starts the scans that are due.
pub(super) fn report(subs: &mut Subscriptions, topic: &TopicState) {
    let Some(replication) = subs.replication.as_deref_mut() else { return };
    let reports = &mut replication.frontiers.outgoing;
    if reports.len() > 2 * subs.by_name.len() {
        reports.retain(|key, _| subs.by_name.values().any(|sub| sub.incarnation == *key));
    }
    for sub in subs.by_name.values().filter(|sub| sub.replicated) {
        let key = sub.incarnation;
        let floor = sub.floor(topic);
        let now = topic.mono();
        if sub.fenced || !sub.is_consumed_here {
            reports.remove(&key);
            continue;
        }
        let report = reports.entry(key).or_insert_with(|| Report::new(topic, floor));
        if floor < report.floor {
            *report = Report::new(topic, floor);
        }
        for (cluster, link) in &replication.links {
            let has_copies =
                || subs.by_name.get(&link.subscription).is_some_and(|own| own.floor(topic) >= report.scanned);
            if let Ok(feed) = &link.connection
                && report.unsent.contains(cluster)
                && has_copies()
            {
                feed.push_marker(Marker::Consumed(sub.name.clone(), report.frontier.clone()));
                report.unsent.remove(cluster);
            }
        }
        let passed = replication.snapshots.passed(floor);
        match report.observe(floor, passed, topic.log.end(), now) {
            Some(due) if due <= now => {
                report.scanned = passed.map_or(report.scanned, |snapshot| report.scanned.max(snapshot.start));
                report.behind = None;
                report.scanning_to = Some(floor);
                scan(&subs.resume, key, report.scanned, floor);
            }
            due => replication.wake = replication.wake.into_iter().chain(due).min(),
        }
    }
}

/// Adds the consumed entries from `from` up to `floor` to a subscription's frontier.
fn scan(resume: &Resume<Subscriptions>, key: u64, from: Position, floor: Position) {
    read(resume, from, move |subs, topic, entries| {
        let Some(replication) = subs.replication.as_deref_mut() else { return };
        let report = replication.frontiers.outgoing.get_mut(&key);
        let Some(report) = report.filter(|report| report.scanning_to == Some(floor)) else { return };
        // The entry at the floor also bounds its source, whose consumed entries may be trimmed already.
        for entry in entries.iter().take_while(|entry| entry.position <= floor) {
            if let Some((cluster, Some(source))) = topic.context.formats.copied_from(entry) {
                let position = if entry.position < floor { after(source.position) } else { source.position };
                report.frontier.insert(cluster, SourcePosition { position, ..source });
            }
        }
        if let Some(last) = entries.last().filter(|last| last.position < floor) {
            return scan(&subs.resume, key, after(last.position), floor);
        }
        report.frontier.retain(|cluster, _| replication.links.contains_key(cluster));
        report.frontier.insert(own_cluster(topic).to_owned(), own_position(topic, floor));
        report.scanned = floor;
        report.scanning_to = None;
        report.unsent = replication.links.keys().cloned().collect();
    });
}

/// Handles another cluster's frontier. An earlier update has created the subscription.
pub(super) fn received(
    subs: &mut Subscriptions,
    topic: &TopicState,
    cluster: &str,
    name: SubscriptionName,
    frontier: Frontier,
) {
    if let Some(creating) = subs.creating.get_mut(&name) {
        let cluster = cluster.to_owned();
        let repeat = subs.resume.reply(move |subs, topic, _| received(subs, topic, &cluster, name, frontier));
        return creating.replies.push(repeat);
    }
    let kept = subs.get(&name).and_then(|sub| uncopied::end(subs, topic, sub, cluster));
    let reached =
        frontier.get(own_cluster(topic)).filter(|it| it.incarnation == Some(topic.log.created_ms()));
    if let Some(end) = kept.filter(|end| reached.is_some_and(|reached| reached.position >= *end)) {
        uncopied::pass_copies(subs, &name, cluster, end);
    }
    if let Some(sub) = subs.by_name.get(&name).filter(|sub| sub.replicated && sub.is_durable())
        && let Some(replication) = &mut subs.replication
        && replication.frontiers.incoming.insert(sub.incarnation, frontier).is_none()
    {
        follow(&subs.resume, name, sub.incarnation, kept, next_to_follow(sub, topic, kept));
    }
}

/// The first unacknowledged entry, apart from those before `kept`; see [`uncopied::end`].
fn next_to_follow(sub: &Subscription, topic: &TopicState, kept: Option<Position>) -> Position {
    match kept {
        None => sub.floor(topic),
        Some(end) => sub.acks.next_unacked(end, &sub.log(topic)).unwrap_or(topic.log.end()),
    }
}

/// Acknowledges the entries from the first unacknowledged one, `from`, on that are before the subscription's incoming
/// frontier.
fn follow(
    resume: &Resume<Subscriptions>,
    name: SubscriptionName,
    key: u64,
    kept: Option<Position>,
    from: Position,
) {
    read(resume, from, move |subs, topic, entries| {
        let Some(incoming) = subs.replication.as_mut().map(|it| &mut it.frontiers.incoming) else { return };
        let (Some(frontier), Some(sub)) = (incoming.remove(&key), subs.by_name.get_mut(&name)) else {
            return;
        };
        if topic.closing || sub.incarnation != key || sub.fenced || next_to_follow(sub, topic, kept) < from {
            return;
        }
        let is_done = |entry: &&ReadEntry| {
            sub.acks.is_acked(entry.position)
                || topic.is_aborted(entry.position)
                || is_before(topic, entry, &frontier)
        };
        let Some(last) = entries.iter().take_while(is_done).last() else { return };
        let old_floor = sub.acks.floor();
        if next_to_follow(sub, topic, kept) <= last.position {
            sub.acks.ack_range(kept.map_or(old_floor, |_| from), after(last.position), &sub.log(topic));
            acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
            sub.is_consumed_here = false;
        }
        if entries.last().is_some_and(|end| end.position == last.position) {
            incoming.insert(key, frontier);
            follow(&subs.resume, name, key, kept, next_to_follow(sub, topic, kept));
        }
    });
}

fn is_before(topic: &TopicState, entry: &ReadEntry, frontier: &Frontier) -> bool {
    let (end, source) = match topic.context.formats.copied_from(entry) {
        Some((cluster, source)) => (frontier.get(&cluster), source),
        None => (frontier.get(own_cluster(topic)), Some(own_position(topic, entry.position))),
    };
    end.zip(source).is_some_and(|(end, it)| it.incarnation == end.incarnation && it.position < end.position)
}
