//! Clients that flood the broker or send invalid data.

use super::{listen, start};
use bytes::BytesMut;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_rules::Config;
use geminga_common::clock::SystemClock;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetadataStore, Record};
use geminga_proto::encode::{encode_command, ping};
use geminga_proto::frame::{FrameLimits, next_frame};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{
    BaseCommand, CommandConnect, CommandPartitionedTopicMetadata, CommandProducer, CommandSubscribe,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

/// The total size of the PINGs that the flooding client sends, in bytes.
const FLOOD: usize = 24 << 20;

/// A metadata store whose reads wait while `stalls` is set.
struct Stalling {
    inner: MemoryStore,
    stalls: watch::Sender<bool>,
}

impl Stalling {
    fn new() -> Arc<Self> {
        Arc::new(Self { inner: MemoryStore::new(SystemClock::shared()), stalls: watch::Sender::new(false) })
    }

    async fn turn(&self) {
        self.stalls.subscribe().wait_for(|stalls| !stalls).await.unwrap();
    }
}

impl MetadataStore for Stalling {
    geminga_common::delegate_store!(inner: list txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, MetaError>> {
        async move {
            self.turn().await;
            self.inner.get(key).await
        }
        .boxed()
    }
}

async fn broker() -> SocketAddr {
    broker_over(Stalling::new()).await
}

async fn broker_over(metadata: Arc<Stalling>) -> SocketAddr {
    broker_of(Config::default(), metadata).await
}

async fn broker_of(config: Config, metadata: Arc<Stalling>) -> SocketAddr {
    listen(&start(&TestCluster { metadata, ..TestCluster::new(1) }, config).await)
}

fn of(kind: Type) -> BaseCommand {
    BaseCommand { r#type: kind as i32, ..Default::default() }
}

fn connect() -> BaseCommand {
    let connect = CommandConnect { client_version: "t".into(), ..Default::default() };
    BaseCommand { connect: Some(Box::new(connect)), ..of(Type::Connect) }
}

fn partitions_of(topic: &str) -> BaseCommand {
    let asked = CommandPartitionedTopicMetadata {
        topic: topic.into(),
        request_id: 7,
        metadata_auto_creation_enabled: Some(false),
        ..Default::default()
    };
    BaseCommand { partition_metadata: Some(Box::new(asked)), ..of(Type::PartitionedMetadata) }
}

/// The broker stops reading from a client that reads no answers, and resumes when it does. Before CONNECT it disconnects.
#[tokio::test]
async fn a_flood_of_pings_whose_answers_nobody_reads_is_not_kept_in_memory() {
    let address = broker().await;
    for connected in [false, true] {
        // Give the client small socket buffers too, so that the kernel holds little of the flood.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(16 << 10).unwrap();
        socket.set_send_buffer_size(16 << 10).unwrap();
        let mut socket = socket.connect(address).await.unwrap();
        let mut out = BytesMut::new();
        if connected {
            encode_command(&connect(), &mut out);
            socket.write_all(&out).await.unwrap();
            socket.readable().await.unwrap();
        }
        out.clear();
        (0..80_000).for_each(|_| ping(&mut out));
        // Send far more PINGs than the socket buffers and the broker's outgoing queue can hold.
        let mut written = 0;
        while written < FLOOD {
            let rest = &out[written % out.len()..];
            match tokio::time::timeout(Duration::from_millis(500), socket.write(rest)).await {
                Ok(Ok(n)) => written += n,
                // Before CONNECT, the broker closes a flooding connection instead of pausing its reads.
                Ok(Err(_closed)) if !connected => break,
                Ok(Err(error)) => panic!("after {written} bytes: {error}"),
                Err(_stopped) => break,
            }
        }
        assert!(written < FLOOD, "connected {connected}: all of it was read");
        if !connected {
            continue;
        }
        let mut took = vec![0; 1 << 20];
        let mut answered = 0;
        while answered < written / 2 {
            answered += socket.read(&mut took).await.unwrap();
        }
    }
}

/// A dead client cannot keep its socket open by not reading the queued frames.
#[tokio::test]
async fn the_socket_of_a_client_that_reads_nothing_is_closed() {
    let config = Config { keep_alive_ms: 200, ..Config::default() };
    let mut socket = connected(broker_of(config, Stalling::new()).await).await;
    let mut out = BytesMut::new();
    (0..80_000).for_each(|_| ping(&mut out));
    let closed = async { while socket.write(&out).await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(20), closed)
        .await
        .expect("it is closed although nothing was read");
}

/// At the request limit the connection is not read until answers are sent. In the end all requests are answered.
#[tokio::test]
async fn a_flood_of_requests_that_are_slow_is_not_kept_in_memory() {
    let metadata = Stalling::new();
    let socket = connected(broker_over(metadata.clone()).await).await;
    metadata.stalls.send_replace(true);
    let mut out = BytesMut::new();
    encode_command(&partitions_of("persistent://public/default/there-is-none"), &mut out);
    let one = out.len();
    let many = FLOOD / out.len();
    let out = out.repeat(many);
    let (mut reader, mut writer) = socket.into_split();
    let (seen, mut written) = watch::channel(0);
    let writing = tokio::spawn(async move {
        for chunk in out.chunks(1 << 16) {
            writer.write_all(chunk).await.unwrap();
            seen.send_modify(|written| *written += chunk.len());
        }
        writer
    });
    while tokio::time::timeout(Duration::from_millis(500), written.changed()).await.is_ok() {
        assert!(*written.borrow() < FLOOD / 2, "all of it is read");
    }
    metadata.stalls.send_replace(false);
    let mut buffer = BytesMut::new();
    let mut answers = 0;
    while answers < many {
        assert!(reader.read_buf(&mut buffer).await.unwrap() > 0, "closed after {answers} of {many}");
        while let Some(frame) = next_frame(&mut buffer, FrameLimits::default()).unwrap() {
            let kind = geminga_proto::decode::peek_type(&frame.command);
            answers += usize::from(kind == Some(Type::PartitionedMetadataResponse as i32));
        }
    }
    assert_eq!(*written.borrow(), many * one);
    drop(writing.await.unwrap());
}

/// Before CONNECT, the broker skips the fields of a command that it does not need, even malformed ones.
#[tokio::test]
async fn only_connect_is_decoded_before_connect() {
    let address = broker().await;
    let mut command = prost::Message::encode_to_vec(&connect());
    // Append an ACK field whose body is invalid protobuf.
    command.extend([0x52, 2, 0xff, 0xff]);
    let mut out = BytesMut::new();
    out.extend_from_slice(&(command.len() as u32 + 4).to_be_bytes());
    out.extend_from_slice(&(command.len() as u32).to_be_bytes());
    out.extend_from_slice(&command);
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(&out).await.unwrap();
    let mut buffer = BytesMut::new();
    let frame = loop {
        assert!(socket.read_buf(&mut buffer).await.unwrap() > 0, "the connection was closed");
        if let Some(frame) = next_frame(&mut buffer, FrameLimits::default()).unwrap() {
            break frame;
        }
    };
    assert_eq!(geminga_proto::decode::peek_type(&frame.command), Some(Type::Connected as i32));
}

async fn connected(address: SocketAddr) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let mut out = BytesMut::new();
    encode_command(&connect(), &mut out);
    socket.write_all(&out).await.unwrap();
    socket.readable().await.unwrap();
    socket
}

/// Reads the next `count` commands of this kind.
async fn answers(socket: &mut TcpStream, kind: Type, count: usize) -> Vec<BaseCommand> {
    let mut buffer = BytesMut::new();
    let mut found = Vec::new();
    while found.len() < count {
        assert!(socket.read_buf(&mut buffer).await.unwrap() > 0, "closed before its answer");
        while let Some(frame) = next_frame(&mut buffer, FrameLimits::default()).unwrap() {
            let command = geminga_proto::decode::decode_command(frame.command).unwrap();
            found.extend((command.r#type == kind as i32).then_some(command));
        }
    }
    found
}

#[tokio::test]
async fn an_unknown_type_or_mode_is_refused_by_its_number() {
    let mut socket = connected(broker().await).await;
    let topic = "persistent://public/default/t".to_owned();
    let subscribe = CommandSubscribe {
        topic: topic.clone(),
        subscription: "s".into(),
        sub_type: 9,
        ..Default::default()
    };
    let producer = CommandProducer { topic, producer_access_mode: Some(8), ..Default::default() };
    let mut out = BytesMut::new();
    let subscribe = BaseCommand { subscribe: Some(Box::new(subscribe)), ..of(Type::Subscribe) };
    encode_command(&subscribe, &mut out);
    encode_command(&BaseCommand { producer: Some(Box::new(producer)), ..of(Type::Producer) }, &mut out);
    socket.write_all(&out).await.unwrap();
    let seen = answers(&mut socket, Type::Error, 2).await;
    let mut seen: Vec<String> = seen.into_iter().map(|seen| seen.error.unwrap().message).collect();
    seen.sort();
    assert!(
        seen[0].contains("access mode 8 is unknown") && seen[1].contains("subscription type 9"),
        "{seen:?}"
    );
}

/// When incomplete frames exceed their limit, the broker closes just enough connections to get below it, and
/// keeps serving other clients.
#[tokio::test]
async fn large_frames_that_are_never_finished_are_dropped() {
    const LARGEST: u32 = 5 << 20;
    let address = broker().await;
    let mut begun = Vec::new();
    for _ in 0..(64 << 20) / LARGEST + 3 {
        let mut socket = connected(address).await;
        let mut head = BytesMut::from(&LARGEST.to_be_bytes()[..]);
        head.extend_from_slice(&100_u32.to_be_bytes());
        head.resize(70_000, 0);
        socket.write_all(&head).await.unwrap();
        begun.push(socket);
    }
    let mut asks = connected(address).await;
    let mut out = BytesMut::new();
    encode_command(&partitions_of(&"x".repeat(100_000)), &mut out);
    asks.write_all(&out).await.unwrap();
    answers(&mut asks, Type::PartitionedMetadataResponse, 1).await;
    let mut buffer = BytesMut::new();
    let ended = async {
        let mut ended = 0;
        while ended < 3 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            ended = 0;
            for socket in &mut begun {
                let read = tokio::time::timeout(Duration::from_millis(1), async {
                    while socket.read_buf(&mut buffer).await.is_ok_and(|read| read > 0) {}
                });
                ended += usize::from(read.await.is_ok());
            }
        }
        ended
    };
    let ended = tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the room is given back");
    assert_eq!(ended, 3, "with one of {LARGEST} bytes less each time");
}
