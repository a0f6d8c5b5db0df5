//! Topics and subscriptions that no client uses.

use super::T;
use super::fixture::{Server, server_on};
use futures::FutureExt as _;
use geminga_broker_node::testing::{TestCluster, topic};
use geminga_broker_rules::Config;
use geminga_common::metadata::{MetaFuture, MetadataStore, Record};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A metadata store whose reads can stop answering.
struct Freezable {
    inner: Arc<dyn MetadataStore>,
    is_frozen: AtomicBool,
}

impl MetadataStore for Freezable {
    geminga_common::delegate_store!(inner: txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        if self.is_frozen.load(SeqCst) { std::future::pending().boxed() } else { self.inner.get(key) }
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>> {
        if self.is_frozen.load(SeqCst) {
            std::future::pending().boxed()
        } else {
            self.inner.list(prefix, after, limit)
        }
    }
}

/// A server whose unloaded topic `t` has a backlog of 7 on the subscription `s`.
async fn with_backlog() -> (Server, TestCluster, Arc<Freezable>) {
    let mut cluster = TestCluster::new(1);
    let store = Arc::new(Freezable { inner: cluster.metadata, is_frozen: false.into() });
    cluster.metadata = store.clone();
    let s = server_on(cluster.start(Config::default()).await.node).await;
    s.table(&[("PUT", &format!("{T}/t/subscription/s"), "", 204, "")]).await;
    s.publish("t", 7).await;
    s.table(&[("PUT", &format!("{T}/t/unload"), "", 204, "")]).await;
    (s, cluster, store)
}

#[tokio::test]
async fn known_backlogs_need_no_metadata() {
    let (s, _cluster, store) = with_backlog().await;
    while s.broker.admin.reported_topics(None).await.1.incomplete.is_some() {}
    store.is_frozen.store(true, SeqCst);
    let (loaded, unloaded) = s.broker.admin.reported_topics(None).await;
    assert_eq!(
        (loaded.len(), unloaded.incomplete, unloaded.topics[0].subscriptions[0].entries),
        (0, None, 7)
    );
}

#[tokio::test]
async fn doctor_warns_of_the_old_backlog_of_an_unloaded_topic() {
    let (s, cluster, _) = with_backlog().await;
    cluster.clock.jump(Duration::from_secs(3600));
    s.table(&[("GET", "/doctor", "", 200, "no consumer is connected. Its backlog is 7 messages")]).await;
}

#[tokio::test]
async fn doctor_answers_while_the_metadata_store_does_not() {
    let (s, _cluster, store) = with_backlog().await;
    store.is_frozen.store(true, SeqCst);
    tokio::join!(
        s.table(&[("GET", "/doctor", "", 200, "metadata_unavailable")]),
        s.table(&[("GET", "/doctor?local=true", "", 200, "topics_unchecked")])
    );
}

#[tokio::test]
async fn the_subscriptions_of_redrives_do_not_expire() {
    let (s, cluster, _) = with_backlog().await;
    s.table(&[
        ("PUT", &format!("{T}/t/subscription/redrive"), "", 204, ""),
        ("PUT", &format!("{T}/t/subscription/marked"), "", 204, ""),
        ("PUT", &format!("{T}/t/subscription/marked/properties"), r#"{"geminga.redrive":"true"}"#, 204, ""),
    ])
    .await;
    s.broker.set_policies(|policies| policies.subscription_expiration_time_minutes = Some(1)).await;
    let backend = crate::Backend(s.broker.admin.clone(), s.broker.node.clone());
    while backend.subscriptions(&topic("t")).await.unwrap().contains(&"s".to_owned()) {
        cluster.clock.jump(Duration::from_secs(61));
    }
    assert_eq!(backend.subscriptions(&topic("t")).await.unwrap(), ["marked", "redrive"]);
}
