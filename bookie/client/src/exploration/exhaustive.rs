//! The exhaustive explorer (a model checker). It visits every interleaving of the ledger client's real
//! state machines with three in-memory bookies, and optionally a spare. States that differ only in the order of the bookies in the
//! ensemble are merged, because every bookie receives every entry.
//!
//! | File | Contents |
//! |---|---|
//! | `bookie` | a store, its durable state, and its requests and responses in flight |
//! | `ledger_client` | a writer, a recovery or an attempt to resume, and its metadata transaction |
//! | `world` | the global state, its transitions and the state space reductions |
//! | `invariants` | the invariant checks |
//! | `search` | the depth-first search and its set of visited states |
//! | `intern` | interning of the values that states share |

mod bookie;
mod intern;
mod invariants;
mod ledger_client;
mod search;
mod world;

use crate::record::LedgerRecord;
use intern::PERMUTATIONS;
use search::explore;
use std::collections::BTreeSet;
use world::{Bounds, State, World};

const LEAST: Bounds = Bounds {
    entries: 1,
    recoverers: 1,
    resumers: 0,
    takeovers: 0,
    has_spare: false,
    crashes: 0,
    faults: 0,
    readmissions: 0,
};
/// The ledger's creator and one later owner can each append an entry.
const RESUMING: Bounds = Bounds { entries: 2, recoverers: 0, resumers: 1, takeovers: 1, ..LEAST };
const TWO_RESUMERS: Bounds = Bounds { resumers: 2, ..RESUMING };
const WITH_RECOVERY: Bounds = Bounds { entries: 1, recoverers: 1, ..RESUMING };
const WITH_SPARE: Bounds = Bounds { has_spare: true, faults: 1, ..RESUMING };

fn explore_fully(world: World, seed: u64, on_state: impl FnMut(&State)) -> search::Found {
    let found = explore(world, 3_000_000, seed, on_state);
    assert!(found.complete && found.closed > 0, "{found}");
    found
}

#[test]
fn small_worlds_are_explored_to_their_ends() {
    let crash = Bounds { crashes: 1, ..LEAST };
    let changes = Bounds { faults: 1, readmissions: 1, ..crash };
    for bounds in [Bounds { entries: 2, ..crash }, Bounds { recoverers: 2, ..crash }, changes] {
        println!("{bounds:?}: {}", explore_fully(World::new(bounds), 0, |_| ()));
    }
}

#[test]
fn worlds_with_several_owners_are_explored_to_their_ends() {
    let crash = Bounds { crashes: 1, ..RESUMING };
    for bounds in [crash, Bounds { entries: 1, takeovers: 2, ..TWO_RESUMERS }, WITH_RECOVERY, WITH_SPARE] {
        println!("{bounds:?}: {}", explore_fully(World::new(bounds), 0, |_| ()));
    }
}

/// The search merges states that differ only in the order of the bookies. Compared with a plain search that
/// merges nothing, the visited states and their permutations must cover every reachable state exactly once.
#[test]
fn symmetry_reduction_visits_each_equivalence_class_once() {
    for bounds in [
        Bounds { crashes: 1, faults: 1, readmissions: 1, ..LEAST },
        Bounds { recoverers: 2, ..LEAST },
        RESUMING,
    ] {
        let mut world = World::new(bounds);
        let mut all = BTreeSet::new();
        let mut open = vec![world.start];
        while let Some(state) = open.pop() {
            if all.insert(state.fingerprint_under(0)) {
                state.steps(|step| open.push(world.after(&state, step).unwrap()));
            }
        }
        explore_fully(world, 1, |state| {
            let alike: BTreeSet<u64> = (0..PERMUTATIONS.len()).map(|n| state.fingerprint_under(n)).collect();
            assert!(alike.iter().all(|print| all.remove(print)), "visited twice, or cannot be reached");
        });
        assert_eq!(all.len(), 0, "states that were not visited");
    }
}

