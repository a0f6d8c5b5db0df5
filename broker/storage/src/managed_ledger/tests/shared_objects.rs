//! Small ledgers of a topic that are offloaded as one object.

use super::*;
use geminga_offload::blob::sim::Fault;
use geminga_offload::state::OffloadState;

#[tokio::test]
async fn three_ledgers_in_one_object_read_back_when_bookies_have_none_of_them() {
    let mut story = OffloadRig::new();
    let (owner, ledgers) = story.released_together().await;
    let keys = story.blobs.keys();
    assert!(keys.len() == 1 && keys[0].contains(&format!("/{}-", ledgers[0])), "{keys:?}");
    story.reset_tier();
    let mut owner = story.reopened(owner).await;
    drop(story.blobs.reads());
    let all = owner.read_all(owner.ml.first_position()).await;
    assert_entries(&all, 0, 35);
    let reads = story.blobs.reads();
    assert!(reads.len() <= 4, "each small ledger comes by one request: {reads:?}");
    // Searches and `read_at` work in every ledger of the shared object, with an empty cache.
    for n in [0, 9, 10, 19, 20, 29] {
        story.reset_tier();
        owner = story.reopened(owner).await;
        let token = owner.ml.find_by_index(all[n].entry.header.first_index.0);
        assert_eq!(owner.found(token).await, Some(all[n].position), "entry {n}");
        let ReadOutcome::Pending(token) = owner.ml.read_at(&[all[n].position], 0) else { continue };
        assert_eq!(owner.result(token).await.unwrap(), [all[n].clone()], "entry {n}");
    }
}

#[tokio::test]
async fn deletion_of_the_topic_frees_an_object_of_several_ledgers_once() {
    let story = OffloadRig::new();
    let (mut owner, _) = story.released_together().await;
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    assert_eq!(story.garbage().await, 1);
    story.sweep().await;
    assert_eq!((story.blobs.keys().len(), story.garbage().await), (0, 0));
}

#[tokio::test]
async fn garbage_is_recorded_when_a_change_races_with_a_repair() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..25).await;
    let ledgers: Vec<_> = owner.ml.stats().ledgers.iter().map(|l| l.id).take(2).collect();
    let dead = story.faults.plan(Some((1, Fault::CrashBefore)));
    tokio::select! {
        () = dead.cancelled() => {}
        outcome = story.offload_together(&mut owner, &ledgers) => panic!("it should die: {outcome:?}"),
    }
    story.faults.plan(None);
    let mut owner = story.reopened(owner).await;
    // Simulate a repair: store the topic record unchanged, so that only its revision is new.
    let meta = &story.rig.meta.inner;
    let topics = story.rig.deps.keys.all_topics_prefix();
    let record = meta.list(&topics, None, 1).await.unwrap().remove(0);
    meta.txn(Txn { compares: vec![], ops: vec![Op::put(record.key, record.value)] }).await.unwrap();
    assert_eq!(story.end_unfinished(&mut owner).await, ledgers);
    assert_eq!(story.garbage().await, 1);
    assert!(
        ledgers
            .iter()
            .all(|ledger| owner.ml.state().segment(*ledger).unwrap().offload == OffloadState::Bookies)
    );
}
