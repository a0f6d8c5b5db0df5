//! Copies the few old messages that a shard still needs into its rows, so that its holds can advance.

use super::coordinator::Coordinator;
use crate::log::{Log, LogError};
use futures::future::try_join_all;
use geminga_broker_core::session::SharedLogs;
use geminga_common::metadata::cluster_level::Level;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// A message is parked after one to two intervals. The log keeps it that long anyway.
const INTERVAL: Duration = Duration::from_secs(15);
/// The most reads of overflow ranges per interval.
const LIST_READS_MAX: usize = 256;
const NO_ROOM: &str = "no room to park queued messages, so offline sessions hold the log. \
                       Set a message TTL or delete unused sessions.";

pub(super) async fn run(shard: &Coordinator, log: &Log) -> Result<Infallible, LogError> {
    let mut handled = Vec::new();
    loop {
        let below = shard.with_log(log, |state| state.parked.latest())?;
        sleep(INTERVAL).await;
        if below != handled && SharedLogs(&shard.deps.core).has_level(Level::EXTENDED_STATE) {
            if shard.with(|state| state.needs_parking(&below)) {
                list_overflows(shard, log).await?;
                park(shard, log, &below).await?;
            }
            handled = below;
        }
    }
}

async fn list_overflows(shard: &Coordinator, log: &Log) -> Result<(), LogError> {
    let mut reads = 0..LIST_READS_MAX;
    for client_id in shard.with(|state| state.sessions.unlisted()) {
        while let Some(read) = shard.with(|state| state.sessions.named(&client_id)?.unlisted())
            && reads.next().is_some()
        {
            let batch = log.fetch(read.0, &read.1).await?;
            shard.with_log(log, |state| state.sessions.named(&client_id).map(|it| it.list((read, batch))))?;
        }
    }
    Ok(())
}

async fn park(shard: &Coordinator, log: &Log, below: &[u64]) -> Result<(), LogError> {
    let floors = try_join_all((0..log.partitions()).map(|partition| log.floor(partition))).await?;
    for mut plan in shard.with_log(log, |state| state.plan_parking(below, &floors))? {
        while let indexes = plan.wanted()
            && !indexes.is_empty()
        {
            if shard.shard.is_full() || shard.with(|state| state.parked.is_full()) {
                shard.deps.warn(shard.namespace(), &NO_ROOM);
                break;
            }
            let batch = log.fetch(plan.partition, &indexes).await?;
            shard.with_log(log, |state| state.parked.fill(&mut plan, &batch, &mut state.changes))?;
        }
        shard.with_log(log, |state| state.parked.finish(&plan))?;
    }
    Ok(())
}
