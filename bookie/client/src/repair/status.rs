//! Classifies bookies for repair, from the registry and from how long each has been unreachable. Pure: the
//! caller passes the time.

use super::plan::MemberStatus;
use crate::registry::View;
use crate::registry::record::{BookieRecord, NodeState};
use crate::rpc::BookieRef;
use geminga_common::clock::Mono;
use geminga_common::ids::{BookieId, Incarnation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A bookie's id, its incarnation, whether its data counts as lost, and [`BookieRecord::damage_found`].
pub type Store = (BookieId, Option<Incarnation>, bool, Option<(u64, u64)>);

/// The status of all bookies, as one pass of repair over the ledgers sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BookieStatuses {
    view: Arc<View>,
    /// Bookies that have been unreachable for longer than the grace period.
    given_up: BTreeSet<BookieId>,
}

impl BookieStatuses {
    /// Returns the status of an ensemble member.
    #[must_use]
    pub fn of(&self, member: &BookieRef) -> MemberStatus {
        let known = self.view.bookies.get(&member.id);
        let Some(record) = known.and_then(|known| known.record.as_ref()) else {
            // A bookie never deletes its own record, so a missing record does not prove that its data is
            // gone.
            return if self.given_up.contains(&member.id) {
                MemberStatus::Gone
            } else {
                MemberStatus::Unreachable
            };
        };
        let live = known.and_then(|known| known.live.as_ref());
        let there = live.is_some_and(|live| live.incarnation == member.incarnation);
        match record.state {
            _ if record.incarnation != member.incarnation => MemberStatus::Gone,
            NodeState::Gone | NodeState::Lost => MemberStatus::Gone,
            NodeState::DataLoss => MemberStatus::Damaged,
            _ if there => MemberStatus::Healthy,
            _ if self.given_up.contains(&member.id) => MemberStatus::Gone,
            _ => MemberStatus::Unreachable,
        }
    }

    /// Returns whether `member` is alive but has found corruption, so that it may lack some of its copies.
    #[must_use]
    pub fn has_damage(&self, member: &BookieRef) -> bool {
        let record = self.view.bookies.get(&member.id).and_then(|known| known.record.as_ref());
        self.of(member) == MemberStatus::Healthy && record.is_some_and(|record| record.damage > 0)
    }

    /// Returns the registered bookies, in their current incarnations, that have this status.
    pub fn all(&self, status: MemberStatus) -> impl Iterator<Item = BookieRef> + '_ {
        self.view.bookies.iter().filter_map(move |(id, known)| {
            let store = BookieRef { id: id.clone(), incarnation: known.record.as_ref()?.incarnation };
            (self.of(&store) == status).then_some(store)
        })
    }

    /// Returns the running bookies that have lost data (state `DataLoss`).
    pub fn damaged(&self) -> impl Iterator<Item = BookieRef> + '_ {
        self.view.bookies.iter().filter_map(|(id, known)| {
            let record = known.record.as_ref().filter(|record| record.state == NodeState::DataLoss)?;
            known.live.as_ref()?;
            Some(BookieRef { id: id.clone(), incarnation: record.incarnation })
        })
    }

    /// Returns a summary of the bookies: their incarnations, whether their data is lost, and their corruption
    /// counts. When it changes, repair must scan all ledgers.
    #[must_use]
    pub fn stores(&self) -> BTreeSet<Store> {
        let one = |(id, known): (&BookieId, &crate::registry::BookieEntry)| {
            let record = known.record.as_ref();
            let lost = record.is_some_and(|record| {
                matches!(record.state, NodeState::Gone | NodeState::Lost | NodeState::DataLoss)
            });
            let damage = record.and_then(BookieRecord::damage_found);
            let lost = lost || self.given_up.contains(id);
            (id.clone(), record.map(|record| record.incarnation), lost, damage)
        };
        self.view.bookies.iter().map(one).collect()
    }

    /// Returns whether repair results based on these statuses are still valid for the newer registry snapshot
    /// `view`: no bookie's incarnation, data loss, corruption count or health has changed.
    #[must_use]
    pub fn still_valid_for(&self, view: View) -> bool {
        let now = Self { view: Arc::new(view), given_up: self.given_up.clone() };
        now.stores() == self.stores() && now.all(MemberStatus::Healthy).eq(self.all(MemberStatus::Healthy))
    }

    /// Returns the number of bookies that accept new entries.
    #[must_use]
    pub fn in_service(&self) -> usize {
        let serving = |known: &&crate::registry::BookieEntry| {
            known.live.is_some() && known.record.as_ref().is_some_and(|r| r.state == NodeState::ReadWrite)
        };
        self.view.bookies.values().filter(serving).count()
    }
}

/// Tracks when each bookie was first seen without a lease.
#[derive(Debug, Default)]
pub struct Absences(BTreeMap<BookieId, Mono>);

