//! Relieves full bookies: a partial drain, at a limited rate, to bookies that have space.
//!
//! A pass scans the metadata, plans its moves from the bookies' reported usage, and makes them one at a time. Its
//! progress is a drain record under the leased key `rebalance/{id}`. Without a full bookie and another one with
//! space, nothing is read or written.

use super::mover::Mover;
use super::plan::{Plan, same_topology};
use super::progress::Progress;
use crate::repair::deps::Deps;
use crate::repair::survey::{Holdings, Survey};
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::metadata::{MetaError, Op, Txn};
use geminga_common::retry::Backoff;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Delay before a pass, so that one pass covers related changes.
const SETTLE: Duration = Duration::from_secs(2);
/// The time for bookies to free the space of moved ledgers and report it.
const COOLDOWN: Duration = Duration::from_secs(120);
/// Delay after a pass that moved nothing, unless the bookies change.
const RETRY: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(6 * 3600));
const REPORT: Duration = Duration::from_secs(1);

/// Rebalances for as long as this broker is the leader. Never returns.
pub(in crate::repair) async fn run(d: &Deps) {
    let registry = &d.bookies.registry;
    let mut retries = RETRY.start();
    while d.bookies.rebalance_rate > 0 && registry.until(|view| Plan::new(view).is_some()).await.is_some() {
        sleep(SETTLE).await;
        let view = registry.view();
        let moved = pass(d).await;
        if let Err(error) = &moved {
            tracing::warn!(%error, "rebalancing was interrupted by a metadata error; will retry");
        }
        if moved != Ok(0) {
            sleep(COOLDOWN).await;
        } else if timeout(retries.next_delay(), registry.until(|now| !same_topology(now, &view)))
            .await
            .is_err()
        {
            continue;
        }
        retries.reset();
    }
    std::future::pending().await
}

/// Returns the number of moved ledgers.
async fn pass(d: &Deps) -> Result<u64, MetaError> {
    let view = d.bookies.registry.view();
    let Some(plan) = Plan::new(&view) else { return Ok(0) };
    let sources = plan.sources();
    let plan = Mutex::new(plan);
    let select = |owner: &str, ledger: &ClosedLedger| plan.lock().consider(&view, owner, ledger);
    let survey = Survey::selecting(sources, &*d.metadata, &d.keys, Some(&select)).await?;
    let begin = |(bookie, planned): (BookieRef, Holdings)| {
        tracing::info!(%bookie, planned.ledgers, planned.bytes, "rebalancing a full bookie");
        let record = DrainRecord {
            started_ms: d.clock.wall_ms(),
            ledgers_left: planned.ledgers,
            bytes_left: planned.bytes,
            ..DrainRecord::default()
        };
        (planned.ledgers > 0).then(|| (bookie, Mutex::new(Progress::new(record, d.clock.mono()))))
    };
    let plan = plan.into_inner();
    let bookies = survey.holdings.into_iter().filter_map(begin).collect();
    let mover = Mover::new(d, &bookies, Some(&plan));
    let done = tokio::sync::Notify::new();
    let moves = async {
        for key in survey.owners {
            mover.move_ledgers_of(key).await?;
        }
        Ok(bookies.values().map(|it| it.lock().record.ledgers_moved).sum())
    };
    let moves = futures::FutureExt::inspect(moves, |_| done.notify_one());
    tokio::join!(moves, report(d, &bookies, &done)).0
}

/// Stores the progress until `done`, and then deletes it.
async fn report(d: &Deps, bookies: &BTreeMap<BookieRef, Mutex<Progress>>, done: &tokio::sync::Notify) {
    let write = |op| d.metadata.txn(Txn { compares: Vec::new(), ops: vec![op] });
    let mut stored = BTreeMap::new();
    while timeout(REPORT, done.notified()).await.is_err() {
        let Some((lease, _)) = d.session.held() else { continue };
        for (bookie, progress) in bookies {
            let value = progress.lock().record.to_bytes();
            let put = Op::Put { key: d.keys.rebalance(&bookie.id), value: value.clone(), lease: Some(lease) };
            if stored.get(bookie) != Some(&value) && write(put).await.is_ok() {
                stored.insert(bookie, value);
            }
        }
    }
    for (bookie, progress) in bookies {
        let DrainRecord { ledgers_moved, bytes_moved, problem, .. } = progress.lock().record.clone();
        tracing::info!(%bookie, ledgers_moved, bytes_moved, problem, "rebalancing has ended");
        while write(Op::delete(d.keys.rebalance(&bookie.id))).await.is_err() {
            sleep(REPORT).await;
        }
    }
}
