//! Exhaustive exploration: every interleaving of the real writer, recoverers and stores in a small world, until there is no new state.
//! States that differ only by the numbers of their slots are one: with E = Qw every slot is like every other.
//!
//! | file | what it holds |
//! |---|---|
//! | `bookie` | a store, what of it is durable, requests and answers on their way |
//! | `caller` | the writer or a recoverer, and its transaction |
//! | `world` | a state of all of them, its steps, and what is left out of it |
//! | `observer` | the invariants |
//! | `search` | the order of visits, and what is remembered of them |
//! | `kept` | values that states share |

mod bookie;
mod caller;
mod kept;
mod observer;
mod search;
mod world;

use crate::record::LedgerRecord;
use kept::PERMUTATIONS;
use search::explore;
use std::collections::BTreeSet;
use world::{Bounds, State, World};

const LEAST: Bounds = Bounds { entries: 1, recoverers: 1, crashes: 0, faults: 0, readmissions: 0 };

fn to_its_end(world: World, seed: u64, on_state: impl FnMut(&State)) -> search::Found {
    let found = explore(world, 3_000_000, seed, on_state);
    assert!(found.complete && found.closed > 0, "{found}");
    found
}

#[test]
fn small_worlds_are_explored_to_their_ends() {
    let crash = Bounds { crashes: 1, ..LEAST };
    let changes = Bounds { faults: 1, readmissions: 1, ..crash };
    for bounds in [Bounds { entries: 2, ..crash }, Bounds { recoverers: 2, ..crash }, changes] {
        println!("{bounds:?}: {}", to_its_end(World::new(bounds), 0, |_| ()));
    }
}

/// Held against a plain search that merges no numberings and gives no dive up: the states visited, in all their numberings, are all there are,
/// and none is there twice.
#[test]
fn of_states_that_differ_by_their_slots_exactly_one_is_visited() {
    for bounds in
        [Bounds { crashes: 1, faults: 1, readmissions: 1, ..LEAST }, Bounds { recoverers: 2, ..LEAST }]
    {
        let mut world = World::new(bounds);
        let (mut all, mut open) = (BTreeSet::new(), vec![world.start]);
        while let Some(state) = open.pop() {
            if all.insert(state.fingerprint_under(0)) {
                state.steps(|step| open.push(world.after(&state, step).unwrap()));
            }
        }
        to_its_end(world, 1, |state| {
            let alike: BTreeSet<u64> = (0..PERMUTATIONS.len()).map(|n| state.fingerprint_under(n)).collect();
            assert!(alike.iter().all(|print| all.remove(print)), "visited twice, or cannot be reached");
        });
        assert_eq!(all.len(), 0, "states that were not visited");
    }
}

#[test]
fn what_is_left_out_of_states_changes_no_record_and_no_acknowledgement() {
    let changes = Bounds { faults: 1, readmissions: 1, ..LEAST };
    for bounds in [Bounds { entries: 2, crashes: 1, ..LEAST }, Bounds { recoverers: 2, ..LEAST }, changes] {
        let [with, without] = [true, false].map(|reduces| {
            let (mut world, mut outcomes) = (World::new(bounds), BTreeSet::new());
            world.reduces = reduces;
            to_its_end(world, 0, |state| {
                outcomes.insert((state.record.numbers(LedgerRecord::permuted).iter().min(), state.acked));
            });
            outcomes
        });
        assert_eq!(with, without, "{bounds:?}");
    }
}

/// `GEMINGA_EXPLORE=entries,recoverers,crashes,faults,readmissions,millions,seed` explores another world, to its end or as far as that many
/// million states, at 9 MB of fingerprints each. The seed chooses where it looks first. Without it, a sample of a large world.
#[test]
fn a_larger_world_is_explored_as_far_as_asked() {
    let asked = std::env::var("GEMINGA_EXPLORE").ok();
    let numbers = asked.as_deref().unwrap_or("3,2,1,1,1,1,0").split(',');
    let numbers: Vec<u64> = numbers.map(|n| n.parse().expect("a number")).collect();
    let [entries, recoverers, crashes, faults, readmissions, millions, seed] = numbers[..] else {
        panic!("GEMINGA_EXPLORE wants entries,recoverers,crashes,faults,readmissions,millions,seed");
    };
    let [entries, recoverers, crashes, faults, readmissions] =
        [entries, recoverers, crashes, faults, readmissions]
            .map(|n| u8::try_from(n).expect("a small number"));
    assert!(millions > 0, "GEMINGA_EXPLORE wants a limit of states: their memory is taken at the start");
    let bounds = Bounds { entries, recoverers, crashes, faults, readmissions };
    let found = explore(World::new(bounds), millions * 1_000_000, seed, |_| ());
    println!("{bounds:?}: {found}");
    assert!(found.violation.is_none() && found.closed > 0);
}

#[cfg(feature = "museum")]
#[test]
fn the_exploration_finds_what_the_museum_brings_back() {
    use crate::mutant::Mutant;
    for (mutant, bounds) in [
        (Mutant::FenceWithoutTerm, LEAST),
        // A change of the ensemble that crosses the close.
        (Mutant::StaleWriter, Bounds { faults: 1, ..LEAST }),
        // A crash leaves a gap, and the write-back of a recoverer that is overtaken hides it from the next.
        (Mutant::ProgressAsLac, Bounds { entries: 2, recoverers: 2, crashes: 1, ..LEAST }),
    ] {
        let _back = geminga_common::museum::bring_back(mutant);
        let found = explore(World::new(bounds), 3_000_000, 0, |_| ());
        println!("{mutant:?}: {found}\n");
        assert!(found.violation.is_some(), "{mutant:?} was not found");
    }
}
