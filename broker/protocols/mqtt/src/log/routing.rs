//! Which partitions of a log take new messages. It is stored as JSON in a property of the topic. Without that, all do.
//!
//! One partition keeps the order of a connection without waiting for storage. Several use several cores and brokers.
//! Subscribers always read all partitions, because other protocols can write to any.

use crate::message::Ends;
use geminga_broker_catalog::Policies;
use geminga_broker_catalog::reserved::{MQTT_ACTIVE_PROPERTY, MQTT_ROUTING_PROPERTY};
use geminga_broker_dispatch::hashing::murmur3_31;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

type Properties = BTreeMap<String, String>;

/// The hash is part of the stored format. Pulsar's clients call it `Murmur3_32Hash`.
pub(super) fn partition_of(name: &str, partitions: u32) -> u32 {
    murmur3_31(name.as_bytes()) % partitions
}

/// The number of active partitions that an administrator has asked for.
pub(super) fn requested(policies: &Policies) -> Option<u32> {
    policies.properties.get(MQTT_ACTIVE_PROPERTY)?.parse().ok().filter(|count| *count > 0)
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Routing {
    /// Counts the changes. Each entry has it, and a partition takes only those of its own generation.
    pub(crate) generation: u32,
    /// Names are spread over this many partitions, from the first on.
    pub(super) active: u32,
    /// Publishers wait while this is set, until all partitions have entered the generation.
    pub(super) is_changing: bool,
    /// The end of each partition when the generation began. Its messages follow those below.
    pub(crate) starts: Vec<u64>,
}

impl Routing {
    pub(super) fn first(active: u32) -> Self {
        Self { generation: 0, active, is_changing: false, starts: Vec::new() }
    }

    /// The starts are placeholders of the greatest length, so that a quota for metadata cannot refuse the end of the change.
    pub(super) fn changing(generation: u32, active: u32, partitions: u32) -> Self {
        Self { generation, active, is_changing: true, starts: vec![u64::MAX; partitions as usize] }
    }

    /// The routing of a topic of which MQTT uses this many partitions.
    pub(super) fn of(properties: &Properties, partitions: u32) -> Self {
        let stored =
            properties.get(MQTT_ROUTING_PROPERTY).and_then(|it| serde_json::from_str::<Self>(it).ok());
        let is_valid =
            |it: &Self| (1..=partitions).contains(&it.active) && it.starts.len() <= partitions as usize;
        stored.filter(is_valid).unwrap_or_else(|| Self::first(partitions))
    }

    pub(super) fn store(&self, properties: &mut Properties) {
        let json = serde_json::to_string(self).expect("numbers can be serialized");
        properties.insert(MQTT_ROUTING_PROPERTY.to_owned(), json);
    }

    pub(crate) fn partition_of(&self, name: &str) -> u32 {
        partition_of(name, self.active)
    }

    /// The messages of earlier generations.
    pub(crate) fn earlier(&self) -> Ends {
        Ends::new(self.starts.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let routing = Routing { generation: 2, active: 1, is_changing: false, starts: vec![5, 0] };
        let mut properties = Properties::new();
        assert_eq!(Routing::of(&properties, 2), Routing::first(2));
        routing.store(&mut properties);
        assert_eq!(
            properties["mqtt.routing"],
            r#"{"generation":2,"active":1,"is_changing":false,"starts":[5,0]}"#
        );
        assert_eq!(Routing::of(&properties, 2), routing);
        assert_eq!(Routing::of(&properties, 1), Routing::first(1), "it has too many starts");
        assert_eq!(partition_of("hello", 4), 0x248b_fa47 % 4);
    }
}
