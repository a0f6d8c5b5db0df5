//! The bytes queued for a client stay bounded, and all messages arrive in order.

use super::{TIMEOUT, TestClient, start, start_default};
use crate::consume;
use crate::outbox::Batch;
use crate::peer::Peer;
use crate::write_scheduler::FULL_BYTES;
use bytes::Bytes;
use geminga_broker_catalog::Retention;
use geminga_broker_gateway::session::Consumer;
use geminga_broker_node::testing::{TestCluster, TestNode, topic};
use geminga_broker_rules::Config;
use geminga_broker_topic::snapshot::ReadState;
use geminga_broker_topic::{AdminRequest, SeekTarget, TopicHandle};
use geminga_common::config::ByteSize;
use geminga_proto::pulsar::CommandSubscribe;
use geminga_proto::pulsar::command_subscribe::SubType;
use std::sync::Arc;

const MIB: usize = 1 << 20;

/// Stores entries of one size in a topic.
async fn publish(server: &TestNode, name: &str, count: u8, size: usize) -> TopicHandle {
    server.publish(&topic(name), (0..count).map(|n| Bytes::from(vec![n; size])).collect()).await;
    server.admin.topic(&topic(name)).await.unwrap()
}

/// A consumer with a non-durable subscription of its own, from the first message on.
async fn subscribe(
    server: &TestNode,
    topic: &TopicHandle,
    peer: &Arc<Peer>,
    id: u64,
    kind: SubType,
) -> Consumer {
    let command = CommandSubscribe {
        consumer_id: id,
        subscription: format!("s{id}"),
        sub_type: kind as i32,
        ..Default::default()
    };
    let mut spec = consume::spec(peer, topic.name(), &command, false).unwrap();
    spec.durable = false;
    spec.start = Some(SeekTarget::Earliest);
    server.session.subscribe(topic.name(), spec, &Default::default()).await.unwrap()
}

/// The consumer id, entry id and redelivery count of the next message.
async fn message(client: &mut TestClient) -> (u64, u64, u32) {
    let message = client.next().await.unwrap().message.expect("a message");
    (message.consumer_id, message.message_id.entry_id, message.redelivery_count())
}

