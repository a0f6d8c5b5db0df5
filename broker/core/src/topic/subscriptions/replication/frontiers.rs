//! Lets a replicated subscription follow to the exact entry, where snapshots are too coarse or missing.
//!
//! The consuming cluster reads the entries that the subscription has passed since its last snapshot, and sends their
//! [`Frontier`]. The other cluster reads from its own floor on, and acknowledges entries until one is not before the
//! frontier. A busy subscription keeps passing snapshots, so it causes no such reads.

use crate::replication::snapshots::Snapshot;
use crate::replication::{Frontier, Marker, SourcePosition};
use crate::topic::continuation::Resume;
use crate::topic::state::TopicState;
use crate::topic::subscriptions::{Subscriptions, acks};
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// A floor is reported once it has not moved for this long.
const REST: Duration = Duration::from_millis(200);
/// A floor that keeps moving is reported if it passes no snapshot for this long.
const DELAY_MAX: Duration = Duration::from_secs(2);
const READ_LIMIT: ReadLimit = ReadLimit { entries: 256, bytes: 1 << 20 };
/// How many entries before the floor the first scan starts. They may have been consumed but not reported before the
/// topic was loaded.
const LOOK_BACK: usize = 1000;

/// Both maps are keyed by the subscription's incarnation.
#[derive(Default)]
pub(super) struct Frontiers {
    outgoing: HashMap<u64, Report>,
    /// The latest frontier of each subscription whose entries are being read.
    incoming: HashMap<u64, Frontier>,
}

/// What a subscription that is consumed here tells the other clusters.
struct Report {
    floor: Position,
    moved_at: Mono,
    /// Since when the floor has moved without a report, and the number of the snapshot that it had passed then.
    behind: Option<(Mono, Option<u64>)>,
    frontier: Frontier,
    /// The frontier accounts for the entries before this position.
    scanned: Position,
    /// The end of the scan in progress.
    scanning_to: Option<Position>,
    /// The clusters that do not have the frontier yet.
    unsent: BTreeSet<String>,
}

impl Report {
    fn new(topic: &TopicState, floor: Position) -> Self {
        let earlier = std::iter::successors(Some(floor), |at| topic.log.previous_position(*at));
        Self {
            floor,
            moved_at: topic.mono(),
            behind: Some((topic.mono(), None)),
            frontier: Frontier::new(),
            scanned: earlier.take(LOOK_BACK).last().unwrap_or(floor),
            scanning_to: None,
            unsent: BTreeSet::new(),
        }
    }

    /// Records the subscription's floor, and returns when to start a scan.
    fn observe(
        &mut self,
        floor: Position,
        passed: Option<&Snapshot>,
        end: Position,
        now: Mono,
    ) -> Option<Mono> {
        if floor > self.floor {
            let number = passed.map(|snapshot| snapshot.number);
            self.behind = self.behind.filter(|(_, known)| *known == number).or(Some((now, number)));
            self.floor = floor;
            self.moved_at = now;
        }
        if floor >= end {
            // The next snapshot is exact. A second report of this position could undo a seek in the other cluster.
            self.behind.take_if(|_| passed.is_some_and(|snapshot| snapshot.local >= floor));
            return None;
        }
        let (since, _) = self.behind.filter(|_| self.scanning_to.is_none())?;
        Some((self.moved_at + REST).min(since + DELAY_MAX))
    }
}

fn after(position: Position) -> Position {
    Position::new(position.ledger, EntryId(position.entry.0.saturating_add(1)))
}

fn own_cluster(topic: &TopicState) -> &str {
    topic.context.namespaces.clusters().names().own
}

fn own_position(topic: &TopicState, position: Position) -> SourcePosition {
    SourcePosition { incarnation: Some(topic.log.created_ms()), position }
}

/// Passes some entries from `from` on to `then`. It gets none after an error, which leaves the position to a later
/// frontier or snapshot.
fn read(
    resume: &Resume<Subscriptions>,
    from: Position,
    then: impl FnOnce(&mut Subscriptions, &TopicState, &[ReadEntry]) + Send + 'static,
) {
    resume.run(move |subs, topic| {
        let from = topic.log.clamp(from);
        let resume = subs.resume.clone();
        let outcome = topic.log.read(from, READ_LIMIT, ReadClass::CatchUp);
        topic.after_read(outcome, move |entries| {
            resume.run(|subs, topic| then(subs, topic, &entries.unwrap_or_default()));
        });
    });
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
    name: SubscriptionName,
    frontier: Frontier,
) {
    if let Some(creating) = subs.creating.get_mut(&name) {
        return creating
            .replies
            .push(subs.resume.reply(|subs, topic, _| received(subs, topic, name, frontier)));
    }
    if let Some(sub) = subs.by_name.get(&name).filter(|sub| sub.replicated && sub.is_durable())
        && let Some(replication) = &mut subs.replication
        && replication.frontiers.incoming.insert(sub.incarnation, frontier).is_none()
    {
        follow(&subs.resume, name, sub.incarnation, sub.floor(topic));
    }
}

/// Acknowledges the entries from the floor `from` on that are before the subscription's incoming frontier.
fn follow(resume: &Resume<Subscriptions>, name: SubscriptionName, key: u64, from: Position) {
    read(resume, from, move |subs, topic, entries| {
        let Some(incoming) = subs.replication.as_mut().map(|it| &mut it.frontiers.incoming) else { return };
        let (Some(frontier), Some(sub)) = (incoming.remove(&key), subs.by_name.get_mut(&name)) else {
            return;
        };
        if topic.closing || sub.incarnation != key || sub.fenced || sub.floor(topic) < from {
            return;
        }
        let is_done = |entry: &&ReadEntry| {
            sub.acks.is_acked(entry.position)
                || topic.is_aborted(entry.position)
                || is_before(topic, entry, &frontier)
        };
        let Some(last) = entries.iter().take_while(is_done).last() else { return };
        let old_floor = sub.acks.floor();
        if sub.acks.advance_floor(after(last.position), &sub.log(topic)) {
            acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
            sub.is_consumed_here = false;
        }
        if entries.last().is_some_and(|end| end.position == last.position) {
            incoming.insert(key, frontier);
            follow(&subs.resume, name, key, sub.floor(topic));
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
