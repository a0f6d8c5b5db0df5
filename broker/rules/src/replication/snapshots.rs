//! Relates positions of a topic in different clusters, for replicated subscriptions. No I/O.
//!
//! A *snapshot* says: every replicated message that another cluster has before its position is here before
//! `local`. To take one, the topic asks each cluster for its end. The response follows that cluster's own
//! messages, so they have arrived with it. With several clusters, one may hold messages of another that are still
//! on their way here. A second round of requests waits for those.

use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The shortest time between two snapshots.
const INTERVAL: Duration = Duration::from_secs(1);
/// An unanswered snapshot is started again after this time, which doubles with each failure.
const TIMEOUT: Duration = Duration::from_secs(4);
const DOUBLINGS_MAX: u32 = 6;
/// The most snapshots that are kept for subscriptions that are behind.
const KEPT_MAX: usize = 128;

/// Positions in all clusters that correspond to each other.
pub struct Snapshot {
    /// Counts the snapshots, from 1.
    pub number: u64,
    /// The end of the local topic when the snapshot was started.
    pub start: Position,
    /// The position in this cluster.
    pub local: Position,
    /// The position in each other cluster.
    pub remote: BTreeMap<String, Position>,
}

struct Pending {
    started: Mono,
    /// The end of the local topic at the start.
    end: Position,
    /// The responses of the first round.
    remote: BTreeMap<String, Position>,
    awaited: BTreeSet<String>,
    is_last_round: bool,
}

/// The snapshots of one topic.
#[derive(Default)]
pub struct Snapshots {
    /// Distinguishes the request ids from those of earlier loads of the topic.
    prefix: String,
    requests: u64,
    pending: Option<Pending>,
    failures: u32,
    /// The earliest start of the next snapshot.
    next_at: Option<Mono>,
    /// The local end that the latest snapshot covers.
    covered: Option<Position>,
    kept: Vec<Snapshot>,
}

impl Snapshots {
    /// `prefix` must be unique, because it starts the snapshots' ids.
    pub fn new(prefix: String) -> Self {
        Self { prefix, ..Self::default() }
    }

    /// Abandons the snapshot in progress, because its markers may be lost, and asks for a new one.
    pub fn restart(&mut self) {
        self.pending = None;
        self.failures = 0;
        self.next_at = None;
        self.covered = None;
    }

    /// When to call [`Self::start`]; `None` if the topic has not grown since the latest snapshot.
    pub fn due(&self, end: Position) -> Option<Mono> {
        (self.covered != Some(end)).then(|| self.next_at.unwrap_or(Mono::ZERO))
    }

    /// Starts a snapshot, and returns the id of the request to send to all `clusters`.
    pub fn start(&mut self, clusters: BTreeSet<String>, end: Position, now: Mono) -> String {
        self.failures = if self.pending.is_some() { DOUBLINGS_MAX.min(self.failures + 1) } else { 0 };
        self.next_at = Some(now + TIMEOUT * (1 << self.failures));
        let remote = BTreeMap::new();
        let is_last_round = clusters.len() == 1;
        self.pending = Some(Pending { started: now, end, remote, awaited: clusters, is_last_round });
        self.requests += 1;
        self.request_id()
    }

    fn request_id(&self) -> String {
        format!("{}-{}", self.prefix, self.requests)
    }

    /// Records a response that arrived when the local topic ended at `local`. Returns the id of the second
    /// round's request if that is to be sent now.
    pub fn responded(&mut self, from: &str, id: &str, remote: Position, local: Position) -> Option<String> {
        let is_current = id == self.request_id();
        let pending = self.pending.as_mut().filter(|_| is_current)?;
        pending.remote.entry(pending.awaited.take(from)?).or_insert(remote);
        if !pending.awaited.is_empty() {
            return None;
        }
        if !std::mem::replace(&mut pending.is_last_round, true) {
            pending.awaited = pending.remote.keys().cloned().collect();
            self.requests += 1;
            return Some(self.request_id());
        }
        let Pending { started, end, remote, .. } = self.pending.take()?;
        self.next_at = Some(started + INTERVAL);
        self.covered = Some(end);
        self.keep(Snapshot {
            number: self.kept.last().map_or(1, |last| last.number + 1),
            start: end,
            local,
            remote,
        });
        None
    }

    /// At the limit, drops the snapshot with the closest neighbours, so that the rest cover a backlog evenly.
    fn keep(&mut self, snapshot: Snapshot) {
        self.kept.push(snapshot);
        if self.kept.len() > KEPT_MAX {
            let gap = |index: &usize| self.kept[index + 1].number - self.kept[index - 1].number;
            self.kept.remove((1..KEPT_MAX).min_by_key(gap).unwrap_or(1));
        }
    }

    /// The latest snapshot that a subscription has passed if it has acknowledged everything before `floor`.
    pub fn passed(&self, floor: Position) -> Option<&Snapshot> {
        self.kept[..self.kept.partition_point(|snapshot| snapshot.local <= floor)].last()
    }

    /// Drops the snapshots before the latest one that `floor` has passed.
    pub fn forget_before(&mut self, floor: Position) {
        self.kept.drain(..self.kept.partition_point(|snapshot| snapshot.local <= floor).saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{EntryId, LedgerId};

    fn at(entry: u64) -> Position {
        Position::new(LedgerId(1), EntryId(entry))
    }

    fn start(snapshots: &mut Snapshots, clusters: &[&str], end: u64) -> String {
        snapshots.start(clusters.iter().map(ToString::to_string).collect(), at(end), Mono::ZERO)
    }

    #[test]
    fn three_clusters_pair_the_first_responses_with_the_end_after_the_second() {
        let mut snapshots = Snapshots::default();
        let first = start(&mut snapshots, &["b", "c"], 1);
        assert_eq!(snapshots.responded("b", &first, at(10), at(2)), None);
        assert_eq!(snapshots.responded("unknown", &first, at(0), at(2)), None);
        let second = snapshots.responded("c", &first, at(20), at(3)).unwrap();
        snapshots.responded("b", &second, at(11), at(4));
        snapshots.responded("c", &first, at(20), at(4));
        assert!(snapshots.passed(at(99)).is_none(), "a repeated response must not end the second round");
        snapshots.responded("c", &second, at(21), at(5));
        assert!(snapshots.passed(at(4)).is_none());
        assert!(snapshots.passed(at(5)).unwrap().remote.values().eq(&[at(10), at(20)]));
    }

    #[test]
    fn an_idle_topic_takes_no_snapshot_and_an_unanswered_one_backs_off() {
        let mut snapshots = Snapshots::default();
        start(&mut snapshots, &["b"], 1);
        let id = start(&mut snapshots, &["b"], 1);
        assert_eq!(snapshots.due(at(1)), Some(Mono::ZERO + TIMEOUT * 2));
        snapshots.responded("b", &id, at(1), at(1));
        assert_eq!([at(1), at(2)].map(|end| snapshots.due(end)), [None, Some(Mono::ZERO + INTERVAL)]);
    }

    #[test]
    fn snapshots_cover_a_long_backlog_evenly() {
        let mut snapshots = Snapshots::default();
        for end in 1..=5000 {
            let id = start(&mut snapshots, &["b"], end);
            snapshots.responded("b", &id, at(end), at(end));
        }
        assert_eq!(snapshots.kept.len(), KEPT_MAX);
        assert!((1..=5000).all(|floor| floor - snapshots.passed(at(floor)).unwrap().number < 100));
        snapshots.forget_before(at(5000));
        assert_eq!(snapshots.kept.len(), 1);
    }
}
