//! The background tasks of a broker.
//!
//! | Module | Task |
//! |---|---|
//! | `orphans` | recovers the topics and cursor logs that a dead broker left open |
//! | `bookies` | reacts to bookies that fail or return, and finishes ledger deletions |
//! | `deletions` | completes interrupted deletions, and frees the state of deleted namespaces and topics |
//! | `dead_ids` | lets bookies forget deleted ledgers |
//! | `object_store` | deletes objects that no topic refers to |
//! | `side_ledgers` | deletes side ledgers that were never completed |
//! | `non_persistent` | frees non-persistent topics whose clients did not return after an unload |
//! | `replicated_topics` | keeps replicated topics loaded |

mod bookies;
mod dead_ids;
mod deletions;
pub(crate) mod non_persistent;
mod object_store;
pub(crate) mod orphans;
mod replicated_topics;
mod side_ledgers;
#[cfg(test)]
mod tests;

use crate::balancing::{Balancing, failure_detector, leader};
use crate::usage::UsageTracker;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker_catalog::{Changes, Deleted};
use geminga_broker_topic::loading::{Topics, survey, unloaded_topics};
use geminga_common::metadata::MetaError;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) fn follow_bookies(
    topics: &Arc<Topics>,
    registry: &Registry,
    timeouts: AbsenceTimeouts,
    settled: Arc<Notify>,
) {
    let follow = bookies::follow(topics.clone(), registry.subscribe(), timeouts, settled);
    spawn(topics, "follow bookies", OnFailure::StopProcess, &topics.context.tasks.token(), follow);
}

pub(crate) fn start(
    topics: &Arc<Topics>,
    usage: &Arc<UsageTracker>,
    in_cluster: bool,
    bookies_settled: Arc<Notify>,
) {
    let storage = || topics.storage.clone();
    let log = OnFailure::Log;
    let stop = &topics.context.tasks.token();
    let draining = &topics.context.draining;
    spawn(
        topics,
        "finish ledger deletions",
        log,
        stop,
        bookies::finish_deletions(storage(), bookies_settled),
    );
    spawn(topics, "side ledgers", log, stop, side_ledgers::delete_abandoned_ledgers(storage(), in_cluster));
    let deleted = topics.bundles.namespaces.incarnations().deleted();
    spawn(topics, "cluster level", log, stop, follow_level(topics.clone(), deleted.clone()));
    spawn(topics, "sweep deletions", log, draining, deletions::sweep(topics.clone(), deleted));
    spawn(topics, "decided deletions", log, draining, deletions::complete_decided(topics.clone()));
    spawn(topics, "deleted tenants", log, draining, deletions::clear_usage(topics.clone()));
    if !topics.bundles.namespaces.is_bootstrapped() {
        spawn(topics, "built-in namespaces", log, draining, deletions::finish_bootstrap(topics.clone()));
    }
    spawn(topics, "dead ledger ids", log, stop, dead_ids::raise_periodically(storage()));
    match topics.context.tier.clone() {
        Some(tier) => {
            spawn(topics, "sweep the object store", log, stop, object_store::sweep(storage(), tier))
        }
        None => spawn(topics, "find offloaded ledgers", log, stop, object_store::warn_if_needed(storage())),
    }
    spawn(topics, "unloaded topics", log, draining, unloaded_topics::load_on_time(topics.clone()));
    spawn(topics, "surveys", log, draining, survey::follow(topics.clone()));
    spawn(topics, "idle cursor logs", log, draining, close_idle_cursor_logs(topics.clone()));
    spawn(topics, "replicated topics", log, draining, replicated_topics::keep_loaded(topics.clone()));
    spawn(
        topics,
        "non-persistent topics",
        log,
        draining,
        non_persistent::sweep_after_changes(topics.clone()),
    );
    spawn(topics, "tenant usage", log, draining, usage.clone().run());
    spawn(
        topics,
        "unused cursor logs",
        log,
        draining,
        orphans::delete_unused_cursor_logs(topics.clone(), in_cluster),
    );
    spawn(topics, "orphans", log, draining, orphans::recover(topics.clone()));
}

async fn follow_level(topics: Arc<Topics>, deleted: Arc<Changes<Deleted>>) {
    deletions::add_bundles(&topics, &deleted);
    tokio::join!(unloaded_topics::convert_records(&topics), side_ledgers::await_levels(&topics));
}

async fn close_idle_cursor_logs(topics: Arc<Topics>) {
    loop {
        tokio::time::sleep(topics.context.config.idle_timeout() / 2).await;
        if topics.storage.lease.held().is_some() {
            topics.cursor_logs.close_idle(|bundle| !topics.loaded_in(bundle).is_empty()).await;
        }
    }
}

/// Loads the unloaded topics whose policies are due, without the usual pauses. Fails if some cannot be read.
pub(crate) async fn apply_policies(topics: &Arc<Topics>) -> Result<(), MetaError> {
    let stats = &topics.context.unloaded;
    stats.known(None).topics.iter().for_each(|topic| unloaded_topics::check_policies(topics, topic));
    survey::complete(topics).await;
    unloaded_topics::load_due(topics).await;
    stats.failure().map_or(Ok(()), |reason| Err(MetaError::Unavailable(reason)))
}

/// Starts the garbage collection of write-ahead logs. While `is_leader` holds, it includes those of dead brokers.
pub(crate) fn start_logs(topics: &Topics, is_leader: impl Fn() -> bool + Send + Sync + 'static) {
    let ledgers = topics.storage.ledgers.clone();
    let maintain = async move { ledgers.maintain(is_leader).await };
    spawn(topics, "write-ahead logs", OnFailure::StopProcess, &topics.context.draining, maintain);
}

/// Starts the balancer, which acts while `is_leader` holds, and the detection of dead brokers.
pub(crate) fn start_balancing(
    topics: &Topics,
    balancing: &Arc<Balancing>,
    is_leader: impl Fn() -> bool + Send + 'static,
) {
    let leaving = &topics.bundles.leaving;
    let fatal = OnFailure::StopProcess;
    let stop = topics.context.tasks.token();
    let until_leaving =
        |work: BoxFuture<'static, ()>| leaving.clone().run_until_cancelled_owned(work).map(drop);
    spawn(topics, "balancer", fatal, &stop, until_leaving(leader::run(balancing.clone(), is_leader).boxed()));
    spawn(
        topics,
        "failure detector",
        fatal,
        &stop,
        until_leaving(failure_detector::run(balancing.clone()).boxed()),
    );
}

/// Runs `work` until it ends or `stop` is cancelled.
fn spawn(
    topics: &Topics,
    name: &'static str,
    on_failure: OnFailure,
    stop: &CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let stop = stop.clone();
    topics.context.tasks.spawn(name, on_failure, async move {
        stop.run_until_cancelled(work).await;
    });
}
