//! Reads and holds the log for as long as a shard has subscribers.

use super::coordinator::Coordinator;
use super::fronts::{Fronts, behind};
use super::{moving, parking};
use crate::log::{Hold, Log, LogError, Stored};
use crate::state::ShardState;
use futures::future::{select_all, try_join_all};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// A large checkpoint delays the next one, so that checkpoints stay below this many bytes per second.
const CHECKPOINT_RATE: usize = 256 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most messages that are matched under one acquisition of the shard's lock.
const MATCH_BATCH: usize = 128;

pub(super) async fn run(shard: &Coordinator) -> Infallible {
    let mut status = shard.tail.subscribe();
    loop {
        if !shard.with(|state| state.is_bound() || state.uses_log()) {
            let _sender_exists = status.wait_for(|status| status.guards > 0).await.is_ok();
        }
        let Err(error) = Box::pin(follow(shard)).await else { continue };
        shard.tail.send_modify(|status| status.log_id = None);
        status.mark_unchanged();
        if matches!(error, LogError::Deleted) {
            shard.with(|state| state.disconnect_readers(shard.deps.now_ms()));
        }
        shard.deps.report(shard.namespace(), error);
        let _retry_either_way = timeout(RETRY_INTERVAL, status.changed()).await;
    }
}

/// Returns when the shard no longer needs the log.
async fn follow(shard: &Coordinator) -> Result<(), LogError> {
    let log = &*shard.deps.logs.existing(shard.namespace()).await?.ok_or(LogError::Deleted)?;
    let hold_all = |hold| {
        try_join_all((0..log.partitions()).map(move |partition| log.hold(partition, &shard.shard, hold)))
    };
    shard.with(|state| state.bind(log.id(), log.partitions(), shard.deps.now_ms()));
    shard.sync().await.map_err(|_| LogError::Unavailable)?;
    let ends = hold_all(Hold::End).await?;
    let positions =
        shard.with(|state| state.is_bound().then(|| state.start_matching(ends))).ok_or(LogError::Deleted)?;
    shard.tail.send_modify(|status| status.log_id = Some(log.id()));
    let fronts = &Fronts::new(positions);
    let readers = (0..log.partitions()).map(|partition| Box::pin(read(shard, log, partition, fronts)));
    tokio::select! {
        (error, ..) = select_all(readers) => return Err(error),
        Err(error) = parking::run(shard, log) => return Err(error),
        result = checkpoints(shard, log) => result?,
    }
    hold_all(Hold::Release).await?;
    shard.with(|state| state.parked.segments.clear(&mut state.changes));
    moving::release(shard).await?;
    shard.with(ShardState::unbind);
    Ok(())
}

/// Matches the messages of a partition, each after those of other partitions that it follows.
async fn read(shard: &Coordinator, log: &Log, partition: u32, fronts: &Fronts) -> LogError {
    let own = partition as usize;
    let mut from = fronts.positions.borrow()[own];
    let mut unordered_below = 0;
    loop {
        match log.read(partition, from).await {
            Ok(batch) => {
                let mut rest = &batch.messages[..];
                while from < batch.next {
                    let ready = count_ready(rest, own, &fronts.positions.borrow(), unordered_below);
                    let part = rest.split_off(..ready).unwrap_or_default();
                    let next = rest.first().map_or(batch.next, |stored| stored.index);
                    if std::mem::replace(&mut from, next) == next
                        && let Some(blocked) = rest.first()
                    {
                        let skipped = fronts.wait(log, own, &blocked.message.after).await;
                        unordered_below = skipped.unwrap_or(unordered_below);
                        continue;
                    }
                    shard.with(|state| state.offer(partition, part, from));
                    fronts.positions.send_modify(|all| all[own] = from);
                    tokio::task::yield_now().await;
                }
            }
            Err(LogError::Deleted) => return LogError::Deleted,
            Err(error) => {
                shard.deps.report(shard.namespace(), error);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn count_ready(messages: &[Arc<Stored>], own: usize, positions: &[u64], unordered_below: u64) -> usize {
    let is_ready = |stored: &&Arc<Stored>| {
        stored.index < unordered_below || behind(&stored.message.after, own, positions).next().is_none()
    };
    messages.iter().take(MATCH_BATCH).take_while(is_ready).count()
}

/// Writes checkpoints and raises the holds behind them. Returns when the shard no longer needs the log.
async fn checkpoints(shard: &Coordinator, log: &Log) -> Result<(), LogError> {
    let mut held = vec![None; log.partitions() as usize];
    let mut bytes = 0;
    loop {
        sleep(CHECKPOINT_INTERVAL.max(Duration::from_secs((bytes / CHECKPOINT_RATE) as u64))).await;
        let seen = shard.uses.count();
        let ((needed, is_idle), _) = shard.maintain(|state| {
            let needed = state.checkpoint();
            bytes = state.changes.0.iter().flat_map(|(_, value)| value).map(|value| value.len()).sum();
            let stop =
                || shard.tail.send_if_modified(|status| status.guards == 0 && status.log_id.take().is_some());
            (needed, !state.uses_log() && stop())
        });
        let changed: Vec<_> = (0..)
            .zip(needed)
            .filter(|&(at, index): &(u32, u64)| held[at as usize].replace(index) != Some(index))
            .collect();
        if is_idle || !changed.is_empty() {
            shard.sync().await.map_err(|_| LogError::Unavailable)?;
        }
        if is_idle {
            return Ok(());
        }
        try_join_all(
            changed
                .into_iter()
                .map(|(partition, index)| log.hold(partition, &shard.shard, Hold::From(index))),
        )
        .await?;
        if shard.maintain(|state| state.uses_log()).0 {
            shard.uses.checkpointed.store(seen, SeqCst);
            shard.uses.wait(seen, Duration::MAX).await;
        }
    }
}
