//! One client connection, served by one task.
//!
//! Produce requests overlap. Any other request waits until all earlier responses are written, and runs alone.

mod access;
mod frames;
mod peer;
mod responses;
mod sasl;

use crate::apis::{self, Handler};
use crate::client_rates::Direction;
use crate::context::{Context, Ports, Shared};
use crate::fetch::Readers;
use crate::limits::frame_max;
use crate::produce::Producers;
use crate::request::Request;
use crate::throttle::{Throttle, millis};
use crate::transaction_requests::offsets_overdue;
use crate::wire::{self, ResponseHeader, WireError};
use access::Access;
use bytes::Bytes;
use frames::Frames;
use futures::future::{BoxFuture, OptionFuture};
use geminga_broker_auth::AuthError;
use geminga_broker_core::Session;
use geminga_common::connections::ConnectionPermit;
use geminga_common::tls::Stream;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ApiKey, ApiVersionsRequest, FetchRequest, ProduceRequest,
};
use peer::Peer;
use responses::Responses;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The largest frame of the requests that need no authentication.
const HANDSHAKE_FRAME_MAX: usize = 64 << 10;
/// How long a closing connection may take to write the responses to its earlier requests.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("closed by the client")]
    ClosedByPeer,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("a frame has {size} bytes; the limit is {max}")]
    FrameSize { size: usize, max: usize },
    #[error("the large requests of all clients exceed their memory limit")]
    Memory,
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error(transparent)]
    Unauthenticated(#[from] AuthError),
    #[error("timed out waiting for {0}")]
    Timeout(&'static str),
    #[error("a produce request without acknowledgements failed")]
    ProduceFailed,
}

struct Connection<'a> {
    cx: Context,
    peer: Arc<Peer>,
    frames: Frames,
    responses: Responses,
    access: Access<'a>,
    producers: Producers,
    readers: Readers,
    produce_quota: Throttle,
    fetch_quota: Throttle,
    /// Set if the latest request was AddOffsetsToTxn. Closing the connection wakes a client that hangs after it.
    offsets_overdue: Option<BoxFuture<'static, ()>>,
}

/// Serves a client until the connection ends.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    ports: Arc<Ports>,
    stream: Stream,
    address: SocketAddr,
    permit: &ConnectionPermit,
) {
    let (core, _open) = (shared.core.clone(), ports.metrics.count_connection());
    let peer = Arc::new(Peer::new(core.next_id(), address));
    let cx = Context {
        shared,
        ports: ports.clone(),
        session: Session::unauthenticated(core.clone(), address.to_string().into()),
        namespace: ports.namespace.clone(),
        client: peer.clone(),
        client_id: Default::default(),
        is_tls: matches!(stream, Stream::Tls(_)),
        version: 0,
    };
    let (access, logins) = Access::new(stream.peer_certificate(), permit);
    let (read, write) = stream.into_split();
    let mut connection = Connection {
        cx,
        peer: peer.clone(),
        frames: Frames::new(read, core.config().max_entry()),
        responses: Responses::new(write),
        access,
        producers: Producers::default(),
        readers: Readers::default(),
        produce_quota: Throttle::new(Direction::Produce),
        fetch_quota: Throttle::new(Direction::Fetch),
        offsets_overdue: None,
    };
    let end = tokio::select! {
        biased;
        Err(end) = access::monitor(&core, logins) => end,
        () = peer.idle() => End::Timeout("a request"),
        Err(end) = connection.run() => end,
    };
    match &end {
        End::Wire(WireError::Encode(_)) | End::Memory => {
            tracing::warn!(%address, %end, "closing a Kafka connection")
        }
        End::Wire(_) | End::FrameSize { .. } | End::Violation(_) => ports.metrics.count_invalid_request(),
        _ => {}
    }
    tracing::debug!(%address, %end, "Kafka connection ended");
    let _best_effort = tokio::time::timeout(CLOSE_TIMEOUT, connection.responses.flush()).await;
}

/// Serves a Fetch after the client's debt is paid, with at most one second's worth of bytes.
async fn fetch_within_quota(
    cx: &Context,
    readers: &mut Readers,
    quota: &mut Throttle,
    mut request: FetchRequest,
) -> Vec<Bytes> {
    let debt = quota.charge(cx, 0);
    if !debt.is_zero() {
        Box::pin(tokio::time::sleep(debt)).await;
    }
    request.max_bytes = request.max_bytes.min(quota.burst());
    let mut body = readers.fetch(cx, request).await;
    let pause = quota.charge(cx, body.iter().map(Bytes::len).sum());
    if !pause.is_zero() {
        // The throttle time is the first field.
        let rest = body[0].split_off(4);
        body.splice(..1, [Bytes::copy_from_slice(&millis(pause).to_be_bytes()), rest]);
    }
    body
}

