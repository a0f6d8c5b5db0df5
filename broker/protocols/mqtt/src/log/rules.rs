//! The rules that copy messages to topics of their own: namespace properties `mqtt.copy.TOPIC` with a filter as value.

use super::layout::TOPIC;
use crate::names::is_valid_filter;
use geminga_common::names::{Domain, NamespaceName, TopicName};
use std::collections::BTreeMap;

const PREFIX: &str = "mqtt.copy.";
/// Every message is matched against every rule.
const RULES_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Rule {
    pub(super) filter: String,
    pub(super) topic: TopicName,
}

/// The valid rules among a namespace's properties. The others are logged.
pub(super) fn parse(namespace: &NamespaceName, properties: &BTreeMap<String, String>) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (key, filter) in properties {
        let Some(local) = key.strip_prefix(PREFIX) else { continue };
        let topic = TopicName::new(Domain::Persistent, namespace.clone(), local).ok();
        let reason = match topic.filter(|topic| local != TOPIC && topic.partition_index().is_none()) {
            None => "invalid topic name",
            Some(_) if !is_valid_filter(filter) => "invalid filter",
            Some(_) if rules.len() == RULES_MAX => "too many rules",
            Some(topic) => {
                rules.push(Rule { filter: filter.clone(), topic });
                continue;
            }
        };
        tracing::warn!(%namespace, ?key, ?filter, reason, "cannot apply an MQTT copy rule");
    }
    rules
}
