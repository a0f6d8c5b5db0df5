//! Injects known bugs into `network_sim` and checks that each one is detected within a given number of seeds.

use crate::seed_runner::Totals;
use geminga_bookie_client::injected_bugs::InjectedBug;
use geminga_common::museum::{self, InjectionGuard};

/// The environment variable that selects a child process's bug, by its index in [`MUSEUM`].
pub(crate) const VARIABLE: &str = "GEMINGA_NETWORK_SIM_MUTANT";

/// Each row has a label, the bug, and the maximum number of seeds.
const MUSEUM: [(&str, InjectedBug, u64); 3] = [
    ("1", InjectedBug::FenceWithoutTerm, 20),
    ("2", InjectedBug::RecoverFromBelow, 60),
    ("13", InjectedBug::DamageEndsRead, 60),
];

/// Enables, on this thread, the bug that the environment selects.
pub(crate) fn asked() -> Option<InjectionGuard> {
    let number = std::env::var(VARIABLE).ok()?;
    let (_, defect, _) = MUSEUM[number.parse::<usize>().expect("a number of the list")];
    Some(museum::inject(defect))
}

/// Returns the bugs that were not detected.
pub(crate) fn every_mutant_is_caught() -> Vec<String> {
    let mut missed = Vec::new();
    for (at, (number, defect, most)) in MUSEUM.into_iter().enumerate() {
        match Totals::until_broken(most, &at.to_string()) {
            Some((seeds, broken)) => println!("museum {number} {defect:?}: {seeds} seeds: {broken}"),
            None => missed.push(format!("{defect:?} is not caught by {most} seeds")),
        }
    }
    missed
}
