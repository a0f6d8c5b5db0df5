//! The bodies and errors of backups and restores.

use crate::api::ApiError;
use crate::request::Request;
use crate::response::{
    HttpResponse, Reply, ResponseSpec, RestError, RestResult, Retry, SchemaFn, Verbatim, with_type,
};
use crate::state::Rest;
use axum::body::{Body, BodyDataStream};
use axum::http::{StatusCode, header};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use geminga_broker_backup::file::{self, FIXED_LEN, FormatError};
use geminga_broker_rules::TopicError;
use geminga_common::error::{Code, Coded as _};
use geminga_common::tasks::OnFailure;
use prost::Message;
use schemars::json_schema;
use std::convert::Infallible;
use std::time::Duration;

const MEDIA_TYPE: &str = "application/octet-stream";
/// The largest part of a streamed body. One part holds all cursors and schemas of a namespace.
const PART_BYTES_MAX: usize = 1 << 30;
/// How long a streamed body may pause. The sender waits for its object store.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// How long the rest of a refused body is read, so that its sender gets the response before the connection closes.
const DISCARD_FOR: Duration = Duration::from_secs(5);

/// A response in the format of a backup's files.
pub(super) struct Sealed(pub(super) [Bytes; 2]);

impl Reply for Sealed {
    fn into_response(self) -> RestResult<HttpResponse> {
        let length: usize = self.0.iter().map(Bytes::len).sum();
        let pieces = Body::from_stream(stream::iter(self.0.map(Ok::<_, Infallible>)));
        let mut response = with_type(StatusCode::OK, MEDIA_TYPE, pieces);
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        response.extensions_mut().insert(Verbatim);
        Ok(response)
    }

    fn responses() -> Vec<ResponseSpec> {
        let bytes: SchemaFn = |_| json_schema!({ "type": "string", "format": "binary" });
        vec![ResponseSpec::ok("In the format of a backup's files.", MEDIA_TYPE, bytes)]
    }
}

pub(super) fn answer(result: Result<impl Message, TopicError>) -> RestResult<Sealed> {
    Ok(Sealed(file::Body::default().seal("", &result.map_err(failure)?)))
}

/// The head of a request's body.
pub(super) fn head<T: Message + Default>(req: &Request) -> RestResult<T> {
    Ok(file::open("", req.body()).map_err(malformed)?.0)
}

fn malformed(error: FormatError) -> RestError {
    RestError::bad_request(format!("{}: invalid request body: {error}", error.code()))
}

/// The command line repeats a request after 503, and takes its snapshot again after 409.
pub(super) fn failure(error: TopicError) -> RestError {
    let text = error.to_string();
    match error {
        TopicError::NotOwner(owner) => ApiError::NotOwner(owner).into(),
        TopicError::NotFound(_) | TopicError::NamespaceNotFound(_) | TopicError::Deleting(_) => {
            RestError::not_found(text)
        }
        TopicError::Conflict(_) => RestError::conflict(text),
        TopicError::Precondition(_) | TopicError::NotAllowed(_) => RestError::precondition(text),
        TopicError::Persistence(
            Code::BACKUP_DAMAGED | Code::RECORD_UNREADABLE | Code::MESSAGE_TOO_LARGE,
            _,
        )
        | TopicError::Metadata(Code::RECORD_UNREADABLE | Code::TOO_LARGE_TO_STORE, _) => {
            RestError::precondition(text)
        }
        _ => RestError::unavailable(Retry::Never, text),
    }
}

/// A streamed body: a sequence of parts in the format of a backup's files.
pub(super) struct Parts<'a> {
    rest: &'a Rest,
    stream: Option<BodyDataStream>,
    buffer: BytesMut,
}

impl<'a> Parts<'a> {
    pub(super) fn of(rest: &'a Rest, req: &Request) -> Self {
        Self {
            rest,
            stream: req.stream.lock().take().map(|body| body.into_data_stream()),
            buffer: BytesMut::new(),
        }
    }

    /// The head and the body of the next part.
    pub(super) async fn next<T: Message + Default>(&mut self) -> RestResult<(T, Bytes)> {
        if self.rest.forwarder.core.is_draining() {
            return Err(failure(TopicError::NotReady));
        }
        self.fill(FIXED_LEN).await?;
        let (_, size) = file::ends(&self.buffer).map_err(malformed)?;
        if size > PART_BYTES_MAX {
            let text = format!("{}: a part of the body exceeds {PART_BYTES_MAX} bytes", Code::BAD_REQUEST);
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        self.buffer.reserve(size.saturating_sub(self.buffer.len()) + (1 << 20));
        self.fill(size).await?;
        let (head, body) = file::open("", &self.buffer.split_to(size).freeze()).map_err(malformed)?;
        Ok((head, body.bytes().clone()))
    }

    async fn fill(&mut self, size: usize) -> RestResult<()> {
        while self.buffer.len() < size {
            let data =
                async { tokio::time::timeout(PAUSE_MAX, self.stream.as_mut()?.next()).await.ok()??.ok() }
                    .await;
            let incomplete =
                || RestError::bad_request(format!("{}: the request body is incomplete", Code::BAD_REQUEST));
            self.buffer.extend_from_slice(&data.ok_or_else(incomplete)?);
        }
        Ok(())
    }
}

impl Drop for Parts<'_> {
    fn drop(&mut self) {
        let Some(mut stream) = self.stream.take() else { return };
        let discard = async move { while let Some(Ok(_)) = stream.next().await {} };
        let discard = async { _ = tokio::time::timeout(DISCARD_FOR, discard).await };
        self.rest.forwarder.core.tasks().spawn("discard a request body", OnFailure::Log, discard);
    }
}
