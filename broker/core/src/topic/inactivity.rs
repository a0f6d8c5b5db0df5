//! Decides when an inactive topic is deleted.
//!
//! The decision is made on the topic's task, which also admits clients. A client therefore either arrives first and
//! keeps the topic, or finds it closing and retries. The timer is not stored: it restarts when the topic is loaded.

use super::publisher::Publisher;
use super::state::TopicState;
use super::subscriptions::Subscriptions;
use geminga_broker_catalog::InactiveDeleteMode;
use geminga_broker_storage::cursor::Log as _;
use geminga_common::clock::Mono;

#[derive(Default)]
pub(super) struct Inactivity {
    /// Since when the topic has been inactive; `None` while it is active or the policy is off.
    since: Option<Mono>,
}

impl Inactivity {
    /// Records whether the topic is inactive now. Returns `true` if it is due for deletion.
    pub(super) fn is_due(&mut self, topic: &TopicState, publisher: &Publisher, subs: &Subscriptions) -> bool {
        let rule = topic.policies.inactive.filter(|rule| is_inactive(topic, publisher, subs, rule.mode));
        self.since = rule.map(|_| self.since.unwrap_or_else(|| topic.mono()));
        self.deadline(topic).is_some_and(|deadline| topic.mono() >= deadline)
    }

    /// When the topic is deleted if it stays inactive.
    pub(super) fn deadline(&self, topic: &TopicState) -> Option<Mono> {
        Some(self.since? + topic.policies.inactive?.after)
    }
}

fn is_inactive(
    topic: &TopicState,
    publisher: &Publisher,
    subs: &Subscriptions,
    mode: InactiveDeleteMode,
) -> bool {
    if topic.closing || !publisher.is_idle() || subs.consumer_count() > 0 || subs.is_changing() {
        return false;
    }
    // Committed offsets would point past the end of a partition that starts again at index 0.
    let has_offsets = topic.policies.cleanup.is_some() && topic.log.last_confirmed().is_some();
    if has_offsets || topic.batches.is_some() || topic.readers.is_some() {
        return false;
    }
    if subs.has_queue() {
        return false;
    }
    let log = &topic.log;
    let has_entries_from = |position| log.settle(position) < log.end();
    let is_needed = subs.lowest_floor().is_some_and(|floor| match mode {
        InactiveDeleteMode::DeleteWhenNoSubscriptions => true,
        InactiveDeleteMode::DeleteWhenSubscriptionsCaughtUp => has_entries_from(floor),
    });
    // Trimming removes the entries once retention ends, and the timer starts then.
    let is_retained = topic.policies.keeps_entries() && has_entries_from(log.first_position());
    !is_needed && !is_retained && topic.compacted.is_none() && !topic.has_open_transactions()
}
