//! Quotas across two brokers whose requests reach each other directly.

use super::*;
use crate::quota_exchange::QuotaExchange;
use geminga_broker_cluster::Peer;
use geminga_broker_rpc::{CallError, PeerLink, Rpc, Service, Transfer};
use geminga_common::metadata::{Op, Txn};

/// A link to one other broker.
struct DirectLink(Arc<Rpc>);

impl PeerLink for DirectLink {
    fn call<'a>(&'a self, _: Service, _: &'a str, request: Bytes, _: Duration) -> Transfer<'a, Bytes> {
        Box::pin(async move { self.0.answer(request).await.ok_or(CallError::Refused) })
    }
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the condition holds in time");
}

/// Two brokers that share `quota`, and a topic in another namespace than [`topic`]'s.
async fn two_brokers(quota: TenantQuota) -> ([Broker; 2], TopicName) {
    let cluster = TestCluster::new(1);
    let first = Broker::join(&cluster, Some("127.0.0.1:1")).await;
    let other = first.other_namespace().await;
    first.set_quota(quota).await;
    let brokers = [first, Broker::join(&cluster, Some("127.0.0.1:2")).await];
    for (process, broker) in (0..).zip(&brokers) {
        let core = &broker.server.core;
        let peer = Peer::new(core.addresses(), String::new(), process);
        let ops =
            vec![Op::put(broker.server.node.topics.storage.keys.broker_link(&peer.member.id), peer.encode())];
        cluster.metadata.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    }
    until(async || brokers.iter().all(|broker| broker.server.core.peers().all().len() == 2)).await;
    for (index, broker) in brokers.iter().enumerate() {
        let link = DirectLink(brokers[1 - index].server.core.rpc().clone());
        broker.server.core.rpc().link.get_or_init(|| Arc::new(link));
        QuotaExchange::start(&broker.server.node);
    }
    (brokers, other)
}

#[tokio::test(start_paused = true)]
async fn a_broker_borrows_the_rate_that_the_other_does_not_use() {
    let quota = TenantQuota { publish_rate_in_msgs: limit(100), ..TenantQuota::default() };
    let ([first, second], other) = two_brokers(quota).await;
    assert!(first.is_paused_after(&topic("t"), 60).await, "its share is 50");
    // The brokers' clocks stand still, so only a loan can pay the debt.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!first.is_paused_after(&topic("t"), 40).await);
    assert!(second.is_paused_after(&other, 1).await, "the 100 tokens are used up");
}

#[tokio::test(start_paused = true)]
async fn a_connection_on_one_broker_counts_on_the_other_at_once() {
    let quota = TenantQuota { max_connections: limit(1), ..TenantQuota::default() };
    let ([first, second], other) = two_brokers(quota).await;
    let producer = first.producer(&topic("t"), &Recorder::new()).await.unwrap();
    let refusal = async || second.producer(&other, &Recorder::new()).await.err();
    assert_eq!(refusal().await, Some(TenantLimit::Connections(public(), 1).into()));
    producer.close(None);
    first.advance(0).await;
    assert_eq!(refusal().await, None);
}

#[tokio::test(start_paused = true)]
async fn stored_bytes_near_the_quota_are_reported_without_the_periodic_exchange() {
    let quota = TenantQuota { max_storage_bytes: limit(1000), ..TenantQuota::default() };
    let ([first, second], _) = two_brokers(quota).await;
    let _keeps_messages = first.consume(&topic("t"), "s").await;
    assert!(!first.is_paused_after(&topic("t"), 5).await);
    let is_reported =
        async || second.server.node.tenant_usage_on_broker()[&public()].storage_size == 5 * ENTRY;
    tokio::select! {
        () = until(is_reported) => {}
        () = second.server.node.usage.follow() => unreachable!(),
    }
}
