//! Tests of the store identity: the decision table, claims with faults and races at every step, and wrong
//! buckets.

use super::guard::{GuardedStore, Ownership, StoreLocation};
use super::*;
use crate::blob::sim::{FAULTS, Fault, Faults, SimBlobs};
use crate::tests::faulty_stores::FaultyMeta;
use futures::FutureExt as _;
use geminga_common::clock::ManualClock;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::MetadataStore as _;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::rng::Rng;
use std::sync::Arc;

const CLUSTER: &str = "c";

/// One cluster's metadata and two buckets, used by successive processes.
struct World {
    faults: Faults,
    meta: Arc<FaultyMeta>,
    buckets: [SimBlobs; 2],
    seed: u64,
}

impl World {
    fn new() -> Self {
        Self::with_numbers_from(1)
    }

    fn with_numbers_from(seed: u64) -> Self {
        let faults = Faults::default();
        let buckets = [SimBlobs::new(faults.clone()), SimBlobs::new(faults.clone())];
        let inner = Arc::new(MemoryStore::new(Arc::new(ManualClock::at_wall_ms(0))));
        Self { meta: Arc::new(FaultyMeta::new(inner, faults.clone())), faults, buckets, seed }
    }

    /// Simulates a newly started broker that is configured with bucket number `bucket`.
    fn process(&mut self, bucket: usize) -> GuardedStore {
        self.seed += 1;
        let place = StoreLocation {
            cluster: CLUSTER.to_owned(),
            here: format!("s3://b{bucket}"),
            store: Default::default(),
        };
        let blobs = Arc::new(self.buckets[bucket].clone());
        let clock = Arc::new(ManualClock::at_wall_ms(1_000));
        GuardedStore::new(blobs, self.meta.clone(), clock, Rng::seeded(self.seed), place)
    }

    async fn recorded(&self) -> Option<IdentityRecord> {
        let record = self.meta.get(&Keys::new(CLUSTER).object_store()).await.unwrap();
        record.map(|record| IdentityRecord::decode(&record.value).unwrap())
    }

    async fn tag(&self, bucket: usize) -> Option<StoreId> {
        match read_identity(&self.buckets[bucket].observer(), CLUSTER).await.unwrap() {
            InBucket::Is(tag) => Some(tag.id),
            InBucket::Nothing => None,
            InBucket::Unreadable(why) => panic!("{why}"),
        }
    }

    async fn deliver_delayed(&self) {
        self.buckets.iter().for_each(SimBlobs::land);
        self.meta.land().await;
        self.buckets.iter().for_each(|bucket| bucket.wake(0));
        self.meta.wake().await;
    }

    /// Asserts that this bucket is the confirmed store, and that the other holds at most an identity object.
    async fn assert_confirmed(&self, bucket: usize) {
        let recorded = self.recorded().await.expect("something is recorded");
        assert!(recorded.confirmed);
        assert_eq!(self.tag(bucket).await, Some(recorded.id));
        let other = 1 - bucket;
        assert_ne!(self.tag(other).await, Some(recorded.id), "two stores with one identity");
        assert!(self.buckets[other].observer().keys().iter().all(|key| key.ends_with("geminga.id")));
    }
}

fn tag(id: u128) -> InBucket {
    InBucket::Is(IdentityObject { id: StoreId(id), cluster: "x".into(), made_ms: 0 })
}

fn refused(step: &Result<Ownership, BlobError>) -> Option<&StoreMismatch> {
    match step {
        Err(BlobError::WrongStore(refusal)) => Some(refusal),
        _ => None,
    }
}

#[test]
fn decide_follows_the_documented_table() {
    let recorded = |confirmed, place: &str| {
        Some(IdentityRecord { id: StoreId(1), confirmed, place: place.into(), made_ms: 0 })
    };
    let none = None;
    let here = recorded(false, "here");
    let there = recorded(false, "there");
    let confirmed = recorded(true, "here");
    let moved = recorded(true, "there");
    let unreadable = InBucket::Unreadable(IdentityDecodeError::Damaged);
    for (recorded, bucket, wanted) in [
        (&none, InBucket::Nothing, "intend"),
        (&none, tag(1), "GM-6010"),
        (&here, InBucket::Nothing, "write 1"),
        (&here, tag(1), "confirm"),
        (&here, tag(2), "GM-6010"),
        (&there, InBucket::Nothing, "intend"),
        (&there, tag(1), "confirm"),
        (&there, tag(2), "GM-6010"),
        (&confirmed, InBucket::Nothing, "GM-6011"),
        (&confirmed, tag(1), "good"),
        (&confirmed, tag(2), "GM-6010"),
        (&moved, InBucket::Nothing, "GM-6011"),
        (&moved, tag(1), "good"),
        (&moved, tag(2), "GM-6010"),
        (&none, unreadable.clone(), "GM-4005"),
        (&confirmed, unreadable, "GM-4005"),
        (&confirmed, InBucket::Unreadable(IdentityDecodeError::Version(2)), "GM-6002"),
    ] {
        let step = decide(CLUSTER, "here", recorded.as_ref(), &bucket);
        let actual = match &step {
            Step::Good => "good".to_owned(),
            Step::Intend => "intend".to_owned(),
            Step::Write(id) => format!("write {}", id.0),
            Step::Confirm => "confirm".to_owned(),
            Step::Refuse(refusal) => refusal.code().to_string(),
        };
        assert_eq!(actual, wanted, "{recorded:?} {bucket:?}");
        if let (Step::Refuse(refusal), Some(recorded)) = (&step, recorded)
            && recorded.confirmed
            && !matches!(refusal, StoreMismatch::Unreadable { .. })
        {
            let text = refusal.to_string();
            assert!(text.contains("here") && text.contains(&recorded.place), "both are named: {text}");
        }
    }
}

