//! A client connection to a broker of another cluster, shared by replicators. It closes with its last handle.
//!
//! The output buffer has no limit of its own, because each replicator limits its unconfirmed bytes.

use super::credentials;
use crate::handshake::PROTOCOL_VERSION;
use bytes::BytesMut;
use geminga_broker_catalog::clusters::{Endpoint, Login};
use geminga_broker_rules::replication::Stall;
use geminga_broker_rules::replication::StallCause::{self, Unreachable};
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::tls::{self, ReadHalf, Stream, WriteHalf};
use geminga_proto::decode::decode_command;
use geminga_proto::encode::{self, encode_command};
use geminga_proto::frame::{DEFAULT_MAX_MESSAGE_SIZE, FrameLimits, next_frame};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, BaseCommand, ServerError};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

const CLIENT_VERSION: &str = concat!("geminga-replicator-", env!("CARGO_PKG_VERSION"));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that is silent for this long is pinged, and closed if it stays silent for `REQUEST_TIMEOUT`.
const PING_AFTER: Duration = Duration::from_secs(10);
/// The request id of errors about the whole connection. CONNECTED is filed under it too.
const NO_REQUEST: u64 = u64::MAX;
const READ_BYTES: usize = 16 << 10;
/// The most sends of one producer that may be unanswered.
pub(super) const SENDS_MAX: usize = 32 << 10;

/// A receipt's `sequence_id` and `highest_sequence_id`, or the reason why the producer cannot continue.
pub(super) type Answer = Result<(u64, u64), Stall>;

#[derive(Default)]
struct Waiters {
    requests: HashMap<u64, oneshot::Sender<BaseCommand>>,
    producers: HashMap<u64, mpsc::Sender<Answer>>,
    closed: Option<Stall>,
}

/// The state that the handles share with the connection's task.
struct Shared {
    address: String,
    login: Login,
    out: Mutex<BytesMut>,
    has_output: Notify,
    waiters: Mutex<Waiters>,
}

pub(super) struct Connection {
    shared: Arc<Shared>,
    next_id: AtomicU64,
    pub(super) message_size_max: usize,
    /// Whether receipts name source positions instead of sequence ids.
    pub(super) confirms_positions: bool,
    _stop: DropGuard,
}

