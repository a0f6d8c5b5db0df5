//! The part of `doctor` that checks the loaded and unloaded topics of one broker.

use super::facts::finding;
use super::subscription::STUCK_MS;
use crate::api::{ApiError, ApiFuture};
use crate::concurrent::join_all;
use crate::human::{count, messages, shell_word};
use crate::state::Rest;
use geminga_api::Severity::{Info, Warning};
use geminga_api::{Diagnosis, Finding};
use geminga_broker_catalog::reserved::{HOLD_SUBSCRIPTION, ROCKETMQ_SUBSCRIPTION};
use geminga_broker_rules::MessageEstimate;
use geminga_broker_topic::snapshot::Snapshot;
use geminga_common::names::{SubscriptionName, TopicName};
use std::cmp::Reverse;
use tokio::time::{Instant, timeout_at};

/// The most topics that one broker explains.
const TOPICS_MAX: usize = 10;
/// The age at which a backlog is worth a look.
const OLD_BACKLOG_MS: u64 = 10 * 60_000;

/// Explains a topic on its owner. Loading a topic may assign it to another broker.
pub(crate) type Explain = for<'a> fn(&'a Rest, &'a TopicName) -> ApiFuture<'a, Diagnosis>;

/// Whether a topic deserves an explanation, and a rank that puts blocked topics before large backlogs.
fn suspicion(topic: &Snapshot, now_ms: u64) -> Option<(bool, u64)> {
    let is_blocked = topic.publish_wait().is_some()
        || topic.replicators.iter().any(|replicator| replicator.stall.is_some())
        || topic.table.as_ref().is_some_and(|table| table.error.is_some())
        || topic.offload.wait.is_some()
        || topic.set_aside.is_some()
        || topic.first_open_transaction.as_ref().is_some_and(|open| open.enrolled_ms + STUCK_MS < now_ms)
        || topic.subscriptions.iter().any(|sub| {
            let consumers = &sub.dispatcher.consumers;
            sub.read_error.is_some()
                || sub.dispatcher.blocked_on_unacked
                || consumers.iter().any(|it| it.blocked_on_unacked)
        });
    let is_old = topic.oldest_backlog.as_ref().is_some_and(|oldest| oldest.time.ms + OLD_BACKLOG_MS < now_ms);
    (is_blocked || is_old)
        .then(|| (is_blocked, topic.subscriptions.iter().map(|sub| sub.backlog_bytes).sum()))
}

fn explain_command(topic: &TopicName) -> Option<String> {
    Some(format!("geminga admin explain {}", shell_word(topic.as_str())))
}

/// The subscriptions that have a backlog and no consumer.
#[derive(Default)]
struct Unattended {
    count: u64,
    largest: Option<(MessageEstimate, TopicName, SubscriptionName)>,
}

impl Unattended {
    fn add(&mut self, topic: &TopicName, name: &SubscriptionName, backlog: MessageEstimate) {
        if backlog.messages > 0 && ![HOLD_SUBSCRIPTION, ROCKETMQ_SUBSCRIPTION].contains(&name.as_str()) {
            self.count += 1;
            if self.largest.as_ref().is_none_or(|(most, ..)| backlog.messages > most.messages) {
                self.largest = Some((backlog, topic.clone(), name.clone()));
            }
        }
    }

    fn finding(self, broker: &str) -> Option<Finding> {
        let (backlog, topic, name) = self.largest?;
        let text = format!(
            "Broker {broker} has {} with a backlog and no consumer. The largest is {name} of {topic}, with {}.",
            count(self.count, "subscription"),
            messages(backlog)
        );
        Some(finding("backlog_without_consumer", Info, text, explain_command(&topic)))
    }
}

/// The main finding of each suspicious topic. One tenant's problem is at most a warning for the cluster.
pub(super) async fn check(rest: &Rest, explain: Explain, broker: &str, deadline: Instant) -> Vec<Finding> {
    let admin = &rest.backend.0;
    let now_ms = rest.clock.wall_ms();
    let (loaded, unloaded) = admin.reported_topics(None).await;
    let mut suspects = Vec::new();
    let mut unattended = Unattended::default();
    let mut unseen = loaded.len();
    for (topic, oldest_ms) in unloaded.topics.iter().filter_map(|topic| Some((topic, topic.oldest_ms()?))) {
        let is_blocked = admin.backlog_quota(&topic.name).is_some_and(|limit| topic.backlog_bytes() >= limit);
        if is_blocked || oldest_ms + OLD_BACKLOG_MS < now_ms {
            suspects.push((Reverse((is_blocked, topic.backlog_bytes())), topic.name.clone()));
        }
        topic.subscriptions.iter().for_each(|sub| unattended.add(&topic.name, &sub.name, sub.messages));
    }
    let snapshots = admin.snapshot_each(loaded, |name, topic| {
        unseen -= 1;
        suspects.extend(suspicion(&topic, now_ms).map(|rank| (Reverse(rank), name.clone())));
        let idle = topic.user_subscriptions().filter(|sub| sub.connected == 0);
        idle.for_each(|sub| unattended.add(name, &sub.name, sub.backlog_messages));
    });
    let unanswered = timeout_at(deadline, snapshots).await.ok();
    suspects.sort();
    let explained: Vec<_> = suspects
        .iter()
        .take(TOPICS_MAX)
        .map(|(_, name)| main_finding(rest, explain, name, deadline))
        .collect();
    let mut findings: Vec<_> = join_all(explained).await.into_iter().flatten().collect();
    let mut warn =
        |cause, text| findings.push(finding(cause, Warning, format!("Broker {broker} {text}."), None));
    if let unanswered @ 1.. = unanswered.unwrap_or(unseen) {
        let topics = count(unanswered as u64, "topic");
        warn(
            "topics_unresponsive",
            format!("has {topics} that did not answer in time and could not be checked"),
        );
    }
    if let Some(reason) = unloaded.incomplete {
        warn(
            "topics_unchecked",
            format!("has not checked all unloaded topics: {}", reason.trim_end_matches('.')),
        );
    }
    if let more @ 1.. = suspects.len().saturating_sub(TOPICS_MAX) {
        warn(
            "more_topics",
            format!("has {} with a limit reached or an old backlog", count(more as u64, "more topic")),
        );
    }
    findings.extend(unattended.finding(broker));
    findings
}

async fn main_finding(rest: &Rest, explain: Explain, name: &TopicName, deadline: Instant) -> Option<Finding> {
    let main = match timeout_at(deadline, explain(rest, name)).await {
        Ok(Ok(all)) => all
            .findings
            .into_iter()
            .filter(|it| it.severity >= Warning)
            .min_by_key(|it| Reverse(it.severity))?,
        Ok(Err(ApiError::TopicNotFound(_))) => return None,
        Ok(Err(error)) => super::unavailable(name, &error.to_string()),
        Err(_) => super::unavailable(name, "it could not be checked in time"),
    };
    Some(Finding {
        severity: Warning,
        text: format!("{name}: {}", main.text),
        command: explain_command(name),
        ..main
    })
}
