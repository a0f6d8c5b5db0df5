//! Why a replicator sends nothing, or falls behind.

use super::facts::{Facts, finding};
use crate::human::{count, duration, messages, shell_word, size};
use geminga_api::Finding;
use geminga_api::Severity::{self, Critical, Info, Warning};
use geminga_broker_catalog::clusters::target_cluster;
use geminga_broker_dispatch::WaitReason;
use geminga_broker_rules::quota::RateScope;
use geminga_broker_rules::replication::{Stall, StallCause};
use geminga_broker_topic::snapshot::SubscriptionSnapshot;

/// A connected replicator is behind if its oldest entry has this age.
const BEHIND_MS: u64 = 10_000;

fn remedy(cause: StallCause) -> &'static str {
    match cause {
        StallCause::Connecting => "It connects again by itself.",
        StallCause::Misconfigured => {
            "A super user must correct the cluster's record or the tenant's clusters."
        }
        StallCause::Unreachable => "Check that cluster, its URLs and the network.",
        StallCause::Unauthorized => "The role in the cluster's record must administer the tenant there.",
        StallCause::Partitions => "Create the topic there with the same number of partitions.",
        StallCause::Schema => "Register the schema there, or relax the compatibility strategy.",
        StallCause::Refused => "Check the namespace, its quotas and its limits there.",
    }
}

/// `None` if the subscription does not belong to a replicator, or waits for a transaction like any other.
pub(super) fn explain(facts: &Facts, sub: &SubscriptionSnapshot) -> Option<Vec<Finding>> {
    let cluster = target_cluster(&sub.name)?;
    let replicator = facts.topic.replicators.iter().find(|it| it.cluster == cluster)?;
    let say = |cause, severity, text: String, command| Finding {
        subscription: Some(sub.name.to_string()),
        ..finding(cause, severity, format!("Replication to {cluster} {text}"), command)
    };
    let age = facts.backlog_age(sub);
    let oldest = age.map(|ms| format!(" The oldest is {} old.", duration(ms))).unwrap_or_default();
    let backlog =
        format!("Its backlog is {} ({}).{oldest}", messages(sub.backlog_messages), size(sub.backlog_bytes));
    let state = if let Some(Stall { cause, detail }) = &replicator.stall {
        let severity = if *cause == StallCause::Connecting { Info } else { Critical };
        let text = format!("is stalled: {}. {backlog} {}", detail.trim_end_matches('.'), remedy(*cause));
        say(cause.name(), severity, text, None)
    } else if let Some(error) = &sub.read_error {
        let text = format!("is blocked because storage cannot be read: {error}.");
        say("read_failing", Critical, text, Some("geminga admin doctor".to_owned()))
    } else if matches!(sub.wait_reason, Some(WaitReason::OpenTransaction(_))) {
        return None;
    } else if let Some(scope) = sub.throttled_by {
        let limit = if scope == RateScope::Subscription {
            "replicator_dispatch_rate"
        } else {
            scope.dispatch_limit()
        };
        say("replication_throttled", Warning, format!("is slowed by the limit {limit}. {backlog}"), None)
    } else if age.is_some_and(|ms| ms >= BEHIND_MS) {
        let peek = facts.command("admin subscriptions peek", &shell_word(sub.name.as_str()));
        say("replication_behind", Warning, format!("is connected, but behind. {backlog}"), peek)
    } else {
        say("replicating", Severity::Ok, format!("is connected. {backlog}"), None)
    };
    let dropped = format!("has lost {} to expiry or to a backlog quota.", count(sub.expired, "entry"));
    let dropped = (sub.expired > 0).then(|| say("replication_expired", Warning, dropped, None));
    Some(std::iter::once(state).chain(dropped).collect())
}
