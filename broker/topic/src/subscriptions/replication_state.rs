//! The replicators and snapshots of a replicated topic.

use crate::replication_feed::Feed;
use crate::state::TopicState;
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::replication::snapshots::{Snapshot, Snapshots};
use geminga_broker_rules::replication::{Frontier, Marker, Stall, StallCause};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The state that only a replicated topic has.
pub(crate) struct Replication {
    /// By the name of the other cluster.
    pub(crate) links: BTreeMap<String, Link>,
    pub(crate) snapshots: Snapshots,
    pub(crate) frontiers: Frontiers,
    /// When the next snapshot or frontier is due.
    pub(crate) wake: Option<Mono>,
    /// The check that precedes the deletion of cursors.
    pub(crate) removal: Option<DropGuard>,
}

/// The topic's view of one replicator.
pub(crate) struct Link {
    pub(crate) subscription: SubscriptionName,
    /// `None` until the cursor exists.
    pub(crate) task: Option<DropGuard>,
    pub(crate) connection: Result<Arc<Feed>, Stall>,
    /// Markers that wait until the other cluster has confirmed all entries before their position.
    pub(crate) markers: VecDeque<(Position, Marker)>,
    /// For each subscription's incarnation, the last position that it has reported to the other cluster.
    pub(crate) updated: HashMap<u64, Position>,
    /// The incarnations of the subscriptions whose backlog from before the replication has been searched for copies.
    pub(crate) scanned: BTreeSet<u64>,
    pub(crate) traffic: Meter<2>,
    pub(crate) totals: [u64; 2],
}

impl Link {
    pub(crate) fn new(subscription: SubscriptionName, now: Mono) -> Self {
        Self {
            subscription,
            task: None,
            connection: Err(StallCause::Connecting.with("the replicator is starting")),
            markers: VecDeque::new(),
            updated: HashMap::new(),
            scanned: BTreeSet::new(),
            traffic: Meter::new(now),
            totals: [0; 2],
        }
    }
}

/// A floor is reported once it has not moved for this long.
const REST: Duration = Duration::from_millis(200);

/// A floor that keeps moving is reported if it passes no snapshot for this long.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// How many entries before the floor the first scan starts. They may have been consumed but not reported before the
/// topic was loaded.
const LOOK_BACK: usize = 1000;

/// Both maps are keyed by the subscription's incarnation.
#[derive(Default)]
pub(crate) struct Frontiers {
    pub(crate) outgoing: HashMap<u64, Report>,
    /// The latest frontier of each subscription whose entries are being read.
    pub(crate) incoming: HashMap<u64, Frontier>,
}

/// What a subscription that is consumed here tells the other clusters.
pub(crate) struct Report {
    pub(crate) floor: Position,
    moved_at: Mono,
    /// Since when the floor has moved without a report, and the number of the snapshot that it had passed then.
    pub(crate) behind: Option<(Mono, Option<u64>)>,
    pub(crate) frontier: Frontier,
    /// The frontier accounts for the entries before this position.
    pub(crate) scanned: Position,
    /// The end of the scan in progress.
    pub(crate) scanning_to: Option<Position>,
    /// The clusters that do not have the frontier yet.
    pub(crate) unsent: BTreeSet<String>,
}

impl Report {
    pub(crate) fn new(topic: &TopicState, floor: Position) -> Self {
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
    pub(crate) fn observe(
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
