//! Applies policies to topics that are not loaded.
//!
//! Retention, TTL, backlog quotas, compaction, offloading, subscription expiry and the deletion of inactive topics
//! are the work of a topic's task, which an unloaded topic does not have. The survey finds each topic's next
//! deadline, and the topic is loaded then.

use super::topics::Topics;
use crate::compaction::Progress;
use crate::context::TopicContext;
use crate::subscriptions::reserved_names::is_reserved;
use crate::subscriptions::{expiry_ms, follows_retention, unclaimed};
use crate::unloaded_stats::{LEAD, StoredBacklog, UnloadedTopic};
use futures::StreamExt as _;
use geminga_broker_catalog::InactiveDeleteMode;
use geminga_broker_catalog::reserved::TABLE_SUBSCRIPTION;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::cursor::log::Subscriptions;
use geminga_broker_storage::managed_ledger::offload;
use geminga_broker_storage::managed_ledger::side::Purpose;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::names::TopicName;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The shortest time from a topic's survey to its load. It also paces the retries of a load that fails.
const SOONEST: Duration = Duration::from_secs(10);
/// The longest sleep before a deadline, because the wall clock can jump.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// The most topics that are loaded at the same time.
const AT_ONCE: usize = 4;
/// A load that takes longer continues in the background, so that it does not delay other topics.
const SLOW_LOAD: Duration = Duration::from_secs(5);
/// The time between two loads that only convert a record.
const CONVERSION_PAUSE: Duration = Duration::from_secs(1);

/// Plans the next load of a topic that was just surveyed.
pub(super) fn schedule(topics: &Topics, topic: &UnloadedTopic) {
    let context = &topics.context;
    let soonest_ms = context.clock.wall_ms() + SOONEST.min(context.config.idle_timeout()).as_millis() as u64;
    context.unloaded.schedule.lock().set(&topic.name, topic.due_ms.map(|ms| ms.max(soonest_ms)));
    if topic.due_ms.is_some() {
        context.unloaded.scheduled.notify_one();
    }
    context.unloaded.unpaged.extend(topic.is_unpaged.then(|| topic.name.clone()));
    check_policies(topics, topic);
}

/// Has a topic surveyed again if the policies behind its deadline have changed.
pub fn check_policies(topics: &Topics, topic: &UnloadedTopic) {
    let rules = topics.context.policies.resolve(&topic.name).timing_hash();
    if rules != topic.rules {
        topics.context.unloaded.rules_are(&topic.name, rules, topics.context.clock.wall_ms());
        topics.resurvey(&topic.name);
    }
}

/// Loads each topic at its deadline.
pub async fn load_on_time(topics: Arc<Topics>) {
    let topics = &topics;
    let due = futures::stream::repeat(()).then(|()| next_due(&topics.context));
    due.for_each_concurrent(AT_ONCE, |name| async move {
        load(topics, &name).await;
    })
    .await;
}

async fn next_due(context: &TopicContext) -> TopicName {
    loop {
        let now_ms = context.clock.wall_ms();
        let scheduled = context.unloaded.scheduled.notified();
        let next = context.unloaded.schedule.lock().pop(now_ms);
        match next {
            Ok(name) => return name,
            Err(Some(at_ms)) => {
                _ = tokio::time::timeout(Duration::from_millis(at_ms - now_ms).min(SLEEP_MAX), scheduled)
                    .await
            }
            Err(None) => scheduled.await,
        }
    }
}

/// Loads the topics that are due, without the usual pause.
pub async fn load_due(topics: &Arc<Topics>) {
    let mut due = topics.context.unloaded.known(None).topics;
    let now_ms = topics.context.clock.wall_ms();
    due.retain(|topic| topic.due_ms.is_some_and(|ms| ms <= now_ms));
    futures::stream::iter(due)
        .for_each_concurrent(AT_ONCE, |topic| async move {
            load(topics, &topic.name).await;
        })
        .await;
}

/// Loads each topic once whose ledgers should move to pages or to the archive.
pub async fn convert_records(topics: &Arc<Topics>) {
    let stats = &topics.context.unloaded;
    let mut converted = HashSet::new();
    loop {
        stats.unpaged.wait().await;
        for name in stats.unpaged.take() {
            if !converted.contains(&name) && stats.get(&name).is_some_and(|it| it.is_unpaged) {
                tokio::time::sleep(CONVERSION_PAUSE).await;
                converted.extend(load(topics, &name).await.then_some(name));
            }
        }
    }
}

