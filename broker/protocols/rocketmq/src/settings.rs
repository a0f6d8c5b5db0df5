//! The settings of topics and groups, read from topic and subscription properties.

use crate::names;
use crate::wire::{Code, MessageType, Status};
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use geminga_broker_gateway::{Core, topic_properties};
use geminga_common::names::NamespaceName;
use std::collections::BTreeMap;

pub(crate) type Properties = BTreeMap<String, String>;

pub(crate) const MESSAGE_TYPE: &str = "rocketmq.message-type";
/// Set for a topic when a Remoting client creates or consumes it.
pub(crate) const APPEND_WHEN_DUE: &str = "rocketmq.append-when-due";
pub(crate) const FIFO: &str = "rocketmq.fifo";
pub(crate) const MAX_ATTEMPTS: &str = "rocketmq.max-attempts";
pub(crate) const RETRY_DELAYS: &str = "rocketmq.retry-delays-ms";
/// With `false` for a whole group, its consumers get no messages, or those that broadcast get none.
pub(crate) const CONSUME: &str = "rocketmq.consume";
pub(crate) const BROADCAST: &str = "rocketmq.broadcast";
/// The longest invisible time and retry delay.
pub(crate) const INVISIBLE_MS_MAX: u64 = 12 * 3600 * 1000;
const SERVED_TYPES: [MessageType; 4] =
    [MessageType::Normal, MessageType::Fifo, MessageType::Delay, MessageType::Transaction];
/// RocketMQ's delay levels, which are also its default for retries.
pub(crate) const RETRY_DELAYS_SECONDS: [u64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];

/// A description of the valid values, and their parser.
type Syntax<T> = (&'static str, fn(&str) -> Option<T>);

const BOOLEAN: Syntax<bool> = ("true or false", |text| text.parse().ok());
const NUMBER: Syntax<u32> = ("a number from 0 to 4294967295", |text| text.parse().ok());
const POSITIVE: Syntax<u32> = ("a number from 1 to 2147483647", |text| {
    text.parse().ok().filter(|it| (1..=i32::MAX as u32).contains(it))
});
const DELAYS: Syntax<Vec<u64>> = ("numbers up to 43200000, separated by commas", |text| {
    text.split(',').map(|it| it.trim().parse().ok().filter(|ms| *ms <= INVISIBLE_MS_MAX)).collect()
});
const TYPE: Syntax<MessageType> = ("NORMAL, FIFO, DELAY or TRANSACTION", |text| {
    MessageType::from_str_name(text).filter(|it| SERVED_TYPES.contains(it))
});

/// Parses the first value that `layers` have for a name.
fn read<T>(layers: &[&Properties], name: &str, (valid, parse): Syntax<T>) -> Result<Option<T>, Status> {
    let invalid = || Code::BadRequest.with(format!("the property {name} must be {valid}"));
    layers.iter().find_map(|it| it.get(name)).map(|text| parse(text).ok_or_else(invalid)).transpose()
}

/// The settings of a group on all topics. They are the properties of its retry topic.
pub(crate) fn of_group(core: &Core, namespace: &NamespaceName, group: &str) -> Properties {
    let topic = names::in_namespace(namespace, &format!("{RETRY_PREFIX}{group}"));
    topic.map(|topic| topic_properties(core.catalog(), &topic)).unwrap_or_default()
}

pub(crate) fn is_off(properties: &Properties, name: &str) -> bool {
    properties.get(name).is_some_and(|value| value == "false")
}

pub(crate) struct TopicSettings {
    /// `None` accepts all types.
    message_type: Option<MessageType>,
    pub(crate) check_delay_ms: u32,
    pub(crate) check_interval_ms: u32,
    pub(crate) max_checks: u32,
    /// Timed messages from gRPC wait outside the topic, as those from Remoting do.
    pub(crate) appends_when_due: bool,
    /// The defaults of the topic's groups.
    properties: Properties,
}

impl TopicSettings {
    pub(crate) fn parse(mut properties: Properties) -> Result<Self, Status> {
        properties.retain(|name, _| name.starts_with("rocketmq."));
        let layers = [&properties];
        Ok(Self {
            message_type: read(&layers, MESSAGE_TYPE, TYPE)?,
            check_delay_ms: read(&layers, "rocketmq.check-delay-ms", NUMBER)?.unwrap_or(6000),
            check_interval_ms: read(&layers, "rocketmq.check-interval-ms", POSITIVE)?.unwrap_or(30_000),
            max_checks: read(&layers, "rocketmq.max-checks", POSITIVE)?.unwrap_or(15),
            appends_when_due: read(&layers, APPEND_WHEN_DUE, BOOLEAN)?.unwrap_or(false),
            properties,
        })
    }

    pub(crate) fn accepted_types(&self) -> &[MessageType] {
        self.message_type.as_ref().map_or(&SERVED_TYPES, std::slice::from_ref)
    }

    /// The settings of a group whose subscription has these properties.
    pub(crate) fn group(&self, subscription: &Properties) -> Result<GroupSettings, Status> {
        let layers = [subscription, &self.properties];
        let default = GroupSettings::default();
        Ok(GroupSettings {
            is_fifo: read(&layers, FIFO, BOOLEAN)?.unwrap_or(self.message_type == Some(MessageType::Fifo)),
            max_attempts: read(&layers, MAX_ATTEMPTS, POSITIVE)?.unwrap_or(default.max_attempts),
            retry_delays_ms: read(&layers, RETRY_DELAYS, DELAYS)?.unwrap_or(default.retry_delays_ms),
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GroupSettings {
    pub(crate) is_fifo: bool,
    /// Includes the first delivery.
    pub(crate) max_attempts: u32,
    pub(crate) retry_delays_ms: Vec<u64>,
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self {
            is_fifo: false,
            max_attempts: 17,
            retry_delays_ms: RETRY_DELAYS_SECONDS.map(|it| it * 1000).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(pairs: &[(&str, &str)]) -> Properties {
        pairs.iter().map(|(name, value)| (format!("rocketmq.{name}"), (*value).to_owned())).collect()
    }

    #[test]
    fn a_group_overrides_the_defaults_of_its_topic() {
        let topic =
            properties(&[("message-type", "FIFO"), ("max-attempts", "5"), ("retry-delays-ms", "1, 2")]);
        let topic = TopicSettings::parse(topic).unwrap();
        assert_eq!(topic.accepted_types(), [MessageType::Fifo]);
        let group = topic.group(&properties(&[("max-attempts", "3")])).unwrap();
        assert_eq!(group, GroupSettings { is_fifo: true, max_attempts: 3, retry_delays_ms: vec![1, 2] });
    }

    #[test]
    fn an_invalid_value_is_refused_by_name() {
        for pair in [("message-type", "LITE"), ("max-checks", "0"), ("fifo", "yes"), ("retry-delays-ms", "")]
        {
            let group = TopicSettings::parse(properties(&[pair])).and_then(|it| it.group(&Properties::new()));
            assert!(group.unwrap_err().message.contains(pair.0));
        }
    }
}
