//! Fits large messages into gRPC's default limit of 4 MiB, which the Node client cannot raise.
//!
//! A larger response would fail the client's whole call. Other clients get every body as it is stored.

use crate::client::{Client, Kind};
use crate::message::digest;
use crate::wire::{Code, Encoding, Message, Status};
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;
use std::io::Write as _;

const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Other tasks run after this much is compressed.
const STEP_BYTES: usize = 16 << 10;
/// The tag and length of a large field.
pub(super) const FIELD_BYTES: usize = 5;

/// Returns the message in a form that the client can receive in a response with `other_bytes` besides it.
pub(super) async fn fit(client: &Client, message: Message, other_bytes: usize) -> Result<Message, Status> {
    let fits = |message: &Message| message.encoded_len() + other_bytes <= RESPONSE_BYTES_MAX;
    if client.kind != Kind::Node || fits(&message) {
        return Ok(message);
    }
    let topic = message.topic.clone().unwrap_or_default().name;
    let size = message.body.len();
    let id = message.system_properties.as_ref().map(|it| it.message_id.clone()).unwrap_or_default();
    Box::pin(compress(message)).await.filter(fits).ok_or_else(|| {
        if let Some(suppressed) = client.deps.oversized_log.admit(client.deps.core.clock().mono()) {
            tracing::warn!(
                topic,
                id,
                size,
                suppressed,
                "a RocketMQ message is too large for the Node client"
            );
        }
        Code::MessageBodyTooLarge.with(format!(
            "message {id} has {size} bytes, but the Node client accepts only 4 MiB. Use another client."
        ))
    })
}

/// `None` if the body is already compressed.
async fn compress(mut message: Message) -> Option<Message> {
    let system = message.system_properties.as_mut().filter(|it| it.body_encoding() != Encoding::Gzip)?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for part in message.body.chunks(STEP_BYTES) {
        encoder.write_all(part).ok()?;
        tokio::task::yield_now().await;
    }
    message.body = encoder.finish().ok()?.into();
    system.set_body_encoding(Encoding::Gzip);
    system.body_digest = Some(digest(&message.body));
    Some(message)
}
