//! Swaps the store for an empty one under a running broker, for every range of requests, and then swaps it
//! back.

use super::world::World;
use crate::blob::sim::SimBlobs;
use crate::blob::{BlobStore, ListedObject, Part, StoreFuture, UploadId};
use crate::identity::guard::{GuardedStore, StoreLocation};
use bytes::Bytes;
use geminga_common::clock::ManualClock;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// Routes a planned range of requests to an empty store, and the rest to the right one.
struct SwappableStore {
    right: SimBlobs,
    other: SimBlobs,
    plan: Mutex<Plan>,
}

#[derive(Default)]
struct Plan {
    requests: usize,
    swapped: Range<usize>,
}

impl SwappableStore {
    fn now(&self) -> &SimBlobs {
        let mut plan = self.plan.lock();
        plan.requests += 1;
        if plan.swapped.contains(&(plan.requests - 1)) { &self.other } else { &self.right }
    }

    /// Resets the request counter and routes the requests in `swapped` to the other store. Returns the
    /// previous count.
    fn swapped(&self, swapped: Range<usize>) -> usize {
        std::mem::replace(&mut *self.plan.lock(), Plan { requests: 0, swapped }).requests
    }
}

impl BlobStore for SwappableStore {
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        self.now().create(key, bytes)
    }
    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        self.now().get_small(key)
    }
    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        self.now().put(key, bytes, until_ms)
    }
    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        self.now().begin(key, until_ms)
    }
    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        self.now().part(key, upload, number, bytes)
    }
    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        self.now().complete(key, upload, parts)
    }
    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        self.now().size(key)
    }
    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.now().range(key, range)
    }
    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        self.now().uploads(prefix)
    }
    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        self.now().abort(key, upload)
    }
    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        self.now().remove(key)
    }
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        self.now().list(prefix, after, limit)
    }
}

/// Creates a simulated topic whose object store already belongs to the cluster and can be swapped for an
/// empty one.
async fn world(part_bytes: u64, ledgers: u64) -> (World, Arc<SwappableStore>) {
    let mut swappable = None;
    let world = World::over(part_bytes, ledgers, |right, meta| {
        let other = SimBlobs::default();
        let plan = Mutex::default();
        let store = swappable.insert(Arc::new(SwappableStore { right, other, plan })).clone();
        let place = StoreLocation {
            cluster: "c".to_owned(),
            here: "file:///mnt/store".to_owned(),
            store: Default::default(),
        };
        let clock = Arc::new(ManualClock::at_wall_ms(0));
        Arc::new(GuardedStore::new(store, meta, clock, Rng::seeded(9), place))
    });
    world.use_store().await.unwrap();
    let swappable = swappable.expect("made above");
    swappable.swapped(0..0);
    (world, swappable)
}

/// Offloads and then deletes the bookie copies, once for each range of requests during which the object store
/// is swapped. Returns the number of runs, how many deleted the copies on the first try, and the first data
/// loss.
async fn explore(part_bytes: u64, ledgers: u64) -> (usize, usize, Option<String>) {
    let (fault_free, swappable) = world(part_bytes, ledgers).await;
    fault_free.offload_and_release().await;
    assert!(!fault_free.state().on_bookies());
    let requests = swappable.swapped(0..0);
    let mut schedules = 0;
    let mut at_once = 0;
    for from in 0..requests {
        for until in from + 1..=requests + 1 {
            let (world, swappable) = world(part_bytes, ledgers).await;
            // In the last schedule, the store stays swapped for all remaining requests.
            let until = if until > requests { usize::MAX } else { until };
            swappable.swapped(from..until);
            world.offload_and_release().await;
            schedules += 1;
            at_once += usize::from(!world.state().on_bookies());
            let when = format!("away for requests {from} to {until}");
            if let Some(lost) = world.lost(&when) {
                return (schedules, at_once, Some(lost));
            }
            swappable.swapped(0..0);
            world.offload_and_release().await;
            let goes_on = !world.state().on_bookies() || world.lacks_its_object();
            assert!(goes_on, "{when}: it does not go on once the store is back: {:?}", world.state());
            if let Some(lost) = world.lost(&when) {
                return (schedules, at_once, Some(lost));
            }
        }
    }
    (schedules, at_once, None)
}

#[tokio::test]
async fn a_swapped_store_loses_nothing_and_offloading_resumes() {
    for (part_bytes, ledgers) in [(1 << 20, 1), (700, 1), (1 << 20, 3)] {
        let (schedules, at_once, lost) = explore(part_bytes, ledgers).await;
        assert_eq!(lost, None);
        assert!(schedules > 50 && at_once < schedules, "{schedules} schedules, {at_once} released");
        println!("{ledgers} ledgers, parts of {part_bytes}: {schedules} schedules, {at_once} released early");
    }
}

#[cfg(feature = "museum")]
#[tokio::test]
async fn museum_bugs_with_a_swapped_store_are_caught() {
    use crate::injected_bugs::InjectedBug;
    use geminga_common::museum::inject;
    for mutant in [InjectedBug::CheckIdentityOnce, InjectedBug::ReleaseUnchecked] {
        for part_bytes in [1 << 20, 700] {
            let back = inject(mutant);
            let (schedules, _, lost) = explore(part_bytes, 1).await;
            drop(back);
            println!("{mutant:?}: caught after {schedules}: {lost:?}");
            assert!(lost.is_some(), "{mutant:?} was not caught in {schedules} schedules");
        }
    }
}

#[tokio::test]
async fn copies_stay_when_the_object_has_gone_or_changed_since_it_was_verified() {
    for damage in [true, false] {
        let (world, swappable) = world(1 << 20, 1).await;
        let object = world.offload_once().await.unwrap()[0];
        let key = world.key_of(&object);
        if damage {
            swappable.right.tamper(&key, |bytes| {
                let at = bytes.len() - 60;
                bytes[at] ^= 1;
            });
        } else {
            swappable.right.observer().remove(&key).await.unwrap();
        }
        world.offload_and_release().await;
        assert!(world.state().on_bookies(), "damage: {damage}");
    }
}
