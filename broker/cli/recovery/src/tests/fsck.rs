//! Tests of `storage fsck` with real topic records and objects.

use super::*;
use crate::fsck::{Finding, Report, fsck};
use geminga_common::metadata::list_all;
use geminga_offload::blob::BlobStore;
use geminga_offload::blob::sim::Fault;
use geminga_offload::state::Garbage;

const STRANGER: &str = "test/202611/00/9/9-0000000000000009";

async fn check(story: &OffloadRig, whole: bool) -> Report {
    fsck(&story.rig.meta.inner, "test", &super::only("s3://here", &story.blobs), whole, None).await.unwrap()
}

/// Runs fsck and returns the kind of each finding, in order.
async fn kinds(story: &OffloadRig, whole: bool) -> Vec<String> {
    let kind = |finding: &Finding| finding.to_string().split(':').next().unwrap_or_default().to_owned();
    check(story, whole).await.findings.iter().map(kind).collect()
}

#[tokio::test]
async fn a_consistent_bucket_has_no_findings_at_any_stage_of_an_offload() {
    let story = OffloadRig::new();
    let (mut owner, ledgers) = story.released(2).await;
    let dead = story.faults.plan(Some((1, Fault::CrashBefore)));
    tokio::select! {
        () = dead.cancelled() => {}
        outcome = story.offload(&mut owner, ledgers[2]) => panic!("it should die: {outcome:?}"),
    }
    story.faults.plan(None);
    let report = check(&story, true).await;
    assert_eq!((report.referenced, report.under_way, report.to_be_removed), (2, 1, 0));
    assert_eq!(report.findings, []);
    // A second offload attempt replaces the unfinished first one. The first attempt's upload and a trimmed
    // ledger's object are then scheduled for deletion.
    story.offload(&mut owner, ledgers[2]).await.unwrap();
    owner.ml.trim(Some(Position::new(ledgers[1], EntryId(0))), Retention::NONE);
    owner.until(|o| matches!(o, Output::Trimmed { ledgers: 1, .. }).then_some(())).await;
    let report = check(&story, true).await;
    assert_eq!((report.referenced, report.under_way, report.to_be_removed), (2, 0, 2));
    assert_eq!(report.findings, []);
    story.sweep().await;
    let report = check(&story, true).await;
    assert_eq!((report.referenced, report.to_be_removed, report.findings), (2, 0, vec![]));
    let bytes: u64 = story.blobs.list("test", None, 9).await.unwrap().iter().map(|o| o.size).sum();
    assert_eq!(report.bytes, bytes);
}

#[tokio::test]
async fn discrepancies_are_reported_and_nothing_is_deleted() {
    let story = OffloadRig::new();
    let (_owner, ledgers) = story.released(2).await;
    let keys = story.blobs.keys();
    let of = |ledger: LedgerId| {
        keys.iter().find(|key| key.contains(&format!("/{ledger}-"))).expect("it was offloaded").clone()
    };
    story.blobs.put(STRANGER, vec!["x".into()], u64::MAX).await.unwrap();
    story.blobs.begin(STRANGER, u64::MAX).await.unwrap();
    assert_eq!(kinds(&story, false).await, ["unknown", "unknown upload"]);
    // A changed byte is found only by reading the object. A changed size is found from the listing.
    story.blobs.tamper(&of(ledgers[0]), |bytes| bytes[60] ^= 1);
    assert_eq!(kinds(&story, false).await, ["unknown", "unknown upload"]);
    assert_eq!(kinds(&story, true).await, ["damaged", "unknown", "unknown upload"]);
    story.blobs.tamper(&of(ledgers[0]), |bytes| bytes.truncate(70));
    assert_eq!(kinds(&story, false).await, ["damaged", "unknown", "unknown upload"]);
    story.blobs.remove(&of(ledgers[1])).await.unwrap();
    let found = check(&story, false).await.findings;
    let missing = found.iter().find_map(|finding| match finding {
        Finding::Missing { key, owner, on_bookies } => Some((key, owner.ledger, *on_bookies)),
        _ => None,
    });
    assert_eq!(missing, Some((&of(ledgers[1]), ledgers[1], false)));
    let left = story.blobs.keys();
    assert_eq!((left.len(), story.blobs.uploads_open()), (2, 1), "nothing was removed: {left:?}");
}

#[tokio::test]
async fn condemned_objects_and_unreadable_records_are_reported() {
    let story = OffloadRig::new();
    let (owner, ledgers) = story.released(1).await;
    let object = *owner.segment(ledgers[0]).offload.object().unwrap();
    let garbage = Garbage {
        attempt: object.attempt,
        begun_ms: object.begun_ms,
        not_before_ms: u64::MAX,
        store: Default::default(),
    };
    let meta = &story.rig.meta.inner;
    let names = &story.rig.deps.keys;
    let condemned =
        Op::put(names.object_garbage(object.attempt.0), garbage.encode(owner.ml.topic_id(), ledgers[0]));
    let newer = Op::put(names.object_garbage(1), vec![8, 2]);
    meta.txn(Txn { compares: vec![], ops: vec![condemned, newer] }).await.unwrap();
    let found = kinds(&story, false).await;
    assert_eq!(found, ["unreadable record", "condemned"]);
    // A topic record from a newer build is reported as unreadable, and its object as unknown.
    let topic = list_all(meta, &names.all_topics_prefix()).await.unwrap().remove(0).key;
    let ops = vec![Op::put(topic, vec![8, 9]), Op::delete(names.object_garbage(object.attempt.0))];
    meta.txn(Txn { compares: vec![], ops }).await.unwrap();
    assert_eq!(kinds(&story, false).await, ["unreadable record", "unreadable record", "unknown"]);
}
