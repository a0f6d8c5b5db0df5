//! Offload rules that span all closed ledgers of a topic. They matter when ledgers share a compound object.
//! No I/O.
//!
//! - [`plan`]: a change of several ledgers is atomic. An attempt is prepared, committed or abandoned for all
//!   of its ledgers at once.
//! - [`unreferenced`]: an attempt becomes garbage in exactly the transaction that removes its last reference.
//!   All references are in one topic record, and every transaction compares that record's revision, so two
//!   concurrent removals cannot each assume that the other reference remains.

use super::{Change, Garbage, OffloadState, Refused};
use crate::injected_bugs::{InjectedBug, active};
use crate::key::AttemptId;
use geminga_common::ids::LedgerId;
use std::collections::{BTreeMap, BTreeSet};

/// An object key that a transaction schedules for deletion, with the ledger id that is in the key.
pub type LedgerGarbage = (LedgerId, Garbage);

/// The result of changing the offload states of several ledgers in one transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The new state of each changed ledger.
    pub next: Vec<(LedgerId, OffloadState)>,
    /// Objects that may now be deleted. Filter them with [`unreferenced`]: other ledgers may still use them.
    pub garbage: Vec<LedgerGarbage>,
    /// Ledgers whose bookie copies are to be deleted, by writing a tombstone.
    pub tombstones: Vec<LedgerId>,
}

/// Computes the result of offload state changes to a topic's closed ledgers.
///
/// # Errors
/// See [`Refused`]. If one change is refused, none is applied.
pub fn plan<'a>(
    chain: impl Iterator<Item = (LedgerId, &'a OffloadState)> + Clone,
    changes: &[(LedgerId, Change)],
) -> Result<Plan, Refused> {
    let requested: BTreeMap<_, _> = changes.iter().map(|(ledger, change)| (*ledger, change)).collect();
    let mut plan = Plan::default();
    let mut shared = BTreeSet::new();
    for (ledger, state) in chain.clone() {
        let Some(change) = requested.get(&ledger) else { continue };
        let step = state.apply(change)?;
        debug_assert!(
            step.is_safe() || active(InjectedBug::CommitTwice),
            "a referenced attempt became garbage"
        );
        if let OffloadState::Prepared(attempt) = state {
            shared.insert(attempt.id);
        }
        let key_ledger = state.key_ledger(ledger);
        plan.garbage.extend(step.garbage.map(|garbage| (key_ledger, garbage)));
        plan.tombstones.extend(step.tombstone.then_some(ledger));
        plan.next.push((ledger, step.next));
    }
    if plan.next.len() != changes.len() {
        return Err(Refused::OtherAttempt);
    }
    let is_omitted = |(ledger, state): (LedgerId, &OffloadState)| {
        matches!(state, OffloadState::Prepared(attempt) if shared.contains(&attempt.id))
            && !requested.contains_key(&ledger)
    };
    if chain.clone().any(is_omitted) { Err(Refused::OtherLedgers) } else { Ok(plan) }
}

/// Keeps only the objects to delete that no ledger still references, each once. `left` must yield the state
/// of every ledger of the topic after the transaction.
#[must_use]
pub fn unreferenced<'a>(
    candidates: Vec<LedgerGarbage>,
    left: impl Iterator<Item = &'a OffloadState>,
) -> Vec<LedgerGarbage> {
    if candidates.is_empty() {
        return candidates;
    }
    let named: BTreeSet<AttemptId> = left.filter_map(OffloadState::attempt).collect();
    let mut last: BTreeMap<AttemptId, LedgerGarbage> = BTreeMap::new();
    for (ledger, garbage) in candidates {
        let museum = active(InjectedBug::DeleteReferenced) || active(InjectedBug::CommitTwice);
        if named.contains(&garbage.attempt) && !museum {
            continue;
        }
        let entry = last.entry(garbage.attempt).or_insert_with(|| (ledger, garbage.clone()));
        entry.1.not_before_ms = entry.1.not_before_ms.max(garbage.not_before_ms);
    }
    last.into_values().collect()
}

#[cfg(test)]
mod tests;
