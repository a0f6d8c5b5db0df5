//! The bookie's gRPC service. It decodes requests, calls the store and encodes responses.
//!
//! | File | Contents |
//! |---|---|
//! | `listener` | accepts connections, with or without mutual TLS |
//! | `handshake` | the stream handshake |
//! | `adds` | add streams: credits, and responses as ranges |
//! | `incoming` | zero-copy decoding of add streams |
//! | `reads` | read streams, bounded in bytes |
//! | `control` | unary calls |
//! | `backend` | the trait that the store implements |
//!
//! Runtime threads do no disk I/O; the store has its own threads. Memory is bounded by limits on the number
//! of streams and control calls, a shared credit budget for adds, and a budget per read stream.

mod adds;
mod backend;
mod control;
mod handshake;
mod incoming;
mod listener;
mod reads;

pub use backend::Backend;

use futures::Stream;
use geminga_bookie_client::grpc::{CONNECTION_WINDOW, STREAM_WINDOW};
use geminga_bookie_client::rpc::{BookieRef, BookieRpc};
use geminga_common::budget::Budget;
use geminga_common::tasks::TaskGroup;
use geminga_common::tls::Acceptor;
use geminga_proto::bookie as wire;
use geminga_proto::bookie::bookie_server::{self, BookieServer};
use incoming::{Direct, Incoming};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

/// Settings of the gRPC service.
#[derive(Clone, Debug)]
pub struct Config {
    /// Budget for unanswered adds across all streams, in bytes. Default 256 MiB. The streams of a client divide an eighth
    /// of the remaining budget into their fixed limits (credit) when they open. An additional 256 KiB per possible
    /// stream is reserved, so that every stream gets some credit.
    pub add_bytes: u64,
    /// Maximum bytes of unanswered adds on one add stream. Default 16 MiB.
    pub add_stream_bytes: u64,
    /// Maximum bytes of responses in flight on one read stream. Default 16 MiB.
    pub read_stream_bytes: u64,
    /// Maximum size of one read response, in bytes, unless a single entry is larger. Default 1 MiB.
    pub read_bytes_max: usize,
    /// Maximum number of open add and read streams. Default 2048. A client opens up to three for reads, and one on each
    /// connection for adds.
    pub streams: usize,
    /// Maximum number of concurrent control calls (all except adds and reads). Default 256.
    pub control_calls: usize,
    /// Maximum message size, in bytes. Default: the maximum entry size plus 1 MiB.
    pub message_bytes_max: usize,
}

impl Config {
    /// Defaults for a store of this configuration.
    #[must_use]
    pub fn new(store: &crate::Config) -> Self {
        Self {
            add_bytes: 256 << 20,
            add_stream_bytes: 16 << 20,
            read_stream_bytes: 16 << 20,
            read_bytes_max: 1 << 20,
            streams: 2048,
            control_calls: 256,
            message_bytes_max: store.entry_bytes_max + (1 << 20),
        }
    }
}

/// The gRPC service for one store.
pub struct Service<S: Backend> {
    shared: Arc<Shared<S>>,
}

struct Shared<S> {
    bookie: S,
    /// The store's name and incarnation when the service was created.
    me: BookieRef,
    cluster: String,
    config: Config,
    adds: Budget,
    streams: Arc<tokio::sync::Semaphore>,
    control: tokio::sync::Semaphore,
    tasks: TaskGroup,
    /// Client for fetching repair copies from other bookies.
    peers: Arc<dyn BookieRpc>,
}

impl<S: Backend> Service<S> {
    /// Creates the service. Its streams run in `tasks`, and repair copies are fetched from `peers`.
    #[must_use]
    pub fn new(
        bookie: S,
        cluster: &str,
        config: Config,
        peers: Arc<dyn BookieRpc>,
        tasks: TaskGroup,
    ) -> Self {
        let adds = Budget::new(config.add_bytes + config.streams as u64 * adds::SHARE_MIN);
        let control = tokio::sync::Semaphore::new(config.control_calls);
        let streams = Arc::new(tokio::sync::Semaphore::new(config.streams));
        let cluster = cluster.to_owned();
        let me = bookie.me();
        Self {
            shared: Arc::new(Shared { bookie, me, cluster, config, adds, streams, control, tasks, peers }),
        }
    }

