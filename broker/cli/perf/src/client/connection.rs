//! A broker connection shared by many producers and consumers.
//!
//! A reader task decodes frames and calls the producer or consumer directly, in order. A writer task sends
//! the output buffer. That buffer stays bounded: it holds only the producers' pending messages
//! (`--max-pending`), and the acks and permits for received messages.

use super::dialer::Dialer;
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use geminga_common::error::Code;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::tls::{self, ReadHalf, WriteHalf};
use geminga_proto::decode::decode_command;
use geminga_proto::encode::{encode_command, pong};
use geminga_proto::frame::{Frame, FrameLimits, next_frame};
use geminga_proto::pulsar::{
    BaseCommand, CommandAuthResponse, CommandConnect, CommandMessage, CommandSendError, CommandSendReceipt,
    FeatureFlags, ServerError, base_command::Type,
};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc, oneshot};

/// The newest protocol version that this client supports.
const PROTOCOL_VERSION: i32 = 20;
const CLIENT_VERSION: &str = concat!("geminga-perf-", env!("CARGO_PKG_VERSION"));
/// The request id under which CONNECT, which has none, awaits its response. Real request ids are higher.
const CONNECT_REQUEST: u64 = 0;
/// Bytes requested by each socket read.
const READ_CHUNK: usize = 256 * 1024;
/// Pulsar's default maximum message size in bytes, used if the broker announces none.
const MESSAGE_MAX_DEFAULT: usize = 5 << 20;
/// How long to wait for the broker's response to a request.
const REQUEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// The channel for reporting an error that ends the load test. Only the first error is kept.
pub(crate) type FailureSender = mpsc::Sender<String>;

/// Receives the broker's responses for one producer.
pub(crate) trait ReceiptSink: Send + Sync {
    /// Handles a SEND_RECEIPT. Returning an error closes the connection.
    fn receipt(&self, receipt: &CommandSendReceipt) -> Result<()>;
    /// Handles a SEND_ERROR. Returning an error closes the connection.
    fn refused(&self, error: &CommandSendError) -> Result<()>;
}

/// Receives the messages for one consumer.
pub(crate) trait MessageSink: Send + Sync {
    /// Handles a MESSAGE. Returning an error closes the connection.
    fn message(&self, connection: &Connection, message: &CommandMessage, rest: Bytes) -> Result<()>;
}

#[derive(Default)]
struct Sinks {
    producers: HashMap<u64, Arc<dyn ReceiptSink>>,
    consumers: HashMap<u64, Arc<dyn MessageSink>>,
}

/// A connection to a broker, shared by many producers and consumers.
pub(crate) struct Connection {
    dialer: Arc<Dialer>,
    out: Mutex<BytesMut>,
    wake: Notify,
    waiting: Mutex<HashMap<u64, oneshot::Sender<BaseCommand>>>,
    sinks: Mutex<Sinks>,
    next_id: AtomicU64,
    /// The broker's maximum message size in bytes.
    message_max: AtomicUsize,
    /// Why the connection ended.
    closed: OnceLock<String>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

impl Connection {
    /// Connects and performs the handshake. `broker` is the target broker if `address` is a proxy.
    pub(super) async fn open(
        dialer: Arc<Dialer>,
        address: &str,
        broker: Option<&str>,
        tasks: &TaskGroup,
        failure: FailureSender,
    ) -> Result<Arc<Self>> {
        let credentials = dialer.auth_data()?;
        let (reader, writer) = dialer.connect(address).await?.into_split();
        let connection = Arc::new(Self {
            dialer,
            closed: OnceLock::new(),
            out: Mutex::default(),
            wake: Notify::new(),
            waiting: Mutex::default(),
            sinks: Mutex::default(),
            next_id: AtomicU64::new(CONNECT_REQUEST + 1),
            message_max: AtomicUsize::new(MESSAGE_MAX_DEFAULT),
        });
        tasks.spawn("perf-reader", OnFailure::StopProcess, {
            let connection = connection.clone();
            let failure = failure.clone();
            let address = address.to_owned();
            async move {
                let why = connection.read_frames(reader).await.err();
                let why = why.unwrap_or_else(|| anyhow!("closed by the broker"));
                connection.close(&failure, format!("connection to {address}: {why:#}"));
            }
        });
        tasks.spawn("perf-writer", OnFailure::StopProcess, {
            let connection = connection.clone();
            let address = address.to_owned();
            async move {
                if let Err(why) = connection.write_frames(writer).await {
                    connection.close(&failure, format!("connection to {address}: {why:#}"));
                }
            }
        });
        let connect = CommandConnect {
            client_version: CLIENT_VERSION.to_owned(),
            auth_method_name: credentials.auth_method_name,
            auth_data: credentials.auth_data,
            protocol_version: Some(PROTOCOL_VERSION),
            proxy_to_broker_url: broker.map(str::to_owned),
            feature_flags: Some(FeatureFlags {
                supports_auth_refresh: Some(true),
                ..FeatureFlags::default()
            }),
            ..CommandConnect::default()
        };
        let command = BaseCommand {
            r#type: Type::Connect as i32,
            connect: Some(Box::new(connect)),
            ..Default::default()
        };
        let answer = connection.exchange(CONNECT_REQUEST, &command).await?;
        let Some(connected) = &answer.connected else {
            bail!("{address} refused the connection: {}", describe_error(&answer));
        };
        let limit = connected.max_message_size.and_then(|limit| usize::try_from(limit).ok());
        if let Some(limit) = limit.filter(|limit| *limit > 0) {
            connection.message_max.store(limit, Ordering::Relaxed);
        }
        Ok(connection)
    }

