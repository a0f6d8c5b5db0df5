//! Tests of `storage fsck` on objects that hold several ledgers.

use super::*;
use crate::fsck::{Finding, fsck};
use geminga_broker_storage::managed_ledger::ChangeError;
use geminga_offload::blob::BlobStore as _;
use geminga_offload::blob::sim::Fault;
use geminga_offload::state::{Change as OffloadChange, OffloadState};

async fn findings(story: &OffloadRig, whole: bool) -> (usize, Vec<Finding>) {
    let report = fsck(&story.rig.meta.inner, "test", &super::only("s3://here", &story.blobs), whole, None)
        .await
        .unwrap();
    (report.referenced, report.findings)
}

#[tokio::test]
async fn the_object_stays_until_the_last_of_its_ledgers_has_left_the_topic() {
    let story = OffloadRig::new();
    let (mut owner, ledgers) = story.released_together().await;
    for floor in &ledgers[1..] {
        story.trim_first(&mut owner, *floor).await;
        assert_eq!(story.garbage().await, 0, "others name it still");
        story.sweep().await;
        assert_eq!(story.blobs.keys().len(), 1);
        assert_eq!(findings(&story, true).await, (1, vec![]));
    }
    // The remaining ledger is read from the middle of the object.
    let mut owner = story.reopened(owner).await;
    let rest = owner.read_all(owner.ml.first_position()).await;
    assert_entries(&rest, 20, 15);
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    assert_eq!(story.garbage().await, 1, "one removal, however many ledgers there were");
    story.sweep().await;
    assert_eq!((story.blobs.keys().len(), story.garbage().await), (0, 0));
}

#[tokio::test]
async fn an_attempt_of_several_ledgers_of_a_dead_owner_is_given_up_as_a_whole_although_one_was_trimmed() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..35).await;
    let ledgers: Vec<_> = owner.ml.stats().ledgers.iter().map(|l| l.id).take(3).collect();
    let dead = story.faults.plan(Some((1, Fault::CrashBefore)));
    tokio::select! {
        () = dead.cancelled() => {}
        outcome = story.offload_together(&mut owner, &ledgers) => panic!("it should die: {outcome:?}"),
    }
    story.faults.plan(None);
    let mut owner = story.reopened(owner).await;
    story.trim_first(&mut owner, ledgers[1]).await;
    assert_eq!(story.garbage().await, 0, "two ledgers name the attempt");
    let OffloadState::Prepared(attempt) = owner.segment(ledgers[1]).offload.clone() else {
        panic!("it is under way")
    };
    let alone = owner.ml.change_offload(vec![(ledgers[1], OffloadChange::Abandon(attempt.id))]);
    let refused = owner.changed(alone).await;
    assert!(matches!(refused, Err(ChangeError::Offload(_))), "{refused:?}");
    assert_eq!(story.end_unfinished(&mut owner).await, ledgers[1..]);
    assert_eq!(story.garbage().await, 1);
    story.offload_together(&mut owner, &ledgers[1..]).await.unwrap();
    story.sweep().await;
    let keys = story.blobs.keys();
    assert!(keys.len() == 1 && keys[0].contains(&format!("/{}-", ledgers[1])), "{keys:?}");
    assert_eq!(findings(&story, true).await, (1, vec![]));
}

#[tokio::test]
async fn corruption_is_reported_for_one_ledger_and_a_missing_object_for_all() {
    let story = OffloadRig::new();
    let (owner, ledgers) = story.released_together().await;
    let key = story.blobs.keys().remove(0);
    let second = owner.segment(ledgers[1]).offload.object().unwrap().base() as usize;
    story.blobs.tamper(&key, |bytes| bytes[second + 60] ^= 1);
    let (good, found) = findings(&story, true).await;
    assert!(
        matches!(&found[..], [Finding::Damaged { owner, .. }] if owner.ledger == ledgers[1]),
        "{found:?}"
    );
    assert_eq!(good, 0);
    assert_eq!(findings(&story, false).await, (1, vec![]), "its size is right");
    story.blobs.remove(&key).await.unwrap();
    let lost = findings(&story, false).await.1;
    assert!(lost.len() == 3 && lost.iter().all(|f| matches!(f, Finding::Missing { .. })), "{lost:?}");
}