#[test]
fn state_reduction_preserves_records_and_acknowledgements() {
    let changes = Bounds { faults: 1, readmissions: 1, ..LEAST };
    for bounds in
        [Bounds { entries: 2, crashes: 1, ..LEAST }, Bounds { recoverers: 2, ..LEAST }, changes, RESUMING]
    {
        let [with, without] = [true, false].map(|reduces| {
            let mut world = World::new(bounds);
            let mut outcomes = BTreeSet::new();
            world.reduces = reduces;
            explore_fully(world, 0, |state| {
                outcomes.insert((state.record.numbers(LedgerRecord::permuted).iter().min(), state.acked));
            });
            outcomes
        });
        assert_eq!(with, without, "{bounds:?}");
    }
}

/// `GEMINGA_EXPLORE=entries,recoverers,crashes,faults,readmissions,millions,seed` selects the model. Append
/// `,resumers,takeovers,spares` for one with several owners. The search ends when it is complete or after that many million states, which need 9 MB per million. The seed
/// determines the search order. By default, the test samples a large model.
#[test]
fn a_larger_world_is_explored_as_far_as_asked() {
    let asked = std::env::var("GEMINGA_EXPLORE").ok();
    let numbers = asked.as_deref().unwrap_or("3,2,1,1,1,1,0").split(',');
    let mut numbers: Vec<u64> = numbers.map(|n| n.parse().expect("a number")).collect();
    if numbers.len() == 7 {
        numbers.extend([0; 3]);
    }
    let [entries, recoverers, crashes, faults, readmissions, millions, seed, resumers, takeovers, spares] =
        numbers[..]
    else {
        panic!(
            "GEMINGA_EXPLORE must be entries,recoverers,crashes,faults,readmissions,millions,seed[,resumers,takeovers,spares]"
        );
    };
    let [entries, recoverers, crashes, faults, readmissions, resumers, takeovers] =
        [entries, recoverers, crashes, faults, readmissions, resumers, takeovers]
            .map(|n| u8::try_from(n).expect("a small number"));
    assert!(millions > 0, "GEMINGA_EXPLORE needs a state limit: memory is allocated up front");
    let bounds = Bounds {
        entries,
        recoverers,
        resumers,
        takeovers,
        has_spare: spares > 0,
        crashes,
        faults,
        readmissions,
    };
    let found = explore(World::new(bounds), millions * 1_000_000, seed, |_| ());
    println!("{bounds:?}: {found}");
    assert!(found.violation.is_none() && found.closed > 0);
}

#[cfg(feature = "museum")]
#[test]
fn exhaustive_search_finds_the_museum_bugs() {
    use crate::injected_bugs::InjectedBug;
    for (mutant, bounds) in [
        (InjectedBug::FenceWithoutTerm, LEAST),
        // An ensemble change races with the close.
        (InjectedBug::StaleWriter, Bounds { faults: 1, ..LEAST }),
        // A crash leaves an entry short of copies. A superseded recovery then sends a LAC above that entry,
        // which hides the missing copies from the next recovery.
        (InjectedBug::ProgressAsLac, Bounds { entries: 2, recoverers: 2, crashes: 1, ..LEAST }),
        (InjectedBug::ResumeWithoutMember, RESUMING),
        (InjectedBug::ResumeWithinEpoch, RESUMING),
        (InjectedBug::EqualTermCounts, TWO_RESUMERS),
        (InjectedBug::RecoveryUnguarded, WITH_RECOVERY),
        (InjectedBug::ResumeAfterChange, WITH_SPARE),
        (InjectedBug::ChangeUnguarded, WITH_SPARE),
        (InjectedBug::EndWithoutCoverage, Bounds { entries: 1, faults: 2, ..RESUMING }),
        (InjectedBug::EndBelowQuorum, RESUMING),
    ] {
        let _back = geminga_common::museum::inject(mutant);
        let found = explore(World::new(bounds), 3_000_000, 0, |_| ());
        println!("{mutant:?}: {found}\n");
        assert!(found.violation.is_some(), "{mutant:?} was not found");
    }
}
