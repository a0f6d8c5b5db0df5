//! Sends a request to the HTTP port of a broker of release 0.1, which has no link, TLS or authentication.

use super::Call;
use crate::response::Verbatim;
use axum::body::Body;
use axum::http::{Request, Response, header};
use bytes::Bytes;
use geminga_broker_rpc::CallError;
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use std::fmt::Display;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest response. It must hold the largest message.
const BODY_BYTES_MAX: usize = 128 << 20;

fn not_sent(error: impl Display) -> CallError {
    CallError::NotSent(error.to_string())
}

fn no_answer(error: impl Display) -> CallError {
    CallError::NoAnswer(error.to_string())
}

/// Sends the request on a new connection. `url` must come from the broker's record in the metadata store.
pub(super) async fn send(url: &str, call: &Call, limit: Duration) -> Result<Response<Bytes>, CallError> {
    let address =
        url.strip_prefix("http://").ok_or_else(|| not_sent("it has no link and no plain HTTP port"))?;
    let mut request = Request::builder().method(&call.method).uri(&call.target);
    request = request.header(header::HOST, address).header(header::CONNECTION, "close");
    if !call.body.is_empty() {
        request = request.header(header::CONTENT_TYPE, &call.content_type);
    }
    let request = request.body(Body::from(call.body.clone())).map_err(not_sent)?;
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(not_sent)?;
    let socket = TokioIo::new(socket.map_err(not_sent)?);
    let mut builder = Builder::new();
    let (mut sender, connection) =
        builder.preserve_header_case(true).handshake(socket).await.map_err(not_sent)?;
    let exchange = async move {
        let (mut parts, body) = sender.send_request(request).await.map_err(no_answer)?.into_parts();
        let body = axum::body::to_bytes(Body::new(body), BODY_BYTES_MAX).await.map_err(no_answer)?;
        parts.headers.remove(header::CONNECTION);
        parts.headers.remove(header::TRANSFER_ENCODING);
        parts.extensions.insert(Verbatim);
        Ok(Response::from_parts(parts, body))
    };
    // An error of the connection also fails the exchange.
    timeout(limit, futures::future::join(exchange, connection)).await.map_err(no_answer)?.0
}
