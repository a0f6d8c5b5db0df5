//! Transactions on a whole core, with crashes of the topic and of the coordinator.

use super::client::{self, GO, JAVA, frame_in};
use super::workbench::{Subscriber, Workbench, entry, pair, unpack};
use super::{Server, eventually, selectors};
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_dispatch::SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
use geminga_broker_dispatch::WaitReason;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::session::Transactions;
use geminga_broker_node::testing::topic;
use geminga_broker_rules::transaction::Outcome::{self, Abort, Commit};
use geminga_broker_rules::transaction::{Participant, TransactionError};
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_topic::testing::Event;
use geminga_broker_topic::{Ack, AckedId, AdminRequest};
use geminga_common::ids::{Position, TransactionId};
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::{MessageMetadata, ServerError};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(600);

fn name() -> SubscriptionName {
    SubscriptionName::parse("s").unwrap()
}

async fn start() -> Workbench {
    let bench = Workbench::start(Config { failover_delay_ms: 0, ..Config::default() }).await;
    // The threshold keeps all entries until the first compaction.
    bench.server.set_policies(|policies| policies.compaction_threshold = Some(1 << 30)).await;
    bench
}

async fn begin(session: &Session) -> TransactionId {
    let id = Transactions(session).begin(0, TIMEOUT.as_millis() as u64).await.unwrap();
    for subscription in [None, Some(name())] {
        Transactions(session).add(id, Participant { topic: "t".to_owned(), subscription }).await.unwrap();
    }
    id
}

async fn end(bench: &Workbench, id: TransactionId, outcome: Outcome) {
    Transactions(&bench.server.session).end(id, outcome).await.unwrap();
}

/// Publishes a value under the key "k". `None` if that is refused.
async fn send(bench: &Workbench, id: Option<TransactionId>, value: &str) -> Option<Position> {
    let (txnid_most_bits, txnid_least_bits) = id.map(|id| (id.coordinator, id.number)).unzip();
    let entry = entry(
        &[pair("k", value)],
        MessageMetadata { txnid_most_bits, txnid_least_bits, ..Default::default() },
    );
    let (client, producer) = bench.producer("").await;
    producer.send(id.map(|id| bench.server.session.in_transaction(id)), vec![entry], None).await;
    producer.close(None);
    if let Event::Receipt(_, position) = client.next().await { Some(position) } else { None }
}

async fn ack(
    bench: &Workbench,
    subscriber: &Subscriber,
    id: TransactionId,
    position: Position,
) -> Result<(), TopicError> {
    ack_part(bench, subscriber, id, position, &[]).await
}

async fn ack_part(
    bench: &Workbench,
    subscriber: &Subscriber,
    id: TransactionId,
    position: Position,
    set: &[u64],
) -> Result<(), TopicError> {
    let (receipt, durable) = Reply::channel();
    let ids = vec![AckedId { position, batch_size: 0, ack_set: set.to_vec() }];
    let ack = Ack { cumulative: false, ids, properties: Vec::new(), receipt: Some(receipt) };
    subscriber.consumer.ack_in(bench.server.session.in_transaction(id), ack);
    durable.await
}

/// The values that were delivered since the last call.
async fn received(bench: &Workbench, subscriber: &Subscriber) -> Vec<String> {
    bench.topic().await.settled().await;
    let value = |event| {
        if let Event::Entry(_, payload, _) = event { Some(unpack(&payload).remove(0).1) } else { None }
    };
    subscriber.client.take_events().into_iter().filter_map(value).collect()
}

async fn crash_both(bench: &Workbench) {
    bench.server.admin.topic(&COORDINATOR_TOPIC.partition(0)).await.unwrap().abandon().await;
    bench.crash().await;
}

