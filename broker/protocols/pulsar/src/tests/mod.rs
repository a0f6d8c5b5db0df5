//! Tests of connections and sinks on a core in memory, over real sockets.
#![allow(clippy::disallowed_methods)] // real sockets, so real time

mod access;
mod backpressure;
mod closing;
mod floods;
mod scalable;
mod topic_watchers;

use crate::PulsarFormat;
use crate::peer::Peer;
use crate::writer::drain;
use bytes::BytesMut;
use geminga_broker_node::Node;
use geminga_broker_node::testing::{TestCluster, TestNode};
use geminga_broker_rules::Config;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_topic::loading::Plugins;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tls::WriteHalf;
use geminga_proto::encode::encode_command;
use geminga_proto::frame::{FrameLimits, next_frame};
use geminga_proto::pulsar::BaseCommand;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn start(cluster: &TestCluster, config: Config) -> TestNode {
    let plugins = Plugins { formats: EntryFormats(vec![Arc::new(PulsarFormat)]), ..Plugins::default() };
    TestNode::new(Node::start(config, cluster.deps().await, plugins).await.unwrap())
}

async fn start_default() -> TestNode {
    start(&TestCluster::new(1), Config::default()).await
}

fn listen(server: &TestNode) -> SocketAddr {
    // Connections inherit this small buffer, so the kernel holds little of a flood.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(16).unwrap();
    let address = listener.local_addr().unwrap();
    let limiter = ConnectionLimiter::new("pulsar", usize::MAX);
    let pulsar = crate::PulsarServer::new(server.core.clone(), limiter, LowPriorityPool::inline(), None);
    tokio::spawn(pulsar.serve(vec![listener.into()]));
    address
}

/// The client's end of a connection.
struct TestClient {
    socket: TcpStream,
    buffer: BytesMut,
}

impl TestClient {
    /// Starts only the writer task of a connection, and returns the client's end of its socket.
    async fn of(peer: &Arc<Peer>) -> (Self, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (ours, theirs) =
            tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let peer = peer.clone();
        let socket = WriteHalf::Plain(ours.unwrap().into_split().1);
        let writer = tokio::spawn(async move {
            drop(drain(&peer, socket, Default::default(), &LowPriorityPool::inline()).await)
        });
        (Self { socket: theirs.unwrap().0, buffer: BytesMut::new() }, writer)
    }

    /// The next command, or `None` when the connection has ended.
    async fn next(&mut self) -> Option<BaseCommand> {
        loop {
            if let Some(frame) = next_frame(&mut self.buffer, FrameLimits::default()).unwrap() {
                return Some(prost::Message::decode(frame.command).unwrap());
            }
            let read = tokio::time::timeout(TIMEOUT, self.socket.read_buf(&mut self.buffer));
            if read.await.expect("an answer").unwrap() == 0 {
                return None;
            }
        }
    }

    async fn request(&mut self, command: &BaseCommand) -> BaseCommand {
        let mut out = BytesMut::new();
        encode_command(command, &mut out);
        self.socket.write_all(&out).await.unwrap();
        self.next().await.expect("the connection stays open")
    }
}
