//! Rebuilding topics from real objects, with an interruption at every write.

use super::*;
use crate::rebuild::{Finding, Options, Plan, RebuildError, Target, apply, plan};
use geminga_common::error::Coded as _;
use geminga_common::metadata::cluster_level;
use geminga_common::metadata::list_all;
use geminga_offload::blob::BlobStore;
use geminga_offload::blob::sim::{Faults, SimBlobs};
use geminga_offload::identity::{IdentityObject, IdentityRecord, StoreId};
use geminga_offload::key;
use std::sync::atomic::{AtomicUsize, Ordering};

const STORE: StoreId = StoreId(77);
const PLACE: &str = "s3://here";

/// A metadata store that fails after a number of transactions. With `is_done`, failing ones still commit.
struct Cut {
    inner: Arc<LossyStore>,
    left: AtomicUsize,
    is_done: bool,
}

impl MetadataStore for Cut {
    geminga_common::delegate_store!(inner: get list watch leases pace);

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        Box::pin(async move {
            let left = self.left.load(Ordering::Relaxed);
            if left > 0 {
                self.left.store(left - 1, Ordering::Relaxed);
                return self.inner.txn(txn).await;
            }
            if self.is_done {
                let _lost = self.inner.txn(txn).await;
            }
            Err(MetaError::Unavailable("cut short".into()))
        })
    }
}

/// Returns the bucket that a lost cluster left behind, with `ledgers` ledgers of 10 entries each.
async fn left(story: &OffloadRig, ledgers: usize) -> SimBlobs {
    drop(story.released(ledgers).await);
    claimed(story).await
}

/// Returns the bucket that a lost cluster left behind, with three ledgers in one object.
async fn left_together(story: &OffloadRig) -> SimBlobs {
    drop(story.released_together().await);
    claimed(story).await
}

async fn claimed(story: &OffloadRig) -> SimBlobs {
    let tag = IdentityObject { id: STORE, cluster: "test".into(), made_ms: 5 };
    story.blobs.create(&key::identity("test"), vec![tag.encode()]).await.unwrap();
    story.blobs.observer()
}

async fn planned(meta: &dyn MetadataStore, blobs: &SimBlobs, options: &Options) -> Plan {
    plan(meta, "test", &super::only(PLACE, blobs), options, &|_, _| {}).await.unwrap()
}

fn target(meta: Arc<dyn MetadataStore>, blobs: &SimBlobs) -> Target {
    let stores = super::only(PLACE, blobs);
    let clock = geminga_common::clock::SystemClock::shared();
    Target { meta, cluster: "test".into(), stores, adopt: vec![STORE], clock, grace_ms: 0, alone: false }
}

async fn carried_out(
    meta: Arc<dyn MetadataStore>,
    blobs: &SimBlobs,
    options: &Options,
) -> Result<Plan, RebuildError> {
    let mut plan = plan(&*meta, "test", &super::only(PLACE, blobs), options, &|_, _| {}).await?;
    let target = target(meta, blobs);
    let tasks = TaskGroup::new();
    let applied = apply(&target, &mut plan, &tasks).await;
    tasks.stop();
    applied.map(|()| plan)
}

async fn contents(blobs: &SimBlobs) -> Vec<(String, bytes::Bytes)> {
    let mut all = Vec::new();
    for listed in blobs.list("test", None, usize::MAX).await.unwrap() {
        all.push((listed.key.clone(), blobs.range(&listed.key, 0..listed.size).await.unwrap()));
    }
    all
}

/// Returns an empty cluster that uses the same bucket as the cluster `story`.
fn fresh(story: &OffloadRig) -> OffloadRig {
    let mut fresh =
        OffloadRig { rig: Rig::new(small()), blobs: story.blobs.clone(), faults: Faults::default() };
    fresh.reset_tier();
    fresh
}

fn kinds(plan: &Plan) -> Vec<String> {
    let kind = |finding: &Finding| {
        format!("{} {}", finding.code(), finding.to_string().split(':').next().unwrap_or_default())
    };
    plan.findings.iter().map(kind).collect()
}

