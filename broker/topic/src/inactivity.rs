//! Decides when an inactive topic is deleted.
//!
//! The decision is made on the topic's task, which also admits clients. A client therefore either arrives first and
//! keeps the topic, or finds it closing and retries. The timer is not stored: it restarts when the topic is loaded.

use super::state::TopicState;
use super::subscriptions::Subscriptions;
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use geminga_broker_catalog::InactiveDeleteMode;
use geminga_broker_storage::cursor::Log as _;
use geminga_common::clock::Mono;

#[derive(Default)]
pub(crate) struct Inactivity {
    /// Since when the topic has been inactive; `None` while it is active or the policy is off.
    since: Option<Mono>,
}

impl Inactivity {
    /// When the topic is deleted if it stays inactive.
    fn delete_at(&self, topic: &TopicState) -> Option<Mono> {
        Some(self.since? + topic.policies.inactive?.after)
    }
}

fn is_inactive(topic: &TopicState, subs: &Subscriptions, mode: InactiveDeleteMode) -> bool {
    if topic.closing || subs.consumer_count() > 0 || subs.is_changing() {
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

impl Part for Inactivity {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        let topic = &*turn.topic;
        let rule = topic
            .policies
            .inactive
            .filter(|rule| !turn.is_in_use && is_inactive(topic, turn.subs, rule.mode));
        self.since = rule.map(|_| self.since.unwrap_or(turn.now));
        (turn.now >= self.delete_at(topic)?).then_some(Effect::Delete)
    }

    fn deadline(&self, turn: &Turn<'_>, _: Now) -> Option<Mono> {
        self.delete_at(turn.topic).filter(|_| !turn.topic.closing)
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        self.delete_at(turn.topic).is_some()
    }
}
