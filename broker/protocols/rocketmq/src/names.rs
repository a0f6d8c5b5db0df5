//! Maps RocketMQ's topics and groups to topics and subscriptions.

use crate::wire::{Code, Resource, Status};
use geminga_broker_catalog::reserved::DEAD_LETTER_PREFIX;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};

const TOPIC_BYTES_MAX: usize = 127;
/// Leaves room for the prefix of the dead-letter topic.
const GROUP_BYTES_MAX: usize = 120;

/// RocketMQ's rule, plus dots, which topics of other protocols often have. `__` starts the broker's own names.
fn checked(name: &str, bytes_max: usize, code: Code) -> Result<&str, Status> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%|_-.".contains(&byte));
    if is_plain && (1..=bytes_max).contains(&name.len()) && !name.starts_with("__") {
        return Ok(name);
    }
    Err(code.with(format!("a name has 1 to {bytes_max} letters, digits or %|_-. and does not start with __")))
}

pub(crate) fn is_valid_topic(name: &str) -> bool {
    checked(name, TOPIC_BYTES_MAX, Code::IllegalTopic).is_ok()
}

pub(crate) fn in_namespace(namespace: &NamespaceName, local: &str) -> Result<TopicName, Status> {
    TopicName::new(Domain::Persistent, namespace.clone(), local)
        .map_err(|error| Code::IllegalTopic.with(error.to_string()))
}

pub(crate) fn namespace(name: &str, default: &NamespaceName) -> Result<NamespaceName, Status> {
    if name.is_empty() {
        return Ok(default.clone());
    }
    NamespaceName::parse(name)
        .map_err(|_| Code::IllegalTopic.with("the namespace must be empty or tenant/namespace"))
}

pub(crate) fn topic(resource: &Resource, default: &NamespaceName) -> Result<TopicName, Status> {
    let namespace = namespace(&resource.resource_namespace, default)?;
    let topic = in_namespace(&namespace, checked(&resource.name, TOPIC_BYTES_MAX, Code::IllegalTopic)?)?;
    Code::IllegalTopic.unless(topic.partition_index().is_none(), "name the topic instead of a partition")?;
    Ok(topic)
}

pub(crate) fn group(name: &str) -> Result<SubscriptionName, Status> {
    SubscriptionName::parse(checked(name, GROUP_BYTES_MAX, Code::IllegalConsumerGroup)?)
        .map_err(|error| Code::IllegalConsumerGroup.with(error.to_string()))
}

/// The dead-letter topic of a group that consumes `topic`.
pub(crate) fn dead_letters(topic: &Resource, group: &SubscriptionName) -> Resource {
    Resource {
        resource_namespace: topic.resource_namespace.clone(),
        name: format!("{DEAD_LETTER_PREFIX}{group}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_name(namespace: &str, name: &str) -> Option<String> {
        let resource = Resource { resource_namespace: namespace.to_owned(), name: name.to_owned() };
        topic(&resource, &NamespaceName::public_default()).ok().map(|topic| topic.to_string())
    }

    #[test]
    fn a_name_stays_in_its_namespace_and_away_from_system_topics() {
        assert_eq!(full_name("", "%DLQ%g").unwrap(), "persistent://public/default/%DLQ%g");
        assert_eq!(full_name("a/b", "t").unwrap(), "persistent://a/b/t");
        assert_eq!(full_name("a", "t"), None);
        for name in ["", "a/b/t", "__rocketmq-half", "t-partition-0", &"t".repeat(128)] {
            assert_eq!(full_name("", name), None, "{name}");
        }
        assert!(group("__rocketmq").is_err());
    }
}
