//! Detects suspect bookies: those that were wiped, lost data, were removed, or have had no lease for longer
//! than a grace period. It is pure: it takes registry snapshots and the time, and returns suspects.
//!
//! A suspicion is only a hint. A writer probes a suspect in its ensemble. Its owner closes the ledger early
//! if copies may be lost, because only closed ledgers are repaired.
//!
//! Each suspicion is reported once. A bookie that returns and disappears again is reported again.

use super::View;
use super::record::NodeState;
use crate::rpc::BookieRef;
use geminga_common::clock::Mono;
use geminga_common::ids::{BookieId, Incarnation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Why a bookie is suspect, in increasing order of how urgently its open ledgers should close.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Suspicion {
    /// The bookie has no lease, but may return with all its data.
    Unreachable,
    /// The bookie's copies are considered lost. They can be re-replicated as soon as another bookie is
    /// available.
    Lost,
    /// The bookie is running but cannot read some of its copies. They can be restored to it now.
    Damaged,
}

/// A bookie that may have failed or lost data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Suspect {
    /// The bookie's id.
    pub id: BookieId,
    /// The bookie's new incarnation, if only its earlier ones are suspect; `None` if all are.
    pub exempt_incarnation: Option<Incarnation>,
    /// The reason for the suspicion.
    pub why: Suspicion,
}

impl Suspect {
    /// Returns whether the suspicion applies to this ensemble member.
    #[must_use]
    pub fn is(&self, member: &BookieRef) -> bool {
        self.id == member.id && self.exempt_incarnation != Some(member.incarnation)
    }
}

/// The bookie failures and returns found in one snapshot of the bookie registry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observed {
    /// Bookies that are newly suspected of having failed or lost data.
    pub suspects: Vec<Suspect>,
    /// A bookie has returned or was permanently removed, so operations that waited for it can be retried.
    pub settled: bool,
    /// When to call [`SuspectDetector::observe`] again if the registry does not change; `None` if no timer is
    /// needed.
    pub again: Option<Mono>,
}

#[derive(Debug, Default)]
struct History {
    incarnation: Option<Incarnation>,
    unusable: bool,
    given_up: bool,
    damage: Option<(u64, u64)>,
    /// When the bookie was first seen without a lease, and the most severe suspicion reported since.
    absent: Option<(Mono, Option<Suspicion>)>,
}

/// How long a bookie may be without its lease before the cluster reacts.
#[derive(Clone, Copy, Debug)]
pub struct AbsenceTimeouts {
    /// Time without a lease until the writers of open ledgers check the bookie and replace it.
    pub grace: Duration,
    /// Time without a lease until the bookie's entries are re-replicated to other bookies.
    pub repair_after: Duration,
}

/// Detects bookies that may have failed or lost data, by comparing successive snapshots of the bookie
/// registry.
#[derive(Debug)]
pub struct SuspectDetector {
    timeouts: AbsenceTimeouts,
    past: BTreeMap<BookieId, History>,
    begun: bool,
}

impl SuspectDetector {
    /// Creates a detector with no history.
    #[must_use]
    pub fn new(timeouts: AbsenceTimeouts) -> Self {
        Self { timeouts, past: BTreeMap::new(), begun: false }
    }

    /// Compares a snapshot of the bookie registry with earlier ones, and reports bookies that may have
    /// failed.
    pub fn observe(&mut self, view: &View, now: Mono) -> Observed {
        let mut observed = Observed::default();
        let first = !std::mem::replace(&mut self.begun, true);
        let ids: BTreeSet<BookieId> = view.bookies.keys().chain(self.past.keys()).cloned().collect();
        for id in ids {
            let known = view.bookies.get(&id);
            let past = self.past.entry(id.clone()).or_default();
            let mut suspect = |exempt_incarnation, why| {
                observed.suspects.push(Suspect { id: id.clone(), exempt_incarnation, why })
            };
            if let Some(record) = known.and_then(|known| known.record.as_ref()) {
                let incarnation = Some(record.incarnation);
                if past.incarnation.is_some() && past.incarnation != incarnation {
                    suspect(incarnation, Suspicion::Lost);
                }
                past.incarnation = incarnation;
                let given_up = matches!(record.state, NodeState::Gone | NodeState::Lost);
                let unusable = given_up || record.state == NodeState::DataLoss;
                if unusable && !past.unusable {
                    suspect(None, Suspicion::Lost);
                }
                let damage = record.damage_found();
                if !unusable && damage.is_some() && damage != past.damage {
                    suspect(None, Suspicion::Damaged);
                }
                observed.settled |= given_up && !past.given_up && !first;
                past.unusable = unusable;
                past.given_up = given_up;
                past.damage = damage;
            }
            if known.is_some_and(|known| known.live.is_some()) {
                observed.settled |= past.absent.take().is_some();
                continue;
            }
            let (since, reported) = past.absent.get_or_insert((now, None));
            let AbsenceTimeouts { grace, repair_after } = self.timeouts;
            for (due, why) in
                [(*since + repair_after, Suspicion::Lost), (*since + grace, Suspicion::Unreachable)]
            {
                if *reported < Some(why) && due <= now {
                    *reported = Some(why);
                    suspect(None, why);
                } else if *reported < Some(why) {
                    observed.again = Some(observed.again.map_or(due, |at| at.min(due)));
                }
            }
        }
        observed
    }
}

