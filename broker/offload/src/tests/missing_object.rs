//! Referenced objects that are missing from the store. A ledger that is still on bookies is uploaded again. A
//! released ledger keeps its reference, so that an operator can restore the object.

use super::world::World;
use crate::blob::sim::{FAULTS, Fault};

async fn offloaded(part_bytes: u64, ledgers: u64, released: bool) -> World {
    let world = World::new(part_bytes, ledgers);
    if released {
        world.offload_and_release().await;
    } else {
        world.owner(None).await;
    }
    world.check_invariants("offloaded");
    world.lose_objects().await;
    world
}

/// Deletes the objects, injects each fault at each step of the repair, and lets a second owner finish.
/// Returns the number of schedules run and the first violation.
async fn explore(part_bytes: u64, ledgers: u64) -> (usize, Option<String>) {
    let fault_free = offloaded(part_bytes, ledgers, false).await;
    let steps = fault_free.repair(None).await;
    let mut schedules = 0;
    for fault in FAULTS {
        for step in 0..steps {
            let world = offloaded(part_bytes, ledgers, false).await;
            world.repair(Some((step, fault))).await;
            world.repair(None).await;
            world.check_invariants("mended");
            world.run_lifecycle(None).await;
            schedules += 1;
            if let Some(violation) = world.violation() {
                return (schedules, Some(format!("{fault:?} at step {step}: {violation}")));
            }
        }
    }
    (schedules, None)
}

#[tokio::test]
async fn a_missing_object_is_uploaded_again_despite_faults() {
    for (part_bytes, ledgers) in [(1 << 20, 1), (700, 1), (1 << 20, 3)] {
        let (schedules, violation) = explore(part_bytes, ledgers).await;
        assert_eq!(violation, None);
        assert!(schedules > 50, "{schedules} schedules");
        println!("{ledgers} ledgers, parts of {part_bytes}: {schedules} schedules");
    }
}

/// Deletes the object of a ledger that is no longer on bookies. Returns a violation if the topic then drops
/// its reference to the object.
async fn released() -> Option<String> {
    let world = offloaded(1 << 20, 1, true).await;
    let object = world.state().object().copied();
    world.repair(None).await;
    let kept = world.state().object().copied() == object && !world.state().on_bookies();
    (!kept).then(|| format!("the reference to a restorable object was dropped: {:?}", world.state()))
}

#[tokio::test]
async fn a_released_ledger_keeps_its_reference_to_a_missing_object() {
    assert_eq!(released().await, None);
}

#[tokio::test]
async fn an_existing_object_keeps_its_reference() {
    let world = World::new(1 << 20, 1);
    world.owner(None).await;
    let object = world.state().object().copied();
    world.repair(None).await;
    assert!(object.is_some() && world.state().object().copied() == object);
    world.repair(Some((0, Fault::FailAfter))).await;
    assert_eq!(world.state().object().copied(), object);
}

#[cfg(feature = "museum")]
#[tokio::test]
async fn museum_bugs_with_missing_objects_are_caught() {
    use crate::injected_bugs::InjectedBug;
    let back = geminga_common::museum::inject(InjectedBug::ReturnReleased);
    let violation = released().await;
    drop(back);
    println!("{:?}: caught: {violation:?}", InjectedBug::ReturnReleased);
    assert!(violation.is_some());
}
