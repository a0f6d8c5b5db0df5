//! Why a topic's Iceberg table is behind, or lacks messages.

use super::facts::{Facts, finding};
use crate::human::{count, duration, messages};
use geminga_api::Finding;
use geminga_api::Severity::{self, Critical, Info, Warning};
use geminga_broker_catalog::reserved::TABLE_SUBSCRIPTION;
use geminga_common::names::SubscriptionName;

/// A table is behind if a message has waited this much longer than the commit interval.
const BEHIND_MS: u64 = 30_000;

pub(super) fn is_own(subscription: &SubscriptionName) -> bool {
    subscription.as_str() == TABLE_SUBSCRIPTION
}

pub(super) fn explain(facts: &Facts) -> Vec<Finding> {
    let say = |cause, severity, text| {
        finding(cause, severity, text, facts.command("admin topics table status", ""))
    };
    let mut findings = Vec::new();
    if let Some(copy) = &facts.topic.table {
        let mut lag = format!("Its lag is {}.", messages(copy.lag));
        if copy.lag.messages > 0 {
            lag += &format!(" The oldest has waited {}.", duration(copy.lag_ms));
        }
        findings.push(match &copy.error {
            Some(error) => say(
                "table_failing",
                Critical,
                format!("The copy into the table fails: {}. {lag}", error.trim_end_matches('.')),
            ),
            None if copy.lag_ms > copy.commit_interval_ms + BEHIND_MS => {
                let is_blocked = facts.topic.first_open_transaction.is_some();
                let reason = if is_blocked { "waits for an open transaction" } else { "is catching up" };
                say("table_behind", Warning, format!("The table {reason}. {lag}"))
            }
            None => say(
                "table_current",
                Severity::Ok,
                format!("The table gets new rows every {}. {lag}", duration(copy.commit_interval_ms)),
            ),
        });
    } else if facts.table.is_some() {
        findings.push(say(
            "table_disabled",
            Info,
            "The topic has a table, but its policy is off, so it gets no rows.".to_owned(),
        ));
    }
    if let Some(record) = &facts.table {
        if let Some(error) = &record.error {
            let text = format!("The maintenance of the table fails: {}.", error.trim_end_matches('.'));
            findings.push(say("table_maintenance_failing", Warning, text));
        }
        if record.summary.missed > 0 {
            let missed = count(record.summary.missed, "message");
            let text = format!(
                "The table lacks {missed} that the topic removed first. A longer retention prevents that."
            );
            findings.push(say("table_missed_messages", Warning, text));
        }
    }
    findings
}
