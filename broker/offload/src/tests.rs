//! Fault simulation of the offload protocol over the simulated store.

pub(crate) mod faulty_stores;
mod missing_object;
mod restored_metadata;
mod store_swap;
pub(crate) mod world;

use crate::blob::sim::{FAULTS, Fault, SimBlobs};
use crate::config::Config;
use crate::tier::Tier;
use futures::FutureExt as _;
use geminga_common::clock::SystemClock;
use geminga_common::ids::TopicId;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use world::World;

/// Injects each fault at each step of an offload, then at each step of the later lifecycle, and checks the
/// invariants after each run. Returns the number of schedules run and the first violation.
async fn explore(part_bytes: u64, ledgers: u64) -> (usize, Option<String>) {
    let fault_free = World::new(part_bytes, ledgers);
    let steps = fault_free.owner(None).await;
    let after = fault_free.run_lifecycle(None).await;
    let mut schedules = 0;
    for fault in FAULTS {
        for step in 0..steps {
            let world = World::new(part_bytes, ledgers);
            world.owner(Some((step, fault))).await;
            world.check_invariants("after the first owner");
            world.settle().await;
            world.check_invariants("after the second owner");
            world.run_lifecycle(None).await;
            schedules += 1;
            if let Some(violation) = world.violation() {
                return (schedules, Some(format!("{fault:?} at step {step}: {violation}")));
            }
        }
        // Also inject faults later: when the next owner takes over, and when bookie copies, unreferenced
        // objects and the topic are deleted.
        for step in 0..after + steps {
            let world = World::new(part_bytes, ledgers);
            world.owner(Some((steps - 2, Fault::CrashBefore))).await;
            world.run_lifecycle(Some((step, fault))).await;
            world.check_invariants("after a fault on the way");
            world.run_lifecycle(None).await;
            schedules += 1;
            if let Some(violation) = world.violation() {
                return (schedules, Some(format!("{fault:?} at later step {step}: {violation}")));
            }
        }
    }
    (schedules, None)
}

#[tokio::test]
async fn no_fault_at_any_step_leaks_or_loses_an_object() {
    // An object with one ledger and an object with three, each as a single put and as a multipart upload.
    for (part_bytes, ledgers) in [(1 << 20, 1), (700, 1), (1 << 20, 3), (3000, 3)] {
        let (schedules, violation) = explore(part_bytes, ledgers).await;
        assert_eq!(violation, None);
        assert!(schedules > 90, "{schedules} schedules");
        println!("{ledgers} ledgers, parts of {part_bytes}: {schedules} schedules");
    }
}

#[cfg(feature = "museum")]
#[tokio::test]
async fn every_bug_of_the_museum_is_caught() {
    use crate::injected_bugs::InjectedBug;
    use geminga_common::museum::inject;
    // A part size of 700 bytes forces a multipart upload.
    for (mutant, part_bytes, ledgers) in [
        (InjectedBug::DeleteReferenced, 1 << 20, 3),
        (InjectedBug::DeleteAfterUnknownCommit, 700, 1),
        (InjectedBug::CommitTwice, 700, 1),
        (InjectedBug::ReleaseUnverified, 700, 1),
        (InjectedBug::RemoveUnlisted, 700, 1),
        (InjectedBug::UploadBeforePrepare, 700, 1),
        (InjectedBug::WritesNeverExpire, 700, 1),
        (InjectedBug::WritesNeverExpire, 1 << 20, 1),
        (InjectedBug::SweepUnsettled, 700, 1),
        (InjectedBug::SweepUnsettled, 1 << 20, 1),
        (InjectedBug::ForgetUploads, 700, 1),
    ] {
        let back = inject(mutant);
        let (schedules, violation) = explore(part_bytes, ledgers).await;
        drop(back);
        println!("{mutant:?}: caught after {schedules}: {violation:?}");
        assert!(violation.is_some(), "{mutant:?} was not caught in {schedules} schedules");
    }
}

#[tokio::test]
async fn uploads_and_verification_run_on_the_low_priority_pool() {
    let tasks = TaskGroup::new();
    let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
    let pool_thread = pool.run(async { std::thread::current().id() }).await.unwrap();
    // An object with one ledger, and an object with three.
    for ledgers in [1, 3] {
        let world = World::new(700, ledgers).in_pool(pool.clone());
        world.offload_once().await.unwrap();
        assert_eq!(world.worked_on(), [pool_thread].into());
    }
    tasks.stop();
}

#[tokio::test]
async fn a_topic_whose_upload_waits_for_others_says_so() {
    let config = Config { uploads_max: 1, ..Config::default() };
    let blobs = Arc::new(SimBlobs::default());
    let clock = SystemClock::shared();
    let tier = Tier::over(blobs, config, "c", clock, Rng::seeded(1), &TaskGroup::new());
    let first = tier.offloader("public").acquire_slot(TopicId(1)).await;
    let mut second = std::pin::pin!(tier.offloader("public").acquire_slot(TopicId(2)));
    assert!(second.as_mut().now_or_never().is_none());
    let waits = tier.waiting_reason("public", TopicId(2)).unwrap();
    assert!(waits.ends_with("(offload.uploads_max, 1)"), "{waits}");
    assert_eq!(tier.waiting_reason("public", TopicId(1)), None);
    drop(first);
    assert!(second.as_mut().now_or_never().is_some());
    assert_eq!(tier.waiting_reason("public", TopicId(2)), None);
}

#[tokio::test]
async fn an_object_that_does_not_read_back_is_never_committed() {
    let world = World::new(1 << 20, 1);
    world.tamper_on_upload();
    let offloaded = world.offload_once().await;
    assert!(offloaded.is_err(), "{offloaded:?}");
    world.check_invariants("after a damaged upload");
    assert_eq!(world.violation(), None);
    assert!(world.state().object().is_none());
}