    /// Serves until the task group stops, then until open calls have ended. With `tls`, peers must complete
    /// its handshake first.
    ///
    /// # Errors
    /// The listener fails.
    pub async fn serve(
        self,
        listener: TcpListener,
        tls: Option<Acceptor>,
    ) -> Result<(), tonic::transport::Error> {
        self.serve_on(listener::links(listener, tls)).await
    }

    /// Like [`Self::serve`], for any source of connections.
    ///
    /// # Errors
    /// The source of connections fails.
    pub async fn serve_on<C>(
        self,
        incoming: impl Stream<Item = io::Result<C>>,
    ) -> Result<(), tonic::transport::Error>
    where
        C: AsyncRead + AsyncWrite + Connected + Send + Unpin + 'static,
    {
        let stop = self.shared.tasks.token();
        let message_max = self.shared.config.message_bytes_max;
        let service = BookieServer::new(self)
            .max_decoding_message_size(message_max)
            .max_encoding_message_size(usize::MAX);
        tonic::transport::Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(1 << 20)
            .max_concurrent_streams(CONCURRENT)
            // Send an HTTP/2 ping after 10 s without traffic, to detect dead connections.
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .http2_keepalive_timeout(Some(Duration::from_secs(10)))
            .add_service(Direct { service, path: ADDS })
            .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
            .await
    }
}

/// The path of the gRPC method for add streams. The `incoming` module decodes its messages, to avoid a copy.
const ADDS: &str = "/geminga.bookie.v1.Bookie/AddStream";
/// Maximum concurrent calls per connection.
const CONCURRENT: u32 = 256;

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
type Answered<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl<S: Backend> bookie_server::Bookie for Service<S> {
    type AddStreamStream = Answers<wire::AddAnswers>;
    type ReadStreamStream = Answers<wire::ReadAnswers>;

    async fn add_stream(
        &self,
        mut request: Request<Streaming<wire::AddRequest>>,
    ) -> Answered<Self::AddStreamStream> {
        let incoming = Incoming::of(&mut request, self.shared.config.message_bytes_max);
        adds::open(self.shared.clone(), incoming).await
    }

    async fn read_stream(
        &self,
        request: Request<Streaming<wire::ReadRequest>>,
    ) -> Answered<Self::ReadStreamStream> {
        reads::open(self.shared.clone(), request.into_inner()).await
    }

    async fn fence_tail(&self, request: Request<wire::FenceTailRequest>) -> Answered<wire::FenceTailAnswer> {
        control::fence_tail(self.shared.clone(), request.into_inner()).await
    }

    async fn fence_many(&self, request: Request<wire::FenceManyRequest>) -> Answered<wire::FenceManyAnswer> {
        control::fence_many(self.shared.clone(), request.into_inner()).await
    }

    async fn seal(&self, request: Request<wire::SealRequest>) -> Answered<wire::ControlAnswer> {
        control::seal(self.shared.clone(), request.into_inner()).await
    }

    async fn delete(&self, request: Request<wire::DeleteRequest>) -> Answered<wire::ControlAnswer> {
        control::delete(self.shared.clone(), request.into_inner()).await
    }

    async fn stat(&self, request: Request<wire::StatRequest>) -> Answered<wire::StatAnswer> {
        control::stat(self.shared.clone(), request.into_inner()).await
    }

    async fn list_ledgers(
        &self,
        request: Request<wire::ListLedgersRequest>,
    ) -> Answered<wire::ListLedgersAnswer> {
        control::list_ledgers(self.shared.clone(), request.into_inner()).await
    }

    async fn replicate(&self, request: Request<wire::ReplicateRequest>) -> Answered<wire::ReplicateAnswer> {
        control::replicate(self.shared.clone(), request.into_inner()).await
    }

    async fn presence(&self, request: Request<wire::PresenceRequest>) -> Answered<wire::PresenceAnswer> {
        control::presence(self.shared.clone(), request.into_inner()).await
    }
}
