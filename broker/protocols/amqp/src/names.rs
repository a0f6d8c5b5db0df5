//! Reserved names, the namespace of a virtual host, and the topic of a queue.

use geminga_broker_auth::{Principal, user_of_role};
use geminga_broker_catalog::Namespaces;
use geminga_broker_catalog::reserved::AMQP_SUBSCRIPTION;
use geminga_broker_rules::escaped_topic;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TenantName, TopicName};
use geminga_common::rng::Rng;
use std::sync::LazyLock;

/// The pseudo-queue of direct reply-to.
pub(crate) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// The prefix of the queues that stand behind [`REPLY_TO`].
pub(crate) const REPLY_QUEUE_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// If this property of the namespace `TENANT/default` is `true`, it is the virtual host `/` for the tenant's users.
pub const ROOT_PROPERTY: &str = "amqp.root-virtual-host";

/// The subscription that holds the messages of a durable queue.
pub(crate) static SUBSCRIPTION: LazyLock<SubscriptionName> =
    LazyLock::new(|| SubscriptionName::parse(AMQP_SUBSCRIPTION).expect("a valid subscription name"));

/// The tenant of the virtual hosts that have one word as their name: that of the user, or else that of `/`.
pub(crate) fn home_tenant(principal: &Principal, default: &NamespaceName) -> TenantName {
    let of_user = |role| TenantName::parse(user_of_role(role)?.0).ok();
    let own = if let Principal::Role(role) = principal { of_user(role) } else { None };
    own.unwrap_or_else(|| default.tenant().clone())
}

/// The namespace that the tenant of a user may make its own `/`. `None` in the tenant of the port's default.
pub(crate) fn own_root(principal: &Principal, default: &NamespaceName) -> Option<NamespaceName> {
    let tenant = Some(home_tenant(principal, default)).filter(|tenant| tenant != default.tenant())?;
    NamespaceName::new(tenant, "default").ok()
}

/// The namespace that `/` means to a client.
pub(crate) fn root(catalog: &Namespaces, principal: &Principal, default: &NamespaceName) -> NamespaceName {
    let is_marked = |namespace: &NamespaceName| {
        catalog
            .policies(namespace)
            .is_some_and(|it| it.properties.get(ROOT_PROPERTY).is_some_and(|it| it == "true"))
    };
    own_root(principal, default).filter(is_marked).unwrap_or_else(|| default.clone())
}

/// Resolves `/`, `namespace` or `tenant/namespace`.
pub(crate) fn namespace_of(
    virtual_host: &str,
    principal: &Principal,
    root: &NamespaceName,
) -> Option<NamespaceName> {
    match virtual_host.strip_prefix('/').unwrap_or(virtual_host) {
        "" => Some(root.clone()),
        name if name.contains('/') => NamespaceName::parse(name).ok(),
        name => NamespaceName::new(home_tenant(principal, root), name).ok(),
    }
}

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

/// The topic of a queue, whose name has 1 to 255 bytes.
pub(crate) fn topic_of(namespace: &NamespaceName, queue: &str) -> TopicName {
    if queue == "mqtt" {
        // A queue needs a non-partitioned topic, and MQTT needs a partitioned one of this name.
        return TopicName::new(Domain::Persistent, namespace.clone(), "%6Dqtt").expect("a valid name");
    }
    partition_of(namespace, queue).unwrap_or_else(|| escaped_topic(namespace, queue))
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
            ("mqtt", "%6Dqtt"),
            ("..", "%2E."),
        ];
        for (queue, local) in names {
            assert_eq!(topic_of(&NamespaceName::public_default(), queue).local(), local);
        }
    }
}
