//! The namespace properties that change how MQTT behaves.

use geminga_broker_catalog::Policies;
use geminga_broker_catalog::reserved::is_bridged;

/// The first subscription to a client event sets this property, unless it exists.
pub(crate) const EVENTS_PROPERTY: &str = "mqtt.events";

#[derive(Clone, Copy, Default)]
pub(crate) struct Settings {
    /// Whether `$SYS/`, `$delayed/` and `$queue/` have their special meanings.
    pub(crate) has_extensions: bool,
    /// Whether connects and disconnects are published. `None` until a client or an administrator has decided.
    pub(crate) has_events: Option<bool>,
    /// Whether a connection's messages keep their order across topic names.
    pub(crate) is_ordered: bool,
    /// Whether a denied publish is dropped where it would otherwise disconnect its client.
    pub(crate) drops_denied: bool,
    pub(super) is_bridged: bool,
}

impl Settings {
    /// The extensions are off by default in namespaces from before cluster level 7, which have no incarnation.
    pub(super) fn new(policies: &Policies) -> Self {
        let flag = |name| policies.properties.get(name).map(|it| it == "true");
        let has_extensions = flag("mqtt.extensions").unwrap_or(policies.incarnation.is_some());
        Self {
            has_extensions,
            has_events: if has_extensions { flag(EVENTS_PROPERTY) } else { Some(false) },
            is_ordered: policies.properties.get("mqtt.order").is_none_or(|it| it != "topic"),
            drops_denied: flag("mqtt.drop-denied-publishes") == Some(true),
            is_bridged: is_bridged(policies),
        }
    }
}
