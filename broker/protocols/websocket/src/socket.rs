//! An open WebSocket. Sending never waits; instead, a client that does not read is neither read nor sent more.

use crate::error::Failure;
use futures::{SinkExt as _, StreamExt as _};
use geminga_common::byte_meter::{Meter, Metered};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

/// The unwritten bytes at which the connection is paused.
const UNWRITTEN_MAX: usize = 256 << 10;
/// What a frame counts as in addition to its payload.
const FRAME_OVERHEAD: usize = 16;
const BUFFER_BYTES: usize = 16 << 10;
/// How long a client may send nothing, not even a pong. Pulsar's default is the same. Some clients answer
/// pings only while the application receives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The time allowed for writing the close frame, and for the client to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest reason that fits into a close frame, in bytes.
const REASON_MAX: usize = 123;

/// What runs on an open WebSocket.
pub(super) trait Connection: Send + 'static {
    /// The largest WebSocket message that the client may send, in bytes.
    fn message_bytes_max(&self) -> usize;

    /// Serves the client, and returns why the connection ends. It may be cancelled.
    fn run(&mut self, socket: &mut Socket) -> impl Future<Output = Close> + Send;

    /// Detaches from the topic.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// Why a connection ends.
#[derive(Debug)]
pub(super) struct Close {
    code: CloseCode,
    reason: String,
}

impl Close {
    pub(super) fn new(code: CloseCode, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }
}

impl From<Failure> for Close {
    fn from(failure: Failure) -> Self {
        Self::new(CloseCode::Error, failure.reason)
    }
}

impl From<Error> for Close {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Capacity(_) => CloseCode::Size,
            Error::Utf8(_) => CloseCode::Invalid,
            _ => CloseCode::Protocol,
        };
        Self::new(code, error.to_string())
    }
}

pub(super) struct Socket {
    stream: WebSocketStream<Metered<TokioIo<Upgraded>>>,
    /// The bytes that were queued since the queue was last empty.
    unwritten: usize,
    pings: Interval,
    /// When the client last sent something, or was last not read.
    active_at: Instant,
}

impl Socket {
    pub(super) async fn new(
        stream: Upgraded,
        meter: Meter,
        message_bytes_max: usize,
        keep_alive: Duration,
    ) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let stream =
            WebSocketStream::from_raw_socket(meter.wrap(TokioIo::new(stream)), Role::Server, Some(config))
                .await;
        let mut pings = tokio::time::interval_at(Instant::now() + keep_alive, keep_alive);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { stream, unwritten: 0, pings, active_at: Instant::now() }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.unwritten < UNWRITTEN_MAX
    }

    /// Queues a value as JSON text. [`Self::receive`] writes it.
    pub(super) fn send(&mut self, value: &impl Serialize) -> Result<(), Close> {
        let text =
            serde_json::to_string(value).map_err(|error| Close::new(CloseCode::Error, error.to_string()))?;
        self.queue(Message::text(text))
    }

    fn queue(&mut self, message: Message) -> Result<(), Close> {
        self.unwritten += message.len() + FRAME_OVERHEAD;
        Ok(self.stream.start_send_unpin(message)?)
    }

    /// Writes the queued messages and, if `is_reading`, waits for the client's next one. Returns `None` when
    /// the socket has become writable again. Cancel-safe.
    pub(super) async fn receive(&mut self, is_reading: bool) -> Result<Option<Utf8Bytes>, Close> {
        if !is_reading {
            self.active_at = Instant::now();
        }
        std::future::poll_fn(|cx| self.poll_receive(cx, is_reading)).await
    }

    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        is_reading: bool,
    ) -> Poll<Result<Option<Utf8Bytes>, Close>> {
        while self.pings.poll_tick(cx).is_ready() {
            if !is_reading || !self.is_writable() {
                self.active_at = Instant::now();
            } else if self.active_at.elapsed() >= IDLE_TIMEOUT {
                return Poll::Ready(Err(Close::new(CloseCode::Away, "the client did not answer pings")));
            }
            if self.is_writable() {
                self.queue(Message::Ping(Default::default()))?;
            }
        }
        loop {
            if self.unwritten > 0
                && self.stream.poll_flush_unpin(cx)?.is_ready()
                && std::mem::take(&mut self.unwritten) >= UNWRITTEN_MAX
            {
                return Poll::Ready(Ok(None));
            }
            if !is_reading || !self.is_writable() {
                return Poll::Pending;
            }
            let message = ready!(self.stream.poll_next_unpin(cx)?);
            self.active_at = Instant::now();
            return Poll::Ready(match message {
                Some(Message::Text(text)) => Ok(Some(text)),
                Some(Message::Close(_)) | None => Err(Close::new(CloseCode::Normal, "")),
                Some(Message::Binary(_)) => {
                    Err(Close::new(CloseCode::Unsupported, "send JSON in text frames"))
                }
                // The library queues a pong for each ping.
                Some(other) => {
                    self.unwritten += other.len() + FRAME_OVERHEAD;
                    continue;
                }
            });
        }
    }

    pub(super) async fn close(mut self, Close { code, mut reason }: Close, stop: &CancellationToken) {
        tracing::debug!(%code, reason, "closing a WebSocket");
        reason.truncate(reason.floor_char_boundary(REASON_MAX));
        let close = async {
            // This fails if the client has closed first. The flush then writes the library's answer.
            let _queued = self
                .stream
                .start_send_unpin(Message::Close(Some(CloseFrame { code, reason: reason.into() })));
            let _flushed = self.stream.flush().await;
            // Closing a socket with unread input resets the connection, and the client could miss the reason.
            let stream = self.stream.get_mut();
            stream.shutdown().await?;
            tokio::io::copy(stream, &mut tokio::io::sink()).await
        };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(CLOSE_TIMEOUT, close) => {}
            () = stop.cancelled() => {}
        }
    }
}