/// Loads a topic unless another broker maintains it by now. After a failure, the next survey plans another load.
async fn load(topics: &Arc<Topics>, name: &TopicName) -> bool {
    if topics.context.unloaded.get(name).is_none() {
        return false;
    }
    let result = tokio::time::timeout(SLOW_LOAD, topics.visit(name, false)).await;
    let Err(error) = result.unwrap_or(Err(TopicError::NotReady)) else { return true };
    tracing::debug!(topic = %name, %error, "cannot load a topic to apply its policies");
    topics.resurvey(name);
    false
}

/// When a topic must be loaded, in milliseconds since 1970. It may be too early, but not too late.
pub(super) fn due_ms(
    context: &TopicContext,
    policies: &TopicPolicies,
    state: &State,
    cursors: &Subscriptions,
    backlogs: &[StoredBacklog],
) -> Option<u64> {
    let now_ms = context.clock.wall_ms();
    let rules = &policies.backlog;
    let holds = cursors.iter().filter(|(.., image)| !follows_retention(&image.properties, policies));
    let floor = holds.map(|(.., image)| image.acked.floor).min();
    let oldest_ms = backlogs.iter().filter(|it| it.entries > 0).map(|it| it.oldest_ms.unwrap_or(0)).min();
    let is_retained = (policies.keeps_entries() && state.totals().0 > 0)
        || state.side.iter().any(|side| side.purpose == Purpose::Compacted);
    let is_inactive = policies.inactive.is_some_and(|rule| match rule.mode {
        _ if is_retained || cursors.iter().any(|(name, ..)| is_reserved(name)) => false,
        InactiveDeleteMode::DeleteWhenNoSubscriptions => cursors.is_empty(),
        InactiveDeleteMode::DeleteWhenSubscriptionsCaughtUp => oldest_ms.is_none(),
    });
    let evicts = rules.evict_above_bytes().is_some_and(|limit| backlogs.iter().any(|it| it.bytes > limit));
    let offload = context.tier.as_ref().map(|_| &policies.offload);
    if is_inactive
        || evicts
        || needs_table_copy(policies, state, cursors)
        || offload.is_some_and(|it| it.has_due(state.segments(), now_ms))
    {
        return Some(0);
    }
    let expiries = cursors
        .iter()
        .filter_map(|(name, _, image)| expiry_ms(name, image, policies.subscription_expiry_ms?));
    expiries
        .chain(cursors.iter().filter_map(|(name, _, image)| unclaimed::end_ms(name, &image.properties)))
        .chain(oldest_ms.zip(rules.expire_after_ms()).map(|(ms, age)| ms.saturating_add(age)))
        .chain(compaction_progress(state).due_ms(policies))
        .map(|ms| ms.saturating_sub(LEAD.as_millis() as u64))
        .chain(context.tier.as_ref().and_then(|it| start_copy_expiry_ms(state, it.config.removal_grace_ms())))
        .chain(state.next_trim_ms(floor, rules.retention, now_ms))
        .chain(offload.and_then(|it| offload::due(state.segments(), 0, it, now_ms, |_| None).wake_ms))
        .min()
}

/// Whether the topic has messages for its table, or keeps messages for one that is disabled.
fn needs_table_copy(policies: &TopicPolicies, state: &State, cursors: &Subscriptions) -> bool {
    let cursor = cursors.iter().find(|(name, ..)| name.as_str() == TABLE_SUBSCRIPTION);
    match (policies.table, cursor) {
        (Some(rule), Some((.., image))) if rule.id.is_some() => {
            state.rank(image.acked.floor).0 < state.totals().0
        }
        (Some(_), _) => state.next_index.0 > 0,
        (None, cursor) => cursor.is_some(),
    }
}

/// When the copy of the log's start is deleted, if the topic has no more messages in the object store.
fn start_copy_expiry_ms(state: &State, grace_ms: u64) -> Option<u64> {
    let copy = state.side_objects.iter().find(|it| it.ledger == geminga_offload::key::START)?;
    let is_unused = state.offloaded_bytes() == 0 && state.side_objects.iter().all(|it| it.kind().is_some());
    is_unused.then(|| copy.offload.object().map_or(0, |object| object.begun_ms + grace_ms))
}

fn compaction_progress(state: &State) -> Progress {
    let side = state.side.iter().find(|side| side.purpose == Purpose::Compacted);
    let view = side.and_then(|side| Some((Summary::decode(&side.summary).ok()?, side.ledger.length)));
    let from = view.as_ref().map_or(state.first(), |(summary, _)| summary.horizon);
    Progress {
        view: view.map(|(summary, bytes)| (summary.times, bytes)),
        dirty_bytes: state.totals().1 - state.rank(from).1,
        dirty_since_ms: state.ledger_start_ms(from),
    }
}
