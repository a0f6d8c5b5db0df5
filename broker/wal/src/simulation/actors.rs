//! The processes of a run: a writer, and brokers that read, recover, collect and sweep. They pause and crash at random.

use super::world::faults::Pause;
use super::world::{READ_BYTES, Report, World, entry, from, small_config};
use crate::buffer::Receipt;
use crate::collector::{attend, collect};
use crate::reader::Reader;
use crate::record::{State, WalId};
use crate::recovery::recover;
use crate::sweep::sweep;
use crate::writer::Wal;
use crate::{Deps, WalError};
use geminga_common::clock::Clock as _;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{MetadataStore as _, Op, Txn, TxnOutcome};
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Until the faults end.
const RUN_MS: u64 = 40_000;

async fn nap(world: &World, ms_max: u64) {
    sleep(Duration::from_millis(world.below(ms_max))).await;
}

fn is_running(world: &World) -> bool {
    world.clock.wall_ms() < RUN_MS
}

/// Starts a ledger. `false` if the log is no longer open.
pub(super) async fn create_ledger(world: &Arc<World>, wal: &Wal, ledger: LedgerId) -> bool {
    let (compare, op) = wal.reference(ledger);
    if world.commit(Txn { compares: vec![compare], ops: vec![op] }).await == Ok(TxnOutcome::CompareFailed) {
        return false;
    }
    world.ledger(ledger, |_| ());
    let world = world.clone();
    let listener = move |result: Result<Receipt, _>| {
        let Ok(Receipt { last, .. }) = result else { return world.count("fenced", 1) };
        let known = world.ledger(ledger, |it| {
            std::mem::replace(it, super::world::Ledger { acknowledged: last.0 + 1, ..*it })
        });
        world.count("acknowledged", (last.0 + 1).saturating_sub(known.acknowledged));
        if last.0 < known.acknowledged || (!known.is_deleted && known.end.is_some_and(|end| last.0 >= end)) {
            world.violate(format!(
                "lost: entry {last} of ledger {ledger} is acknowledged out of order or after the end"
            ));
        }
    };
    wal.open(ledger, Arc::new(listener)).is_ok()
}

pub(super) fn append(world: &World, wal: &Wal, ledger: LedgerId, count: u64) {
    let first = world.ledger(ledger, |it| it.appended);
    if wal.append(ledger, (first..first + count).map(|id| entry(ledger, id)).collect()).is_ok() {
        world.ledger(ledger, |it| it.appended += count);
    }
}

async fn delete_ledger(world: &World, wal: WalId, ledger: LedgerId) {
    world.ledger(ledger, |it| it.is_deleted = true);
    let ops = vec![Op::delete(world.keys.wal_reference(wal.0, ledger))];
    world.commit(Txn { compares: Vec::new(), ops }).await.unwrap();
}

fn any_ledger(world: &World) -> Option<(LedgerId, super::world::Ledger)> {
    let all = world.live_ledgers();
    all.get(world.below(all.len().max(1) as u64) as usize).copied()
}

async fn write(world: Arc<World>, wal: Arc<Wal>) {
    let mut created = 0;
    let pace_ms = [60, 200, 1500][world.below(3) as usize];
    while is_running(&world) {
        nap(&world, pace_ms).await;
        match (any_ledger(&world), world.below(100)) {
            (None, _) | (_, 0..4) => {
                created += 1;
                create_ledger(&world, &wal, LedgerId(created)).await;
            }
            (Some((ledger, _)), 4..6) => {
                wal.release(ledger);
                delete_ledger(&world, wal.id(), ledger).await;
                wal.collect();
            }
            (Some((_, _)), 6) if world.below(4) == 0 => nap(&world, 15_000).await,
            (Some((ledger, _)), _) => append(&world, &wal, ledger, 1 + world.below(4)),
        }
    }
}

/// The other calls that a broker makes on its own log.
async fn operate(world: Arc<World>, wal: Arc<Wal>) {
    while is_running(&world) {
        nap(&world, 1000).await;
        let Some((ledger, known)) = any_ledger(&world) else { continue };
        match world.below(60) {
            0 => drop(wal.close().await),
            1..4 if wal.drain(&[ledger]).await.is_ok() => {
                let reader = Reader::new(&world.direct_deps(), wal.id());
                if reader.refresh().await.is_ok() {
                    world.check_end(ledger, &reader);
                }
            }
            4..20 if wal.flush().await.is_ok() => world.ledger(ledger, |it| it.flushed = known.appended),
            _ if known.acknowledged > 0 => {
                let first = world.below(known.acknowledged);
                world.check_read(ledger, first, wal.read(ledger, from(first), READ_BYTES).await);
            }
            _ => {}
        }
    }
}

async fn read(world: Arc<World>, reader: Reader) {
    while is_running(&world) {
        nap(&world, 3000).await;
        if let Some((ledger, known)) = any_ledger(&world).filter(|it| it.1.flushed > 0) {
            let first = world.below(known.flushed);
            world.check_read(ledger, first, reader.read(ledger, from(first), READ_BYTES).await);
            world.count("foreign reads", 1);
        }
    }
}

