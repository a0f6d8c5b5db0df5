//! Whoever waits for a flush or for a journal file does so asleep, and is woken.

use crate::gate::Gate;
use crate::{PATIENCE, add, config, until};
use geminga_bookie::{Bookie, Config};
use geminga_common::clock::{Clock, Mono, SystemClock};
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long what must not happen is waited for. A slow machine makes less happen in it, not more.
const A_WHILE: Duration = Duration::from_millis(500);
const NEVER: Duration = Duration::from_secs(3600);

/// A clock that counts how often it is asked: every turn of a thread asks.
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
        let ((gate, disk), tasks) = (Gate::for_threads(gated), TaskGroup::new());
        let clock = Arc::new(Counting { clock: SystemClock::new(), asked: AtomicU64::new(0) });
        let mut config = Config { flush_interval, entry_bytes_max: 4096, ..config() };
        (config.journal_file_size_first, config.journal_file_size) = (160 << 10, 1 << 20);
        Self { bookie: Bookie::open(config, disk, clock.clone(), &tasks).unwrap(), gate, clock, tasks }
    }

    /// In the midst of flushing forty entries, more than half of its cache; three came since.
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

    /// The journal's device has no room for another file; that of the segments has.
    async fn without_a_file() -> Self {
        let store = Self::start("files-", NEVER);
        store.gate.set_full(true);
        add(&store.bookie, 1, 0..25).await.unwrap();
        until("a journal file is missed", || store.bookie.full()).await;
        store
    }

    /// Threads that go round ask many thousands of times.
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
async fn an_add_waits_for_a_flush_asleep() {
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
async fn the_little_that_came_during_a_flush_waits_for_more() {
    let store = Store::flushing(NEVER).await;
    store.gate.set(false);
    until("the flush ends", || store.bookie.figures().segments > 0).await;
    sleep(A_WHILE).await;
    assert_eq!(store.bookie.figures().segments, 1, "three entries got a file, which a merge writes again");
    add(&store.bookie, 1, 43..80).await.unwrap();
    until("half of the cache is flushed", || store.bookie.figures().cached_bytes == 0).await;
    store.stop().await;
}

#[tokio::test]
async fn a_store_that_lost_data_sleeps_over_what_it_may_not_flush() {
    let store = Store::flushing(A_WHILE).await;
    store.bookie.declare_data_loss().unwrap();
    store.gate.set(false);
    sleep(A_WHILE).await;
    let slept = store.sleeps().await;
    store.stop().await;
    slept.unwrap();
}

#[tokio::test]
async fn a_fence_waits_for_a_journal_file_asleep() {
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
async fn room_for_a_journal_file_is_found_though_nobody_writes() {
    let store = Store::without_a_file().await;
    // The idle marker is the last write.
    sleep(A_WHILE).await;
    store.bookie.flush_soon();
    until("all is flushed", || store.bookie.figures().cached_bytes == 0).await;
    sleep(A_WHILE).await;
    assert!(store.bookie.full());
    store.gate.set_full(false);
    until("the store looks for room by itself", || !store.bookie.full()).await;
    add(&store.bookie, 1, 25..26).await.unwrap();
    store.stop().await;
}
