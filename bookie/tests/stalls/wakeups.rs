//! Requests that wait for a flush or a journal file must not cause busy-waiting, and must be woken.

use crate::blocking_disk::Gate;
use crate::{PATIENCE, add, config, until};
use geminga_bookie::{Bookie, Config};
use geminga_common::clock::{Clock, Mono, SystemClock};
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long to watch for events that must not happen. A slow machine cannot cause a false failure.
const A_WHILE: Duration = Duration::from_millis(500);
const NEVER: Duration = Duration::from_secs(3600);

/// A clock that counts its reads. Every loop iteration of a store thread reads it.
struct Counting {
    clock: SystemClock,
    asked: AtomicU64,
}

impl Clock for Counting {
    fn mono(&self) -> Mono {
        self.asked.fetch_add(1, Ordering::Relaxed);
        self.clock.mono()
    }

    fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }
}

struct Store {
    bookie: Bookie,
    gate: Arc<Gate>,
    clock: Arc<Counting>,
    tasks: TaskGroup,
}

impl Store {
    fn start(gated: &'static str, flush_interval: Duration) -> Self {
        let (gate, disk) = Gate::for_threads(gated);
        let tasks = TaskGroup::new();
        let clock = Arc::new(Counting { clock: SystemClock::new(), asked: AtomicU64::new(0) });
        let mut config = Config { flush_interval, entry_bytes_max: 4096, ..config() };
        config.journal_file_size_first = 160 << 10;
        config.journal_file_size = 1 << 20;
        Self { bookie: Bookie::open(config, disk, clock.clone(), &tasks).unwrap(), gate, clock, tasks }
    }

    /// Returns a store blocked in a flush of 40 entries (over half its cache), with three more entries added.
    async fn flushing(flush_interval: Duration) -> Self {
        let store = Self::start("flush-", flush_interval);
        store.gate.set(true);
        add(&store.bookie, 1, 0..40).await.unwrap();
        store.gate.somebody_stands().await;
        for id in 40..43 {
            add(&store.bookie, 1, id..id + 1).await.unwrap();
        }
        store
    }

    /// Returns a store whose journal device is too full for another file, while the segment device has space.
    async fn without_a_file() -> Self {
        let store = Self::start("files-", NEVER);
        store.gate.set_full(true);
        add(&store.bookie, 1, 0..25).await.unwrap();
        until("a journal file is missed", || store.bookie.full()).await;
        store
    }

    /// Checks that no thread busy-waits, which would read the clock many thousands of times.
    async fn sleeps(&self) -> Result<(), String> {
        self.clock.asked.store(0, Ordering::Relaxed);
        sleep(A_WHILE).await;
        let asked = self.clock.asked.load(Ordering::Relaxed);
        if asked < 500 { Ok(()) } else { Err(format!("the time was asked for {asked} times")) }
    }

    async fn stop(self) {
        self.tasks.stop();
        assert_eq!(self.tasks.join(PATIENCE).await, Vec::<String>::new());
    }
}

#[tokio::test]
async fn add_waits_for_a_flush_without_spinning() {
    let store = Store::flushing(NEVER).await;
    let mut waiting = Box::pin(add(&store.bookie, 1, 43..80));
    assert!(timeout(A_WHILE, &mut waiting).await.is_err(), "the cache has no room for it");
    let slept = store.sleeps().await;
    store.gate.set(false);
    assert_eq!(timeout(PATIENCE, waiting).await, Ok(Ok(())));
    store.stop().await;
    slept.unwrap();
}

#[tokio::test]
async fn few_entries_added_during_a_flush_do_not_trigger_another() {
    let store = Store::flushing(NEVER).await;
    store.gate.set(false);
    until("the flush ends", || store.bookie.stats().segments > 0).await;
    sleep(A_WHILE).await;
    assert_eq!(store.bookie.stats().segments, 1, "three entries got a file, which a merge writes again");
    add(&store.bookie, 1, 43..80).await.unwrap();
    until("half of the cache is flushed", || store.bookie.stats().cached_bytes == 0).await;
    store.stop().await;
}

#[tokio::test]
async fn store_in_data_loss_does_not_spin_on_unflushed_entries() {
    let store = Store::flushing(A_WHILE).await;
    store.bookie.declare_data_loss().unwrap();
    store.gate.set(false);
    sleep(A_WHILE).await;
    let slept = store.sleeps().await;
    store.stop().await;
    slept.unwrap();
}

#[tokio::test]
async fn fence_waits_for_a_journal_file_without_spinning() {
    let store = Store::without_a_file().await;
    let mut terms = 2..;
    let waiting = loop {
        let mut fence =
            Box::pin(store.bookie.fence_tail(LedgerId(2), Term(terms.next().unwrap()), EntryId(0)));
        match timeout(A_WHILE, &mut fence).await {
            Ok(fenced) => drop(fenced.unwrap()),
            Err(_) => break fence,
        }
    };
    let slept = store.sleeps().await;
    store.gate.set_full(false);
    timeout(PATIENCE, waiting).await.unwrap().unwrap();
    store.stop().await;
    slept.unwrap();
}

#[tokio::test]
async fn idle_store_notices_free_journal_space() {
    let store = Store::without_a_file().await;
    // Let the journal finish its last write, the marker that confirms the earlier ones.
    sleep(A_WHILE).await;
    store.bookie.flush_soon();
    until("all is flushed", || store.bookie.stats().cached_bytes == 0).await;
    sleep(A_WHILE).await;
    assert!(store.bookie.full());
    store.gate.set_full(false);
    until("the store looks for room by itself", || !store.bookie.full()).await;
    add(&store.bookie, 1, 25..26).await.unwrap();
    store.stop().await;
}
