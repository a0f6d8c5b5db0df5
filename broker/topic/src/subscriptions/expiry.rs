//! Deletes durable subscriptions that have had no consumer for the expiration time, and a placeholder at its end.
//!
//! The time since which a subscription has been idle is stored as a reserved subscription property, so that it
//! survives unloading. It is written when the last consumer leaves, and removed when one connects. A subscription
//! without the property counts as idle from the moment at which the topic notices that, so a lost write can only
//! delay the expiry.

use super::attach;
use super::reserved_names::is_reserved;
use super::subscription::Subscription;
use super::subscription::idle_time::{IDLE_SINCE, IdleTime};
use super::table::Subscriptions;
use super::unclaimed::{self, UNCLAIMED_SUBSCRIPTION};
use crate::context::Now;
use crate::request::REDRIVE_PROPERTY;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::state::set_aside::UNREADABLE_SUBSCRIPTION;
use crate::subscriptions::subscription::replicated_property::with_replicated_flag;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_rules::Reply;
use geminga_broker_storage::cursor::{CursorImage, CursorLog, LOST_CURSORS};
use geminga_common::clock::Mono;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::time::Duration;

/// The default subscription of redrives, which release 0.2 creates without [`REDRIVE_PROPERTY`].
const UNMARKED_REDRIVE: &str = "redrive";
/// No subscription expires this soon after its topic was loaded, because its consumer may have caused the load.
const LOAD_GRACE: Duration = Duration::from_secs(30);
/// The time before a failed write is repeated.
const RETRY: Duration = Duration::from_secs(5);

/// When a subscription of an unloaded topic expires; 0 if it has no stored idle time yet.
pub fn expiry_ms(name: &SubscriptionName, image: &CursorImage, after_ms: u64) -> Option<u64> {
    let since_ms = image.properties.get(IDLE_SINCE).and_then(|text| text.parse::<u64>().ok());
    can_expire(name, &image.properties, image.replicated)
        .then(|| since_ms.map_or(0, |since| since.saturating_add(after_ms)))
}

/// Replicators and replicated subscriptions never expire, as in Pulsar. Neither do the broker's own, nor
/// those that record redrives: they never have a consumer.
fn can_expire(name: &SubscriptionName, properties: &BTreeMap<String, String>, is_replicated: bool) -> bool {
    let records_redrives = properties.contains_key(REDRIVE_PROPERTY) || name.as_str() == UNMARKED_REDRIVE;
    !records_redrives
        && !is_replicated
        && !is_replicator(name.as_str())
        && name.as_str() != LOST_CURSORS
        && *name != *UNREADABLE_SUBSCRIPTION
        && !is_reserved(name)
}

/// Whether a subscription would be deleted now, if it expired after `after_ms`.
pub(crate) fn would_expire(sub: &Subscription, after_ms: u64, now_ms: u64) -> bool {
    sub.idle.since_ms.is_some_and(|since| since.saturating_add(after_ms) <= now_ms)
        && can_expire(&sub.name, &sub.properties, sub.replicated)
}

/// Tracks the idle times of a topic's subscriptions.
pub(crate) struct Expiry {
    not_before: Mono,
    wake: Option<Mono>,
}

impl Expiry {
    pub(crate) fn new(topic: &TopicState) -> Self {
        Self { not_before: topic.mono() + LOAD_GRACE, wake: None }
    }

    /// When [`Self::run`] must be called again.
    pub(crate) fn deadline(&self) -> Option<Mono> {
        self.wake
    }

