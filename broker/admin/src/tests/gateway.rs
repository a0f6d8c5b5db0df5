//! HTTP produce and WebSockets on a real core in memory, over real sockets.

use super::fixture::Server;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use futures::{SinkExt as _, StreamExt as _};
use geminga_broker_catalog::{Policies, TopicRecord};
use geminga_broker_node::Node;
use geminga_broker_node::testing::auth::secure_node;
use geminga_broker_node::testing::{TestCluster, TestNode, topic};
use geminga_broker_rules::Config;
use geminga_broker_topic::AdminRequest;
use geminga_broker_topic::loading::Plugins;
use geminga_common::connections::ConnectionLimits;
use geminga_common::names::NamespaceName;
use geminga_proto::payload::encode_payload;
use geminga_proto::pulsar::MessageMetadata;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

const T: &str = "persistent/public/default/t";

struct Broker {
    core: TestNode,
    http: Server,
}

struct Client(WebSocketStream<TcpStream>);

impl Broker {
    async fn on(node: Arc<Node>, limits: ConnectionLimits) -> Self {
        let http = Server::start(node.clone(), limits).await;
        Self { core: TestNode::new(node), http }
    }

    async fn start() -> Self {
        Self::on(TestCluster::new(1).start(Config::default()).await.node, ConnectionLimits::NONE).await
    }

