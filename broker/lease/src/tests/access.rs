//! The permission of each operation, and its revocation.

use super::fixture::{LEASE, batch, name, shared, up_to};
use crate::{LeaseError, Leases, Poll, PublishOptions, Start, Topic};
use futures::FutureExt as _;
use geminga_broker_auth::Credentials;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::testing::TestCluster;
use geminga_broker_core::testing::auth::{CALLERS, Level, secure_core};
use geminga_broker_core::{Core, Plugins};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::TopicName;
use std::sync::Arc;

fn own() -> TopicName {
    TopicName::parse("persistent://own/ns/t").unwrap()
}

async fn topic_of(core: &Arc<Core>, leases: &Leases, role: &'static str) -> Topic {
    let credentials = Credentials::Token(role.into());
    let login = LoginRequest { credentials, original_principal: None, client: "test".into() };
    leases.topic(&login.authenticate(core).await.unwrap().session, &own())
}

#[tokio::test]
async fn each_operation_needs_its_permission() {
    let cluster = TestCluster::new(1);
    let core = secure_core(&cluster, Plugins::default()).await;
    let leases = Leases::start(&core, LowPriorityPool::inline());
    let (client, s, position) = (leases.client("", ""), name("s"), Position::new(LedgerId(0), EntryId(0)));
    for caller in CALLERS.iter().filter(|caller| caller.proxy.is_none()) {
        let topic = topic_of(&core, &leases, caller.role).await;
        let results = [
            (Level::Client, topic.create().await.err()),
            (Level::Client, topic.stats().await.err()),
            (Level::Client, topic.properties().err()),
            (Level::Producer, topic.publisher(&client, true).await.err()),
            (Level::Producer, topic.cancel_delayed(0, position, ("", "")).await.err()),
            (Level::Subscriber, topic.subscription(&client, shared()).await.err()),
            (Level::Subscriber, topic.subscription_properties(&s).await.err()),
            (Level::Subscriber, topic.create_subscription(&s, Start::Unclaimed).await.err()),
            (Level::Subscriber, topic.delete_subscription(&s).await.err()),
            (Level::Subscriber, topic.set_paused(Some(&s), false).await.err()),
            (Level::Subscriber, topic.empty(Some(&s)).await.err()),
            (Level::TenantAdmin, topic.set_paused(None, false).await.err()),
        ];
        for (nth, (level, error)) in results.into_iter().enumerate() {
            assert_eq!(
                !matches!(error, Some(LeaseError::Forbidden(_))),
                caller.may(level, "own"),
                "{caller:?} {nth}"
            );
        }
    }
}

#[tokio::test]
async fn a_revocation_applies_to_open_handles_and_waiting_polls() {
    let cluster = TestCluster::new(1);
    let core = secure_core(&cluster, Plugins::default()).await;
    let leases = Leases::start(&core, LowPriorityPool::inline());
    let client = leases.client("", "");
    let publisher = async |role| topic_of(&core, &leases, role).await.publisher(&client, true).await.unwrap();
    let (revoked, admin) = (publisher("producer").await, publisher("admin").await);
    let group = topic_of(&core, &leases, "consumer").await.subscription(&client, shared()).await.unwrap();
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
        Err(LeaseError::Forbidden(_))
    ));
    assert!(matches!(tokio::time::timeout(LEASE / 2, poll).await, Ok(Err(LeaseError::Forbidden(_)))));
    admin.publish(&batch("b"), PublishOptions::default()).await.unwrap();
}
