//! Every PRODUCER command gets an answer, even if the topic closes the producer first.

use super::{TestClient, listen, start, start_default};
use crate::peer::{Peer, ProducerSlot};
use crate::producer_sink::PulsarProducerSink;
use bytes::BytesMut;
use geminga_broker_catalog::{BacklogQuota, BacklogQuotaType, PublishRate, QuotaPolicy};
use geminga_broker_gateway::session::Producer;
use geminga_broker_node::testing::{TestCluster, TestNode, topic};
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_topic::{AccessMode, AdminRequest, ProducerSpec};
use geminga_common::ids::{ProducerId, RequestId};
use geminga_proto::encode::encode_with_payload;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, BaseCommand, ServerError};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

fn command(kind: Type, set: impl FnOnce(&mut BaseCommand)) -> BaseCommand {
    let mut command = BaseCommand { r#type: kind as i32, ..Default::default() };
    set(&mut command);
    command
}

fn producer(request_id: u64) -> BaseCommand {
    let producer = wire::CommandProducer {
        topic: topic("t").to_string(),
        producer_id: 1,
        request_id,
        ..Default::default()
    };
    command(Type::Producer, |c| c.producer = Some(Box::new(producer)))
}

async fn connect(address: SocketAddr) -> TestClient {
    connect_as(address, "t").await
}

async fn connect_as(address: SocketAddr, version: &str) -> TestClient {
    let mut client =
        TestClient { socket: TcpStream::connect(address).await.unwrap(), buffer: BytesMut::new() };
    let connect = wire::CommandConnect {
        client_version: version.into(),
        protocol_version: Some(21),
        ..Default::default()
    };
    client.request(&command(Type::Connect, |c| c.connect = Some(Box::new(connect)))).await;
    client
}

/// Sends messages of 1 KB in one write.
async fn send(client: &mut TestClient, sequence_ids: std::ops::Range<u64>) {
    let mut out = BytesMut::new();
    for sequence_id in sequence_ids {
        let send = wire::CommandSend { producer_id: 1, sequence_id, ..Default::default() };
        let metadata = wire::MessageMetadata {
            producer_name: "p".into(),
            sequence_id,
            publish_time: 1,
            ..Default::default()
        };
        encode_with_payload(
            &command(Type::Send, |c| c.send = Some(Box::new(send))),
            &metadata,
            &[7; 1000],
            &mut out,
        );
    }
    client.socket.write_all(&out).await.unwrap();
}

async fn send_until_closed(client: &mut TestClient) {
    for sequence_id in 0..100 {
        send(client, sequence_id..sequence_id + 1).await;
        if client.next().await.unwrap().r#type() == Type::CloseProducer {
            return;
        }
    }
    panic!("100 KB went past a quota of 20 KB");
}

