//! A WebSocket producer. Each message is answered, in the order of arrival, once it is durable or has failed.

use super::options::ProducerSettings;
use super::socket::{Close, Connection, Socket};
use crate::error::Failure;
use crate::gateway::{Gateway, NewMessage, Publisher};
use crate::producer_message::ProducerMessage;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, ready};
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};

/// The bytes of unanswered messages at which reading pauses.
const PENDING_BYTES_MAX: usize = 8 << 20;
/// The bytes that a message may have besides its payload in base64.
const ENVELOPE_BYTES: usize = 64 << 10;

// Pulsar's error codes.
const INVALID_JSON: u8 = 3;
const INVALID_PAYLOAD: u8 = 7;
const SEND_FAILED: u8 = 8;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    result: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
    error_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_msg: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
}

impl Answer {
    fn new(result: Result<String, (u8, String)>, context: Option<String>) -> Self {
        let (error_code, error_msg) = result.as_ref().err().cloned().unzip();
        Self {
            result: error_code.map_or_else(|| "ok".to_owned(), |code| format!("send-error:{code}")),
            message_id: result.ok(),
            error_code: error_code.unwrap_or(0),
            error_msg,
            context,
        }
    }
}

/// The part of an invalid message that its answer repeats.
#[derive(Deserialize)]
struct ContextOnly {
    context: Option<String>,
}

pub(super) struct ProducerConnection {
    gateway: Gateway,
    publisher: Publisher,
    pending_max: usize,
}

impl ProducerConnection {
    pub(super) async fn open(
        gateway: Gateway,
        topic: TopicName,
        settings: ProducerSettings,
    ) -> Result<Self, Failure> {
        let publisher = Publisher::open(gateway.clone(), topic, settings.options).await?;
        Ok(Self { gateway, publisher, pending_max: settings.pending_max })
    }

    fn send(&mut self, text: &str) -> BoxFuture<'static, Answer> {
        let refuse = |code, reason, context| ready(Answer::new(Err((code, reason)), context)).boxed();
        let mut message: ProducerMessage = match serde_json::from_str(text) {
            Ok(message) => message,
            Err(error) => {
                let context = serde_json::from_str::<ContextOnly>(text).ok().and_then(|it| it.context);
                return refuse(INVALID_JSON, format!("invalid message: {error:.200}"), context);
            }
        };
        let context = message.context.take();
        match decode(message, self.gateway.core.clock().wall_ms()) {
            Ok(message) => {
                let sent = self.publisher.send(message);
                let result = sent
                    .map(|sent| sent.map(|id| id.encode()).map_err(|failure| (SEND_FAILED, failure.reason)));
                result.map(|result| Answer::new(result, context)).boxed()
            }
            Err(reason) => refuse(INVALID_PAYLOAD, reason, context),
        }
    }

    async fn serve(&mut self, socket: &mut Socket) -> Result<std::convert::Infallible, Close> {
        let mut pending = FuturesOrdered::new();
        let mut pending_bytes = 0;
        loop {
            let has_room = pending.len() < self.pending_max && pending_bytes < PENDING_BYTES_MAX;
            tokio::select! {
                biased;
                Some((answer, bytes)) = pending.next(), if socket.is_writable() => {
                    pending_bytes -= bytes;
                    socket.send(&answer)?;
                }
                text = socket.receive(has_room) => if let Some(text) = text? {
                    let bytes = text.len();
                    pending_bytes += bytes;
                    pending.push_back(self.send(&text).map(move |answer| (answer, bytes)));
                },
            }
        }
    }
}

fn decode(mut message: ProducerMessage, now_ms: u64) -> Result<NewMessage, String> {
    let payload = message.payload.take().ok_or("the message has no payload")?;
    let payload =
        STANDARD.decode(payload).map_err(|error| format!("the payload is not valid base64: {error}"))?;
    message.with_payload(payload.into(), now_ms)
}

impl Connection for ProducerConnection {
    fn message_bytes_max(&self) -> usize {
        self.gateway.core.config().max_message().div_ceil(3) * 4 + ENVELOPE_BYTES
    }

    async fn run(&mut self, socket: &mut Socket) -> Close {
        let Err(close) = self.serve(socket).await;
        close
    }

    async fn close(self) {
        self.publisher.close().await;
    }
}
