//! A topic's replicators. Each consumes the durable subscription `pulsar.repl.<cluster>`. On a
//! non-persistent topic, that subscription exists only while its replicator is connected.
//!
//! | Module | Contents |
//! |---|---|
//! | this one | starts and stops replicators as the policy says |
//! | `markers` | replicated subscriptions |
//! | `frontiers` | their positions between two snapshots |
//! | `uncopied` | their backlog from before the replication |
//! | `reading` | the reads of those two |

mod frontiers;
pub(crate) mod markers;
mod reading;
mod uncopied;

use super::attach;
use super::replication_state::{Link, Replication};
use super::subscription::replicator_start::{PREPARED, starting_at};
use super::table::{Subscriptions, links};
use crate::state::TopicState;
use crate::subscriptions::replication_state::Frontiers;
use geminga_broker_catalog::clusters::{is_replicator, subscription_name, target_cluster};
use geminga_broker_rules::Reply;
use geminga_broker_rules::replication::ReplicatorSnapshot;
use geminga_broker_rules::replication::snapshots::Snapshots;
use geminga_broker_storage::cursor::{CursorImage, LOST_CURSORS};
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The time before a failed read of the policies is repeated.
const RETRY: Duration = Duration::from_secs(5);

pub(crate) fn link_mut<'a>(subs: &'a mut Subscriptions, cluster: &str) -> Option<&'a mut Link> {
    subs.replication.as_mut()?.links.get_mut(cluster)
}

/// Makes the replicators match the policy. Call this at load and after each change of the policies.
pub(crate) fn reconcile(subs: &mut Subscriptions, topic: &mut TopicState) {
    let is_persistent = topic.name.is_persistent();
    let targets = if !is_persistent && subs.has_had_producer {
        topic.context.namespaces.clusters().of_topic(&topic.name)
    } else {
        topic.policies.replication_targets.clone()
    };
    let has_surplus = is_persistent && !surplus_cursors(subs, &targets).is_empty();
    if topic.closing || (targets.is_empty() && !has_surplus) {
        subs.replication = None;
        return;
    }
    let mut replication = subs.replication.take().unwrap_or_else(|| {
        let snapshots = Snapshots::new(topic.context.new_producer_name());
        Box::new(Replication {
            links: BTreeMap::new(),
            snapshots,
            frontiers: Frontiers::default(),
            wake: None,
            removal: None,
        })
    });
    if replication.links.extract_if(.., |cluster, _| !targets.contains(cluster)).count() > 0 {
        replication.snapshots.restart();
    }
    for cluster in targets {
        let Some(name) = subscription_name(&cluster) else { continue };
        let link = replication.links.entry(cluster.clone()).or_insert_with(|| Link::new(name, topic.mono()));
        match subs.get(&link.subscription) {
            sub if link.task.is_none() && sub.map_or(!is_persistent, |sub| !sub.is_being_deleted) => {
                link.task = Some((subs.start_replicator)(topic, subs.resume.clone(), cluster));
                adopt_prepared(subs, topic, &link.subscription);
            }
            None if is_persistent && !subs.creating.contains_key(&link.subscription) => {
                create_cursor(subs, topic, link.subscription.clone());
            }
            _ => {}
        }
    }
    replication.removal = has_surplus.then(|| remove_surplus(subs, topic));
    subs.replication = Some(replication);
}

/// Starts the replicators of a non-persistent topic with its first own producer. If they started at load, two
/// clusters would keep loading each other's unused topic.
pub(crate) fn producer_added(subs: &mut Subscriptions, topic: &mut TopicState, name: &str) {
    if !is_replicator(name)
        && !std::mem::replace(&mut subs.has_had_producer, true)
        && !topic.name.is_persistent()
    {
        reconcile(subs, topic);
    }
}

/// A reply that reconciles again after a cursor was created or deleted, and closes the topic if that failed.
fn then_reconcile(subs: &Subscriptions) -> Reply<()> {
    let resume = subs.resume.clone();
    Reply::new(move |result| resume.try_run(|subs, topic| result.map(|()| reconcile(subs, topic))))
}

