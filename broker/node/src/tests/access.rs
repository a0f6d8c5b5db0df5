//! Rules that the tables of routes and commands in the protocol crates do not reach.

use crate::testing::TestCluster;
use crate::testing::auth::secure_node;
use geminga_broker_auth::*;
use geminga_broker_catalog::{Policies, SubscriptionAuthMode};
use geminga_broker_gateway::session::{Admin, LoginRequest};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_topic::loading::Plugins;
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;

async fn login(core: &Arc<Core>, role: &str, original: Option<&str>) -> Result<Session, AuthError> {
    let credentials = Credentials::Token(role.into());
    let original_principal = original.map(Into::into);
    Ok(LoginRequest { credentials, original_principal, client: "test".into() }
        .authenticate(core)
        .await?
        .session)
}

#[tokio::test]
async fn invalid_roles_and_misused_proxy_roles_are_not_authenticated() {
    let node = secure_node(&TestCluster::new(1), Plugins::default()).await;
    let core = node.core().clone();
    let refused = [
        ("", None),
        ("root ", None),
        ("root\n", None),
        ("ro\0ot", None),
        ("proxy", None),
        ("proxy", Some("proxy")),
        ("proxy", Some("root-proxy")),
        ("proxy", Some("")),
        ("producer", Some("root")),
        ("root", Some("producer")),
    ];
    for (role, original) in refused {
        assert!(login(&core, role, original).await.is_err(), "{role:?} for {original:?}");
    }
    assert_eq!(Admin::of_broker(&core).refusals().unwrap().authentication, refused.len() as u64);
}

#[tokio::test]
async fn a_topic_grant_covers_its_partitions_and_no_similar_name() {
    let node = secure_node(&TestCluster::new(1), Plugins::default()).await;
    let core = node.core().clone();
    let session = login(&core, "topic-producer", None).await.unwrap();
    for (topic, allowed) in [
        ("persistent://own/ns/t", true),
        ("own/ns/t-partition-3", true),
        ("own/ns/t-partition-x", false),
        ("own/ns/tt", false),
        ("own/ns/T", false),
        ("non-persistent://own/ns/t", false),
        ("other/ns/t", false),
    ] {
        let resource = Resource::Topic(TopicName::parse(topic).unwrap());
        assert_eq!(session.allows(Permission::Topic(TopicOperation::Produce), &resource), allowed, "{topic}");
    }
}

#[tokio::test]
async fn a_consumer_cannot_delete_the_compacted_view() {
    let node = secure_node(&TestCluster::new(1), Plugins::default()).await;
    let core = node.core().clone();
    let session = login(&core, "consumer", None).await.unwrap();
    for (name, allowed) in [("mine", true), ("__compaction", false)] {
        let resource = Resource::Subscription(
            TopicName::parse("own/ns/t").unwrap(),
            SubscriptionName::parse(name).unwrap(),
        );
        assert_eq!(
            session.allows(Permission::Topic(TopicOperation::Unsubscribe), &resource),
            allowed,
            "{name}"
        );
    }
}

#[tokio::test]
async fn prefix_mode_limits_a_consumer_to_subscriptions_that_start_with_its_role() {
    let node = secure_node(&TestCluster::new(1), Plugins::default()).await;
    let core = node.core().clone();
    let session = login(&core, "consumer", None).await.unwrap();
    let topic = TopicName::parse("own/ns/t").unwrap();
    let prefix = |policies: &mut Policies| {
        policies.subscription_auth_mode = SubscriptionAuthMode::Prefix;
        Ok(())
    };
    core.catalog().update_policies(topic.namespace(), prefix).await.unwrap();
    for (name, allowed) in [("consumer-1", true), ("s", false), ("x-consumer", false)] {
        let resource = Resource::Subscription(topic.clone(), SubscriptionName::parse(name).unwrap());
        assert_eq!(session.allows(Permission::Topic(TopicOperation::Consume), &resource), allowed, "{name}");
    }
    assert!(!session.allows(Permission::Topic(TopicOperation::ExpireMessages), &Resource::Topic(topic)));
}
