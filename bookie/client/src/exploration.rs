//! The randomized explorer: a test that runs the real state machines of the ledger client against in-memory
//! bookies, over a simulated network that delays, reorders and drops messages. It inspects the state of all
//! of them to check invariants I1 to I4, I10, I15 and I20 of `docs/internals/ledger-protocol.md`. A failing
//! seed is printed and replays identically.
//!
//! Adds from one sender to one bookie stay in order, as `BookieRpc` guarantees. All other messages may be
//! reordered.

mod exhaustive;
mod world;

use crate::quorum::QuorumSpec;
use geminga_common::ids::EntryId;
use geminga_common::rng::Rng;
use world::World;

/// The (ensemble size, write quorum, ack quorum) settings, which successive random seeds use in turn.
const QUORUMS: [(u32, u32, u32); 7] =
    [(1, 1, 1), (2, 2, 1), (2, 2, 2), (3, 3, 2), (3, 2, 2), (4, 3, 2), (5, 3, 2)];

/// Chooses and performs one event.
type Step = fn(&mut World, &mut Rng) -> Result<(), String>;

/// Simulates one ledger with random events and faults drawn from `seed`. The error names the violated
/// invariant.
fn schedule(seed: u64, step: Step) -> Result<World, String> {
    let mut rng = Rng::seeded(seed);
    let (e, w, a) = QUORUMS[(seed % QUORUMS.len() as u64) as usize];
    let spec = QuorumSpec::new(e, w, a).map_err(|e| e.to_string())?;
    let spares = rng.below(3) as usize;
    let mut world = World::new(spec, e as usize + spares);
    let steps = 20 + rng.below(120);
    for _ in 0..steps {
        step(&mut world, &mut rng)?;
    }
    world.settle(&mut rng)?;
    Ok(world)
}

fn step(world: &mut World, rng: &mut Rng) -> Result<(), String> {
    match rng.below(100) {
        0..14 => world.append(1 + rng.below(3)),
        14..17 => world.start_recovery(),
        17 => world.crash_recovery(rng),
        18..20 => world.patience_over(rng),
        20 => world.deadline(rng),
        21 => world.wipe(rng),
        22 => world.close(),
        23 => world.readmit(),
        24..26 => world.probe(rng),
        26..30 => world.lose(rng),
        _ => world.deliver(rng),
    }
    world.check()
}

/// As [`step`], while the bundle changes owners that try to resume the ledger. Recoveries and closes are rarer, because
/// they end it.
fn step_with_owners(world: &mut World, rng: &mut Rng) -> Result<(), String> {
    let epoch = world.some_epoch(rng);
    match rng.below(100) {
        0..3 => world.change_owner(),
        3..9 => world.start_resuming(epoch),
        9 => world.start_recovery_at(epoch),
        10..13 => world.select_writer(rng),
        13..18 => world.append(1),
        18..21 => world.drop_adds(),
        21..28 => world.lose(rng),
        28..42 => return step(world, rng),
        _ => world.deliver(rng),
    }
    world.check()
}

fn first_failure(seeds: std::ops::Range<u64>, step: Step) -> Option<(u64, String)> {
    seeds.into_iter().find_map(|seed| schedule(seed, step).err().map(|error| (seed, error)))
}

/// Checks the protocol's invariants on random simulations. Set the environment variable
/// `GEMINGA_SEEDS=first..end` to run other seeds.
#[test]
fn twenty_thousand_schedules_keep_every_invariant() {
    let asked = std::env::var("GEMINGA_SEEDS").ok();
    let seeds = asked.as_deref().and_then(|text| text.split_once("..")).map_or(0..20_000, |(first, end)| {
        first.parse().expect("a number before ..")..end.parse().expect("a number after ..")
    });
    assert_eq!(first_failure(seeds.clone(), step), None, "with one owner");
    assert_eq!(first_failure(seeds, step_with_owners), None, "with several owners");
}

