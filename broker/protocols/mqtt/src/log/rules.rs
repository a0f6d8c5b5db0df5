//! The rules that copy messages to topics of their own: namespace properties `mqtt.copy.TOPIC` with a filter as value.

use crate::names::is_valid_filter;
use geminga_broker_catalog::reserved::{MQTT_COPY_PREFIX, MQTT_COPY_RULES_MAX, mqtt_copy_target};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Rule {
    pub(super) filter: String,
    pub(super) topic: TopicName,
}

/// The valid rules among a namespace's properties. The others are logged.
pub(super) fn parse(namespace: &NamespaceName, properties: &BTreeMap<String, String>) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (key, filter) in properties {
        let Some(local) = key.strip_prefix(MQTT_COPY_PREFIX) else { continue };
        let reason = match mqtt_copy_target(namespace, local) {
            None => "invalid topic name",
            Some(_) if !is_valid_filter(filter) => "invalid filter",
            Some(_) if rules.len() == MQTT_COPY_RULES_MAX => "too many rules",
            Some(topic) => {
                rules.push(Rule { filter: filter.clone(), topic });
                continue;
            }
        };
        tracing::warn!(%namespace, ?key, ?filter, reason, "cannot apply an MQTT copy rule");
    }
    rules
}