#[tokio::test]
async fn readers_stop_at_an_open_transaction_and_never_see_an_aborted_one() {
    for crashes in [false, true] {
        let bench = start().await;
        send(&bench, None, "plain").await;
        let kept = begin(&bench.server.session).await;
        let dropped = begin(&bench.server.session).await;
        let mut last = None;
        for _ in 0..10 {
            last = send(&bench, Some(kept), "kept").await;
            send(&bench, Some(dropped), "dropped").await.unwrap();
        }
        if crashes {
            crash_both(&bench).await;
        }
        let hidden = send(&bench, Some(dropped), "dropped").await.unwrap();
        let subscriber = bench.subscribe("s", Exclusive, |_| {}).await.unwrap();
        end(&bench, dropped, Abort).await;
        assert_eq!(received(&bench, &subscriber).await, ["plain"]);
        assert_eq!(
            bench.snapshot().await.subscriptions[0].wait_reason,
            Some(WaitReason::OpenTransaction(kept))
        );
        bench.compact().await;
        assert_eq!(bench.read_view().await, [pair("k", "plain")]);
        end(&bench, kept, Commit).await;
        assert_eq!(received(&bench, &subscriber).await, ["kept"; 10]);
        assert_eq!(send(&bench, Some(kept), "late").await, None);

        crash_both(&bench).await;
        let reader = bench.subscribe("new", Shared, |_| {}).await.unwrap();
        let topic = bench.topic().await;
        assert_eq!(received(&bench, &reader).await[1..], ["kept"; 10]);
        assert_eq!(topic.admin(AdminRequest::LastMessage).await.unwrap().position, last);
        assert_eq!(topic.admin(|reply| AdminRequest::IsCommitted(hidden, reply)).await, Ok(false));
        assert!(topic.admin(|reply| AdminRequest::Peek(name(), 12, reply)).await.unwrap().is_none());
        bench.compact().await;
        assert_eq!(bench.read_view().await, [pair("k", "kept")]);
    }
}

#[tokio::test]
async fn a_pending_acknowledgement_survives_a_crash_and_is_redelivered_only_after_an_abort() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let bench = start().await;
        let at = send(&bench, None, "input").await.unwrap();
        let session = &bench.server.session;
        let first = begin(session).await;
        let second = begin(session).await;
        let third = begin(session).await;
        ack(&bench, &bench.subscribe("s", kind, |_| {}).await.unwrap(), first, at).await.unwrap();
        crash_both(&bench).await;
        let subscriber = bench.subscribe("s", kind, |_| {}).await.unwrap();
        assert_eq!(received(&bench, &subscriber).await, [""; 0]);
        assert_eq!(bench.snapshot().await.subscriptions[0].pending_ack.as_ref().unwrap().id, first);
        for (holder, next) in [(first, second), (second, third)] {
            assert_eq!(ack(&bench, &subscriber, next, at).await, Err(TransactionError::Conflict(at).into()));
            end(&bench, holder, Abort).await;
            assert_eq!(received(&bench, &subscriber).await, ["input"], "{kind}");
            ack(&bench, &subscriber, next, at).await.unwrap();
        }
        end(&bench, third, Commit).await;
        crash_both(&bench).await;
        assert_eq!(bench.snapshot().await.subscriptions[0].backlog, 0);
    }
}

#[tokio::test]
async fn a_transaction_times_out_although_no_client_loads_its_coordinator() {
    let bench = start().await;
    let id = begin(&bench.server.session).await;
    send(&bench, Some(id), "dropped").await;
    let after = send(&bench, None, "after").await.unwrap();
    crash_both(&bench).await;
    bench.cluster.clock.jump(TIMEOUT);
    assert_eq!(bench.subscribe("s", Exclusive, |_| {}).await.unwrap().next().await.0, after);
    let commit = async || Transactions(&bench.server.session).end(id, Commit).await.unwrap_err();
    eventually("it is forgotten", async || commit().await == TransactionError::NotFound(id).into()).await;
}

#[tokio::test]
async fn a_deleted_topic_does_not_block_a_commit_and_a_busy_coordinator_is_not_deleted() {
    let bench = start().await;
    let id = begin(&bench.server.session).await;
    let admin = &bench.server.admin;
    let delete =
        async |name| admin.topic(&name).await.unwrap().admin(|reply| AdminRequest::Delete(true, reply)).await;
    assert!(matches!(delete(COORDINATOR_TOPIC.partition(0)).await, Err(TopicError::Precondition(_))));
    delete(topic("t")).await.unwrap();
    end(&bench, id, Commit).await;
    assert_eq!(admin.transactions().coordinator_stats(0).await.unwrap().active, 0);
    assert_eq!(admin.transactions().coordinator_stats(4).await, Err(TransactionError::NoCoordinator(4)));
}