/// Checks that the random simulations reach the protocol's rare paths. Without that, finding no invariant
/// violation would prove little.
#[test]
fn the_schedules_reach_the_rare_paths() {
    let [coverage, owners] = [step, step_with_owners].map(|step| {
        let mut coverage = world::Coverage::default();
        for seed in 0..3_000 {
            coverage.add(&schedule(seed, step).unwrap_or_else(|e| panic!("seed {seed}: {e}")).coverage);
        }
        coverage
    });
    assert!(
        owners.resumed > 300 && owners.not_resumed > 300 && owners.acked_after_resuming > 300,
        "{owners:?}"
    );
    assert!(owners.ended > 200, "{owners:?}");
    assert!(coverage.acked > 1000, "{coverage:?}");
    assert!(coverage.fenced_writers > 100, "{coverage:?}");
    assert!(coverage.changes > 100 && coverage.probed_out > 20, "{coverage:?}");
    assert!(coverage.closed_by_recovery > 100 && coverage.closed_by_writer > 100, "{coverage:?}");
    assert!(
        coverage.written_back > 100 && coverage.superseded > 20 && coverage.undecided > 20,
        "{coverage:?}"
    );
}

#[test]
fn a_seed_replays_identically() {
    for seed in [3, 17, 1234] {
        let a = schedule(seed, step_with_owners).unwrap();
        let b = schedule(seed, step_with_owners).unwrap();
        assert_eq!(a.digest(), b.digest());
    }
}

/// The scenario of BookKeeper issue #2614: an entry is one copy short of its ack quorum, recovery does not
/// see it, and the old writer continues. The entry must never be acknowledged.
#[test]
fn entry_below_its_ack_quorum_never_completes_after_the_close() {
    let mut w = World::new(QuorumSpec::new(3, 3, 2).unwrap(), 3);
    w.append(1);
    w.deliver_adds_to(0);
    w.start_recovery();
    // The fence reaches only the two bookies that lack the entry.
    w.deliver_fences_to(1);
    w.deliver_fences_to(2);
    w.patience_over_all();
    w.deliver_from_recoverers();
    assert_eq!(w.closed_at(), Some(None), "two provable absences close the ledger empty");
    w.deliver_adds_to(1);
    w.deliver_adds_to(2);
    w.deliver_answers();
    assert_eq!(w.acked(), None, "both refuse the old writer");
    w.check().unwrap();
}

/// BookKeeper #2615: the bookies of a new fragment have no LAC. Recovery must not modify the previous
/// fragment.
#[test]
fn recovery_of_a_new_fragment_leaves_the_previous_one_unchanged() {
    let mut w = World::new(QuorumSpec::new(3, 3, 2).unwrap(), 6);
    w.append(3);
    w.deliver_everything();
    for bookie in 0..2 {
        w.wipe_bookie(bookie);
    }
    w.append(1);
    w.deliver_everything();
    let before = w.fragments();
    assert!(before.len() > 1, "{before:?}");
    w.start_recovery();
    w.deliver_everything();
    assert_eq!(w.closed_at(), Some(Some(EntryId(3))));
    assert_eq!(w.fragments()[0], before[0]);
    assert!(w.fragments().is_sorted_by(|a, b| a.first < b.first));
}

/// BookKeeper #4701: an add accepted before the fence is in the fence response, and a later add is rejected.
#[test]
fn add_is_either_in_the_fence_response_or_rejected() {
    for add_first in [true, false] {
        let mut w = World::new(QuorumSpec::SINGLE, 1);
        w.append(1);
        w.start_recovery();
        if add_first {
            w.deliver_adds_to(0);
            w.deliver_fences_to(0);
        } else {
            w.deliver_fences_to(0);
            w.deliver_adds_to(0);
        }
        w.patience_over_all();
        w.deliver_everything();
        assert_eq!(w.closed_at(), Some(add_first.then_some(EntryId(0))));
        w.check().unwrap();
    }
}