#[test]
fn identity_encodings_match_their_golden_bytes() {
    let made = IdentityObject {
        id: StoreId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        cluster: "eu".into(),
        made_ms: 9,
    };
    let bytes = made.encode();
    let mut golden = b"GMSTORE1\x01\x00\x02\x00".to_vec();
    golden.extend((1..=16).rev());
    golden.extend([9, 0, 0, 0, 0, 0, 0, 0]);
    golden.extend(b"eu");
    golden.resize(188, 0);
    golden.extend(0x1a26_13de_u32.to_le_bytes());
    assert_eq!(bytes[..], golden[..]);
    assert_eq!(IdentityObject::decode(&bytes), Ok(made));
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 0x10;
        assert!(IdentityObject::decode(&changed).is_err(), "byte {at}");
        assert!(IdentityObject::decode(&bytes[..at]).is_err(), "cut at {at}");
    }
    let long = IdentityObject { id: StoreId(1), cluster: "ä".repeat(100), made_ms: 0 };
    assert_eq!(IdentityObject::decode(&long.encode()).unwrap().cluster, "ä".repeat(64));
    let recorded =
        IdentityRecord { id: StoreId(1 << 64 | 2), confirmed: true, place: "s3://b".into(), made_ms: 3 };
    let bytes = recorded.encode();
    assert_eq!(
        &bytes[..],
        b"\x08\x01\x11\x01\0\0\0\0\0\0\0\x19\x02\0\0\0\0\0\0\0\x20\x01\x2a\x06s3://b\x30\x03"
    );
    assert_eq!(IdentityRecord::decode(&bytes), Ok(recorded));
    assert_eq!(IdentityRecord::decode(&[8, 2]), Err(IdentityDecodeError::Version(2)));
    assert_eq!(IdentityRecord::decode(&[]), Err(IdentityDecodeError::Damaged));
}

#[tokio::test]
async fn a_check_writes_nothing_and_the_first_use_claims() {
    let mut world = World::new();
    let process = world.process(0);
    assert_eq!(process.check().await, Ok(Ownership::Unclaimed));
    assert_eq!((world.recorded().await, world.tag(0).await), (None, None));
    process.put("c/x", vec![], u64::MAX).await.unwrap();
    world.assert_confirmed(0).await;
    assert_eq!(world.buckets[0].keys(), ["c/geminga.id", "c/x"]);
    let steps = world.faults.steps();
    process.size("c/x").await.unwrap();
    assert_eq!(world.faults.steps(), steps + 1, "a confirmed store is not checked again");
    assert_eq!(world.process(0).check().await, Ok(Ownership::Confirmed));
}

#[tokio::test]
async fn another_bucket_is_neither_read_nor_written() {
    let mut world = World::new();
    world.process(0).put("c/x", vec![], u64::MAX).await.unwrap();
    let wrong = world.process(1);
    let outcome = wrong.check().await;
    assert_eq!(refused(&outcome).map(Coded::code), Some(Code::OBJECT_STORE_EMPTY));
    let text = outcome.unwrap_err().to_string();
    assert!(text.starts_with("GM-6011: ") && text.contains("s3://b0") && text.contains("s3://b1"), "{text}");
    for outcome in [
        wrong.check_identity().await,
        wrong.put("c/y", vec![], u64::MAX).await,
        wrong.begin("c/y", u64::MAX).await.map(drop),
        wrong.create("c/y", Default::default()).await.map(drop),
        wrong.size("c/x").await.map(drop),
        wrong.get_small("c/x").await.map(drop),
        wrong.range("c/x", 0..0).await.map(drop),
        wrong.uploads("c").await.map(drop),
        wrong.list("c", None, 1).await.map(drop),
        wrong.remove("c/x").await,
    ] {
        assert!(matches!(outcome, Err(BlobError::WrongStore(_))), "{outcome:?}");
    }
    assert_eq!(world.buckets[1].keys().len(), 0);
    // A bucket with another cluster's identity.
    let mut theirs = World::with_numbers_from(100);
    theirs.process(0).check_identity().await.unwrap();
    world.buckets[1] = theirs.buckets[0].clone();
    let outcome = world.process(1).check().await;
    assert_eq!(refused(&outcome).map(Coded::code), Some(Code::OBJECT_STORE_FOREIGN));
    // A cluster with empty metadata refuses that bucket too.
    let mut fresh = World::new();
    fresh.buckets[0] = theirs.buckets[0].clone();
    let outcome = fresh.process(0).check().await;
    assert!(matches!(refused(&outcome), Some(StoreMismatch::Taken { .. })));
    assert!(fresh.process(0).check_identity().await.is_err() && fresh.recorded().await.is_none());
}