#[tokio::test]
async fn a_rebuild_interrupted_at_any_write_resumes_and_restores_everything() {
    let old = OffloadRig::new();
    cut_short_at_every_write(&old, left(&old, 3).await).await;
}

#[tokio::test]
async fn ledgers_that_share_an_object_are_attached_again_from_its_directory() {
    let old = OffloadRig::new();
    cut_short_at_every_write(&old, left_together(&old).await).await;
}

#[tokio::test]
async fn archive_nodes_are_scheduled_for_deletion_only_when_their_topic_is_created() {
    let old = OffloadRig::new();
    let blobs = left(&old, 3).await;
    let meta = fresh(&old).rig.meta;
    let topic = blobs.keys().iter().find_map(|name| key::topic_of(name)).unwrap();
    // The second node stands for one that the rebuilt topic has written.
    for attempt in [1, 2] {
        let node = key::object("test", 0, topic, key::ARCHIVE_NODE, key::AttemptId(attempt));
        blobs.put(&node, vec!["node".into()], u64::MAX).await.unwrap();
        assert_eq!(carried_out(meta.clone(), &blobs, &Options::default()).await.unwrap().findings, []);
        let report =
            crate::fsck::fsck(&*meta, "test", &super::only(PLACE, &blobs), true, None).await.unwrap();
        assert_eq!((report.to_be_removed, report.findings.len() as u64), (1, attempt - 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_rebuilt_into_an_archive_and_checked_at_each_stage() {
    let old = OffloadRig::new();
    let check = async |story: &OffloadRig| {
        crate::fsck::fsck(&*story.rig.meta, "test", &super::only(PLACE, &story.blobs), true, None)
            .await
            .unwrap()
    };
    let mut owner = old.rig.open().await;
    let all = owner.append(0..1105).await;
    for _ in 0..5 {
        old.release_next(&mut owner, 22).await;
        assert_eq!(check(&old).await.findings, []);
        owner.settle().await;
    }
    owner.ml.trim(Some(all[440]), Retention::NONE);
    owner.settle().await;
    let report = check(&old).await;
    assert_eq!((report.to_be_removed, report.findings), (2 + 1, vec![]));
    old.sweep().await;
    let blobs = claimed(&old).await;
    let new = fresh(&old);
    for _ in 0..2 {
        assert_eq!(
            carried_out(new.rig.meta.clone(), &blobs, &Options::default()).await.unwrap().findings,
            []
        );
    }
    let stored = list_all(&*new.rig.meta, &new.rig.deps.keys.all_topics_prefix()).await.unwrap();
    assert!(stored[0].value.len() < 2_000);
    assert_entries(&new.rig.open().await.read_all(all[0]).await, 440, 660);
    assert_eq!(check(&new).await.findings, []);
    for node in blobs.keys().iter().filter(|name| name.contains(&key::ARCHIVE_NODE.to_string())) {
        blobs.remove(node).await.unwrap();
    }
    assert!(check(&new).await.findings[0].affects_messages());
}

async fn cut_short_at_every_write(old: &OffloadRig, blobs: SimBlobs) {
    let before = contents(&blobs).await;
    let mut cuts = 0;
    for is_done in [false, true] {
        for writes in 0.. {
            let new = fresh(old);
            let cut = Cut { inner: new.rig.meta.clone(), left: AtomicUsize::new(writes), is_done };
            let first = carried_out(Arc::new(cut), &blobs, &Options::default()).await;
            let adopted = new.rig.meta.get(&new.rig.deps.keys.object_store()).await.unwrap();
            let topics =
                list_all(&*new.rig.meta, &new.rig.deps.keys.all_topics_prefix()).await.unwrap().len();
            assert!(adopted.is_none() || topics == 1, "adopted before all was attached");
            let plan = carried_out(new.rig.meta.clone(), &blobs, &Options::default()).await.unwrap();
            assert_eq!((kinds(&plan), plan.topics.len(), plan.topics[0].attached), (vec![], 1, true));
            let stored = new.rig.meta.get(&new.rig.deps.keys.object_store()).await.unwrap().unwrap();
            let recorded = IdentityRecord::decode(&stored.value).unwrap();
            assert!(recorded.confirmed && recorded.id == STORE);
            let mut owner = new.rig.open().await;
            let all = owner.read_all(owner.ml.first_position()).await;
            assert_entries(&all, 0, 30);
            let ledger = owner.append(30..31).await[0].ledger;
            assert!(ledger > all[29].position.ledger, "{ledger} after {}", all[29].position);
            let next = owner.read_all(owner.ml.first_position()).await;
            assert_entries(&next, 0, 31);
            cuts += 1;
            if first.is_ok() {
                break;
            }
        }
    }
    assert!(cuts >= 12, "{cuts} cuts");
    assert_eq!(contents(&blobs).await, before, "the bucket was changed");
}

#[tokio::test]
async fn findings_distinguish_lost_messages_from_wasted_space() {
    let old = OffloadRig::new();
    let blobs = left(&old, 3).await;
    let whole = contents(&blobs).await;
    let objects: Vec<_> = whole.iter().filter(|(key, _)| !key.ends_with("geminga.id")).collect();
    let meta = fresh(&old).rig.meta;
    let look = async |whole: bool| {
        let plan = planned(&*meta, &blobs, &Options { read_back: whole, ..Options::default() }).await;
        (kinds(&plan), plan.findings.iter().any(Finding::affects_messages), plan.to_string())
    };
    // A copy of an object under an invalid key.
    let stray = objects[0].0.replace("/1-", "/1-0");
    blobs.put(&stray, vec![objects[0].1.clone()], u64::MAX).await.unwrap();
    blobs.begin(&objects[0].0, u64::MAX).await.unwrap();
    let (told, grave, _) = look(false).await;
    assert_eq!(
        (told, grave),
        (vec!["GM-4015 unfinished upload".to_owned(), "GM-4014 spare".to_owned()], false)
    );
    blobs.remove(&stray).await.unwrap();
    geminga_offload::blob::abort_uploads(&blobs, &objects[0].0).await.unwrap();
    // A corrupt block is found only with verification. A missing object leaves a gap.
    blobs.tamper(&objects[1].0, |bytes| bytes[60] ^= 1);
    assert_eq!(look(false).await.0, Vec::<String>::new());
    let (told, grave, _) = look(true).await;
    assert_eq!((told, grave), (vec!["GM-4012 damaged".to_owned(), "GM-4017 hole".to_owned()], true));
    blobs.remove(&objects[1].0).await.unwrap();
    let (told, _, text) = look(false).await;
    assert_eq!(told, ["GM-4017 hole"]);
    // The missing ledger has 10 entries of two messages each.
    assert!(text.contains(": 20 messages between ledgers 1 and 3 "), "{text}");
    assert!(text.contains("+ persistent://public/default/story: 2 ledgers, 20 entries, "), "{text}");
}

#[tokio::test]
async fn one_damaged_ledger_of_several_leaves_the_others_and_a_damaged_directory_none() {
    let old = OffloadRig::new();
    let blobs = left_together(&old).await;
    let (key, bytes) = contents(&blobs).await.into_iter().find(|(key, _)| key.contains("/1-")).unwrap();
    let meta = fresh(&old).rig.meta;
    let look = async || {
        let plan = planned(&*meta, &blobs, &Options { read_back: true, ..Options::default() }).await;
        (kinds(&plan), plan.to_string())
    };
    let (told, text) = look().await;
    assert!(told.is_empty() && text.contains(": 3 ledgers, 30 entries, "), "{text}");
    // Corrupt a data block of the object's second ledger.
    let second = bytes.windows(8).enumerate().filter(|(_, at)| at == b"GMOBJECT").nth(1).unwrap().0;
    blobs.tamper(&key, |bytes| bytes[second + 60] ^= 1);
    let (told, text) = look().await;
    assert_eq!(told, ["GM-4012 damaged", "GM-4017 hole"]);
    assert!(text.contains(": 2 ledgers, 20 entries, "), "{text}");
    let at = bytes.len() - 60;
    blobs.tamper(&key, |bytes| bytes[at] ^= 1);
    assert_eq!(look().await.0, ["GM-4012 damaged"]);
}

#[tokio::test]
async fn a_topic_without_a_name_is_attached_under_the_one_that_is_given() {
    let mut old = OffloadRig::new();
    old.hides_names();
    let blobs = left(&old, 2).await;
    let new = fresh(&old);
    let plan = planned(&*new.rig.meta, &blobs, &Options::default()).await;
    assert_eq!((kinds(&plan), plan.topics.len()), (vec!["GM-4018 nameless".to_owned()], 0));
    let Finding::Nameless { topic, ledgers: 2, .. } = plan.findings[0] else { panic!("{plan}") };
    let name = TopicName::parse("persistent://public/default/story").unwrap();
    let options = Options { names: [(topic, name)].into(), read_back: true };
    let plan = carried_out(new.rig.meta.clone(), &blobs, &options).await.unwrap();
    assert_eq!((kinds(&plan), plan.topics.len()), (vec![], 1));
    let mut owner = new.rig.open().await;
    assert_entries(&owner.read_all(owner.ml.first_position()).await, 0, 20);
}

#[tokio::test]
async fn an_existing_topic_is_unchanged_and_adoption_needs_the_bucket_identity() {
    let old = OffloadRig::new();
    let blobs = left(&old, 2).await;
    let new = fresh(&old);
    cluster_level::initialize(&*new.rig.meta, &new.rig.deps.keys).await.unwrap();
    // A topic with the same name and id already exists, with other messages.
    let mut owner = new.rig.open().await;
    owner.append(100..105).await;
    drop(owner);
    let key = list_all(&*new.rig.meta, &new.rig.deps.keys.all_topics_prefix()).await.unwrap().remove(0);
    let plan = carried_out(new.rig.meta.clone(), &blobs, &Options::default()).await.unwrap();
    assert_eq!((kinds(&plan), plan.topics.len()), (vec!["GM-4018 not attached".to_owned()], 0));
    assert_eq!(new.rig.meta.get(&key.key).await.unwrap(), Some(key), "it was not touched");
    for adopt in [None, Some(StoreId(78))] {
        let meta = fresh(&old).rig.meta;
        let mut plan = planned(&*meta, &blobs, &Options::default()).await;
        assert_eq!(plan.to_adopt(), [STORE]);
        let target = Target { adopt: Vec::from_iter(adopt), alone: true, ..target(meta.clone(), &blobs) };
        let refused = apply(&target, &mut plan, &TaskGroup::new()).await.unwrap_err();
        assert_eq!(refused.code().to_string(), "GM-6010");
        assert!(refused.to_string().contains(&format!("--adopt {STORE}")), "{refused}");
        assert!(list_all(&*meta, "/").await.unwrap().is_empty(), "something was written");
    }
    // A rebuild must refuse metadata that belongs to another bucket, running brokers, and a bucket that no
    // cluster has marked as its own.
    let meta = fresh(&old).rig.meta;
    let keys = Keys::new("test");
    let other = IdentityRecord { id: StoreId(1), confirmed: true, place: "s3://there".into(), made_ms: 0 };
    let live = Op::put(keys.live_broker("a:1"), "x");
    meta.txn(Txn { compares: vec![], ops: vec![live] }).await.unwrap();
    let running = carried_out(meta.clone(), &blobs, &Options::default()).await.unwrap_err();
    assert_eq!((running.code().to_string(), running.to_string().contains("a:1")), ("GM-6013".into(), true));
    meta.txn(Txn { compares: vec![], ops: vec![Op::put(keys.object_store(), other.encode())] })
        .await
        .unwrap();
    let foreign = carried_out(meta, &blobs, &Options::default()).await.unwrap_err();
    assert_eq!(foreign.code().to_string(), "GM-6010");
    let nobodys =
        carried_out(fresh(&old).rig.meta, &SimBlobs::default(), &Options::default()).await.unwrap_err();
    assert_eq!(nobodys.code().to_string(), "GM-6011");
}
