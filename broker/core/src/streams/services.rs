//! Byte streams to the owner of a topic or shard, for protocols whose clients cannot be redirected.

use crate::error::TopicError;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::{Directory, LinkError};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio::io::{AsyncRead, AsyncWrite};

/// The capacity of each direction of a stream within one broker.
const PIPE_BYTES: usize = 256 << 10;

/// A two-way byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// One end of a stream between brokers.
pub type PeerStream = Box<dyn Duplex>;

/// The purpose of a stream. Its number precedes the header on the link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamService {
    /// An MQTT client that is relayed to the owner of its session.
    MqttClient = 1,
    /// Appends to the log of MQTT messages, and reads of it.
    MqttLog = 2,
    /// The exchanges, queues and bindings of an AMQP virtual host.
    AmqpTopology = 3,
    /// Requests to a queue.
    Queue = 4,
    /// Publishing to a partition, and leases of its messages.
    Lease = 5,
    /// Requests between the NSQ servers of two brokers.
    Nsq = 6,
    /// Requests between the RocketMQ servers of two brokers.
    RocketMq = 7,
}

/// Serves the streams of one service. They come from authenticated brokers.
pub trait StreamHandler: Send + Sync + 'static {
    /// Serves one stream. The future is dropped when the broker stops.
    fn serve(self: Arc<Self>, header: Bytes, stream: PeerStream) -> BoxFuture<'static, ()>;
}

/// Opens streams to other brokers, which pass them to [`Streams::serve`].
pub trait StreamTransport: Send + Sync + 'static {
    /// Connects to the broker whose link listens on `address`.
    fn open<'a>(&'a self, address: &'a str, header: Bytes) -> BoxFuture<'a, Result<PeerStream, LinkError>>;
}

/// Opens streams, and passes incoming ones to their handlers.
pub struct Streams {
    own_id: String,
    peers: Directory,
    tasks: TaskGroup,
    handlers: RwLock<HashMap<u8, Weak<dyn StreamHandler>>>,
    transport: OnceLock<Box<dyn StreamTransport>>,
}

impl Streams {
    pub(crate) fn new(own_id: String, peers: Directory, tasks: TaskGroup) -> Self {
        Self { own_id, peers, tasks, handlers: RwLock::default(), transport: OnceLock::new() }
    }

    /// Serves a service on this broker.
    pub fn register(&self, service: StreamService, handler: Weak<dyn StreamHandler>) {
        self.handlers.write().insert(service as u8, handler);
    }

    /// Installs the way to other brokers. Only the first call has an effect.
    pub fn set_transport(&self, transport: Box<dyn StreamTransport>) {
        self.transport.get_or_init(|| transport);
    }

    /// Whether `member` is this broker.
    #[must_use]
    pub fn is_local(&self, member: &Member) -> bool {
        member.id == self.own_id
    }

    /// Opens a stream, which is a pipe in memory if `member` is this broker. Any failure is
    /// [`TopicError::NotReady`]. A broker that cannot serve the stream closes it.
    pub async fn open(
        &self,
        member: &Member,
        service: StreamService,
        header: &[u8],
    ) -> Result<PeerStream, TopicError> {
        let header = Bytes::from([&[service as u8], header].concat());
        if self.is_local(member) {
            let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
            let serve = self.serve(&header, Box::new(theirs)).ok_or(TopicError::NotReady)?;
            let stop = self.tasks.token().child_token();
            self.tasks.spawn("local stream", OnFailure::Log, async move {
                stop.run_until_cancelled(serve).await;
            });
            return Ok(Box::new(ours));
        }
        let (transport, peer) =
            self.transport.get().zip(self.peers.get(&member.id)).ok_or(TopicError::NotReady)?;
        transport.open(&peer.link, header).await.map_err(|error| {
            tracing::debug!(broker = member.id, ?service, %error, "cannot open a stream");
            TopicError::NotReady
        })
    }

    /// Starts to serve an incoming stream. `None` if its service is unknown.
    #[must_use]
    pub fn serve(&self, header: &Bytes, stream: PeerStream) -> Option<BoxFuture<'static, ()>> {
        let handler = self.handlers.read().get(header.first()?)?.upgrade()?;
        Some(handler.serve(header.slice(1..), stream))
    }
}
