//! Metadata restored from a backup: an attempt appears unfinished, but its object is the only copy.

use super::world::World;
use crate::blob::sim::FAULTS;

/// A topic whose ledgers are only in the store, while its record says `Prepared`.
async fn put_back(part_bytes: u64, ledgers: u64) -> World {
    let world = World::new(part_bytes, ledgers);
    world.offload_and_release().await;
    world.look("released");
    world.put_metadata_back().await;
    world
}

/// Injects each fault at each step of the takeover, and lets a second owner finish. Returns the number of
/// schedules run and the first violation.
async fn explore(part_bytes: u64, ledgers: u64) -> (usize, Option<String>) {
    let steps = put_back(part_bytes, ledgers).await.take_over(None).await;
    let mut schedules = 0;
    for fault in FAULTS {
        for step in 0..steps {
            let world = put_back(part_bytes, ledgers).await;
            world.take_over(Some((step, fault))).await;
            let kept = world.has_every_object().await;
            world.take_over(None).await;
            let taken_over = world.state().object().is_some() && world.has_every_object().await;
            world.look("taken over");
            schedules += 1;
            let lost = (!kept || !taken_over).then(|| format!("the only copy is gone: {:?}", world.state()));
            if let Some(broken) = world.broken().or(lost) {
                return (schedules, Some(format!("{fault:?} at step {step}: {broken}")));
            }
        }
    }
    (schedules, None)
}

#[tokio::test]
async fn an_object_that_older_metadata_take_for_unfinished_is_taken_over() {
    for (part_bytes, ledgers) in [(1 << 20, 1), (700, 1), (1 << 20, 3)] {
        let (schedules, broken) = explore(part_bytes, ledgers).await;
        assert_eq!(broken, None);
        assert!(schedules > 40, "{schedules} schedules");
        println!("{ledgers} ledgers, parts of {part_bytes}: {schedules} schedules");
    }
}

#[cfg(feature = "museum")]
#[tokio::test]
async fn the_museum_of_metadata_that_were_put_back_is_caught() {
    use crate::mutant::Mutant;
    let back = geminga_common::museum::bring_back(Mutant::GiveUpUnseen);
    let (_, broken) = explore(1 << 20, 1).await;
    drop(back);
    println!("{:?}: caught: {broken:?}", Mutant::GiveUpUnseen);
    assert!(broken.is_some());
}