impl Connection<'_> {
    async fn run(&mut self) -> Result<Infallible, End> {
        loop {
            self.responses.wait_for_capacity().await?;
            let overdue = OptionFuture::from(self.offsets_overdue.take());
            let frame = tokio::select! {
                biased;
                frame = self.next_frame() => frame?,
                Some(()) = overdue => return Err(End::Timeout("the offsets of a transaction")),
            };
            if self.access.expects_bare_token() {
                let answer = self.access.bare_token(&mut self.cx, &frame).await?;
                self.responses.push_bare(answer.as_bytes());
                continue;
            }
            match Request::parse(frame) {
                Ok(request) => self.handle(request).await?,
                // Every client can read version 0, and then asks again in a version that is served.
                Err(WireError::Unsupported { key, correlation_id, .. })
                    if key == ApiKey::ApiVersions as i16 =>
                {
                    self.responses.flush().await?;
                    let response = apis::versions().with_error_code(ResponseError::UnsupportedVersion.code());
                    let header = ResponseHeader { correlation_id, has_tags: false };
                    self.responses.push(header, &[wire::encode(&response, 0)?])?;
                }
                Err(error) => return Err(error.into()),
            }
            // Buffered requests may complete without any I/O, which would keep other tasks from running.
            tokio::task::consume_budget().await;
        }
    }

    /// Reads a frame. Its size and the client's authentication are checked before its body is read.
    async fn next_frame(&mut self) -> Result<Bytes, End> {
        let max = frame_max(self.cx.shared.core.config());
        let (size, key) = self.responses.send_during(self.frames.peek(max)).await??;
        let handshake_keys = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
        if !self.access.expects_bare_token() && handshake_keys.iter().all(|known| *known as i16 != key) {
            self.access.require(&mut self.cx).await?;
        } else if size > HANDSHAKE_FRAME_MAX {
            return Err(End::FrameSize { size, max: HANDSHAKE_FRAME_MAX });
        }
        self.responses.send_during(self.frames.take(size, &self.cx.ports.large_frames)).await?
    }

    async fn handle(&mut self, request: Request) -> Result<(), End> {
        let Request { api, version, client_id, body, response_header } = request;
        let Self {
            cx, peer, frames, responses, access, producers, readers, produce_quota, fetch_quota, ..
        } = self;
        cx.ports.metrics.count_request(api.key);
        cx.version = version;
        if cx.client_id.as_bytes() != client_id {
            // A copy, so that the id does not keep the frame in memory.
            cx.client_id = String::from_utf8_lossy(&client_id).into_owned().into();
        }
        if !matches!(api.handler, Handler::Produce) {
            responses.flush().await?;
        }
        if api.key == ApiKey::AddOffsetsToTxn && peer.is_librdkafka() {
            let request: AddOffsetsToTxnRequest = wire::decode(body.clone(), version)?;
            self.offsets_overdue =
                Some(Box::pin(offsets_overdue(cx.clone(), request.transactional_id.to_string())));
        }
        let _busy = peer.begin_request();
        let (response, outcome) = match api.handler {
            Handler::Produce => {
                let pause = produce_quota.charge(cx, body.len());
                let request: ProduceRequest = wire::decode(body, version)?;
                let (expects_answer, queued) = (request.acks != 0, producers.start(cx, request));
                let produced = tokio::select! {
                    biased;
                    produced = responses.send_during(queued) => produced?,
                    Err(end) = frames.abandoned(), if expects_answer => return Err(end),
                };
                responses.push_produce(response_header, version, millis(pause), produced);
                if !pause.is_zero() {
                    responses.send_during(Box::pin(tokio::time::sleep(pause))).await?;
                }
                return Ok(());
            }
            Handler::Fetch => {
                let fetched = fetch_within_quota(cx, readers, fetch_quota, wire::decode(body, version)?);
                return responses.push(response_header, &frames.while_open(fetched).await?);
            }
            Handler::Cancellable(serve) => (frames.while_open(serve(cx, body)).await?, Ok(())),
            Handler::Uninterrupted(serve) => (serve(cx, body).await, Ok(())),
            Handler::ApiVersions => {
                let request: ApiVersionsRequest = wire::decode(body, version)?;
                peer.set_software(&request.client_software_name, &request.client_software_version);
                access.try_without_sasl(cx).await;
                (wire::encode(&apis::versions(), version), Ok(()))
            }
            Handler::SaslHandshake => {
                let (response, outcome) = access.handshake(&wire::decode(body, version)?, version);
                (wire::encode(&response, version), outcome)
            }
            Handler::SaslAuthenticate => {
                let (response, outcome) = access.authenticate(cx, wire::decode(body, version)?).await?;
                (wire::encode(&response, version), outcome)
            }
        };
        responses.push(response_header, &[response?])?;
        outcome
    }
}
