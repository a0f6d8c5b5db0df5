//! A server with the roles of [`secure_node`], and a scripted client of version 5.

use crate::{MqttFormat, MqttServer};
use bytes::{Bytes, BytesMut};
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::{Core, NewBatch, Session};
use geminga_broker_node::testing::auth::secure_node;
use geminga_broker_node::testing::{Plugins, TestCluster};
use geminga_broker_rules::Reply;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_rules::quota::Arrival;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use geminga_common::tls::Stream;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{Codec, Connect, Packet, Subscribe, SubscriptionOptions};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Decoder as _, Encoder as _};

pub(super) struct Broker {
    pub(super) core: Arc<Core>,
    server: MqttServer,
    _cluster: TestCluster,
}

pub(super) fn login(client_id: &str, role: &'static str) -> Connect {
    Connect { client_id: client_id.into(), password: Some(role.into()), ..Connect::default() }
}

pub(super) fn message(topic: &str, qos: u8, payload: &'static str) -> Publish {
    let packet_id = NonZeroU16::new(qos.into());
    let qos = qos.try_into().unwrap();
    Publish {
        dup: false,
        retain: false,
        qos,
        topic: topic.into(),
        packet_id,
        payload: payload.into(),
        properties: None,
    }
}

pub(super) fn encoded(packet: impl Into<Packet>) -> BytesMut {
    let mut bytes = BytesMut::new();
    Codec::default().encode(packet.into(), &mut bytes).unwrap();
    bytes
}

impl Broker {
    pub(super) async fn start() -> Self {
        let plugins = Plugins { formats: EntryFormats(vec![Arc::new(MqttFormat)]), ..Plugins::default() };
        let cluster = TestCluster::new(3);
        let node = secure_node(&cluster, plugins).await;
        let core = node.core().clone();
        Self { server: MqttServer::start(&core), core, _cluster: cluster }
    }

    pub(super) async fn dial(&self) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, address, permit) =
            ConnectionLimiter::new("mqtt", 1).accept(&listener, &**self.core.clock()).await;
        let server = self.server.clone();
        self.core.tasks().spawn("connection", OnFailure::Log, async move {
            server
                .serve(Stream::Plain(accepted), address, &permit, &NamespaceName::parse("own/ns").unwrap())
                .await;
        });
        Client { socket, input: BytesMut::new(), codec: Codec::default() }
    }

    pub(super) async fn try_connect(&self, connect: Connect) -> Result<Client, u8> {
        let mut client = self.dial().await;
        client.send(&encoded(connect)).await;
        match client.code().await {
            0 => Ok(client),
            code => Err(code),
        }
    }

    /// Stores an entry of MQTT's format, without a client.
    pub(super) async fn append_entry(&self, topic: &str, entry: Bytes) {
        let topic = TopicName::parse(&format!("persistent://own/ns/{topic}")).unwrap();
        let session = Session::internal(&self.core, topic.namespace());
        let log = session.open_indexed_log(&topic, self.core.client("test", "test")).await.unwrap();
        let batch = NewBatch {
            kind: Kind::Mqtt,
            payload: entry.into(),
            messages: 1,
            max_time_ms: 0,
            sequence: None,
            is_transactional: false,
        };
        let (reply, stored) = Reply::channel();
        let appender = log.appender(Arrival::New).await.unwrap();
        appender.append(batch, reply).await;
        assert!(matches!(stored.await, Ok(Ok(_))));
    }

    pub(super) async fn connect(&self, client_id: &str) -> Client {
        self.try_connect(login(client_id, "admin")).await.unwrap()
    }
}

pub(super) struct Client {
    pub(super) socket: TcpStream,
    input: BytesMut,
    codec: Codec,
}

impl Client {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    pub(super) async fn next(&mut self) -> Packet {
        loop {
            if let Some((packet, _)) = self.codec.decode(&mut self.input).unwrap() {
                return packet;
            }
            let read = tokio::time::timeout(Duration::from_secs(60), self.socket.read_buf(&mut self.input));
            assert_ne!(read.await.unwrap().unwrap(), 0, "the server closed the connection");
        }
    }

    /// The reason code of the next packet.
    pub(super) async fn code(&mut self) -> u8 {
        match self.next().await {
            Packet::ConnectAck(it) => it.reason_code as u8,
            Packet::PublishAck(it) | Packet::PublishReceived(it) => it.reason_code as u8,
            Packet::PublishRelease(it) | Packet::PublishComplete(it) => it.reason_code as u8,
            Packet::SubscribeAck(it) => it.status[0] as u8,
            Packet::Disconnect(it) => it.reason_code as u8,
            other => panic!("unexpected {other:?}"),
        }
    }

    pub(super) async fn receive(&mut self) -> Publish {
        match self.next().await {
            Packet::Publish(publish) => *publish,
            other => panic!("unexpected {other:?}"),
        }
    }

    pub(super) async fn publish(&mut self, publish: Publish) -> u8 {
        self.send(&encoded(Packet::Publish(publish.into()))).await;
        self.code().await
    }

    /// The Subscription Identifier is the filter's length.
    pub(super) async fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        let topic_filters =
            vec![(filter.into(), SubscriptionOptions { qos: qos.try_into().unwrap(), ..Default::default() })];
        let id = (filter.len() as u32).try_into().ok();
        self.send(&encoded(Subscribe {
            packet_id: NonZeroU16::MAX,
            id,
            user_properties: Vec::new(),
            topic_filters,
        }))
        .await;
        self.code().await
    }
}