/// BookKeeper #4812: after the close, empty bookies replace the ensemble at the same addresses. The old
/// writer must not get acks from them.
#[test]
fn wiped_bookies_at_the_same_addresses_reject_the_old_writer() {
    let mut w = World::new(QuorumSpec::new(3, 3, 2).unwrap(), 3);
    w.append(1);
    w.deliver_everything();
    w.start_recovery();
    w.deliver_everything();
    assert_eq!(w.closed_at(), Some(Some(EntryId(0))));
    (0..3).for_each(|bookie| w.wipe_bookie(bookie));
    w.append(1);
    w.deliver_everything();
    assert_eq!(w.acked(), Some(EntryId(0)), "entry 1 never completes");
}

/// An entry that recovery writes back carries the LAC from which the recovery started, never the recovery's
/// own progress (step R5 in `docs/internals/ledger-protocol.md`).
#[test]
fn a_crash_amid_write_backs_leaves_no_entry_below_its_quorum() {
    let mut w = World::new(QuorumSpec::new(3, 3, 2).unwrap(), 3);
    w.append(2);
    w.deliver_adds_to(0);
    w.start_recovery();
    w.deliver_fences_to(0);
    w.deliver_fences_to(1);
    w.patience_over_all();
    w.deliver_adds_to(1);
    w.crash_all_recoveries();
    w.start_recovery();
    w.deliver_everything();
    assert_eq!(w.closed_at(), Some(Some(EntryId(1))));
    w.check().unwrap();
}

/// A resumed writer replaces all members. Before its adds reach the new ones, its broker loads the topic again. Random
/// schedules do not get there.
fn reload_beside_a_resumed_writer() -> Result<(), String> {
    let mut w = World::new(QuorumSpec::new(2, 2, 2).unwrap(), 2);
    w.change_owner();
    w.start_resuming(2);
    w.deliver_everything();
    w.append(1);
    for bookie in 0..2 {
        w.wipe_bookie(bookie);
        w.deliver_adds_to(bookie);
    }
    w.deliver_all_but_adds();
    w.start_resuming(2);
    w.deliver_all_but_adds();
    w.deliver_everything();
    assert_eq!(w.acked(), Some(EntryId(0)));
    w.check()
}

#[test]
fn empty_new_members_do_not_end_a_ledger() {
    assert_eq!(reload_beside_a_resumed_writer(), Ok(()));
}

#[cfg(feature = "museum")]
mod museum {
    use super::*;
    use crate::injected_bugs::InjectedBug;
    use geminga_common::museum::inject;

    /// The random simulations must detect each bug that this test injects within 20 000 seeds.
    #[test]
    fn every_mutant_is_caught() {
        for mutant in [InjectedBug::FenceWithoutTerm, InjectedBug::TrustAmnesiac, InjectedBug::ProgressAsLac]
        {
            let back = inject(mutant);
            let caught = first_failure(0..20_000, step);
            drop(back);
            let (seed, error) = caught.unwrap_or_else(|| panic!("{mutant:?} was not caught"));
            // Require a safety violation. A liveness failure would not show that acknowledged data is at
            // risk.
            assert!(
                error.starts_with("I1") || error.starts_with("I2:"),
                "{mutant:?} at seed {seed}: {error}"
            );
            println!("{mutant:?}: caught at seed {seed}: {error}");
        }
    }

    #[test]
    fn every_bug_in_resuming_is_caught() {
        for bug in [
            InjectedBug::ResumeWithoutMember,
            InjectedBug::ResumeAfterChange,
            InjectedBug::ResumeWithinEpoch,
            InjectedBug::EqualTermCounts,
            InjectedBug::ChangeUnguarded,
            InjectedBug::RecoveryUnguarded,
            InjectedBug::EndWithoutCoverage,
            InjectedBug::EndBelowQuorum,
        ] {
            let _injected = inject(bug);
            let (seed, error) = first_failure(0..100_000, step_with_owners)
                .unwrap_or_else(|| panic!("{bug:?} was not caught"));
            println!("{bug:?}: caught at seed {seed}: {error}");
            assert!(["I1", "I2:", "I4"].iter().any(|label| error.starts_with(label)), "{bug:?}: {error}");
        }
    }

    #[test]
    fn ending_on_new_members_is_caught() {
        let _injected = inject(InjectedBug::EndOnNewMembers);
        assert!(reload_beside_a_resumed_writer().unwrap_err().starts_with("I2"));
    }
}