    /// Opens a WebSocket, or returns the status of the refusal.
    async fn try_open(&self, path: &str, origin: Option<&str>) -> Result<Client, u16> {
        let mut request = format!("ws://localhost/ws/v2/{path}").into_client_request().unwrap();
        request
            .headers_mut()
            .extend(origin.map(|origin| (axum::http::header::ORIGIN, origin.parse().unwrap())));
        let socket = TcpStream::connect(("127.0.0.1", self.http.port)).await.unwrap();
        match tokio_tungstenite::client_async(request, socket).await {
            Ok((stream, _)) => Ok(Client(stream)),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    async fn open(&self, path: &str) -> Client {
        self.try_open(path, None).await.unwrap_or_else(|status| panic!("{path}: {status}"))
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        let path = format!("/topics/{path}");
        let body = body.to_string();
        let (status, _, body) = self.http.ask("POST", &path, "application/json", &body).await;
        (status, serde_json::from_str(&body).unwrap())
    }
}

impl Client {
    async fn send(&mut self, value: Value) {
        self.0.send(Message::text(value.to_string())).await.unwrap();
    }

    /// The next JSON message, or the code of the close frame.
    async fn receive(&mut self) -> Value {
        match tokio::time::timeout(Duration::from_secs(20), self.0.next()).await.unwrap().unwrap().unwrap() {
            Message::Text(text) => serde_json::from_str(&text).unwrap(),
            Message::Close(frame) => json!(u16::from(frame.unwrap().code)),
            other => panic!("{other:?}"),
        }
    }

    async fn ask(&mut self, value: Value) -> Value {
        self.send(value).await;
        self.receive().await
    }

    /// Sends all texts before it reads their answers, and returns the message ids.
    async fn publish(&mut self, texts: &[&str]) -> Vec<String> {
        for text in texts {
            self.send(json!({ "payload": STANDARD.encode(text), "context": text })).await;
        }
        let mut ids = Vec::new();
        for text in texts {
            let answer = self.receive().await;
            assert_eq!((&answer["result"], &answer["context"]), (&json!("ok"), &json!(text)), "{answer}");
            ids.push(answer["messageId"].as_str().unwrap().to_owned());
        }
        ids
    }

    async fn expect(&mut self, text: &str) -> Value {
        let message = self.receive().await;
        assert_eq!(message["payload"], STANDARD.encode(text), "{message} instead of {text}");
        message
    }

    async fn answer(&mut self, message: &Value, kind: Option<&str>) {
        self.send(json!({ "type": kind, "messageId": message["messageId"] })).await;
    }

    async fn is_at_end(&mut self) -> bool {
        self.ask(json!({ "type": "isEndOfTopic" })).await["endOfTopic"].as_bool().expect("no message")
    }

    async fn close(mut self) {
        self.0.close(None).await.unwrap();
        while let Some(Ok(_)) = self.0.next().await {}
    }
}

#[tokio::test]
async fn messages_of_a_compressed_batch_are_acknowledged_one_by_one() {
    let broker = Broker::start().await;
    let mut consumer = broker.open(&format!("consumer/{T}/s")).await;
    let batched =
        "batchingEnabled=true&batchingMaxMessages=3&batchingMaxPublishDelay=60000&compressionType=ZSTD";
    let ids = broker.open(&format!("producer/{T}?{batched}")).await.publish(&["a", "b", "c"]).await;
    let messages = [consumer.expect("a").await, consumer.expect("b").await, consumer.expect("c").await];
    assert_eq!(messages.each_ref().map(|message| message["messageId"].as_str().unwrap()), ids[..]);
    consumer.answer(&messages[1], None).await;
    assert_eq!(broker.try_open(&format!("consumer/{T}/s"), None).await.err(), Some(409));
    consumer.close().await;

    let mut consumer = broker.open(&format!("consumer/{T}/s")).await;
    broker.core.admin.topic(&topic("t")).await.unwrap().admin(AdminRequest::Terminate).await.unwrap();
    let messages = [consumer.expect("a").await, consumer.expect("c").await];
    assert!(!consumer.is_at_end().await);
    for message in &messages {
        consumer.answer(message, None).await;
    }
    while !consumer.is_at_end().await {}
    assert_eq!(consumer.ask(json!({ "type": "unsubscribe" })).await, 1000);

    let mut reader = broker.open(&format!("reader/{T}?messageId={}", ids[1])).await;
    reader.expect("c").await;
}

#[tokio::test]
async fn delivery_waits_for_permits_or_for_room_in_the_receiver_queue() {
    let broker = Broker::start().await;
    let mut pull = broker.open(&format!("consumer/{T}/pull?pullMode=true")).await;
    let mut push = broker.open(&format!("consumer/{T}/push?receiverQueueSize=1")).await;
    broker.open(&format!("producer/{T}")).await.publish(&["a", "b", "c"]).await;
    for text in ["a", "b", "c"] {
        // The answer to this question would come after a message that was sent too early.
        assert!(!pull.is_at_end().await);
        pull.send(json!({ "type": "permit", "permitMessages": 1 })).await;
        pull.expect(text).await;
        let message = push.expect(text).await;
        assert!(!push.is_at_end().await);
        push.answer(&message, None).await;
    }
}

#[tokio::test]
async fn rejected_messages_return_and_then_go_to_the_dead_letter_topic() {
    let broker = Broker::start().await;
    let mut dead = broker.open(&format!("consumer/{T}-s-DLQ/d")).await;
    let options = "subscriptionType=Shared&maxRedeliverCount=1&negativeAckRedeliveryDelay=0";
    let mut shared = broker.open(&format!("consumer/{T}/s?{options}")).await;
    let mut timed = broker.open(&format!("consumer/{T}/exclusive?ackTimeoutMillis=10")).await;
    broker.open(&format!("producer/{T}")).await.publish(&["a"]).await;
    for count in 0..2 {
        let message = shared.expect("a").await;
        assert_eq!(message["redeliveryCount"], count);
        shared.answer(&message, Some("negativeAcknowledge")).await;
        timed.expect("a").await;
    }
    assert_eq!(dead.expect("a").await["properties"]["REAL_TOPIC"], topic("t").as_str());
}

#[tokio::test]
async fn clients_follow_an_unloaded_topic_and_added_partitions() {
    let broker = Broker::start().await;
    let namespaces = broker.core.admin.namespaces();
    namespaces.create_partitioned(&topic("t"), 1, Default::default()).await.unwrap();
    let mut reader = broker.open(&format!("reader/{T}")).await;
    let mut producer = broker.open(&format!("producer/{T}?messageRoutingMode=RoundRobinPartition")).await;
    for text in ["a", "b"] {
        broker.core.admin.topic(&topic("t-partition-0")).await.unwrap().unload().await;
        producer.publish(&[text]).await;
        reader.expect(text).await;
    }
    namespaces.grow_partitioned(&topic("t"), 2).await.unwrap();
    let (status, body) =
        broker.post(&format!("{T}/partitions/1"), json!({ "messages": [{ "payload": "c" }] })).await;
    assert!(
        status == 200 && body["messagePublishResults"][0]["messageId"].as_str().unwrap().ends_with(":0:1")
    );
    reader.expect("c").await;
    let ids = BTreeSet::from_iter(producer.publish(&["d", "d"]).await);
    let read = [reader.expect("d").await, reader.expect("d").await];
    assert_eq!(BTreeSet::from(read.map(|message| message["messageId"].as_str().unwrap().to_owned())), ids);
}

#[tokio::test]
async fn http_produce_encodes_with_the_schema_and_an_invalid_request_stores_nothing() {
    let broker = Broker::start().await;
    let mut reader = broker.open(&format!("reader/{T}")).await;
    let int16 = r#"{"type":"INT16"}"#;
    for (path, body, status) in [
        (T, json!({ "valueSchema": int16, "messages": [{ "payload": "1" }, { "payload": "x" }] }), 400),
        (T, json!({ "messages": [{ "payload": "1", "unknown": 1 }] }), 400),
        (T, json!({ "messages": [] }), 400),
        (T, json!({ "schemaVersion": 0, "messages": [{ "payload": "1" }] }), 404),
        (T, json!({ "keySchema": int16, "messages": [{ "payload": "1" }] }), 501),
        (&format!("{T}/partitions/0"), json!({ "messages": [{ "payload": "1" }] }), 404),
    ] {
        assert_eq!(broker.post(path, body.clone()).await.0, status, "{body}");
    }
    let message = json!({ "payload": "16706", "key": "k", "eventTime": 1500, "properties": { "a": "b" } });
    let (_, body) = broker.post(T, json!({ "valueSchema": int16, "messages": [message] })).await;
    assert_eq!(
        (&body["schemaVersion"], &body["messagePublishResults"][0]["errorCode"]),
        (&json!(0), &json!(0))
    );
    let read = reader.expect("AB").await;
    assert_eq!(
        json!([read["key"], read["eventTime"], read["properties"]]),
        json!(["k", "1970-01-01T00:00:01.5Z", { "a": "b" }])
    );
    assert_eq!(broker.post(T, json!({ "messages": [{ "payload": "a string" }] })).await.0, 412);
    assert_eq!(broker.post(T, json!({ "schemaVersion": 0, "messages": [{ "payload": "1" }] })).await.0, 200);
}

#[tokio::test]
async fn invalid_options_and_messages_are_refused() {
    let broker = Broker::start().await;
    for path in [
        format!("producer/{T}?encryptionKeys=k"),
        format!("producer/{T}?compressionType=GZIP"),
        format!("consumer/{T}/s?pullMode=maybe"),
        format!("consumer/{T}/s?maxRedeliverCount=3"),
        format!("reader/{T}?messageId=x"),
    ] {
        assert_eq!(broker.try_open(&path, None).await.err(), Some(400), "{path}");
    }
    assert!(broker.core.admin.loaded_topics().is_empty());
    let mut producer = broker.open(&format!("producer/{T}")).await;
    let too_large = STANDARD.encode(vec![0; broker.core.core.config().max_message() + 1]);
    for (message, code) in
        [(json!("text"), 3), (json!({ "payload": "!" }), 7), (json!({ "payload": too_large }), 8)]
    {
        assert_eq!(producer.ask(message).await["result"], format!("send-error:{code}"));
    }
    for (command, code) in [(json!({ "messageId": "!" }), 1007), (json!("x".repeat(5000)), 1009)] {
        assert_eq!(broker.open(&format!("consumer/{T}/s")).await.ask(command).await, code);
    }

    let mut entry = BytesMut::new();
    let num_messages_in_batch = Some(9);
    encode_payload(&MessageMetadata { num_messages_in_batch, ..Default::default() }, b"no batch", &mut entry);
    broker.core.publish(&topic("t"), vec![entry.freeze()]).await;
    for _the_entry_stays_unacknowledged in 0..2 {
        assert_eq!(broker.open(&format!("consumer/{T}/s")).await.receive().await, 1011);
    }
}

#[tokio::test]
async fn a_consumer_that_does_not_read_is_paused_and_misses_nothing() {
    const COUNT: usize = 200;
    let broker = Broker::start().await;
    let mut consumer = broker.open(&format!("consumer/{T}/s")).await;
    let mut entry = BytesMut::new();
    encode_payload(&MessageMetadata::default(), &vec![0; 256 << 10], &mut entry);
    broker.core.publish(&topic("t"), vec![entry.freeze(); COUNT]).await;
    let handle = broker.core.admin.topic(&topic("t")).await.unwrap();
    handle.settled().await;
    assert!(handle.admin(AdminRequest::Snapshot).await.unwrap().messages_out < COUNT as u64);
    for _ in 0..COUNT {
        assert!(consumer.0.next().await.unwrap().unwrap().len() > 256 << 10);
    }
}

#[tokio::test]
async fn websockets_count_as_client_connections_and_other_origins_are_refused() {
    let node = TestCluster::new(1).start(Config::default()).await.node;
    let broker = Broker::on(node, ConnectionLimits { pulsar: 3, http: 2 }).await;
    let path = format!("producer/{T}");
    assert_eq!(broker.try_open(&path, Some("https://other.example")).await.err(), Some(403));
    let mut open = Vec::new();
    for _ in 0..3 {
        open.push(broker.try_open(&path, Some("http://localhost")).await.unwrap());
    }
    assert_eq!(broker.try_open(&path, None).await.err(), Some(503));
    for producer in &mut open {
        producer.publish(&["a"]).await;
    }
}

#[tokio::test]
async fn a_token_in_the_query_works_only_for_websockets_and_until_its_grant_is_revoked() {
    let broker =
        Broker::on(secure_node(&TestCluster::new(1), Plugins::default()).await, ConnectionLimits::NONE).await;
    let status = async |path| broker.try_open(path, None).await.err();
    assert_eq!(status("producer/persistent/own/ns/t").await, Some(401));
    assert_eq!(status("producer/persistent/own/ns/t?token=consumer").await, Some(403));
    let dead_letters =
        "consumer/persistent/own/ns/t/s?token=consumer&subscriptionType=Shared&maxRedeliverCount=1";
    assert_eq!(status(dead_letters).await, Some(403));
    assert_eq!(broker.http.ask("GET", "/admin/v2/tenants?token=root", "", "").await.0, 401);

    let page = Some("https://other.example");
    let mut producer = broker.try_open("producer/persistent/own/ns/t?token=producer", page).await.unwrap();
    producer.publish(&["a"]).await;
    let revoke = |policies: &mut Policies| {
        policies.auth_policies.namespace_auth.remove("producer");
        Ok(())
    };
    let namespace = NamespaceName::parse("own/ns").unwrap();
    broker.core.admin.namespaces().update_policies(&namespace, revoke).await.unwrap();
    assert_eq!(producer.receive().await, 1008);
}

#[tokio::test]
async fn a_repeated_request_is_dropped_whole_on_a_partitioned_topic_even_if_its_ids_start_at_0() {
    let broker = Broker::start().await;
    broker.core.set_policies(|policies| policies.deduplication_enabled = Some(true)).await;
    let namespaces = broker.core.admin.namespaces();
    namespaces.create_partitioned(&topic("t"), 5, Default::default()).await.unwrap();
    let request = |ids: &[Option<u64>]| {
        let messages: Vec<_> = ids.iter().map(|id| json!({ "payload": "v", "sequenceId": id })).collect();
        json!({ "producerName": "p", "messages": messages })
    };
    let first = [Some(0), Some(1), Some(2)];
    let next = [Some(3)];
    for (ids, is_duplicate) in [(&first[..], false), (&first, true), (&first, true), (&next, false)] {
        let (_, body) = broker.post(T, request(ids)).await;
        for nth in 0..ids.len() {
            let id = body["messagePublishResults"][nth]["messageId"].as_str().unwrap();
            assert_eq!(id.starts_with("-1:-1"), is_duplicate, "{body}");
        }
    }
    assert_eq!(broker.post(T, request(&[None, Some(4)])).await.0, 400);
}

#[tokio::test]
async fn deduplication_drops_only_the_sequence_ids_that_a_client_repeats() {
    let broker = Broker::start().await;
    broker.core.set_policies(|policies| policies.deduplication_enabled = Some(true)).await;
    let mut reader = broker.open(&format!("reader/{T}")).await;
    let request = json!({ "producerName": "p", "messages": [{ "payload": "a", "sequenceId": 7 }] });
    for is_duplicate in [false, true] {
        let (_, body) = broker.post(T, request.clone()).await;
        assert_eq!(body["messagePublishResults"][0]["messageId"] == "-1:-1:-1", is_duplicate, "{body}");
    }
    reader.expect("a").await;
    for text in ["b", "c"] {
        let mut producer = broker.open(&format!("producer/{T}?producerName=p")).await;
        producer.publish(&[text]).await;
        producer.close().await;
        reader.expect(text).await;
    }
}

#[tokio::test]
async fn a_send_that_a_policy_forbids_is_refused_and_later_sends_go_on() {
    let broker = Broker::start().await;
    let mut reader = broker.open(&format!("reader/{T}")).await;
    let limit = |record: &mut TopicRecord| {
        record.policies.max_message_size = Some(500);
        Ok(())
    };
    broker.core.admin.namespaces().update_topic_record(&topic("t"), limit).await.unwrap();
    let mut producer = broker.open(&format!("producer/{T}")).await;
    let answer = producer.ask(json!({ "payload": STANDARD.encode([0; 600]) })).await;
    assert!(answer["errorMsg"].as_str().unwrap().contains("maximum message size"), "{answer}");
    producer.publish(&["small"]).await;
    reader.expect("small").await;
}