pub(super) fn command(kind: Type, fill: impl FnOnce(&mut BaseCommand)) -> BaseCommand {
    let mut command = BaseCommand { r#type: kind as i32, ..Default::default() };
    fill(&mut command);
    command
}

/// Classifies an error that the other cluster has sent.
pub(super) fn refusal(error: ServerError, message: &str) -> Stall {
    let cause = match error {
        ServerError::AuthenticationError | ServerError::AuthorizationError => StallCause::Unauthorized,
        ServerError::IncompatibleSchema => StallCause::Schema,
        _ => StallCause::Refused,
    };
    cause.with(format!("{}: {message:.400}", error.as_str_name()))
}

/// The body of a response, if it has the expected type.
pub(super) fn expected<T>(body: Option<T>) -> Result<T, Stall> {
    body.ok_or_else(|| StallCause::Refused.with("the broker sent a response of the wrong type"))
}

async fn dial(endpoint: &Endpoint, address: &str) -> Result<Stream, Stall> {
    let connector = endpoint.tls.as_ref().map(credentials::connector).transpose()?;
    let socket =
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.unwrap_or_else(|late| Err(late.into()));
    let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
    let socket = socket.map_err(|error| Unreachable.with(format!("cannot connect to {address}: {error}")))?;
    let Some(connector) = connector else { return Ok(Stream::Plain(socket)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    connector.connect(host, socket).await.map_err(|error| {
        Unreachable.with(format!("the TLS handshake with {address} failed: {}", tls::explain(&error)))
    })
}

impl Connection {
    /// Connects and authenticates. `broker` is the broker to reach if `address` is a proxy.
    pub(super) async fn open(
        endpoint: &Endpoint,
        address: &str,
        broker: Option<&str>,
        tasks: &TaskGroup,
    ) -> Result<Self, Stall> {
        let credentials = credentials::auth_data(&endpoint.login)?;
        let (reader, writer) = dial(endpoint, address).await?.into_split();
        let shared = Arc::new(Shared {
            address: address.to_owned(),
            login: endpoint.login.clone(),
            out: Mutex::default(),
            has_output: Notify::new(),
            waiters: Mutex::default(),
        });
        let running = shared.clone();
        let stop = tasks.token().child_token();
        let guard = stop.clone().drop_guard();
        tasks.spawn(format!("replication to {address}"), OnFailure::Log, async move {
            let Err(stall) = tokio::select! {
                ended = running.read_frames(reader) => ended,
                ended = running.write_frames(writer) => ended,
                () = stop.cancelled() => Err(running.lost("this broker has closed it")),
            };
            *running.waiters.lock() = Waiters { closed: Some(stall), ..Waiters::default() };
        });
        let connect = wire::CommandConnect {
            client_version: CLIENT_VERSION.to_owned(),
            auth_method_name: credentials.auth_method_name,
            auth_data: credentials.auth_data,
            protocol_version: Some(PROTOCOL_VERSION),
            proxy_to_broker_url: broker.map(str::to_owned),
            feature_flags: Some(wire::FeatureFlags {
                supports_auth_refresh: Some(true),
                supports_repl_dedup_by_lid_and_eid: Some(true),
                ..Default::default()
            }),
            ..Default::default()
        };
        let connect = command(Type::Connect, |c| c.connect = Some(Box::new(connect)));
        let connected = expected(shared.exchange(NO_REQUEST, connect).await?.connected)?;
        let limit = connected.max_message_size.and_then(|limit| usize::try_from(limit).ok());
        Ok(Self {
            shared,
            next_id: AtomicU64::new(1),
            message_size_max: limit.unwrap_or(DEFAULT_MAX_MESSAGE_SIZE),
            confirms_positions: connected
                .feature_flags
                .is_some_and(|it| it.supports_repl_dedup_by_lid_and_eid()),
            _stop: guard,
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.shared.address
    }

    pub(super) fn is_open(&self) -> bool {
        self.shared.waiters.lock().closed.is_none()
    }

    /// Why a producer's answers have ended.
    pub(super) fn failure(&self) -> Stall {
        self.shared.failure()
    }

    /// Sends a request, whose id `fill` receives, and waits for its response. ERROR becomes `Err`.
    pub(super) async fn request(
        &self,
        kind: Type,
        fill: impl FnOnce(&mut BaseCommand, u64),
    ) -> Result<BaseCommand, Stall> {
        let id = self.next_id.fetch_add(1, Relaxed);
        self.shared.exchange(id, command(kind, |c| fill(c, id))).await
    }

    pub(super) fn write(&self, frames: impl FnOnce(&mut BytesMut)) {
        self.shared.write(frames);
    }

    /// Reserves a producer id, and returns it with the answers to that producer's sends.
    pub(super) fn add_producer(&self) -> (u64, mpsc::Receiver<Answer>) {
        let id = self.next_id.fetch_add(1, Relaxed);
        let (sender, answers) = mpsc::channel(SENDS_MAX + 1);
        self.shared.waiters.lock().producers.insert(id, sender);
        (id, answers)
    }

    pub(super) fn close_producer(&self, producer_id: u64) {
        self.shared.waiters.lock().producers.remove(&producer_id);
        let request_id = self.next_id.fetch_add(1, Relaxed);
        let close = wire::CommandCloseProducer { producer_id, request_id, ..Default::default() };
        self.shared.send(&command(Type::CloseProducer, |c| c.close_producer = Some(Box::new(close))));
    }
}

impl Shared {
    fn lost(&self, reason: impl std::fmt::Display) -> Stall {
        Unreachable.with(format!("the connection to {} has ended: {reason}", self.address))
    }

    fn failure(&self) -> Stall {
        self.waiters.lock().closed.clone().unwrap_or_else(|| self.lost("unexpected receipts"))
    }

    fn write(&self, frames: impl FnOnce(&mut BytesMut)) {
        frames(&mut self.out.lock());
        self.has_output.notify_one();
    }

    fn send(&self, command: &BaseCommand) {
        self.write(|out| encode_command(command, out));
    }

    async fn exchange(&self, id: u64, request: BaseCommand) -> Result<BaseCommand, Stall> {
        let (sender, response) = oneshot::channel();
        match &mut *self.waiters.lock() {
            Waiters { closed: Some(stall), .. } => return Err(stall.clone()),
            waiters => drop(waiters.requests.insert(id, sender)),
        }
        self.send(&request);
        let Ok(response) = timeout(REQUEST_TIMEOUT, response).await else {
            self.waiters.lock().requests.remove(&id);
            return Err(
                Unreachable.with(format!("{} did not answer within {REQUEST_TIMEOUT:?}", self.address))
            );
        };
        match response.map_err(|_| self.failure())? {
            BaseCommand { error: Some(error), .. } => Err(refusal(error.error(), &error.message)),
            response => Ok(response),
        }
    }

    async fn write_frames(&self, mut writer: WriteHalf) -> Result<Infallible, Stall> {
        loop {
            self.has_output.notified().await;
            let bytes = std::mem::take(&mut *self.out.lock());
            writer.write_all(&bytes).await.map_err(|error| self.lost(error))?;
            writer.flush().await.map_err(|error| self.lost(error))?;
        }
    }

    async fn read_frames(&self, mut reader: ReadHalf) -> Result<Infallible, Stall> {
        let mut buffer = BytesMut::new();
        let mut is_pinged = false;
        let malformed = || self.lost("the answer is not the Pulsar protocol; check the port and TLS");
        loop {
            buffer.reserve(READ_BYTES);
            let limit = if is_pinged { REQUEST_TIMEOUT } else { PING_AFTER };
            match timeout(limit, reader.read_buf(&mut buffer)).await {
                Ok(Ok(0)) => return Err(self.lost("the other side has closed it")),
                Ok(Ok(_)) => is_pinged = false,
                Ok(Err(error)) => return Err(self.lost(tls::explain(&error))),
                Err(_) if is_pinged => return Err(self.lost("no answer to a ping")),
                Err(_) => {
                    self.write(encode::ping);
                    is_pinged = true;
                }
            }
            while let Some(frame) =
                next_frame(&mut buffer, FrameLimits::default()).map_err(|_| malformed())?
            {
                self.handle(decode_command(frame.command).map_err(|_| malformed())?)?;
            }
        }
    }

    fn handle(&self, c: BaseCommand) -> Result<(), Stall> {
        if let Some(receipt) = &c.send_receipt {
            self.answer(receipt.producer_id, Ok((receipt.sequence_id, receipt.highest_sequence_id())));
        } else if let Some(error) = &c.send_error {
            self.answer(error.producer_id, Err(refusal(error.error(), &error.message)));
        } else if let Some(close) = &c.close_producer {
            let stall = StallCause::Connecting.with("the other cluster has closed the producer");
            self.answer(close.producer_id, Err(stall));
        } else if let Some(error) = c.error.as_ref().filter(|error| error.request_id == NO_REQUEST) {
            return Err(refusal(error.error(), &error.message));
        } else if c.ping.is_some() {
            self.write(encode::pong);
        } else if c.auth_challenge.is_some() {
            let response = wire::CommandAuthResponse {
                client_version: Some(CLIENT_VERSION.to_owned()),
                response: Some(credentials::auth_data(&self.login)?),
                protocol_version: Some(PROTOCOL_VERSION),
            };
            self.send(&command(Type::AuthResponse, |c| c.auth_response = Some(Box::new(response))));
        } else if let Some(waiter) = request_id(&c).and_then(|id| self.waiters.lock().requests.remove(&id)) {
            drop(waiter.send(c));
        }
        Ok(())
    }

    fn answer(&self, producer: u64, answer: Answer) {
        let producers = &mut self.waiters.lock().producers;
        if producers.get(&producer).is_some_and(|answers| answers.try_send(answer).is_err()) {
            producers.remove(&producer);
        }
    }
}

/// The id of the request that a command answers.
fn request_id(c: &BaseCommand) -> Option<u64> {
    let ids = [
        c.connected.as_ref().map(|_| NO_REQUEST),
        c.error.as_ref().map(|it| it.request_id),
        c.producer_success.as_ref().map(|it| it.request_id),
        c.lookup_topic_response.as_ref().map(|it| it.request_id),
        c.partition_metadata_response.as_ref().map(|it| it.request_id),
        c.get_schema_response.as_ref().map(|it| it.request_id),
        c.get_or_create_schema_response.as_ref().map(|it| it.request_id),
    ];
    ids.into_iter().flatten().next()
}