#[tokio::test]
async fn a_send_that_names_its_transaction_only_in_the_command_is_aborted_after_a_crash() {
    let server = Server::start().await;
    server.set_policies(|policies| policies.compaction_threshold = Some(1 << 30)).await;
    let id = begin(&server.session).await;
    let mut go = server.connect(GO).await;
    let mut java = server.connect(JAVA).await;
    go.producer().await.unwrap();
    go.write(&frame_in(Some(id), 0, None, 10)).await;
    assert_eq!(go.event().await, client::Event::Receipt(0));
    go.publish(1..2).await;
    server.admin.0.topic(&topic("t")).await.unwrap().abandon().await;
    Transactions(&server.session).end(id, Abort).await.unwrap();
    java.producer().await.unwrap();
    java.write(&frame_in(Some(id), 2, None, 10)).await;
    assert_eq!(java.event().await, client::Event::SendError(2, ServerError::NotAllowedError));
    java.subscribe("s", Default::default(), 10).await;
    assert_eq!(java.message().await.sequence_id, 1);
}

#[tokio::test]
async fn an_accumulated_bit_set_does_not_acknowledge_the_message_of_an_aborted_transaction() {
    let bench = start().await;
    let at = bench
        .publish(vec![entry(&[0, 1, 2].map(|value| pair("", value)), MessageMetadata::default())])
        .await[0];
    let subscriber = bench.subscribe("s", Shared, |_| {}).await.unwrap();
    let aborted = begin(&bench.server.session).await;
    let id = begin(&bench.server.session).await;
    ack_part(&bench, &subscriber, aborted, at, &[0b110]).await.unwrap();
    end(&bench, aborted, Abort).await;
    for stale in [&[0b100][..], &[]] {
        assert_eq!(
            ack_part(&bench, &subscriber, id, at, stale).await,
            Err(TransactionError::Conflict(at).into())
        );
    }
    for redelivered in [&[0b110][..], &[0b100], &[]] {
        ack_part(&bench, &subscriber, id, at, redelivered).await.unwrap();
    }
    end(&bench, id, Commit).await;
    assert_eq!(bench.snapshot().await.subscriptions[0].backlog, 0);
}

#[tokio::test]
async fn a_non_durable_subscription_takes_part_without_storing_its_claims() {
    let bench = start().await;
    let subscribe = async || bench.subscribe("s", Shared, |spec| spec.durable = false).await.unwrap();
    let subscriber = subscribe().await;
    let position = send(&bench, None, "a").await.unwrap();
    ack(&bench, &subscriber, begin(&bench.server.session).await, position).await.unwrap();
    bench.crash().await;
    let subscriber = subscribe().await;
    for (outcome, backlog) in [(Abort, 1), (Commit, 0)] {
        assert_eq!(subscriber.next().await.0, position);
        let id = begin(&bench.server.session).await;
        ack(&bench, &subscriber, id, position).await.unwrap();
        end(&bench, id, outcome).await;
        assert_eq!(bench.snapshot().await.subscriptions[0].backlog, backlog);
    }
}

#[tokio::test]
async fn an_abort_returns_only_its_part_of_a_batch_even_after_a_crash() {
    let bench = start().await;
    let first = selectors::consumer(&bench, "a").await;
    let batch = selectors::publish(&bench, "ab").await;
    let id = begin(&bench.server.session).await;
    assert_eq!(selectors::next(&first).await, "a");
    ack(&bench, &first, id, batch).await.unwrap();
    bench.crash().await;
    let first = selectors::consumer(&bench, "a").await;
    let second = selectors::consumer(&bench, "b").await;
    assert_eq!(selectors::next(&second).await, "b");
    assert!(received(&bench, &first).await.is_empty());
    end(&bench, id, Abort).await;
    assert_eq!(selectors::next(&first).await, "a");
    assert!(received(&bench, &second).await.is_empty());
}
