//! [`BookieRpc`] over gRPC, for bookies that run as separate processes.
//!
//! | File | Contents |
//! |---|---|
//! | [`batch_encoding`] | binary format for many adds or entries in one message |
//! | [`convert`] | conversions between gRPC messages and this crate's types |
//! | [`health`] | slow bookie detection |
//! | [`connect`] | pluggable connector |
//! | [`link`] | a connection with or without mutual TLS |
//! | `flow_control` | flow control and deadlines for adds |
//! | `stream` | one reconnecting stream to one bookie |
//! | `adds`, `reads` | the two kinds of stream |
//! | `add_body` | sends adds without copying large payloads |
//! | `control` | unary calls |
//!
//! Each bookie has one connection for reads (one stream per class), one for control, and [`Config::add_connections`] for adds.
//! All adds of a ledger use the same stream, and arrive in call order. Every add completes exactly once: with the bookie's
//! response, at its deadline, or when its stream ends.

mod add_body;
mod adds;
pub mod batch_encoding;
pub mod connect;
mod control;
pub mod convert;
mod flow_control;
pub mod health;
pub mod link;
mod reads;
mod stream;

use crate::rpc::{
    Add, AddDone, BookieRef, BookieRpc, ControlError, IdRange, LedgerEnds, LedgerStat, ListedLedger,
    Presence, Read, ReadAnswer, ReadClass, Replicate, ReplicateError, Replicated, Tail, UnknownReason,
};
use adds::Adds;
use connect::Connector;
use control::Control;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use geminga_common::ids::{BookieId, EntryId, LedgerId, Term};
use geminga_common::retry::Backoff;
use geminga_common::tasks::TaskGroup;
use geminga_proto::bookie::bookie_client::BookieClient;
use geminga_proto::bookie::{Hello, Welcome};
use health::Health;
use link::MutualTls;
use parking_lot::{Mutex, RwLock};
use reads::Reads;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use stream::BookieStream;
use tokio::sync::Semaphore;
use tonic::transport::Channel;

/// The only protocol version that this build supports.
pub const PROTOCOL: u32 = 1;
/// HTTP/2 window of a stream, in bytes.
pub const STREAM_WINDOW: u32 = 8 << 20;
/// HTTP/2 window of a connection, in bytes.
pub const CONNECTION_WINDOW: u32 = 32 << 20;
/// A bookie has a backlog while more bytes of adds than this are queued or in flight on a connection. Writers then wait for
/// it, which slows the producers down.
pub const BACKLOG_BYTES: usize = 32 << 20;
/// Maximum size of a message from a bookie. It must fit a fence response with many ranges, and the largest
/// entry: brokers can be configured for messages of 64 MiB.
const MESSAGE_MAX: usize = 66 << 20;
/// The HTTP/2 ping interval, and the time after which an unanswered ping closes the connection.
const PING: Duration = Duration::from_secs(4);

/// Returns a bookie's `host:port`, or `None` if it is unknown. Called for each stream that is opened and each
/// control call.
pub type Resolve = Arc<dyn Fn(&BookieId) -> Option<String> + Send + Sync>;

/// Settings of the gRPC client for bookies.
#[derive(Clone, Debug)]
pub struct Config {
    /// Cluster name. Bookies of other clusters reject the connection.
    pub cluster: String,
    /// Name of this client, for the bookies' logs.
    pub client: String,
    /// Time without progress until an unanswered add fails with `Unknown`. Default 3 s. A shorter deadline
    /// replaces bookies that only pause briefly; a longer one stalls producers.
    pub add_deadline: Duration,
    /// Time until an unanswered read returns `Unknown`. Default 10 s.
    pub read_deadline: Duration,
    /// Time until an unanswered control call fails with `Unknown`. Default 10 s.
    pub control_deadline: Duration,
    /// Timeout for connecting and exchanging the hello and welcome messages. Default 2 s.
    pub connect_timeout: Duration,
    /// Connections for adds to each bookie, at least 1. Default 1. Each takes up to a core at both ends.
    pub add_connections: usize,
    /// Maximum bytes queued and in flight on one of them. Further adds fail, and their writers pick another
    /// bookie. Default 128 MiB. It must exceed [`BACKLOG_BYTES`] plus the bytes that the broker lets
    /// producers have in flight, or a burst looks like a failed bookie.
    pub window_bytes: usize,
    /// Maximum size of a batch of adds. Default 512 KiB. A batch of large adds has a quarter of it.
    pub batch_bytes: usize,
    /// Maximum outstanding reads per class and bookie. Further reads return `Unknown`. Default 4096.
    pub reads_waiting_max: usize,
    /// Delay between connection attempts. Default 50 ms, doubling up to 2 s. An answered ping ends it.
    pub backoff: Backoff,
    /// The certificates for mutual TLS; `None` connects without TLS.
    pub tls: Option<MutualTls>,
    /// Custom connector, which replaces TCP and TLS.
    pub connector: Option<Connector>,
    /// Seed for the backoff jitter; `None` seeds from the operating system.
    pub seed: Option<u64>,
}