fn create_cursor(subs: &mut Subscriptions, topic: &mut TopicState, name: SubscriptionName) {
    let start = subs.by_name.get(LOST_CURSORS).map_or(topic.log.end(), |marker| marker.floor(topic));
    let image = CursorImage { properties: starting_at(start), ..attach::new_cursor(topic, start) };
    let created = then_reconcile(subs);
    attach::create(subs, topic, name, image, created);
}

/// Whether an administrator may create this replicator's subscription, to have older messages copied too.
pub(super) fn may_prepare(topic: &TopicState, name: &SubscriptionName) -> bool {
    let clusters = topic.context.namespaces.clusters();
    topic.name.is_persistent() && target_cluster(name).is_some_and(|it| clusters.remote().contains_key(it))
}

/// Makes a prepared subscription an ordinary replicator's, which is deleted when the policy drops its cluster.
fn adopt_prepared(subs: &mut Subscriptions, topic: &TopicState, name: &SubscriptionName) {
    let Some(sub) = subs.by_name.get_mut(name).filter(|sub| sub.properties.contains_key(PREPARED)) else {
        return;
    };
    let Some(cursor) = sub.cursor else { return };
    let properties = starting_at(sub.acks.floor());
    sub.set_properties(properties.clone());
    let cursors = subs.cursor_log();
    topic.spawn(format!("properties of {name}"), async move {
        let _repeated_at_the_next_load = cursors.update_properties(cursor, properties).await;
    });
}

fn surplus_cursors(subs: &Subscriptions, targets: &[String]) -> Vec<SubscriptionName> {
    let is_surplus =
        |name| target_cluster(name).is_some_and(|cluster| targets.iter().all(|it| it != cluster));
    subs.iter()
        .filter(|sub| {
            !sub.is_being_deleted && is_surplus(&sub.name) && !sub.properties.contains_key(PREPARED)
        })
        .map(|sub| sub.name.clone())
        .collect()
}

/// Deletes the cursors of clusters that the policy no longer names. It reads the policy again first, because
/// this broker's copy may be older than the one under which the topic's previous owner created them.
fn remove_surplus(subs: &Subscriptions, topic: &TopicState) -> DropGuard {
    let context = topic.context.clone();
    let name = topic.name.clone();
    let resume = subs.resume.clone();
    topic.spawn_guarded(format!("remove replicators of {name}"), async move {
        while context.namespaces.clusters().reload(name.namespace(), Some(&name)).await.is_err() {
            tokio::time::sleep(RETRY).await;
        }
        resume.run(move |subs, topic| {
            let mut targets = context.namespaces.clusters().targets(&name);
            targets.extend_from_slice(&topic.policies.replication_targets);
            for cursor in surplus_cursors(subs, &targets).into_iter().filter(|_| !topic.closing) {
                tracing::info!(topic = %name, subscription = %cursor, "removing a replicator and its backlog");
                attach::delete(subs, topic, cursor, None, then_reconcile(subs));
            }
        });
    })
}

/// Whether appends must wait for a replicator's cursor. After a crash, a new cursor would start behind them.
pub(crate) fn holds_appends(subs: &Subscriptions) -> bool {
    links(subs).any(|(_, link)| link.task.is_none())
}

/// Whether a producer is admitted although the backlog quota is exceeded. Two clusters that have both filled
/// their quotas during an outage would otherwise refuse each other's replicators forever.
pub(crate) fn overrides_quota(subs: &Subscriptions, producer: &str) -> bool {
    let floor = |link: &Link| subs.get(&link.subscription).map(|sub| sub.acks.floor());
    is_replicator(producer) && links(subs).any(|(_, link)| floor(link) == subs.lowest_floor())
}

pub(crate) fn snapshot(subs: &Subscriptions, topic: &TopicState) -> Vec<ReplicatorSnapshot> {
    let describe = |(cluster, link): (&String, &Link)| {
        let floor = subs.get(&link.subscription).map(|sub| sub.floor(topic));
        let oldest = floor.filter(|floor| *floor < topic.log.end()).and_then(|at| topic.log.entry_time(at));
        ReplicatorSnapshot {
            cluster: cluster.clone(),
            stall: link.connection.as_ref().err().cloned(),
            rates: link.traffic.rates(topic.mono()),
            totals: link.totals,
            delay_ms: oldest.map_or(0, |oldest| topic.wall_ms().saturating_sub(oldest.ms)),
        }
    };
    links(subs).map(describe).collect()
}