    /// Updates the idle times and deletes the subscriptions that are due. The topic's task calls this in each turn.
    pub(crate) fn run(&mut self, subs: &mut Subscriptions, topic: &TopicState) {
        if subs.by_name.are_all_active() || self.wake.is_some_and(|at| at <= topic.mono()) {
            subs.activate_all();
            self.wake = None;
        }
        let expiry_ms = topic.policies.subscription_expiry_ms;
        let is_tracked = |sub: &Subscription| {
            let matters = expiry_ms.is_some() || sub.idle.since_ms.is_some() || sub.idle.needs_write();
            matters
                && sub.is_durable()
                && !sub.fenced
                && !topic.closing
                && can_expire(&sub.name, &sub.properties, sub.replicated)
        };
        let mut expired = Vec::new();
        subs.by_name.for_each_active(|sub| {
            if !is_tracked(sub) {
                return;
            }
            let now = topic.now();
            let is_idle =
                sub.consumers.is_empty() && sub.work.is_none() && topic.offset_readers.count(&sub.name) == 0;
            sub.idle.since_ms = is_idle.then(|| sub.idle.since_ms.unwrap_or(now.wall_ms));
            let due = sub.idle.since_ms.zip(expiry_ms).map(|(since, expiry)| self.due(since, expiry, now));
            if due.is_some_and(|due| due <= now.mono) {
                return expired.push(sub.name.clone());
            }
            sub.idle.retry_at.take_if(|at| *at <= now.mono);
            if sub.idle.needs_write() && sub.idle.retry_at.is_none() {
                store(sub, &subs.cursors, &subs.resume, topic);
            }
            self.wake = [self.wake, due, sub.idle.retry_at].into_iter().flatten().min();
        });
        let placeholder = subs.get(&UNCLAIMED_SUBSCRIPTION).filter(|sub| !sub.fenced && !topic.closing);
        if let Some(end_ms) = placeholder.and_then(|sub| unclaimed::end_ms(&sub.name, &sub.properties)) {
            let now = topic.now();
            if end_ms > now.wall_ms {
                let due = now.mono.saturating_add(Duration::from_millis(end_ms - now.wall_ms));
                self.wake = Some(self.wake.map_or(due, |wake| wake.min(due)));
            } else if !expired.contains(&UNCLAIMED_SUBSCRIPTION) {
                expired.push(UNCLAIMED_SUBSCRIPTION.clone());
            }
        }
        for name in expired {
            tracing::info!(topic = %topic.name, subscription = %name, "deleting an expired subscription");
            attach::delete(subs, topic, name, None, Reply::new(drop));
        }
    }

    fn due(&self, since_ms: u64, expiry_ms: u64, now: Now) -> Mono {
        let left_ms = expiry_ms.saturating_sub(now.wall_ms.saturating_sub(since_ms));
        (now.mono + Duration::from_millis(left_ms)).max(self.not_before)
    }
}

/// Writes the subscription's properties together with its idle time.
fn store(sub: &mut Subscription, cursors: &CursorLog, resume: &Resume<Subscriptions>, topic: &TopicState) {
    let Some(cursor) = sub.cursor else { return };
    let mut properties = with_replicated_flag(sub.properties.clone(), sub);
    properties.remove(IDLE_SINCE);
    properties.extend(sub.idle.since_ms.map(|since| (IDLE_SINCE.to_owned(), since.to_string())));
    sub.idle = IdleTime { stored_ms: sub.idle.since_ms, is_stale: false, is_writing: true, ..sub.idle };
    let cursors = cursors.clone();
    let resume = resume.clone();
    let name = sub.name.clone();
    let incarnation = sub.incarnation;
    topic.spawn(format!("idle time of {name}"), async move {
        let result = cursors.update_properties(cursor, properties).await;
        resume.run(move |subs, topic| {
            let Some(sub) = subs.get_same(&name, incarnation) else { return };
            sub.idle.is_writing = false;
            if let Err(error) = result {
                tracing::debug!(topic = %topic.name, subscription = %name, %error, "cannot store the idle time");
                sub.idle.is_stale = true;
                sub.idle.retry_at = Some(topic.mono() + RETRY);
            }
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subscription_that_keeps_unreadable_entries_never_expires() {
        assert!(!can_expire(&UNREADABLE_SUBSCRIPTION, &BTreeMap::new(), false));
    }
}
