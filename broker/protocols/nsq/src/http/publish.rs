//! `/pub` and `/mpub`.

use super::call::{Call, Reply};
use crate::context::Context;
use crate::error::{Code, HttpError};
use crate::names::Name;
use crate::publishers::Publishers;
use crate::wire::{BatchDecoder, DELAY_MAX};
use bytes::{Bytes, BytesMut};
use geminga_broker_gateway::BATCH_MAX;
use geminga_broker_rules::Client;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use std::sync::Arc;
use std::time::Duration;

const BODY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Producer<'a> {
    client: Arc<dyn Client>,
    publishers: Publishers<'a>,
}

impl<'a> Producer<'a> {
    pub(super) fn new(cx: Context<'a>) -> Self {
        Self { client: cx.shared.core.client(cx.address, "nsq-http"), publishers: Publishers::new(cx) }
    }

    pub(super) async fn publish_one(&mut self, call: Call<'_>, body: Incoming) -> Result<Reply, HttpError> {
        let body = read(call.cx, body, "MSG_TOO_BIG").await?;
        if body.is_empty() {
            return Err(HttpError::bad_request("MSG_EMPTY"));
        }
        self.publish(call, &call.topic()?, vec![body.freeze()]).await
    }

    pub(super) async fn publish_many(&mut self, call: Call<'_>, body: Incoming) -> Result<Reply, HttpError> {
        let body = read(call.cx, body, "BODY_TOO_BIG").await?;
        let topic = call.topic()?;
        let bodies = match call.parameter("binary").as_deref() {
            None | Some("false" | "0") => split_lines(&body.freeze())?,
            Some(_) => split_binary(body, call.cx.core().config().max_message())?,
        };
        if bodies.is_empty() { Ok(Reply::OK) } else { self.publish(call, &topic, bodies).await }
    }

    async fn publish(
        &mut self,
        call: Call<'_>,
        topic: &Name,
        bodies: Vec<Bytes>,
    ) -> Result<Reply, HttpError> {
        let delay = call.parameter("defer").map_or(Some(0), |ms| ms.parse().ok()).map(Duration::from_millis);
        let delay = delay
            .filter(|delay| *delay <= DELAY_MAX)
            .ok_or_else(|| HttpError::bad_request("INVALID_DEFER"))?;
        let stored = self.publishers.publish(call.session, &self.client, topic, bodies, delay).await?;
        stored.await.inspect_err(|_| self.publishers.close(topic))?;
        Ok(Reply::OK)
    }
}

/// Reads a body of at most the message size limit. Meanwhile, a new connection may replace this one.
async fn read(cx: Context<'_>, mut body: Incoming, too_big: &'static str) -> Result<BytesMut, HttpError> {
    let max = cx.core().config().max_message() as u64;
    let mut bytes = BytesMut::new();
    let read_all = async {
        while body.size_hint().lower().saturating_add(bytes.len() as u64) <= max {
            let Some(frame) = body.frame().await else { return Ok(bytes) };
            let frame = frame.map_err(|error| HttpError::bad_request("INVALID_REQUEST").with(error))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, too_big).with(format!("the limit is {max} bytes")))
    };
    cx.permit.set_idle();
    let result = tokio::time::timeout(BODY_TIMEOUT, read_all).await;
    cx.permit.set_active();
    result.map_err(|_| HttpError::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT"))?
}

fn split_lines(body: &Bytes) -> Result<Vec<Bytes>, HttpError> {
    let mut lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let bodies = lines.by_ref().take(BATCH_MAX).map(|line| body.slice_ref(line)).collect();
    if lines.next().is_some() {
        let reason = format!("the limit is {BATCH_MAX} messages");
        return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "BODY_TOO_BIG").with(reason));
    }
    Ok(bodies)
}

fn split_binary(mut body: BytesMut, max: usize) -> Result<Vec<Bytes>, HttpError> {
    let bodies = BatchDecoder::default().decode(&mut body, max).map_err(HttpError::of_batch)?;
    bodies.ok_or_else(|| HttpError::of_batch(Code::BAD_MESSAGE.with("the body is truncated")))
}
