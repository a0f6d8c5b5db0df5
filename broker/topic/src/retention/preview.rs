//! Works out which messages other policies would drop at once, and changes nothing.

use super::expired;
use crate::expiry_rule::Rule;
use crate::request::PolicyEffect;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::{Subscriptions, would_expire};
use geminga_broker_catalog::clusters::subscription_name;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_rules::retention::eviction_target;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::Retention;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

/// The limits of the old and the new policies, at the time of the request.
struct Limits {
    old: Rule,
    new: Rule,
    /// The first entry that a subscription needs; `None` if there is no subscription.
    floor: Option<Position>,
    end: Position,
    expire_before_ms: Option<u64>,
    /// The bytes that an eviction would leave, if the backlog exceeds the new quota.
    evict_to_bytes: Option<u64>,
    deleted: Vec<SubscriptionName>,
}

pub(crate) fn start(
    subs: &Subscriptions,
    topic: &TopicState,
    new: &TopicPolicies,
    reply: Reply<PolicyEffect>,
) {
    let end = topic.log.end();
    let floor = subs.lowest_floor();
    let backlog_bytes = floor.map_or(0, |floor| topic.log.size_between(topic.log.settle(floor), end));
    let limits = Limits {
        old: kept(topic, &topic.policies),
        new: kept(topic, new),
        floor,
        end,
        expire_before_ms: new.backlog.expire_after_ms().map(|ms| topic.wall_ms().saturating_sub(ms)),
        evict_to_bytes: new
            .backlog
            .evict_above_bytes()
            .filter(|limit| backlog_bytes > *limit)
            .map(eviction_target),
        deleted: deleted(subs, topic, new),
    };
    let resume = topic.resume.clone();
    topic.spawn(format!("policy preview of {}", topic.name), async move {
        reply.send(effect(resume, limits).await)
    });
}

/// The subscriptions that have been idle for too long, and the replicators to clusters that are no longer named.
fn deleted(subs: &Subscriptions, topic: &TopicState, new: &TopicPolicies) -> Vec<SubscriptionName> {
    let removed =
        topic.policies.replication_targets.iter().filter(|it| !new.replication_targets.contains(it));
    let replicators: Vec<_> = removed.filter_map(|target| subscription_name(target)).collect();
    let deleted = subs.iter().filter(|sub| {
        replicators.contains(&sub.name)
            || new.subscription_expiry_ms.is_some_and(|ms| would_expire(sub, ms, topic.wall_ms()))
    });
    deleted.map(|sub| sub.name.clone()).collect()
}

/// Like [`Rule::under`], and also for the retentions that keep everything and nothing.
fn kept(topic: &TopicState, policies: &TopicPolicies) -> Rule {
    let keeps_nothing = policies.backlog.retention == Retention::NONE;
    let extreme = Rule { before_ms: None, bytes: keeps_nothing.then_some(0), covers_view: false };
    Rule::under(topic, policies).unwrap_or(extreme)
}

async fn effect(topic: Resume<()>, limits: Limits) -> Result<PolicyEffect, TopicError> {
    let mut expired_below = None;
    if let Some(ms) = limits.expire_before_ms {
        expired_below = Some(topic.ask(move |topic, reply| topic.find_by_time(ms, reply)).await?);
    }
    if let Some(bytes) = limits.evict_to_bytes {
        let evicted_below = topic.ask(move |topic, reply| {
            // An eviction uses this estimate, once the ledgers are listed.
            if topic.log.ledgers().is_some_and(|log| log.knows_position_leaving(bytes)) {
                reply.send(Ok(topic.log.position_leaving(bytes)));
            } else {
                topic.find_by_size(bytes, reply);
            }
        });
        expired_below = expired_below.max(Some(evicted_below.await?));
    }
    let new_floor = limits.floor.map(|floor| expired_below.map_or(floor, |below| floor.max(below)));
    let old = expired::find(topic.clone(), limits.old, limits.floor.unwrap_or(limits.end)).await?;
    let new = expired::find(topic, limits.new, new_floor.unwrap_or(limits.end)).await?;
    Ok(PolicyEffect {
        removed: new.index.saturating_sub(old.index),
        start: new.position,
        expired_below,
        deleted: limits.deleted,
    })
}
