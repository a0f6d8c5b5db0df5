//! Copies the few old messages that a shard still needs into its rows, so that its holds can advance.

use super::coordinator::Coordinator;
use crate::log::{Log, LogError};
use crate::state::offline::{self, Dropped};
use futures::future::try_join_all;
use geminga_common::metadata::cluster_level::Level;
use std::convert::Infallible;
use std::num::ParseIntError;
use std::time::Duration;
use tokio::time::sleep;

/// A message is parked after one to two intervals. The log keeps it that long anyway.
pub(super) const INTERVAL: Duration = Duration::from_secs(15);
/// The most reads of overflow ranges per interval.
const LIST_READS_MAX: usize = 256;
/// The namespace property that says how long an offline queue may hold the log.
const HOLD_PROPERTY: &str = "mqtt.offline-hold-seconds";
/// How often the queues of a quiet log are checked during that time.
pub(super) const CHECKS_PER_HOLD: u64 = 64;

pub(super) async fn run(shard: &Coordinator, log: &Log) -> Result<Infallible, LogError> {
    let mut handled = None;
    loop {
        let below = shard.with_log(log, |state| state.parked.latest())?;
        let seen = shard.uses.count();
        sleep(INTERVAL).await;
        let hold_ms = hold_ms(shard);
        let round = (below, shard.deps.now_ms() / (hold_ms / CHECKS_PER_HOLD).max(1));
        if handled.as_ref() == Some(&round) {
            // A change of the namespace counts as a use.
            if shard.maintain(|state| state.parked.latest()).0 == round.0 {
                shard.uses.wait(seen, Duration::from_millis(hold_ms / CHECKS_PER_HOLD)).await;
            }
            continue;
        }
        if !shard.deps.core.has_level(Level::EXTENDED_STATE) {
            continue;
        }
        if handled.is_none() {
            find_latest(shard, log).await?;
        }
        let mut is_complete = true;
        if shard.with(|state| state.needs_parking(&round.0)) {
            is_complete = list_overflows(shard, log).await?;
            while !park(shard, log, &round.0, hold_ms).await?
                && report(shard, shard.with_log(log, offline::make_room)?)
            {}
        }
        handled = is_complete.then_some(round);
    }
}

pub(super) fn hold_ms(shard: &Coordinator) -> u64 {
    let Some(policies) = shard.deps.core.catalog().policies(shard.namespace()) else {
        return u64::MAX;
    };
    parse_hold_ms(policies.properties.get(HOLD_PROPERTY).map(String::as_str)).unwrap_or_else(|error| {
        shard.deps.warn(shard.namespace(), &format!("invalid property {HOLD_PROPERTY}: {error}"));
        // A typing error must drop no message.
        u64::MAX
    })
}

/// A missing or negative value sets no limit.
fn parse_hold_ms(property: Option<&str>) -> Result<u64, ParseIntError> {
    let seconds: i64 = property.map_or(Ok(-1), str::parse)?;
    Ok(u64::try_from(seconds).map_or(u64::MAX, |it| it.saturating_mul(1000)))
}

/// Lets parking continue after a load without new messages, which a quota may block until the log is freed.
async fn find_latest(shard: &Coordinator, log: &Log) -> Result<(), LogError> {
    for (partition, index) in shard.with_log(log, |state| state.quiet_ends())? {
        if !log.fetch(partition, &[index]).await?.messages.is_empty() {
            shard.with_log(log, |state| state.parked.record_latest((partition, index)))?;
        }
    }
    Ok(())
}

/// Returns whether the reads of one interval were enough.
async fn list_overflows(shard: &Coordinator, log: &Log) -> Result<bool, LogError> {
    let mut reads = 0..LIST_READS_MAX;
    for queue in shard.with(|state| offline::unlisted(state)) {
        while let Some(read) = shard.with(|state| offline::next_read(state, queue)) {
            if reads.next().is_none() {
                return Ok(false);
            }
            let batch = log.fetch(read.0, &read.1).await?;
            shard.with_log(log, |state| offline::list(state, queue, (read, batch)))?;
        }
    }
    Ok(true)
}

/// Returns whether there was enough room.
async fn park(shard: &Coordinator, log: &Log, below: &[u64], hold_ms: u64) -> Result<bool, LogError> {
    let floors = try_join_all((0..log.partitions()).map(|partition| log.floor(partition))).await?;
    // A TTL is the administrator's own limit.
    let hold_ms = if floors.iter().any(|floor| floor.time_ms > 0) { u64::MAX } else { hold_ms };
    let (mut plans, dropped) =
        shard.with_log(log, |state| state.plan_parking(below, &floors, hold_ms, shard.deps.now_ms()))?;
    report(shard, dropped);
    // Otherwise a busy partition could always take the room first.
    plans.sort_by_key(|plan| !plan.is_overdue);
    let mut has_room = true;
    for mut plan in plans {
        while let indexes = plan.wanted()
            && !indexes.is_empty()
        {
            if shard.shard.is_full() || shard.with(|state| state.parked.is_full()) {
                has_room = false;
                break;
            }
            let batch = log.fetch(plan.partition, &indexes).await?;
            shard.with_log(log, |state| state.parked.fill(&mut plan, &batch, &mut state.changes))?;
        }
        shard.with_log(log, |state| state.parked.finish(&plan))?;
    }
    Ok(has_room)
}

/// Returns whether a message was dropped.
fn report(shard: &Coordinator, dropped: Dropped) -> bool {
    shard.deps.metrics.dropped.add(dropped.messages as usize);
    for subscriber in dropped.newly_full {
        tracing::warn!(
            namespace = %shard.namespace(), ?subscriber,
            "the queue of an offline MQTT subscriber is full, and its newer messages are dropped. \
             To keep such messages, raise or remove the namespace property {HOLD_PROPERTY}."
        );
    }
    dropped.messages > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_property_limits_how_long_a_queue_is_kept() {
        let holds = [None, Some("-1"), Some("0"), Some("60"), Some("7d")].map(|it| parse_hold_ms(it).ok());
        assert_eq!(holds, [Some(u64::MAX), Some(u64::MAX), Some(0), Some(60_000), None]);
    }
}