#[cfg(test)]
mod tests {
    use super::super::BookieEntry;
    use super::super::record::{BookieRecord, Labels, LiveRecord};
    use super::*;

    const PATIENCE: AbsenceTimeouts =
        AbsenceTimeouts { grace: Duration::from_secs(5), repair_after: Duration::from_secs(30) };

    fn id() -> BookieId {
        BookieId::new("b1").unwrap()
    }

    fn view(incarnation: u64, state: NodeState, live: bool) -> View {
        let incarnation = Incarnation(incarnation);
        let record = BookieRecord {
            incarnation,
            boot: 1,
            address: "h:1".into(),
            labels: Labels::default(),
            state,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        let live = live.then(|| LiveRecord { incarnation, address: "h:1".into(), process: 1 });
        View {
            bookies: BTreeMap::from([(id(), BookieEntry { record: Some(record), live })]),
            ..View::default()
        }
    }

    fn at(seconds: u64) -> Mono {
        Duration::from_secs(seconds)
    }

    fn of(incarnation: u64) -> BookieRef {
        BookieRef { id: id(), incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn a_bookie_without_a_lease_is_suspect_after_the_grace_and_once() {
        let mut absence = SuspectDetector::new(PATIENCE);
        let alive = view(1, NodeState::ReadWrite, true);
        let dead = view(1, NodeState::ReadWrite, false);
        assert_eq!(absence.observe(&alive, at(0)), Observed::default(), "nothing is due while all live");
        let observed = absence.observe(&dead, at(1));
        assert_eq!((observed.suspects.len(), observed.again), (0, Some(at(6))));
        assert!(absence.observe(&dead, at(5)).suspects.is_empty());
        for (now, why, again) in [(6, Suspicion::Unreachable, Some(at(31))), (31, Suspicion::Lost, None)] {
            let suspects = vec![Suspect { id: id(), exempt_incarnation: None, why }];
            assert_eq!(absence.observe(&dead, at(now)), Observed { suspects, again, settled: false });
        }
        assert_eq!(absence.observe(&dead, at(60)), Observed::default(), "reported once; no timer left");
        assert!(absence.observe(&alive, at(61)).settled, "it is back");
        // A bookie that returns within the grace period is not suspect.
        absence.observe(&dead, at(62));
        assert!(absence.observe(&alive, at(66)).suspects.is_empty());
        absence.observe(&dead, at(67));
        assert_eq!(absence.observe(&View::default(), at(72)).suspects.len(), 1, "also when its record goes");
    }

    #[test]
    fn corruption_is_reported_once_per_boot() {
        let mut absence = SuspectDetector::new(PATIENCE);
        let reported = [(1, 0), (1, 1), (1, 1), (1, 2), (2, 2), (2, 0), (3, 0)].map(|(boot, damage)| {
            let mut view = view(1, NodeState::ReadWrite, true);
            let record = view.bookies.get_mut(&id()).unwrap().record.as_mut().unwrap();
            record.boot = boot;
            record.damage = damage;
            absence.observe(&view, at(0)).suspects.pop().map(|suspect| suspect.why)
        });
        let damaged = Some(Suspicion::Damaged);
        assert_eq!(reported, [None, damaged, None, damaged, damaged, None, None]);
    }

    #[test]
    fn new_incarnation_makes_old_ones_suspect_and_data_loss_makes_all_suspect() {
        let mut absence = SuspectDetector::new(PATIENCE);
        assert_eq!(absence.observe(&view(1, NodeState::ReadWrite, true), at(0)), Observed::default());
        let observed = absence.observe(&view(2, NodeState::ReadWrite, true), at(1));
        let [suspect] = &observed.suspects[..] else { panic!("{observed:?}") };
        assert!(suspect.is(&of(1)) && !suspect.is(&of(2)));
        let observed = absence.observe(&view(2, NodeState::DataLoss, true), at(2));
        assert!(observed.suspects[0].is(&of(2)) && !observed.settled);
        let observed = absence.observe(&view(2, NodeState::Lost, true), at(3));
        assert_eq!(observed.suspects, [], "known already");
        assert!(observed.settled, "nobody need wait for it any more");
        assert_eq!(absence.observe(&view(2, NodeState::Lost, true), at(4)), Observed::default());
    }
}