#[tokio::test]
async fn a_copied_store_is_accepted_without_a_restart() {
    let mut world = World::new();
    world.process(0).put("c/x", vec!["x".into()], u64::MAX).await.unwrap();
    let process = world.process(1);
    assert!(process.size("c/x").await.is_err());
    for key in world.buckets[0].keys() {
        let bytes = world.buckets[0].get_small(&key).await.unwrap();
        world.buckets[1].put(&key, vec![bytes], u64::MAX).await.unwrap();
    }
    assert_eq!(process.size("c/x").await, Ok(1));
    assert_eq!(world.recorded().await.unwrap().place, "s3://b1", "the new location is recorded");
}

#[tokio::test]
async fn a_claim_survives_every_fault_at_every_step() {
    let mut met = 0;
    for fault in FAULTS {
        for at in 0.. {
            let mut world = World::new();
            let dead = world.faults.plan(Some((at, fault)));
            let first = world.process(0);
            let outcome = tokio::select! {
                biased;
                outcome = first.put("c/x", vec![], u64::MAX) => Some(outcome),
                () = dead.cancelled() => None,
            };
            let reached = world.faults.steps() > at;
            world.faults.plan(None);
            if outcome == Some(Ok(())) {
                world.assert_confirmed(0).await;
            }
            // Delayed and stalled requests arrive either before or after the next process runs.
            if at % 2 == 0 {
                world.deliver_delayed().await;
            }
            world
                .process(0)
                .put("c/x", vec![], u64::MAX)
                .await
                .unwrap_or_else(|e| panic!("{fault:?} at {at}: {e}"));
            world.deliver_delayed().await;
            world.assert_confirmed(0).await;
            world.process(0).check_identity().await.unwrap();
            if !reached {
                break;
            }
            met += 1;
        }
    }
    assert!(met >= 6 * 8, "{met} faults met");
}

#[tokio::test]
async fn an_interrupted_claim_does_not_bind_the_cluster() {
    for fault in [Fault::CrashBefore, Fault::CrashAfter, Fault::Stalled] {
        for at in 0..16 {
            let mut world = World::new();
            let dead = world.faults.plan(Some((at, fault)));
            let first = world.process(0);
            let done = tokio::select! {
                biased;
                outcome = first.check_identity() => outcome.is_ok(),
                () = dead.cancelled() => false,
            };
            world.faults.plan(None);
            let confirmed = world.recorded().await.is_some_and(|recorded| recorded.confirmed);
            let second = world.process(1).put("c/x", vec![], u64::MAX).await;
            assert!(!done || confirmed);
            assert_eq!(second.is_ok(), !confirmed, "{fault:?} at {at}: {second:?}");
            world.deliver_delayed().await;
            world.assert_confirmed(usize::from(!confirmed)).await;
            let back = world.process(0).check().await;
            assert_eq!(back.is_ok(), confirmed, "{fault:?} at {at}: {back:?}");
        }
    }
}

#[tokio::test]
async fn concurrent_claims_confirm_exactly_one_store() {
    // Two brokers claim a bucket. The first pauses after each of its operations in turn, while the second
    // runs to completion.
    for other in [0, 1] {
        for pause in 0..12 {
            let mut world = World::new();
            let first = world.process(0);
            let second = world.process(other);
            let going = first.put("c/x", vec![], u64::MAX).shared();
            for _ in 0..pause {
                let _either_way = futures::poll!(going.clone());
            }
            let ended = second.put("c/y", vec![], u64::MAX).await;
            let began = going.await;
            assert!(began.is_ok() || ended.is_ok(), "{other} {pause}: {began:?} {ended:?}");
            assert_eq!(began.is_ok() && ended.is_ok(), other == 0, "{other} {pause}: {began:?} {ended:?}");
            world.assert_confirmed(if ended.is_ok() { other } else { 0 }).await;
        }
    }
}

#[tokio::test]
async fn concurrent_callers_share_one_check_and_its_error() {
    let mut world = World::new();
    let _plan = world.faults.plan(Some((0, Fault::FailBefore)));
    let process = world.process(0);
    let outcomes = futures::future::join_all((0..50).map(|_| process.size("c/x"))).await;
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(BlobError::Failed { .. }))), "{outcomes:?}");
    assert_eq!(world.faults.steps(), 1, "one shared check");
    assert!(matches!(process.size("c/x").await, Err(BlobError::NotFound(_))), "the next use asks again");
}
