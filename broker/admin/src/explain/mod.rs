//! Turns the state of a topic or of the cluster into sentences that name a cause and its remedy.
//!
//! | Module | Contents |
//! |---|---|
//! | `facts` | collects the state of one topic |
//! | `subscription`, `replication`, `table`, `producers`, `storage` | pure rules from that state to findings |
//! | `groups` | the consumer groups of a topic |
//! | `inventory` | AMQP queues and MQTT sessions |
//! | `links` | the broken links between nodes |
//! | `write_ahead_log`, `kafka_window` | a slow or failed object store; Kafka producers that wait for it |
//! | `access` | rules and files that are open to others |
//! | `streams` | AMQP streams that outlive their policy |
//! | `doctor`, `topic_checks` | the checks of the cluster, and of a broker's topics |
//!
//! `docs/operations/troubleshooting.md` lists the causes. Their names are part of the REST API.

pub(crate) mod access;
pub(crate) mod doctor;
mod facts;
pub(crate) mod groups;
pub(crate) mod inventory;
mod kafka_window;
pub(crate) mod links;
mod producers;
mod replication;
pub(crate) mod scrub;
mod storage;
pub(crate) mod streams;
mod subscription;
mod table;
mod topic_checks;
mod write_ahead_log;

use crate::api::ApiError;
use crate::backend::Backend;
use crate::human;
use facts::{Facts, finding};
use geminga_api::{Diagnosis, Finding, Severity};
use geminga_common::names::{SubscriptionName, TopicName};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Explains a topic or partition of this broker. With a subscription, it leaves out the others, and what is
/// normal about the topic.
pub(crate) async fn topic(
    backend: &Backend,
    name: &TopicName,
    only: Option<&SubscriptionName>,
) -> Result<Diagnosis, ApiError> {
    let facts = Facts::collect(backend, name, only).await?;
    let mut findings = producers::explain(&facts);
    findings.extend(storage::explain(&facts));
    findings.retain(|finding| only.is_none() || finding.severity >= Severity::Warning);
    findings.extend(table::explain(&facts).into_iter().filter(|_| only.is_none_or(table::is_own)));
    let subscriptions = facts.selected(only).filter(|sub| !table::is_own(&sub.name)).flat_map(|sub| {
        replication::explain(&facts, sub).unwrap_or_else(|| subscription::explain(&facts, sub))
    });
    let on_topic = |finding| Finding { topic: Some(name.to_string()), ..finding };
    Ok(Diagnosis { findings: subscriptions.chain(findings).map(on_topic).collect() })
}

/// The finding about a topic that cannot be loaded or asked.
pub(crate) fn unavailable(topic: &TopicName, reason: &str) -> Finding {
    let text = format!("The topic is unavailable: {}.", reason.trim_end_matches('.'));
    let finding = finding("topic_unavailable", Severity::Critical, text, Some("geminga admin doctor".into()));
    Finding { topic: Some(topic.to_string()), ..finding }
}

/// A remark that belongs to no topic.
pub(crate) fn remark(cause: &str, text: String) -> Finding {
    finding(cause, Severity::Info, text, None)
}

pub(crate) fn sort_by_severity(findings: &mut [Finding]) {
    findings.sort_by_key(|finding| Reverse(finding.severity));
}

/// Combines the findings of a topic's partitions. A cause that several have is reported once.
pub(crate) fn merge(topic: &TopicName, partitions: Vec<Vec<Finding>>) -> Diagnosis {
    let mut all: Vec<Finding> = partitions.into_iter().flatten().collect();
    sort_by_severity(&mut all);
    let mut distinct: Vec<(Finding, u64)> = Vec::new();
    let mut places = BTreeMap::new();
    for finding in all {
        let place =
            *places.entry((finding.cause.clone(), finding.subscription.clone())).or_insert(distinct.len());
        match distinct.get_mut(place) {
            Some((_, others)) => *others += 1,
            None => distinct.push((finding, 0)),
        }
    }
    let name_partition = |(mut finding, others): (Finding, u64)| {
        let own = finding.topic.as_deref().filter(|own| *own != topic.as_str());
        if let Some(index) = own.and_then(|own| TopicName::parse(own).ok()?.partition_index()) {
            finding.text += &format!(" This is about partition {index} alone.");
            if others > 0 {
                finding.text += &format!(" The same cause applies to {}.", human::count(others, "other"));
            }
        }
        finding
    };
    let mut findings: Vec<_> = distinct.into_iter().map(name_partition).collect();
    if findings.is_empty() {
        findings.push(finding("unused", Severity::Ok, "The topic has not been used yet.".to_owned(), None));
    }
    Diagnosis { findings }
}
