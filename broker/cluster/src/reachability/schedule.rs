//! Delays actions until their verdict has lasted, because brokers notice a fault and its end at different times.

use super::report::Node;
use super::verdict::Verdict;
use geminga_common::clock::Mono;
use geminga_common::retry::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time that a reported broker has to reply through the metadata store.
const EVICT_AFTER: Duration = Duration::from_secs(1);
const ISOLATE_AFTER: Duration = Duration::from_millis(2500);
/// The lease period for which these times are chosen.
const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// The time without a verdict before a broker rejoins. It doubles with each isolation, so that a flapping link
/// moves few bundles.
const REJOIN_AFTER: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
/// The time in the cluster after which earlier isolations no longer count.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// After a longer gap between two steps, this broker's view may be outdated, so all waits start again.
const STALL: Duration = Duration::from_secs(1);

/// An action that is due.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Revoke the lease of another broker.
    Evict(Node),
    /// Revoke the own lease, and close the clients.
    Isolate,
    /// Take a lease again.
    Rejoin,
}

/// One broker's pending actions.
#[derive(Default)]
pub struct Schedule {
    /// Added to the waits before a broker leaves.
    extra: Duration,
    since: BTreeMap<Action, Mono>,
    last_step: Mono,
    last_isolated: Mono,
    isolations: u32,
    is_isolated: bool,
}

impl Schedule {
    /// An operator who lengthens the `lease` expects longer stalls, so half of the increase delays leaving too.
    #[must_use]
    pub fn new(lease: Duration) -> Self {
        Self { extra: lease.saturating_sub(DEFAULT_LEASE) / 2, ..Self::default() }
    }

    /// Whether the broker has isolated itself.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// Records that the broker has carried out [`Action::Isolate`] or [`Action::Rejoin`].
    pub fn set_isolated(&mut self, is_isolated: bool, now: Mono) {
        if is_isolated {
            self.isolations = if now < self.last_isolated + FORGET_AFTER { self.isolations + 1 } else { 1 };
        }
        self.is_isolated = is_isolated;
        self.last_isolated = now;
    }

    /// Returns the due actions of the broker `own`. Call it several times per second. `is_needed` means that no
    /// broker is registered.
    pub fn step(&mut self, verdict: &Verdict, own: &Node, is_needed: bool, now: Mono) -> Vec<Action> {
        if now > std::mem::replace(&mut self.last_step, now) + STALL {
            self.since.clear();
        }
        let others = verdict.unresponsive.iter().filter(|node| *node != own && !self.is_isolated);
        let change = match (verdict.cut_off.get(own), self.is_isolated) {
            (Some(_), false) => Some(Action::Isolate),
            (None, true) => Some(Action::Rejoin),
            _ => None,
        };
        let wanted = others.cloned().map(Action::Evict).chain(change);
        self.since = wanted.map(|it| (it.clone(), self.since.get(&it).copied().unwrap_or(now))).collect();
        let delay = |action: &Action| match action {
            Action::Evict(_) => EVICT_AFTER + self.extra,
            Action::Isolate => ISOLATE_AFTER + self.extra,
            Action::Rejoin if is_needed => Duration::ZERO,
            Action::Rejoin => REJOIN_AFTER.bound(self.isolations.saturating_sub(1)),
        };
        self.since.iter().filter(|(it, since)| now >= **since + delay(it)).map(|(it, _)| it.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reachability::Cause;

    /// The milliseconds until an action is due, if that is within `limit_ms`.
    fn wait(schedule: &mut Schedule, verdict: &Verdict, limit_ms: u64) -> Option<u64> {
        let start = schedule.last_step;
        (0..=limit_ms).step_by(100).find(|ms| {
            !schedule.step(verdict, &Node::default(), false, start + Duration::from_millis(*ms)).is_empty()
        })
    }

    #[test]
    fn a_verdict_must_last_without_a_break() {
        let verdict = Verdict { cut_off: [(Node::default(), Cause::Bookies)].into(), ..Verdict::default() };
        let schedule = &mut Schedule::default();
        assert_eq!(wait(schedule, &verdict, 2000), None);
        assert_eq!(wait(schedule, &Verdict::default(), 0), None);
        assert_eq!(wait(schedule, &verdict, 9000), Some(2500));
        assert_eq!(wait(&mut Schedule::new(2 * DEFAULT_LEASE), &verdict, 9000), Some(7500));
    }

    #[test]
    fn a_broker_that_was_frozen_waits_again() {
        let other = Node { process: 1, ..Node::default() };
        let verdict = Verdict { unresponsive: [other].into(), ..Verdict::default() };
        let schedule = &mut Schedule::default();
        assert_eq!(wait(schedule, &verdict, 900), None);
        assert_eq!(schedule.step(&verdict, &Node::default(), false, Duration::from_secs(5)), []);
        assert_eq!(wait(schedule, &verdict, 9000), Some(1000));
    }

    #[test]
    fn a_flapping_broker_stays_out_longer_unless_it_is_needed() {
        let healthy = Verdict::default();
        let schedule = &mut Schedule::default();
        for (rejoins_s, stays_s) in [(3, 1), (6, 1), (12, 1), (24, 1), (48, 1), (60, 600), (3, 1)] {
            schedule.set_isolated(true, schedule.last_step);
            assert_eq!(wait(schedule, &healthy, 99_000), Some(rejoins_s * 1000));
            schedule.set_isolated(false, schedule.last_step);
            assert_eq!(wait(schedule, &healthy, stays_s * 1000), None);
        }
        schedule.set_isolated(true, schedule.last_step);
        assert_eq!(schedule.step(&healthy, &Node::default(), true, schedule.last_step), [Action::Rejoin]);
    }
}
