//! The growth and deletion of partitioned topics, including interrupted ones.

use super::fixture::{Server, server_on};
use geminga_broker_catalog::{Defaults, DeletionScope, Deletions, Namespaces};
use geminga_broker_node::Node;
use geminga_broker_node::testing::{TestCluster, TestNode};
use geminga_broker_rules::{Config, TopicError};
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_broker_topic::testing::Recorder;
use geminga_common::metadata::{MetaFuture, MetadataStore, WatchEvent, WatchStream};
use geminga_common::names::TopicName;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

fn p(path: &str) -> String {
    format!("/persistent/public/wide/{path}")
}

fn topic(local: &str) -> TopicName {
    TopicName::parse(&format!("public/wide/{local}")).unwrap()
}

/// Starts a server, and a broker that owns the topic `remote` and that the server cannot reach. The namespace has
/// enough bundles that no other topic of these tests shares that owner.
async fn two_brokers(remote: &str) -> (Server, TestNode) {
    let cluster = TestCluster::new(1);
    let server = server_on(cluster.start(Config::default()).await.node).await;
    server.table(&[("PUT", "/namespaces/public/wide", r#"{"bundles":{"numBundles":128}}"#, 204, "=")]).await;
    let Deps { metadata, ledgers, .. } = cluster.deps().await;
    let deps = Deps { boot: 2, ..Deps::alone(metadata, ledgers, &cluster.tasks, "127.0.0.1:2").await };
    let other = TestNode::new(Node::start(Config::default(), deps, Plugins::default()).await.unwrap());
    assert_eq!(other.admin.owner(&topic(remote)).await.unwrap().name(), "127.0.0.1:2");
    (server, other)
}

#[tokio::test]
async fn new_partitions_get_the_subscriptions_of_the_others() {
    let (s, _other) = two_brokers("g-partition-4").await;
    s.table(&[
        ("PUT", &p("g/partitions"), "2", 204, "="),
        ("PUT", &p("g-partition-0/subscription/a"), "", 204, "="),
        ("PUT", &p("g-partition-1/subscription/b"), "", 204, "="),
        ("PUT", &p("g-partition-1/subscription/b/properties"), r#"{"k":"v"}"#, 204, "="),
        ("POST", &p("g/partitions"), "4", 204, "="),
        ("GET", &p("g-partition-0/subscriptions"), "", 200, r#"=["a"]"#),
        ("GET", &p("g-partition-2/subscriptions"), "", 200, r#"=["a","b"]"#),
        ("GET", &p("g-partition-3/subscriptions"), "", 200, r#"=["a","b"]"#),
        ("GET", &p("g-partition-3/subscription/b/properties"), "", 200, r#"={"k":"v"}"#),
    ])
    .await;
    // Simulate an interrupted increase of the partition count. Repeating the request completes it.
    s.table(&[("DELETE", &p("g-partition-3/subscription/a"), "", 204, "=")]).await;
    s.broker.publish(&topic("g-partition-3"), vec!["m".into()]).await;
    s.table(&[
        ("POST", &p("g/partitions"), "4", 204, "="),
        ("GET", &p("g-partition-3/subscriptions"), "", 200, r#"=["a","b"]"#),
    ])
    .await;
    assert_eq!(
        s.backlog(&p("g-partition-3"), "a").await,
        1,
        "new subscriptions start at the earliest message"
    );
    // The owner of a new partition cannot be reached, so the topic stays marked.
    s.table(&[
        ("POST", &p("g/partitions"), "5", 503, "GM-5008"),
        (
            "GET",
            &p("g/partitions"),
            "",
            200,
            r#"={"partitions":5,"deleted":false,"properties":{"geminga.growing":"4"}}"#,
        ),
    ])
    .await;
}

#[tokio::test]
async fn partitions_are_not_recreated_while_their_topic_is_being_deleted() {
    let (s, _other) = two_brokers("going-partition-1").await;
    let unmarked = r#"={"partitions":2,"deleted":false}"#;
    let produce =
        async |local| s.broker.session.producer(&topic(local), Recorder::new().producer_spec(), None).await;
    for name in ["busy", "going", "marked", "stuck"] {
        s.table(&[("PUT", &p(&format!("{name}/partitions")), "2", 204, "=")]).await;
    }
    let _producer = produce("busy-partition-0").await.unwrap();
    s.table(&[
        ("DELETE", &p("busy/partitions"), "", 412, "active producers"),
        ("GET", &p("busy/partitions"), "", 200, unmarked),
        ("DELETE", &p("going/partitions"), "", 503, "GM-5008"),
        ("GET", &p("going/partitions"), "", 200, unmarked),
    ])
    .await;
    // A request completes an interrupted deletion.
    let deletions = Deletions(s.broker.admin.namespaces());
    deletions.decide(DeletionScope::Partitioned(&topic("marked"))).await.unwrap();
    s.table(&[
        ("POST", &p("marked/partitions"), "3", 409, "is being deleted"),
        ("DELETE", &p("marked/partitions"), "", 204, "="),
        ("GET", &p("marked/partitions"), "", 404, "not found"),
    ])
    .await;
    // While the deletion waits for the first partition, the second admits no producer.
    let _never_answers = s.broker.admin.add_stuck_topic(topic("stuck-partition-0"));
    let path = format!("/admin/v2{}", p("stuck/partitions"));
    let reconnect = async {
        while !deletions.refuses_clients(&topic("stuck-partition-1")) {
            tokio::task::yield_now().await;
        }
        produce("stuck-partition-1").await.err()
    };
    tokio::select! {
        answer = s.ask("DELETE", &path, "", "") => panic!("{answer:?}"),
        error = tokio::time::timeout(Duration::from_secs(20), reconnect) => {
            assert!(matches!(error, Ok(Some(TopicError::NotReady))), "{error:?}");
        }
    }
    s.table(&[("GET", &p("stuck/partitions"), "", 200, unmarked)]).await;
}

/// A store whose watches report nothing, as if they were far behind.
struct SilentWatches {
    inner: Arc<dyn MetadataStore>,
    senders: Mutex<Vec<mpsc::Sender<WatchEvent>>>,
}

impl MetadataStore for SilentWatches {
    geminga_common::delegate_store!(inner: get list txn leases pace);

    fn watch<'a>(&'a self, _: &'a str) -> MetaFuture<'a, WatchStream> {
        let (sender, stream) = mpsc::channel(1);
        self.senders.lock().push(sender);
        Box::pin(async { Ok(stream) })
    }
}

#[tokio::test]
async fn not_found_does_not_come_from_a_cache_that_is_behind() {
    let cluster = TestCluster::new(1);
    let deps = cluster.deps().await;
    let defaults = Defaults::of_cluster(&Config::default().cluster);
    let elsewhere = Namespaces::start(deps.metadata.clone(), defaults, &cluster.tasks).await.unwrap();
    let metadata = Arc::new(SilentWatches { inner: deps.metadata.clone(), senders: Mutex::default() });
    let node = Node::start(Config::default(), Deps { metadata, ..deps }, Plugins::default()).await.unwrap();
    let s = server_on(node).await;
    let late = TopicName::parse("late/ns/t").unwrap();
    elsewhere.create_tenant(late.tenant(), &Default::default()).await.unwrap();
    elsewhere.create_namespace(late.namespace(), &elsewhere.initial_policies()).await.unwrap();
    elsewhere.create_partitioned(&late, 2, Default::default()).await.unwrap();
    s.table(&[
        ("POST", "/persistent/late/ns/t/messageTTL", "60", 204, "="),
        ("GET", "/namespaces/late", "", 200, r#"=["late/ns"]"#),
        ("POST", "/persistent/late/ns/other/messageTTL", "60", 404, "not found"),
    ])
    .await;
}