impl Config {
    /// Returns the default settings for a client of the named cluster.
    #[must_use]
    pub fn new(cluster: &str, client: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            client: client.to_owned(),
            add_deadline: Duration::from_secs(3),
            read_deadline: Duration::from_secs(10),
            control_deadline: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(2),
            add_connections: 1,
            window_bytes: 128 << 20,
            batch_bytes: 512 << 10,
            reads_waiting_max: 4096,
            backoff: Backoff::new(Duration::from_millis(50), Duration::from_secs(2)),
            tls: None,
            connector: None,
            seed: None,
        }
    }

    /// Connects over TCP with the current settings, and counts the bytes.
    #[must_use]
    pub fn metered(self, find: geminga_common::zones::FindMeter) -> Self {
        Self { connector: Some(Connector::tcp(self.tls.clone(), self.connect_timeout).metered(find)), ..self }
    }
}

/// Configuration and runtime handles shared by all connections.
struct Shared {
    config: Config,
    connector: Connector,
    resolve: Resolve,
    tasks: TaskGroup,
    runtime: tokio::runtime::Handle,
}

impl Shared {
    fn hello(&self, bookie: &BookieId) -> Hello {
        Hello {
            protocol_min: PROTOCOL,
            protocol_max: PROTOCOL,
            cluster: self.config.cluster.clone(),
            bookie: bookie.as_str().to_owned(),
            client: self.config.client.clone(),
            features: Vec::new(),
            read_class: 0,
            add_streams: self.config.add_connections as u32,
        }
    }

    fn check(&self, bookie: &BookieId, welcome: &Welcome) -> Result<(), String> {
        if welcome.protocol != PROTOCOL {
            return Err(format!("the bookie uses unsupported protocol version {}", welcome.protocol));
        }
        if welcome.cluster != self.config.cluster || welcome.bookie != bookie.as_str() {
            return Err(format!(
                "reached the wrong bookie: the address belongs to bookie {} of cluster {}",
                welcome.bookie, welcome.cluster
            ));
        }
        Ok(())
    }
}

fn client(channel: Channel) -> BookieClient<Channel> {
    BookieClient::new(channel).max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(usize::MAX)
}

/// A connection to one bookie. It is opened on first use, and reopened when it breaks or the bookie's address
/// changes.
struct Endpoint {
    id: BookieId,
    cached: Mutex<Option<(String, Channel)>>,
}

impl Endpoint {
    fn new(id: &BookieId) -> Arc<Self> {
        Arc::new(Self { id: id.clone(), cached: Mutex::new(None) })
    }

    fn channel(&self, shared: &Shared) -> Result<Channel, String> {
        let address = (shared.resolve)(&self.id).ok_or("the bookie has no registered address")?;
        let mut cached = self.cached.lock();
        if let Some((_, channel)) = cached.as_ref().filter(|(of, _)| *of == address) {
            return Ok(channel.clone());
        }
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| format!("invalid bookie address {address}"))?
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(1 << 20)
            .connect_timeout(shared.config.connect_timeout)
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING);
        let _entered = shared.runtime.enter();
        let channel = endpoint.connect_with_connector_lazy(shared.connector.clone());
        *cached = Some((address, channel.clone()));
        Ok(channel)
    }
}

/// The connections and streams to one bookie.
struct BookieConnections {
    adds: Vec<Arc<BookieStream<Adds>>>,
    reads: Arc<Endpoint>,
    read_streams: [OnceLock<Arc<BookieStream<Reads>>>; 3],
    control: Arc<Endpoint>,
    control_permits: Arc<Semaphore>,
}

impl BookieConnections {
    fn end_backoff(&self) {
        self.adds.iter().for_each(|stream| stream.end_backoff());
        self.read_streams.iter().filter_map(OnceLock::get).for_each(|stream| stream.end_backoff());
    }

    fn reads(&self, shared: &Arc<Shared>, class: ReadClass) -> &Arc<BookieStream<Reads>> {
        let at = match class {
            ReadClass::Tail => 0,
            ReadClass::CatchUp => 1,
            ReadClass::Repair => 2,
        };
        self.read_streams[at].get_or_init(|| {
            let reads = Reads::new(class, shared.config.reads_waiting_max);
            BookieStream::start(shared, self.reads.clone(), reads)
        })
    }
}

/// The gRPC client for all bookies. Cheap to clone. After its background tasks are stopped, adds and reads
/// return `Unknown`.
#[derive(Clone)]
pub struct GrpcBookies {
    shared: Arc<Shared>,
    bookies: Arc<RwLock<HashMap<BookieId, Arc<BookieConnections>>>>,
    health: Arc<Health>,
}

