//! Injects known bugs into `network_sim` and checks that each one is detected within a given number of seeds.

use crate::shared::seed_runner::detect;
use geminga_bookie_client::injected_bugs::InjectedBug;
use geminga_common::museum::{self, InjectionGuard};

/// Each bug with the maximum number of seeds.
const BUGS: [(InjectedBug, u64); 3] = [
    (InjectedBug::FenceWithoutTerm, 20),
    (InjectedBug::RecoverFromBelow, 60),
    (InjectedBug::DamageEndsRead, 60),
];

/// Enables, on this thread, the bug with this name.
pub(crate) fn inject(name: &str) -> Option<InjectionGuard> {
    BUGS.into_iter().find(|(bug, _)| format!("{bug:?}") == name).map(|(bug, _)| museum::inject(bug))
}

/// Returns the bugs that were not detected.
pub(crate) fn every_mutant_is_caught() -> Vec<String> {
    BUGS.into_iter().flat_map(|(bug, seeds_max)| detect(&format!("{bug:?}"), seeds_max, "")).collect()
}