async fn take_over(world: Arc<World>, deps: Arc<Deps>, wal: WalId, at_ms: u64) {
    sleep(Duration::from_millis(at_ms)).await;
    match recover(&deps, wal).await {
        Ok(reader) => {
            world.live_ledgers().iter().for_each(|it| world.check_end(it.0, &reader));
            nap(&world, 8000).await;
            world.check_entries(&reader, &Vec::from_iter(any_ledger(&world))).await;
        }
        Err(WalError::NoRecord) if world.live_ledgers().is_empty() => {}
        Err(error) => world.violate(format!("lost: a recovery failed: {error}")),
    }
    world.count("recoveries", 1);
    while is_running(&world) {
        nap(&world, 3000).await;
        if let Some((ledger, _)) = any_ledger(&world).filter(|_| world.below(4) == 0) {
            delete_ledger(&world, wal, ledger).await;
        }
        if let Err(error @ (WalError::Missing(_) | WalError::Corrupt(_))) = collect(&deps, wal).await {
            world.violate(format!("lost: a collection failed: {error}"));
        }
    }
}

async fn clean(world: Arc<World>, deps: Arc<Deps>) {
    while is_running(&world) {
        nap(&world, 1500).await;
        let _repeated_later = sweep(&deps).await;
    }
}

/// A task group that pauses, and may crash, at random times.
fn process(world: &Arc<World>, may_crash: bool) -> TaskGroup {
    let pause = Arc::new(Pause::default());
    let inner = world.clone();
    let tasks = TaskGroup::with_scheduler(Some(pause.clone()));
    world.tasks.spawn("pauses", OnFailure::StopProcess, async move {
        let world = inner;
        let mut state = State::Open;
        while is_running(&world) {
            // Half of the pauses begin soon after a change of the record, when most is in progress.
            let version = world.record();
            let until_ms = world.clock.wall_ms() + world.below(30_000);
            let follows_change = world.below(2) == 0 && state != State::Sealed;
            while world.clock.wall_ms() < until_ms
                && !(follows_change && world.record() != version && world.below(3) == 0)
            {
                nap(&world, 200).await;
            }
            state = world.record().state();
            pause.begin();
            if may_crash && world.below(5) == 0 {
                world.count("crashes", 1);
                world.state.lock().may_leak |= state == State::Sealed;
                return;
            }
            world.count("pauses", 1);
            nap(&world, 12_000).await;
            pause.end();
        }
    });
    tasks
}

pub(super) async fn run(seed: u64) -> Report {
    let world = World::new(seed, small_config(), 1..40);
    let faults = [0, 30, 100, 200][world.below(4) as usize];
    let may_crash = world.below(2) == 0;
    world.state.lock().faults = faults;
    let writer = process(&world, may_crash);
    let wal = Wal::create(&world.deps(), &writer, "writer").await;
    let id = wal.id();
    let sealed_at_ms = world.below(RUN_MS - 10_000);
    writer.spawn("write", OnFailure::StopProcess, write(world.clone(), wal.clone()));
    writer.spawn("operate", OnFailure::StopProcess, operate(world.clone(), wal.clone()));
    for _ in 0..1 + world.below(3) {
        let tasks = process(&world, may_crash);
        let deps = world.deps();
        let at_ms = sealed_at_ms + world.below(3000);
        tasks.spawn("take over", OnFailure::StopProcess, take_over(world.clone(), deps.clone(), id, at_ms));
        tasks.spawn("read", OnFailure::StopProcess, read(world.clone(), Reader::new(&deps, id)));
        process(&world, may_crash).spawn("sweep", OnFailure::StopProcess, clean(world.clone(), deps));
    }
    while is_running(&world) && world.state.lock().report.violation.is_none() {
        nap(&world, 2500).await;
        world.check_rollbacks(id).await;
    }
    if world.state.lock().report.violation.is_none() {
        world.state.lock().faults = 0;
        writer.spawn("close", OnFailure::StopProcess, async move { drop(wal.close().await) });
        if timeout(Duration::from_secs(600), finish(&world, id)).await.is_err() {
            world.violate("no progress without faults".to_owned());
        }
    }
    world.count("simulated seconds", world.clock.wall_ms() / 1000);
    std::mem::take(&mut world.state.lock().report)
}

/// Reads everything after the last pause has ended, and then deletes everything.
pub(super) async fn finish(world: &Arc<World>, wal: WalId) {
    sleep(Duration::from_secs(90)).await;
    let deps = world.direct_deps();
    let ledgers = world.live_ledgers();
    while sweep(&deps).await != Ok(0) {
        sleep(Duration::from_secs(1)).await;
    }
    match recover(&deps, wal).await {
        Ok(reader) => {
            ledgers.iter().for_each(|it| world.check_end(it.0, &reader));
            world.check_entries(&reader, &ledgers).await;
            world.count(
                "merges",
                reader.manifest().segments.iter().filter(|it| it.generation > 1).count() as u64,
            );
        }
        Err(WalError::NoRecord) if ledgers.is_empty() => {}
        Err(error) => return world.violate(format!("lost: the last recovery failed: {error}")),
    }
    for (ledger, _) in ledgers {
        delete_ledger(world, wal, ledger).await;
    }
    while (collect(&deps, wal).await, sweep(&deps).await) != (Err(WalError::NoRecord), Ok(0)) {
        sleep(Duration::from_secs(1)).await;
    }
    if let Some(due) = world.meta.get(&world.keys.due_wal(wal.0)).await.unwrap() {
        attend(&deps, wal, &due).await.unwrap();
    }
    world.check_leaks().await;
}
