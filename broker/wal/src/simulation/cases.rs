//! Scripted cases for request counts, progress and damage, with 100 ms for each request.

use super::actors::{append, create_ledger, finish};
use super::world::{World, small_config};
use crate::error::Fenced;
use crate::objects::Objects;
use crate::recovery::recover;
use crate::writer::Wal;
use crate::{Config, WalError};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LEDGER: LedgerId = LedgerId(0);

async fn start(config: Config, ledgers: u64) -> (Arc<World>, Arc<Wal>) {
    let world = World::new(1, config, 50..51);
    let wal = Wal::create(&world.deps(), &world.tasks, "writer").await;
    for id in 0..ledgers {
        assert!(create_ledger(&world, &wal, LedgerId(id)).await);
    }
    (world, wal)
}

async fn elapse(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

fn count(world: &World, name: &str) -> u64 {
    world.state.lock().report.counts.get(name).copied().unwrap_or(0)
}

#[tokio::test(start_paused = true)]
async fn a_thousand_ledgers_share_ten_puts_a_second_and_an_idle_log_makes_no_request() {
    let (world, wal) = start(Config::default(), 1000).await;
    for ms in 0..5000 {
        append(&world, &wal, LedgerId(ms % 1000), 1);
        assert!(count(&world, "acknowledged") + 205 >= ms);
        elapse(1).await;
    }
    elapse(120_000).await;
    assert_eq!(
        (count(&world, "acknowledged"), count(&world, "log PUTs"), world.record().floor),
        (5000, 51, 51)
    );
    let requests = || count(&world, "object store requests") + count(&world, "metadata requests");
    let before = requests();
    elapse(3_600_000).await;
    assert_eq!(requests(), before);
}

#[tokio::test(start_paused = true)]
async fn a_recovery_overtakes_a_writer_that_never_rests() {
    let (world, wal) = start(Config::default(), 1).await;
    let writing = world.clone();
    let writer = wal.clone();
    world.tasks.spawn("write", OnFailure::StopProcess, async move {
        loop {
            append(&writing, &writer, LEDGER, 1);
            elapse(10).await;
        }
    });
    elapse(1000).await;
    let started = Instant::now();
    let reader = recover(&world.deps(), wal.id()).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    world.check_end(LEDGER, &reader);
    assert_eq!(
        (wal.append(LEDGER, Vec::new()), world.state.lock().report.violation.take()),
        (Err(Fenced), None)
    );
}

#[tokio::test(start_paused = true)]
async fn without_the_metadata_store_acknowledgements_continue_until_memory_is_full() {
    let (world, wal) = start(small_config(), 1).await;
    world.state.lock().is_metadata_down = true;
    append(&world, &wal, LEDGER, 1000);
    elapse(20_000).await;
    assert!((50..200).contains(&count(&world, "acknowledged")));
    world.state.lock().is_metadata_down = false;
    assert_eq!((wal.flush().await, count(&world, "acknowledged")), (Ok(()), 1000));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_log_fails_its_ledgers_and_keeps_what_it_has_acknowledged() {
    let (world, wal) = start(small_config(), 1).await;
    world.state.lock().is_metadata_down = true;
    append(&world, &wal, LEDGER, 1000);
    elapse(35_000).await;
    assert_eq!((count(&world, "fenced"), wal.is_open()), (1, false));
    world.state.lock().is_metadata_down = false;
    world.check_end(LEDGER, &recover(&world.deps(), wal.id()).await.unwrap());
    assert_eq!(world.state.lock().report.violation, None);
}

#[tokio::test(start_paused = true)]
async fn recoveries_in_one_process_read_a_slow_store_once() {
    let mut requests = Vec::new();
    for recoveries in [1, 3] {
        let (world, wal) = start(Config::default(), 1).await;
        append(&world, &wal, LEDGER, 3);
        elapse(1000).await;
        world.state.lock().latency_ms = 1500..1501;
        let deps = world.deps();
        let all = futures::future::try_join_all((0..recoveries).map(|_| recover(&deps, wal.id())));
        all.await.unwrap().iter().for_each(|reader| world.check_end(LEDGER, reader));
        requests.push(count(&world, "object store requests"));
    }
    assert_eq!(requests[1], requests[0] + 2, "the others only read the manifest");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_object_is_reported_and_never_ends_a_ledger() {
    let (world, wal) = start(Config::default(), 1).await;
    let deps = world.deps();
    let flip = |bytes: &mut Vec<u8>| *bytes.last_mut().unwrap() ^= 1;
    append(&world, &wal, LEDGER, 3);
    elapse(1000).await;
    let log = Objects { deps: &deps, wal: wal.id() }.log_key(0);
    world.blobs.tamper(&log, flip);
    assert_eq!(recover(&deps, wal.id()).await.err(), Some(WalError::Corrupt(log.clone())));
    world.blobs.tamper(&log, flip);
    let reader = recover(&deps, wal.id()).await.unwrap();
    assert_eq!(reader.read(LEDGER, EntryId(1)..=EntryId(2), usize::MAX).await.unwrap().len(), 2);
    let segment = reader.at().key(reader.manifest().segments[0].name);
    world.blobs.tamper(&segment, flip);
    assert_eq!(
        recover(&world.deps(), wal.id()).await.unwrap().read(LEDGER, EntryId(0)..=EntryId(2), 0).await,
        Err(WalError::Corrupt(segment))
    );
}

/// Stops the writer between the commit of a flush and its answer, which random runs rarely do. Returns the violation.
pub(super) async fn stop_during_a_commit() -> Option<String> {
    let (world, wal) = start(small_config(), 1).await;
    append(&world, &wal, LEDGER, 20);
    while world.record().floor == 0 {
        elapse(1).await;
    }
    wal.stop();
    finish(&world, wal.id()).await;
    world.state.lock().report.violation.take()
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_misses_the_answer_to_its_commit_keeps_those_segments() {
    assert_eq!(stop_during_a_commit().await, None);
}