#[tokio::test]
async fn the_first_producer_of_a_reloaded_topic_over_its_quota_is_refused() {
    for (policy, expected) in [
        (QuotaPolicy::ProducerException, ServerError::ProducerBlockedQuotaExceededException),
        (QuotaPolicy::ProducerRequestHold, ServerError::ProducerBlockedQuotaExceededError),
    ] {
        let server = start_default().await;
        let quota = BacklogQuota { limit_size: 20_000, limit_time: -1, policy: Some(policy) };
        let kind = BacklogQuotaType::DestinationStorage;
        server.set_policies(|policies| policies.backlog_quota_map.extend([(kind, quota.clone())])).await;
        let mut client = connect(listen(&server)).await;
        let subscribe = wire::CommandSubscribe {
            topic: topic("t").to_string(),
            subscription: "s".into(),
            request_id: 1,
            ..Default::default()
        };
        let subscribe = command(Type::Subscribe, |c| c.subscribe = Some(Box::new(subscribe)));
        assert_eq!(client.request(&subscribe).await.r#type(), Type::Success);
        assert_eq!(client.request(&producer(2)).await.r#type(), Type::ProducerSuccess);
        send_until_closed(&mut client).await;
        server.admin.topic(&topic("t")).await.unwrap().unload().await;
        assert_eq!(client.next().await.unwrap().r#type(), Type::CloseConsumer);
        for request in [77, 78] {
            let answer = client.request(&producer(request)).await;
            let error = answer.error.unwrap_or_else(|| panic!("{:?} for {request}", answer.r#type));
            assert_eq!((error.request_id, error.error()), (request, expected), "{}", error.message);
        }
    }
}

#[tokio::test]
async fn a_go_consumer_that_missed_its_close_command_gets_it_again() {
    let server = start_default().await;
    let mut client = connect_as(listen(&server), "Pulsar-Go-v0.17.0").await;
    let topic_name = topic("t").to_string();
    let subscription = "s".into();
    let subscribe = wire::CommandSubscribe { topic: topic_name, subscription, ..Default::default() };
    let subscribe = command(Type::Subscribe, |c| c.subscribe = Some(Box::new(subscribe)));
    assert_eq!(client.request(&subscribe).await.r#type(), Type::Success);
    server.admin.topic(&topic("t")).await.unwrap().unload().await;
    assert_eq!(client.next().await.unwrap().r#type(), Type::CloseConsumer);
    let flow = wire::CommandFlow { consumer_id: 0, message_permits: 10 };
    let flow = command(Type::Flow, |c| c.flow = Some(Box::new(flow)));
    assert_eq!(client.request(&flow).await.r#type(), Type::CloseConsumer);
    assert_eq!(client.request(&subscribe).await.r#type(), Type::Success);
}

/// Adds a producer as the handler of PRODUCER does, but stops before the client is answered.
async fn add_unanswered(
    server: &TestNode,
    peer: &Arc<Peer>,
    request: u64,
    mode: AccessMode,
) -> Result<(Arc<PulsarProducerSink>, Producer), TopicError> {
    let id = ProducerId(request);
    let request = RequestId(request);
    peer.slots().producers.insert(id, ProducerSlot::Pending(request));
    let sink = PulsarProducerSink::new(&server.core, peer.clone(), id, request);
    let spec = ProducerSpec { id: id.0, mode, ..ProducerSpec::new(peer.clone(), sink.clone()) };
    Ok((sink, server.session.producer(&topic("t"), spec, None).await?))
}

#[derive(PartialEq, Eq, Debug)]
enum Answer {
    Error(u64, ServerError),
    Waiting,
    Ready,
    Other(Type),
}

/// Returns all commands that the broker has queued for a connection.
async fn answers(peer: &Arc<Peer>) -> Vec<Answer> {
    peer.outbox.finish();
    let (mut client, _writer) = TestClient::of(peer).await;
    let mut answers = Vec::new();
    while let Some(command) = client.next().await {
        answers.push(match (&command.error, &command.producer_success) {
            (Some(error), _) => Answer::Error(error.request_id, error.error()),
            (_, Some(success)) if success.producer_ready() => Answer::Ready,
            (_, Some(_)) => Answer::Waiting,
            _ => Answer::Other(command.r#type()),
        });
    }
    answers
}

#[tokio::test]
async fn a_producer_that_is_closed_before_its_answer_gets_an_error_and_no_close_command() {
    type Close = fn(Reply<()>) -> AdminRequest;
    let terminate: Close =
        |reply| AdminRequest::Terminate(Reply::new(move |done| reply.send(done.map(drop))));
    let table: [(&str, Option<Close>, ServerError); 4] = [
        ("unload", Some(AdminRequest::Unload), ServerError::ServiceNotReady),
        ("lost bundle", None, ServerError::ServiceNotReady),
        ("delete", Some(|reply| AdminRequest::Delete(true, reply)), ServerError::ServiceNotReady),
        ("terminate", Some(terminate), ServerError::TopicTerminatedError),
    ];
    for (what, close, expected) in table {
        let server = start_default().await;
        let peer = Peer::new(1, "/t".into());
        add_unanswered(&server, &peer, 77, AccessMode::Shared).await.unwrap();
        // The client has reused this producer's id for a new request, which must be left alone.
        add_unanswered(&server, &peer, 5, AccessMode::Shared).await.unwrap();
        peer.slots().producers.insert(ProducerId(5), ProducerSlot::Pending(RequestId(6)));
        let handle = server.admin.topic(&topic("t")).await.unwrap();
        match close {
            Some(close) => handle.admin(close).await.unwrap(),
            None => handle.abandon().await,
        }
        assert_eq!(peer.slots().producers.keys().copied().collect::<Vec<_>>(), [ProducerId(5)], "{what}");
        assert_eq!(answers(&peer).await, [Answer::Error(77, expected)], "{what}");
    }
}

#[tokio::test]
async fn a_producer_that_wants_exclusive_access_always_learns_the_outcome() {
    let server = start_default().await;
    let [owner, waiter, fencer, late] = [1, 2, 3, 4].map(|id| Peer::new(id, "/t".into()));
    add_unanswered(&server, &owner, 1, AccessMode::Exclusive).await.unwrap();
    let (sink, waiting) = add_unanswered(&server, &waiter, 2, AccessMode::WaitForExclusive).await.unwrap();
    sink.register(waiting);
    add_unanswered(&server, &fencer, 3, AccessMode::ExclusiveWithFencing).await.unwrap();
    assert_eq!(answers(&owner).await, [Answer::Error(1, ServerError::ProducerFenced)]);
    assert_eq!(answers(&waiter).await, [Answer::Waiting, Answer::Error(2, ServerError::ProducerFenced)]);
    // The topic starts to unload while this producer's epoch is being stored.
    let handle = server.admin.topic(&topic("t")).await.unwrap();
    let (added, ()) =
        futures::join!(add_unanswered(&server, &late, 4, AccessMode::ExclusiveWithFencing), handle.unload());
    assert_eq!(added.err(), Some(TopicError::NotReady));
    assert_eq!(answers(&fencer).await, [Answer::Error(3, ServerError::ServiceNotReady)]);
}

#[tokio::test]
async fn a_producer_that_is_activated_before_its_first_answer_is_ready() {
    let server = start_default().await;
    let [owner, waiter, next] = [1, 2, 3].map(|id| Peer::new(id, "/t".into()));
    let (_, exclusive) = add_unanswered(&server, &owner, 1, AccessMode::Exclusive).await.unwrap();
    let (sink, waiting) = add_unanswered(&server, &waiter, 2, AccessMode::WaitForExclusive).await.unwrap();
    exclusive.close(None);
    let handle = server.admin.topic(&topic("t")).await.unwrap();
    while handle.admin(AdminRequest::Snapshot).await.unwrap().publishing.topic_epoch != Some(1) {}
    sink.register(waiting);
    assert_eq!(answers(&waiter).await, [Answer::Ready]);
    let refused = add_unanswered(&server, &next, 3, AccessMode::Shared).await.err();
    assert_eq!(refused, Some(TopicError::ProducerExclusive));
}

/// A client whose connection a publish rate limit has paused counts as alive, although its PONG is not read.
#[tokio::test]
async fn a_producer_whose_connection_is_paused_keeps_its_name() {
    let config = Config { liveness_timeout_ms: 200, ..Config::default() };
    let server = start(&TestCluster::new(1), config.clone()).await;
    let rate = PublishRate { messages: 1, bytes: -1 };
    server
        .set_policies(|policies| policies.publish_max_message_rate.extend([(config.cluster.clone(), rate)]))
        .await;
    let address = listen(&server);
    let mut holder = connect(address).await;
    let mut rival = connect(address).await;
    let mut producer = producer(1);
    producer.producer.as_mut().unwrap().producer_name = Some("p".into());
    assert_eq!(holder.request(&producer).await.r#type(), Type::ProducerSuccess);
    send(&mut holder, 0..60).await;
    assert_eq!(holder.next().await.unwrap().r#type(), Type::SendReceipt);
    assert_eq!(
        rival.request(&producer).await.error.expect("the name is held").error(),
        ServerError::ProducerBusy
    );
}
