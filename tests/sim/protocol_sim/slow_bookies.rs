//! Simulates clients marking a bookie as slow for a while (quarantine), and writers then replacing it.
//!
//! No latency is measured. A fault declares a bookie slow (a verdict), whether or not its disk is. A bookie
//! that stays fast is the harder case, because its acks race with the change that replaces it. All clients
//! see the same verdicts, each at its next event.
//!
//! To cause more replacements than production would, any number of bookies can be quarantined at once, and
//! new ledgers are still placed on them.

use crate::damage::Planned;
use crate::ledger::{place, plan};
use crate::plan::{SECOND, Us};
use crate::world::World;
use crate::writer::Shell;
use geminga_bookie_client::rpc::BookieRef;
use geminga_bookie_client::writer::state::{ChangeOutcome, Effect, Status};
use geminga_common::ids::BookieId;
use std::collections::BTreeMap;

/// While a bookie is marked as slow, writers check their ensembles for slow bookies this often.
const TOLD_EVERY: Us = 5 * SECOND;

/// How often a bookie has been marked as slow so far, and when each bookie's latest mark expires.
#[derive(Default)]
pub(crate) struct Verdicts {
    passed: u64,
    until: BTreeMap<BookieId, Us>,
}

/// A token that changes whenever writers should check their ensembles for slow bookies again.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Told(u64, Us);

impl World {
    /// Marks a bookie as slow for a while: the first one from index `drawn` on that is in the open ledger's
    /// ensemble, or else `drawn`.
    pub(crate) fn find_slow(&mut self, drawn: usize) {
        let open = self.check.topic.open.and_then(|id| self.check.ledgers.get(&id)?.record.as_ref());
        let on = |node: &usize| {
            let member = Some(&self.nodes[*node].me);
            open.is_some_and(|r| r.last_fragment().ensemble.iter().any(|slot| slot.as_ref() == member))
        };
        let all = self.nodes.len();
        let node = (0..all).map(|n| (drawn + n) % all).find(on).unwrap_or(drawn);
        self.inject("slow verdict");
        let stands = self.now + SECOND + self.rng.below(20 * SECOND);
        if self.rng.below(2) == 0 {
            self.nodes[node].slow_until = self.now + SECOND + self.rng.below(10 * SECOND);
        }
        self.slow.passed += 1;
        self.slow.until.insert(self.nodes[node].id.clone(), stands);
        self.trace.note(self.now, "slow", node as u64, 0, || format!("b{node} is found slow until {stands}"));
    }

    /// Whether the bookie is currently marked as slow.
    pub(crate) fn is_slow(&self, bookie: &BookieRef) -> bool {
        self.slow.until.get(&bookie.id).is_some_and(|until| self.now < *until)
    }

    fn slow_generation(&self) -> Told {
        let stands = self.slow.until.values().any(|until| self.now < *until);
        Told(self.slow.passed, if stands { self.now / TOLD_EVERY } else { 0 })
    }
}

impl Shell {
    /// Replaces one slow bookie in the writer's ensemble, but only if a replacement is available.
    pub(crate) fn leave_slow(&mut self) {
        let told = self.cx.sim.w.borrow().slow_generation();
        if told == self.slow_generation || self.state.changing() || *self.state.status() != Status::Open {
            return;
        }
        self.slow_generation = told;
        let slow = |bookie: &BookieRef| self.cx.sim.w.borrow().is_slow(bookie);
        let members: Vec<BookieRef> = self.state.members().cloned().collect();
        for slot in 0..self.state.record().quorum.ensemble() {
            if !self.state.slot(slot).bookie.as_ref().is_some_and(slow) {
                continue;
            }
            // Like real placement, exclude slow bookies and other incarnations of current members.
            let no_better = |by: &&BookieRef| slow(by) || members.iter().any(|m| m.id == by.id);
            let no_better = self.bookies.borrow().iter().filter(no_better).cloned().collect::<Vec<_>>();
            let exclude: Vec<BookieRef> = members.iter().cloned().chain(no_better).collect();
            let mut found = place(&self.cx, &self.bookies, [slot].into_iter().collect(), &exclude);
            let planned = plan(&self.cx, &found);
            let owed = self.state.record().repair.len();
            if let Some((_, by)) = found.pop()
                && self.state.on_slow(slot, by, &mut self.effects)
            {
                self.planned.replace(planned).into_iter().for_each(Planned::settled);
                self.leaving_slow = true;
                let owes = |e: &Effect| matches!(e, Effect::Commit(next) if next.repair.len() > owed);
                let owes = self.effects.iter().any(owes);
                return self.cx.check(|c| c.seen.slow_owed += u64::from(owes));
            }
            planned.settled();
            self.cx.check(|c| c.seen.slow_kept += 1);
        }
    }

    /// Updates the run's statistics after an ensemble change that replaces a slow bookie.
    pub(crate) fn left_slow(&mut self, outcome: &ChangeOutcome) {
        if !std::mem::take(&mut self.leaving_slow) {
            return;
        }
        let in_flight = self.state.lac() < self.state.last_sent();
        if let ChangeOutcome::Committed(_) = outcome {
            self.cx.check(|c| {
                c.seen.slow_left += 1;
                c.seen.slow_left_in_flight += u64::from(in_flight);
            });
        }
    }
}
