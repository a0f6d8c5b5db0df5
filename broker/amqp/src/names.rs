//! Reserved names, and the topic of a queue.

use geminga_broker_core::topic::AMQP_SUBSCRIPTION;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};
use geminga_common::rng::Rng;
use std::sync::LazyLock;

/// The pseudo-queue of direct reply-to.
pub(crate) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// The prefix of the queues that stand behind [`REPLY_TO`].
pub(crate) const REPLY_QUEUE_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The subscription that holds the messages of a durable queue.
pub(crate) static SUBSCRIPTION: LazyLock<SubscriptionName> =
    LazyLock::new(|| SubscriptionName::parse(AMQP_SUBSCRIPTION).expect("a valid subscription name"));

/// A name that cannot be guessed.
pub(crate) fn generate(prefix: &str) -> String {
    let mut rng = Rng::from_system();
    format!("{prefix}{:016x}{:016x}", rng.next_u64(), rng.next_u64())
}

/// The partition that a name such as `amq.orders-partition-0` stands for. System topics are excluded.
pub(crate) fn partition_of(namespace: &NamespaceName, queue: &str) -> Option<TopicName> {
    let local = queue.strip_prefix("amq.").filter(|local| !local.starts_with("__"))?;
    let topic = TopicName::new(Domain::Persistent, namespace.clone(), local).ok()?;
    topic.partition_index().map(|_| topic)
}

/// Percent-escapes what topic names forbid, and what would denote a partition, a system topic or a relative path.
/// The mapping is part of the stored format. `queue` has 1 to 255 bytes.
pub(crate) fn topic_of(namespace: &NamespaceName, queue: &str) -> TopicName {
    if let Some(partition) = partition_of(namespace, queue) {
        return partition;
    }
    let is_reserved = queue.starts_with("__") || matches!(queue, "." | ".." | "mqtt");
    let mut local = String::with_capacity(queue.len());
    for (at, character) in queue.char_indices() {
        let is_forbidden = matches!(character, '%' | '/') || character.is_ascii_control();
        if is_forbidden || (at == 0 && is_reserved) || queue[at..].starts_with("-partition-") {
            local += &format!("%{:02X}", u32::from(character));
        } else {
            local.push(character);
        }
    }
    TopicName::new(Domain::Persistent, namespace.clone(), &local).expect("an escaped name is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_names_map_to_topics() {
        let names = [
            ("celery@host.pidbox ü", "celery@host.pidbox ü"),
            ("a/b%2F\0", "a%2Fb%252F%00"),
            ("a-partition-partition-0", "a%2Dpartition%2Dpartition-0"),
            ("__change_events", "%5F_change_events"),
            ("amq.mqtt-partition-0", "mqtt-partition-0"),
            ("amq.__a-partition-0", "amq.__a%2Dpartition-0"),
            ("..", "%2E."),
        ];
        for (queue, local) in names {
            assert_eq!(topic_of(&NamespaceName::public_default(), queue).local(), local);
        }
    }
}
