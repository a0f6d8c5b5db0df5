//! Copies the few old messages that a shard still needs into its rows, so that its holds can advance.

use super::coordinator::Coordinator;
use super::moving;
use crate::log::{Log, LogError};
use crate::state::offline::{self, Dropped, HoldLimits};
use futures::future::try_join_all;
use geminga_broker_catalog::reserved::MQTT_HOLD_PROPERTIES;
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
const HOLD_PROPERTY: &str = MQTT_HOLD_PROPERTIES[0];
/// The one that says how many bytes its messages may take. It holds no more of the log either.
const BYTES_PROPERTY: &str = MQTT_HOLD_PROPERTIES[1];
/// The default in namespaces from cluster level 8 on. It spares a busy subscriber that only restarts.
const DEFAULT_BYTES: u64 = 10 << 30;
const DEFAULT_GRACE_MS: u64 = 10 * 60 * 1000;
/// How often the queues of a quiet log are checked during that time.
pub(super) const CHECKS_PER_HOLD: u64 = 64;

pub(super) async fn run(shard: &Coordinator, log: &Log) -> Result<Infallible, LogError> {
    let mut handled = None;
    loop {
        let below = shard.with_log(log, |state| state.parked.latest())?;
        let seen = shard.uses.count();
        sleep(INTERVAL).await;
        shard.segments.clear_cache();
        let limits = limits(shard);
        let hold_ms = limits.time_ms;
        let round = (below, shard.deps.now_ms() / (hold_ms / CHECKS_PER_HOLD).max(1), limits);
        if handled.as_ref() == Some(&round) {
            // A change of the namespace counts as a use.
            if shard.maintain(|state| state.parked.latest()).0 == round.0 {
                shard.uses.wait(seen, Duration::from_millis(hold_ms / CHECKS_PER_HOLD)).await;
            }
            continue;
        }
        if handled.is_none() {
            find_latest(shard, log).await?;
        }
        let mut is_complete = true;
        if shard.with(|state| state.needs_parking(&round.0)) {
            is_complete = list_overflows(shard, log).await?;
            while !park(shard, log, &round.0, limits).await?
                && report(shard, shard.with_log(log, offline::make_room)?)
            {}
        }
        if let Err(error) = Box::pin(moving::run(shard, log, &round.0, limits.bytes)).await {
            shard.deps.report(shard.namespace(), error);
            is_complete = false;
        }
        handled = is_complete.then_some(round);
    }
}

pub(super) fn limits(shard: &Coordinator) -> HoldLimits {
    let Some(policies) = shard.deps.core.catalog().policies(shard.namespace()) else {
        return HoldLimits::NONE;
    };
    let limit = |name: &str| {
        let limit = parse_limit(policies.properties.get(name)?).unwrap_or_else(|error| {
            shard.deps.warn(shard.namespace(), &format!("invalid property {name}: {error}"));
            // A typing error must drop no message.
            u64::MAX
        });
        Some(limit)
    };
    let time_ms = limit(HOLD_PROPERTY).map_or(u64::MAX, |seconds| seconds.saturating_mul(1000));
    let may_move = shard.deps.core.has_level(Level::SAFE_DEFAULTS)
        && !shard.maintain(|state| state.parked.segments.is_full()).0;
    match limit(BYTES_PROPERTY) {
        Some(bytes) => HoldLimits { time_ms, bytes, grace_ms: 0, may_move },
        None if policies.bounds_sessions => {
            HoldLimits { time_ms, bytes: DEFAULT_BYTES, grace_ms: DEFAULT_GRACE_MS, may_move }
        }
        None => HoldLimits { time_ms, ..HoldLimits::NONE },
    }
}

/// A negative value sets no limit.
fn parse_limit(property: &str) -> Result<u64, ParseIntError> {
    Ok(u64::try_from(property.parse::<i64>()?).unwrap_or(u64::MAX))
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
            let batch = shard.read(log, read.0, &read.1).await?;
            shard.with_log(log, |state| offline::list(state, queue, (read, batch)))?;
        }
    }
    Ok(true)
}

/// Returns whether there was enough room.
async fn park(shard: &Coordinator, log: &Log, below: &[u64], limits: HoldLimits) -> Result<bool, LogError> {
    let floors = try_join_all((0..log.partitions()).map(|partition| log.floor(partition))).await?;
    // A TTL is the administrator's own limit.
    let limits = if floors.iter().any(|floor| floor.time_ms > 0) { HoldLimits::NONE } else { limits };
    let (mut plans, dropped) =
        shard.with_log(log, |state| state.plan_parking(below, &floors, limits, shard.deps.now_ms()))?;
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
    shard.deps.metrics.dropped.inc_by(dropped.messages);
    for subscriber in dropped.newly_full {
        tracing::warn!(
            namespace = %shard.namespace(), ?subscriber,
            "the queue of an offline MQTT subscriber is full, and its newer messages are dropped. \
             To keep such messages, raise the namespace property {HOLD_PROPERTY} or {BYTES_PROPERTY}."
        );
    }
    dropped.messages > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_property_sets_no_limit() {
        let limits = ["-1", "0", "60", "7d"].map(|it| parse_limit(it).ok());
        assert_eq!(limits, [Some(u64::MAX), Some(0), Some(60), None]);
    }
}
