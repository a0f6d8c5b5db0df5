//! Metadata restored from a backup: an attempt appears unfinished, but its object is the only copy.

use super::world::World;
use crate::blob::sim::FAULTS;

/// A topic whose ledgers are only in the store, while its record says `Prepared`.
async fn restored_metadata(part_bytes: u64, ledgers: u64) -> World {
    let world = World::new(part_bytes, ledgers);
    world.offload_and_release().await;
    world.check_invariants("released");
    world.restore_old_metadata().await;
    world
}

/// Injects each fault into each operation of a new topic owner that resolves the unfinished upload, and lets
/// a second owner finish. Returns the number of runs and the first invariant violation.
async fn explore(part_bytes: u64, ledgers: u64) -> (usize, Option<String>) {
    let steps = restored_metadata(part_bytes, ledgers).await.take_over(None).await;
    let mut schedules = 0;
    for fault in FAULTS {
        for step in 0..steps {
            let world = restored_metadata(part_bytes, ledgers).await;
            world.take_over(Some((step, fault))).await;
            let kept = world.has_every_object().await;
            world.take_over(None).await;
            let taken_over = world.state().object().is_some() && world.has_every_object().await;
            world.check_invariants("taken over");
            schedules += 1;
            let lost = (!kept || !taken_over).then(|| format!("the only copy is gone: {:?}", world.state()));
            if let Some(violation) = world.violation().or(lost) {
                return (schedules, Some(format!("{fault:?} at step {step}: {violation}")));
            }
        }
    }
    (schedules, None)
}

#[tokio::test]
async fn an_object_that_restored_metadata_shows_as_unfinished_is_committed() {
    for (part_bytes, ledgers) in [(1 << 20, 1), (700, 1), (1 << 20, 3)] {
        let (schedules, violation) = explore(part_bytes, ledgers).await;
        assert_eq!(violation, None);
        assert!(schedules > 40, "{schedules} schedules");
        println!("{ledgers} ledgers, parts of {part_bytes}: {schedules} schedules");
    }
}

#[cfg(feature = "museum")]
#[tokio::test]
async fn museum_bugs_with_restored_metadata_are_caught() {
    use crate::injected_bugs::InjectedBug;
    let back = geminga_common::museum::inject(InjectedBug::AbandonUnchecked);
    let (_, violation) = explore(1 << 20, 1).await;
    drop(back);
    println!("{:?}: caught: {violation:?}", InjectedBug::AbandonUnchecked);
    assert!(violation.is_some());
}
