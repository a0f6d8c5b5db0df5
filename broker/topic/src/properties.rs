//! The properties of topics and subscriptions, and the one that pauses work queues.

use geminga_broker_catalog::Namespaces;
use geminga_common::names::TopicName;
use std::collections::BTreeMap;
use std::time::Duration;

/// A topic or subscription delivers nothing while this property is `true`.
pub const PAUSED_PROPERTY: &str = "geminga.paused";

/// The properties of a topic or subscription.
pub type Properties = BTreeMap<String, String>;

/// Whether these properties pause delivery.
pub fn is_paused(properties: &Properties) -> bool {
    properties.get(PAUSED_PROPERTY).is_some_and(|value| value == "true")
}

/// Sets or removes [`PAUSED_PROPERTY`].
pub fn set_paused(properties: &mut Properties, paused: bool) {
    properties.remove(PAUSED_PROPERTY);
    properties.extend(paused.then(|| (PAUSED_PROPERTY.to_owned(), "true".to_owned())));
}

/// The properties of a topic, or of a partition's topic, from the metadata cache.
#[must_use]
pub fn topic_properties(namespaces: &Namespaces, topic: &TopicName) -> Properties {
    let of_partitioned = namespaces.partitioned(&topic.base()).map(|record| record.properties.clone());
    of_partitioned.or_else(|| Some(namespaces.topic_record(topic)?.properties.clone())).unwrap_or_default()
}

/// Messages may be delivered for this long after a pause.
pub const PAUSE_DELAY: Duration = Duration::from_millis(100);