impl GrpcBookies {
    /// Creates the gRPC client. Its background tasks run in `tasks` on the current runtime.
    ///
    /// # Panics
    /// If called outside a Tokio runtime.
    #[must_use]
    pub fn new(config: Config, resolve: Resolve, tasks: TaskGroup) -> Self {
        let runtime = tokio::runtime::Handle::current();
        let tcp = || Connector::tcp(config.tls.clone(), config.connect_timeout);
        let connector = config.connector.clone().unwrap_or_else(tcp);
        let shared = Arc::new(Shared { config, connector, resolve, tasks, runtime });
        Self { shared, bookies: Arc::default(), health: Arc::default() }
    }

    /// Returns the slow bookie detector, which receives the latencies of this client's adds.
    #[must_use]
    pub fn health(&self) -> &Arc<Health> {
        &self.health
    }

    fn connections(&self, id: &BookieId) -> Arc<BookieConnections> {
        if let Some(connections) = self.bookies.read().get(id) {
            return connections.clone();
        }
        let mut bookies = self.bookies.write();
        let make = || {
            let config = &self.shared.config;
            let limits = flow_control::Limits {
                batch: config.batch_bytes,
                window: config.window_bytes,
                deadline: config.add_deadline,
            };
            let total = Arc::default();
            let start_adds = |_| {
                let adds = Adds::new(limits, id.clone(), self.health.clone(), Arc::clone(&total));
                BookieStream::start(&self.shared, Endpoint::new(id), adds)
            };
            Arc::new(BookieConnections {
                adds: (0..config.add_connections).map(start_adds).collect(),
                reads: Endpoint::new(id),
                read_streams: Default::default(),
                control: Endpoint::new(id),
                control_permits: Arc::new(Semaphore::new(control::CALLS_MAX)),
            })
        };
        bookies.entry(id.clone()).or_insert_with(make).clone()
    }

    fn control<T: Send + 'static, F: Future<Output = Result<T, ControlError>> + Send + 'static>(
        &self,
        to: &BookieRef,
        call: impl FnOnce(Control) -> F,
    ) -> BoxFuture<'static, Result<T, ControlError>> {
        match Control::new(&self.shared, &self.connections(&to.id)) {
            Some(control) => call(control).boxed(),
            None => ready(Err(ControlError::Unknown("the bookie has no registered address"))).boxed(),
        }
    }
}

impl BookieRpc for GrpcBookies {
    fn measured_health(&self) -> Option<&Health> {
        Some(&self.health)
    }

    fn add(&self, to: &BookieRef, add: Add, done: AddDone) {
        let incarnation = to.incarnation;
        let streams = &self.connections(&to.id).adds;
        let stream = &streams[(add.ledger.0 % streams.len() as u64) as usize];
        stream.offer(|adds, reachable| adds.offer(incarnation, add, done, reachable));
    }

    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        let incarnation = to.incarnation;
        let connections = self.connections(&to.id);
        connections
            .reads(&self.shared, read.class)
            .offer(|reads, reachable| reads.offer(incarnation, read, answer, reachable));
        let deadline = self.shared.config.read_deadline;
        async move {
            let unreachable = ReadAnswer::Unknown(UnknownReason::Unreachable);
            match tokio::time::timeout(deadline, answered).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) | Err(_) => unreachable,
            }
        }
        .boxed()
    }

    fn fence_tail(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> BoxFuture<'static, Result<Tail, ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.fence_tail(incarnation, ledger, term, from))
    }

    fn fence_many(
        &self,
        to: &BookieRef,
        fences: Vec<(LedgerId, Term)>,
    ) -> BoxFuture<'static, Result<LedgerEnds, ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.fence_many(incarnation, &fences))
    }

    fn seal(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> BoxFuture<'static, Result<(), ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.seal(incarnation, ledger, last))
    }

    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<(), ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.delete(incarnation, ledger))
    }

    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<LedgerStat, ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.stat(incarnation, ledger))
    }

    fn list_ledgers(
        &self,
        to: &BookieRef,
        after: LedgerId,
    ) -> BoxFuture<'static, Result<Vec<ListedLedger>, ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.list_ledgers(incarnation, after))
    }

    fn ping(&self, to: &BookieRef) -> BoxFuture<'static, bool> {
        let connections = self.connections(&to.id);
        self.control(to, Control::ping)
            .map(move |answer| answer.inspect(|()| connections.end_backoff()).is_ok())
            .boxed()
    }

    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>> {
        match Control::new(&self.shared, &self.connections(&to.id)) {
            Some(control) => control.replicate(to.incarnation, &request).boxed(),
            None => ready(Err(ControlError::Unknown("the bookie has no registered address").into())).boxed(),
        }
    }

    fn presence(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        ids: IdRange,
    ) -> BoxFuture<'static, Result<Presence, ControlError>> {
        let incarnation = to.incarnation;
        self.control(to, move |control| control.presence(incarnation, ledger, ids))
    }
}
