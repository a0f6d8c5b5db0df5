//! The permission of each operation, and its revocation.

use super::fixture::{LEASE, name, shared, up_to};
use crate::testing::TestCluster;
use crate::testing::auth::{CALLERS, Level, secure_node};
use futures::FutureExt as _;
use geminga_broker_auth::{Credentials, Permission, Resource};
use geminga_broker_gateway::link::{AdminCall, Creation, Notice, Open, Request, Role};
use geminga_broker_gateway::session::LoginRequest;
use geminga_broker_gateway::testing::batch;
use geminga_broker_gateway::{Core, GatewayError, Poll, PublishOptions, Session, Topic};
use geminga_broker_rpc::{Key, Router as _};
use geminga_broker_topic::Start;
use geminga_broker_topic::loading::Plugins;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::TopicName;
use serde_json::{from_value, json};
use std::sync::Arc;

fn own() -> TopicName {
    TopicName::parse("persistent://own/ns/t").unwrap()
}

async fn topic_of(core: &Arc<Core>, role: &'static str) -> Topic {
    session_of(core, role).await.topic(&own())
}

async fn session_of(core: &Arc<Core>, role: &'static str) -> Session {
    let credentials = Credentials::Token(role.into());
    let login = LoginRequest { credentials, original_principal: None, client: "test".into() };
    login.authenticate(core).await.unwrap().session
}

#[tokio::test]
async fn each_operation_needs_its_permission() {
    let cluster = TestCluster::new(1);
    let node = secure_node(&cluster, Plugins::default()).await;
    let core = node.core().clone();
    let client = core.client("", "");
    let s = name("s");
    let position = Position::new(LedgerId(0), EntryId(0));
    for caller in CALLERS.iter().filter(|caller| caller.proxy.is_none()) {
        let topic = topic_of(&core, caller.role).await;
        let results = [
            (Level::Client, topic.create().await.err()),
            (Level::Client, topic.stats().await.err()),
            (Level::Client, topic.properties().err()),
            (Level::Producer, topic.publisher(&client, true).await.err()),
            (Level::Producer, topic.cancel_delayed(0, position, ("", "")).await.err()),
            (Level::Subscriber, topic.consumer(&client, shared()).await.err()),
            (Level::Subscriber, topic.subscription_properties(&s).await.err()),
            (Level::Subscriber, topic.create_subscription(&s, Start::Unclaimed).await.err()),
            (Level::Subscriber, topic.delete_subscription(&s).await.err()),
            (Level::Subscriber, topic.set_paused(Some(&s), false).await.err()),
            (Level::Subscriber, topic.empty(Some(&s)).await.err()),
            (Level::TenantAdmin, topic.set_paused(None, false).await.err()),
        ];
        for (nth, (level, error)) in results.into_iter().enumerate() {
            assert_eq!(
                !matches!(error, Some(GatewayError::Forbidden(_))),
                caller.may(level, "own"),
                "{caller:?} {nth}"
            );
        }
    }
}

#[tokio::test]
async fn a_revocation_applies_to_open_handles_and_waiting_polls() {
    let cluster = TestCluster::new(1);
    let node = secure_node(&cluster, Plugins::default()).await;
    let core = node.core().clone();
    let client = core.client("", "");
    let publisher = async |role| topic_of(&core, role).await.publisher(&client, true).await.unwrap();
    let revoked = publisher("producer").await;
    let admin = publisher("admin").await;
    let group = topic_of(&core, "consumer").await.consumer(&client, shared()).await.unwrap();
    let mut poll = Box::pin(group.poll(Poll { wait: LEASE, ..up_to(1) }));
    assert!((&mut poll).now_or_never().is_none());
    let name = own();
    let revoke = core.catalog().update_policies(name.namespace(), |policies| {
        policies.auth_policies.namespace_auth.clear();
        Ok(())
    });
    revoke.await.unwrap();
    assert!(matches!(
        revoked.publish(&batch("a"), PublishOptions::default()).await,
        Err(GatewayError::Forbidden(_))
    ));
    assert!(matches!(tokio::time::timeout(LEASE / 2, poll).await, Ok(Err(GatewayError::Forbidden(_)))));
    admin.publish(&batch("b"), PublishOptions::default()).await.unwrap();
}

#[tokio::test]
async fn the_owner_checks_the_caller_even_if_no_handle_has() {
    let cluster = TestCluster::new(1);
    let node = secure_node(&cluster, Plugins::default()).await;
    let core = node.core().clone();
    let consume = Role::Consume(from_value(json!({"options": shared(), "is_standing": false})).unwrap());
    for (caller, role, creation, request) in [
        (
            "consumer",
            Role::Publish { keeps_unclaimed: false, is_mover: false },
            Creation::ByPolicy,
            Request::Ping,
        ),
        ("producer", consume, Creation::ByPolicy, Request::Ping),
        ("producer", Role::Administer, Creation::Always, Request::Ping),
        ("producer", Role::Administer, Creation::ByPolicy, Request::Admin(AdminCall::Delete(name("s")))),
    ] {
        let origin = json!({"address": "", "version": ""});
        let open =
            json!({"topic": own(), "partition": 0, "origin": origin, "creation": creation, "role": role});
        let open: Open = from_value(open).unwrap();
        let mut link = session_of(&core, caller).await.stream(&Key::Topic(own()), open).await.unwrap();
        link.sender.send((1, request));
        assert!(matches!(link.receive().await, Some(Notice::Closed(GatewayError::Forbidden(_)))));
    }
}

#[tokio::test]
async fn the_brokers_own_session_is_confined_to_its_namespace() {
    let cluster = TestCluster::new(1);
    let node = secure_node(&cluster, Plugins::default()).await;
    let core = node.core().clone();
    let client = core.client("", "");
    let session = Session::internal(&core, own().namespace());
    let other = crate::testing::topic("t");
    assert!(session.load_log(&own(), true, client.clone()).await.is_ok());
    let refusal = session.load_log(&other, true, client).await.err().map(GatewayError::from);
    assert!(matches!(refusal, Some(GatewayError::Forbidden(_))));
    assert!(!session.allows(Permission::TenantAdmin, &Resource::Topic(own())));
}
