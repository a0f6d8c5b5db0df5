//! Backoff for topics that were closed because the disk is full.
//!
//! Clients reconnect at once and repeat their sends, which would recover and close the topic many times a
//! second. Producers are therefore refused for a growing time. Consumers are still served, because their
//! acknowledgements free space. While the bookies report full disks, no producer is admitted at all: some
//! clients restart their send timeout whenever they reconnect, and would never give up. The first stored
//! message ends the backoff.

use geminga_common::clock::Mono;
use geminga_common::names::TopicName;
use geminga_common::retry::{Backoff, Reminders, Retries};
use std::collections::HashMap;
use std::time::Duration;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// A topic's disk-full backoff is forgotten after this long without a failed append: its producers have left.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Outage {
    since: Mono,
    last: Mono,
    pause: Duration,
    retries: Retries,
    reminders: Reminders,
}

/// The topics whose last append failed on a full disk.
#[derive(Debug, Default)]
pub struct DiskFullBackoff {
    topics: HashMap<TopicName, Outage>,
}

/// What to do after another append has failed on a full disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    pub(crate) should_log: bool,
    /// The time since the topic's first append failed on a full disk.
    pub(crate) since: Duration,
    /// How long producers are refused now.
    pub(crate) pause: Duration,
}

impl DiskFullBackoff {
    pub(crate) fn failed(&mut self, topic: &TopicName, now: Mono) -> Failure {
        self.topics.retain(|_, outage| now.saturating_sub(outage.last) < FORGOTTEN_AFTER);
        let outage = self.topics.entry(topic.clone()).or_insert(Outage {
            since: now,
            last: now,
            pause: Duration::ZERO,
            retries: BACKOFF.start(),
            reminders: Reminders::default(),
        });
        outage.last = now;
        outage.pause = outage.retries.next_delay();
        let since = now.saturating_sub(outage.since);
        Failure { should_log: outage.reminders.due(since), since, pause: outage.pause }
    }

    /// How much longer producers are refused. `is_full` reports whether the bookies' disks are still full.
    pub fn remaining(&self, topic: &TopicName, now: Mono, is_full: &dyn Fn() -> bool) -> Option<Duration> {
        let outage = self.topics.get(topic)?;
        let left = (outage.last + outage.pause).saturating_sub(now);
        if left > Duration::ZERO { Some(left) } else { is_full().then_some(BACKOFF.first) }
    }

    pub(crate) fn contains(&self, topic: &TopicName) -> bool {
        self.topics.contains_key(topic)
    }

    /// Ends a topic's disk-full backoff because a message was stored. Returns how long appends had been
    /// failing.
    pub(crate) fn succeeded(&mut self, topic: &TopicName, now: Mono) -> Option<Duration> {
        self.topics.remove(topic).map(|outage| now.saturating_sub(outage.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).unwrap()
    }

    #[test]
    fn producers_are_refused_for_a_growing_time_until_a_message_is_stored() {
        let mut backoff = DiskFullBackoff::default();
        let full = topic("full");
        let mut now = Mono::ZERO;
        let mut failures = 0;
        let mut logged = 0;
        while now < Mono::ZERO + Duration::from_secs(60) {
            assert_eq!(backoff.remaining(&full, now, &|| false), None);
            let failure = backoff.failed(&full, now);
            failures += 1;
            logged += u32::from(failure.should_log);
            assert_eq!(backoff.remaining(&full, now, &|| false), Some(failure.pause));
            assert_eq!(backoff.remaining(&topic("other"), now, &|| true), None);
            now += failure.pause;
        }
        assert_eq!((failures, logged), (11, 6));
        assert_eq!(backoff.remaining(&full, now, &|| true), Some(BACKOFF.first), "the store is still full");
        assert!(backoff.contains(&full));
        assert_eq!(backoff.succeeded(&full, now), Some(now.saturating_sub(Mono::ZERO)));
        assert_eq!((backoff.succeeded(&full, now), backoff.remaining(&full, now, &|| false)), (None, None));
        assert_eq!(backoff.failed(&full, now).pause, BACKOFF.first, "the backoff starts over");
    }

    #[test]
    fn a_topic_without_recent_failures_is_forgotten() {
        let mut backoff = DiskFullBackoff::default();
        let full = topic("full");
        backoff.failed(&full, Mono::ZERO);
        backoff.failed(&topic("other"), Mono::ZERO + FORGOTTEN_AFTER);
        assert!(!backoff.contains(&full));
    }
}