    /// The broker's maximum message size in bytes.
    pub(crate) fn message_max(&self) -> usize {
        self.message_max.load(Ordering::Relaxed)
    }

    /// A new id for a request, producer or consumer.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request and waits for the response with the same `request_id`. An ERROR response becomes
    /// `Err`.
    pub(crate) async fn request(&self, request_id: u64, command: &BaseCommand) -> Result<BaseCommand> {
        let answer = self.exchange(request_id, command).await?;
        if answer.error.is_some() {
            bail!("{}", describe_error(&answer));
        }
        Ok(answer)
    }

    async fn exchange(&self, request_id: u64, command: &BaseCommand) -> Result<BaseCommand> {
        let (answer, wait) = oneshot::channel();
        lock(&self.waiting).insert(request_id, answer);
        if let Some(why) = self.closed.get() {
            bail!("{why}");
        }
        self.write(|out| encode_command(command, out));
        self.flush();
        let answered = tokio::time::timeout(REQUEST_TIMEOUT, wait).await;
        lock(&self.waiting).remove(&request_id);
        let lost = |_| anyhow!("{}", self.closed.get().map_or("the connection was lost", String::as_str));
        answered.context("no response within 30 s")?.map_err(lost)
    }

    /// Appends frames to the connection's output buffer. [`Self::flush`] sends them.
    pub(crate) fn write(&self, frames: impl FnOnce(&mut BytesMut)) {
        frames(&mut lock(&self.out));
    }

    /// Wakes the writer task to send the output buffer.
    pub(crate) fn flush(&self) {
        self.wake.notify_one();
    }

    /// Registers the receiver of a producer's receipts.
    pub(crate) fn add_producer(&self, id: u64, sink: Arc<dyn ReceiptSink>) {
        lock(&self.sinks).producers.insert(id, sink);
    }

    /// Registers the receiver of a consumer's messages.
    pub(crate) fn add_consumer(&self, id: u64, sink: Arc<dyn MessageSink>) {
        lock(&self.sinks).consumers.insert(id, sink);
    }

    fn close(&self, failure: &FailureSender, why: String) {
        let why = self.closed.get_or_init(|| why).clone();
        // If the channel is full, an earlier failure was already reported.
        let _ = failure.try_send(why);
        lock(&self.waiting).clear();
        *lock(&self.sinks) = Sinks::default();
    }

    async fn write_frames(&self, mut writer: WriteHalf) -> Result<()> {
        loop {
            let mut bytes = lock(&self.out).split();
            if bytes.is_empty() {
                self.wake.notified().await;
                continue;
            }
            writer.write_all_buf(&mut bytes).await?;
            writer.flush().await?;
        }
    }