impl Absences {
    /// Classifies the bookies in `view`. A bookie that has had no lease for `grace` counts as gone. Also
    /// returns the time at which the next grace period ends.
    pub fn look(&mut self, view: Arc<View>, now: Mono, grace: Duration) -> (BookieStatuses, Option<Mono>) {
        let away = |id: &BookieId| view.bookies.get(id).is_some_and(|known| known.live.is_none());
        self.0.retain(|id, _| away(id));
        for id in view.bookies.keys().filter(|id| away(id)) {
            self.0.entry(id.clone()).or_insert(now);
        }
        let given_up = self.0.iter().filter(|(_, since)| now >= **since + grace).map(|(id, _)| id.clone());
        let given_up: BTreeSet<BookieId> = given_up.collect();
        let next = self.0.values().map(|since| *since + grace).filter(|due| *due > now).min();
        (BookieStatuses { view, given_up }, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::BookieEntry;
    use crate::registry::record::{Labels, LiveRecord};

    const GRACE: Duration = Duration::from_secs(600);

    fn view(bookies: &[(&str, u64, NodeState, bool)]) -> Arc<View> {
        let one = |(name, incarnation, state, live): &(&str, u64, NodeState, bool)| {
            let incarnation = Incarnation(*incarnation);
            let address = "h:1".to_owned();
            let live = live.then(|| LiveRecord { incarnation, address: address.clone(), process: 1 });
            let labels = Labels::default();
            let record = BookieRecord {
                incarnation,
                boot: 1,
                address,
                labels,
                state: *state,
                capacity_bytes: 0,
                entry_bytes_max: None,
                damage: 0,
                room: Default::default(),
            };
            (BookieId::new(name).unwrap(), BookieEntry { record: Some(record), live })
        };
        Arc::new(View { bookies: bookies.iter().map(one).collect(), ..View::default() })
    }

    fn member(name: &str, incarnation: u64) -> BookieRef {
        BookieRef { id: BookieId::new(name).unwrap(), incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn unreachable_bookie_is_gone_after_the_grace_period_until_it_returns() {
        use NodeState::ReadWrite;
        let mut absences = Absences::default();
        let at = |secs| Mono::ZERO + Duration::from_secs(secs);
        let away = view(&[("a", 1, ReadWrite, false), ("b", 1, ReadWrite, true)]);
        let (statuses, next) = absences.look(away.clone(), at(5), GRACE);
        assert_eq!(
            (statuses.of(&member("a", 1)), statuses.of(&member("b", 1))),
            (MemberStatus::Unreachable, MemberStatus::Healthy)
        );
        assert_eq!(next, Some(at(605)));
        let (statuses, next) = absences.look(away.clone(), at(605), GRACE);
        assert_eq!((statuses.of(&member("a", 1)), next), (MemberStatus::Gone, None));
        assert_eq!(statuses.in_service(), 1);
        let back = view(&[("a", 1, ReadWrite, true), ("b", 1, ReadWrite, true)]);
        let (statuses, _) = absences.look(back, at(606), GRACE);
        assert_eq!(statuses.of(&member("a", 1)), MemberStatus::Healthy);
        let (statuses, next) = absences.look(away, at(607), GRACE);
        assert_eq!(
            (statuses.of(&member("a", 1)), next),
            (MemberStatus::Unreachable, Some(at(1207))),
            "counted anew"
        );
    }

    #[test]
    fn corruption_triggers_a_scan_but_no_replacement() {
        let mut absences = Absences::default();
        let mut seen =
            View::clone(&view(&[("a", 1, NodeState::ReadWrite, true), ("b", 1, NodeState::ReadWrite, true)]));
        let before = absences.look(Arc::new(seen.clone()), Mono::ZERO, GRACE).0;
        let record = seen.bookies.values_mut().next().and_then(|known| known.record.as_mut());
        record.unwrap().damage = 1;
        let after = absences.look(Arc::new(seen), Mono::ZERO, GRACE).0;
        assert_ne!(before.stores(), after.stores(), "news");
        assert_eq!(after.of(&member("a", 1)), MemberStatus::Healthy);
        assert!(after.has_damage(&member("a", 1)) && !after.has_damage(&member("a", 2)));
        assert!(!after.has_damage(&member("b", 1)) && !before.has_damage(&member("a", 1)));
    }

    #[test]
    fn restart_invalidates_a_scan_only_if_the_store_has_corruption() {
        let started = |boot, damage| {
            let mut seen = View::clone(&view(&[("a", 1, NodeState::ReadWrite, true)]));
            let record = seen.bookies.values_mut().find_map(|known| known.record.as_mut()).unwrap();
            record.boot = boot;
            record.damage = damage;
            seen
        };
        for (damage, holds) in [(0, true), (1, false)] {
            let before = Absences::default().look(Arc::new(started(1, damage)), Mono::ZERO, GRACE).0;
            assert!(before.still_valid_for(started(1, damage)));
            assert_eq!(before.still_valid_for(started(2, damage)), holds);
        }
    }

    #[test]
    fn status_depends_on_incarnation_state_and_registration() {
        let mut absences = Absences::default();
        let seen = view(&[
            ("a", 2, NodeState::ReadWrite, true),
            ("b", 1, NodeState::DataLoss, true),
            ("c", 1, NodeState::Lost, false),
            ("d", 1, NodeState::Draining, true),
        ]);
        let (statuses, _) = absences.look(seen, Mono::ZERO, GRACE);
        assert_eq!(statuses.of(&member("a", 1)), MemberStatus::Gone, "its store was wiped");
        assert_eq!(statuses.of(&member("a", 2)), MemberStatus::Healthy);
        assert_eq!(statuses.of(&member("b", 1)), MemberStatus::Damaged);
        assert_eq!(statuses.of(&member("c", 1)), MemberStatus::Gone);
        assert_eq!(statuses.of(&member("d", 1)), MemberStatus::Healthy);
        assert_eq!(statuses.of(&member("x", 1)), MemberStatus::Unreachable, "nothing is known of it");
    }
}