/// Receives one message, checks that it is the next for its consumer, and counts it.
async fn count_message(client: &mut TestClient, received: &mut [u64]) {
    let (id, entry, _) = message(client).await;
    assert_eq!(entry, received[id as usize], "consumer {id}");
    received[id as usize] += 1;
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_a_few_megabytes_at_a_time() {
    for kind in [SubType::Shared, SubType::KeyShared] {
        let server = start_default().await;
        let peer = Peer::new(1, "/c".into());
        let topic = publish(&server, "t", 12, MIB).await;
        let consumer = subscribe(&server, &topic, &peer, 1, kind).await;
        consumer.flow(1000);
        let (mut client, writer) = TestClient::of(&peer).await;
        for entry in 0..12 {
            assert_eq!(message(&mut client).await, (1, entry, 0), "{kind:?}");
        }
        topic.settled().await;
        writer.abort();
        assert!(writer.await.is_err(), "nothing is written any more");
        consumer.redeliver(None, None);
        topic.settled().await;
        let queued = peer.outbox.queued();
        assert!((MIB..7 * MIB).contains(&queued), "{queued} bytes at once, {kind:?}");
        let (mut client, _writer) = TestClient::of(&peer).await;
        for entry in 0..12 {
            assert_eq!(message(&mut client).await, (1, entry, 1), "{kind:?}");
        }
    }
}

#[tokio::test]
async fn many_consumers_share_the_space_of_one_connection() {
    let server = start_default().await;
    let peer = Peer::new(1, "/c".into());
    let topic = publish(&server, "t", 6, MIB / 2).await;
    for id in 0..40 {
        subscribe(&server, &topic, &peer, id, SubType::Exclusive).await.flow(1000);
    }
    topic.settled().await;
    let queued = peer.outbox.queued();
    assert!(queued < FULL_BYTES + 4 * MIB, "{queued} bytes are queued");
    let (mut client, _writer) = TestClient::of(&peer).await;
    let mut received = [0; 40];
    for _ in 0..40 * 6 {
        count_message(&mut client, &mut received).await;
    }
    assert_eq!(received, [6; 40]);
}

/// A topic whose first messages are no longer in the cache.
async fn cold_topic(cluster: &TestCluster) -> (TestNode, TopicHandle) {
    let server = start(cluster, Config { cache: ByteSize(4 * MIB as u64), ..Config::default() }).await;
    let topic = publish(&server, "t", 16, MIB).await;
    (server, topic)
}

/// Waits until this many subscriptions have a read in progress.
async fn wait_for_reads(topic: &TopicHandle, count: usize) {
    let reads = async || {
        let snapshot = topic.admin(AdminRequest::Snapshot).await.unwrap();
        snapshot
            .subscriptions
            .iter()
            .filter(|sub| matches!(sub.read, ReadState::Forward | ReadState::Replay))
            .count()
    };
    let reached = async {
        while reads().await < count {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached).await.expect("the reads start");
}

#[tokio::test]
async fn a_consumer_that_waits_for_storage_delays_no_other_on_its_connection() {
    let cluster = TestCluster::new(1);
    let peer = Peer::new(1, "/c".into());
    let (server, cold) = cold_topic(&cluster).await;
    for id in 0..4 {
        subscribe(&server, &cold, &peer, id, SubType::Exclusive).await.flow(1000);
        cold.settled().await;
    }
    let hot = server.admin.create_topic(&topic("hot")).await.unwrap();
    let consumer = subscribe(&server, &hot, &peer, 9, SubType::Exclusive).await;
    publish(&server, "hot", 2, 10).await;
    for permits in [1, 1000] {
        consumer.flow(permits);
        hot.settled().await;
    }
    let bookie = cluster.bookies.refs()[0].id.clone();
    cluster.bookies.faults(&bookie, |faults| faults.hold_answers = true);
    let (mut client, _writer) = TestClient::of(&peer).await;
    let mut received = [0; 10];
    while received[9] < 2 {
        count_message(&mut client, &mut received).await;
    }
    // The consumers that wait for storage do not delay each other for long either.
    wait_for_reads(&cold, 4).await;
    cluster.bookies.release(&bookie);
    while received != [16, 16, 16, 16, 0, 0, 0, 0, 0, 2] {
        count_message(&mut client, &mut received).await;
    }
}

#[tokio::test]
async fn entries_read_under_a_grant_are_queued_even_if_others_have_filled_the_outbox() {
    let cluster = TestCluster::new(1);
    let peer = Peer::new(1, "/c".into());
    let (server, topic) = cold_topic(&cluster).await;
    subscribe(&server, &topic, &peer, 1, SubType::Exclusive).await.flow(1000);
    topic.settled().await;
    let bookie = cluster.bookies.refs()[0].id.clone();
    cluster.bookies.faults(&bookie, |faults| faults.hold_answers = true);
    assert!(peer.outbox.take(&mut Batch::default()).await);
    wait_for_reads(&topic, 1).await;
    peer.outbox.frame(|out| out.resize(FULL_BYTES, 0));
    cluster.bookies.release(&bookie);
    topic.settled().await;
    let queued = peer.outbox.queued();
    assert!((FULL_BYTES + MIB..3 * FULL_BYTES).contains(&queued), "{queued} bytes");
}

#[tokio::test]
async fn messages_of_closed_ledgers_are_marked_as_catching_up() {
    let server = start(&TestCluster::new(1), Config { ledger_entries: 2, ..Config::default() }).await;
    let forever = Retention { time_minutes: -1, size_mb: -1 };
    server.set_policies(|policies| policies.retention_policies = Some(forever)).await;
    let topic = publish(&server, "t", 5, 10).await;
    let peer = Peer::new(1, "/c".into());
    let consumer = subscribe(&server, &topic, &peer, 1, SubType::Exclusive).await;
    let mut catching_up = Vec::new();
    for entry in 0..5 {
        consumer.flow(1);
        topic.settled().await;
        let mut batch = Batch::default();
        assert_eq!(
            tokio::time::timeout(TIMEOUT, peer.outbox.take(&mut batch)).await,
            Ok(true),
            "entry {entry}"
        );
        catching_up.push(batch.catching_up);
    }
    assert_eq!(catching_up, [true, true, true, true, false]);
}