    async fn read_frames(&self, mut reader: ReadHalf) -> Result<()> {
        let mut buffer = BytesMut::with_capacity(READ_CHUNK);
        reader.read_buf(&mut buffer).await.map_err(socket_error)?;
        if tls::starts_like_tls(&buffer) {
            bail!("{}: this port uses TLS. Pass a pulsar+ssl:// URL", Code::TLS_HANDSHAKE);
        }
        loop {
            while let Some(frame) = next_frame(&mut buffer, FrameLimits::default())? {
                self.handle(frame)?;
            }
            buffer.reserve(READ_CHUNK);
            if reader.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
    }

    fn handle(&self, frame: Frame) -> Result<()> {
        let command = decode_command(frame.command)?;
        if let Some(receipt) = &command.send_receipt {
            let sink = lock(&self.sinks).producers.get(&receipt.producer_id).cloned();
            return sink.map_or(Ok(()), |sink| sink.receipt(receipt));
        }
        if let Some(message) = &command.message {
            let sink = lock(&self.sinks).consumers.get(&message.consumer_id).cloned();
            return sink.map_or(Ok(()), |sink| sink.message(self, message, frame.rest));
        }
        if let Some(error) = &command.send_error {
            let sink = lock(&self.sinks).producers.get(&error.producer_id).cloned();
            return sink.map_or(Ok(()), |sink| sink.refused(error));
        }
        if command.ping.is_some() {
            self.write(pong);
            self.flush();
            return Ok(());
        }
        if command.auth_challenge.is_some() {
            return self.answer_challenge();
        }
        if command.close_producer.is_some() || command.close_consumer.is_some() {
            bail!("the broker closed a producer or consumer: its topic was unloaded or moved");
        }
        let Some(id) = answered_request(&command) else { return Ok(()) };
        match lock(&self.waiting).remove(&id) {
            // The send fails if the request has already timed out, which is harmless.
            Some(waiting) => drop(waiting.send(command)),
            // An error about the whole connection, such as refused credentials after a challenge.
            None if id == CONNECT_REQUEST && command.error.is_some() => bail!("{}", describe_error(&command)),
            None => {}
        }
        Ok(())
    }

    /// Sends the current credentials. The broker asks for them when the earlier ones expire.
    fn answer_challenge(&self) -> Result<()> {
        let response = CommandAuthResponse {
            client_version: Some(CLIENT_VERSION.to_owned()),
            response: Some(self.dialer.auth_data()?),
            protocol_version: Some(PROTOCOL_VERSION),
        };
        let command = BaseCommand {
            r#type: Type::AuthResponse as i32,
            auth_response: Some(Box::new(response)),
            ..Default::default()
        };
        self.write(|out| encode_command(&command, out));
        self.flush();
        Ok(())
    }
}

/// The id of the request that a command responds to.
fn answered_request(command: &BaseCommand) -> Option<u64> {
    if command.connected.is_some() {
        return Some(CONNECT_REQUEST);
    }
    if let Some(error) = &command.error {
        // Failures before the handshake is over carry request id -1.
        return Some(if error.request_id == u64::MAX { CONNECT_REQUEST } else { error.request_id });
    }
    let success = command.success.as_ref().map(|c| c.request_id);
    success
        .or_else(|| command.producer_success.as_ref().map(|c| c.request_id))
        .or_else(|| command.lookup_topic_response.as_ref().map(|c| c.request_id))
        .or_else(|| command.partition_metadata_response.as_ref().map(|c| c.request_id))
}

/// Formats an ERROR command.
fn describe_error(command: &BaseCommand) -> String {
    match &command.error {
        Some(error) => describe(error.error(), &error.message),
        None => format!("unexpected response of type {}", command.r#type),
    }
}

/// Formats an error of the broker. A refusal of the client gets a code and advice.
pub(super) fn describe(error: ServerError, message: &str) -> String {
    let (code, advice) = match error {
        ServerError::AuthenticationError => {
            (Code::AUTHENTICATION, "Pass a valid --token-file or --tls-cert-file, or set GEMINGA_TOKEN")
        }
        ServerError::AuthorizationError => (Code::AUTHORIZATION, "Grant the role access to the topic"),
        _ => return format!("{}: {message}", error.as_str_name()),
    };
    let message = message.trim_start_matches(&format!("{code}: ")).trim_end_matches('.');
    format!("{code}: {}: {message}. {advice}", error.as_str_name())
}

/// Converts an error of the socket. Only TLS reports `InvalidData`.
fn socket_error(error: std::io::Error) -> anyhow::Error {
    match error.kind() {
        std::io::ErrorKind::InvalidData => {
            anyhow!("{}: {}. Check --tls-cert-file", Code::TLS_HANDSHAKE, tls::explain(&error))
        }
        _ => error.into(),
    }
}
