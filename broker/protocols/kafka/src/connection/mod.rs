//! One client connection, served by one task.
//!
//! Produce requests overlap. Any other request waits until all earlier responses are written, and runs alone.

mod access;
mod frames;
mod peer;
mod relay;
mod responses;
mod routes;
mod sasl;

use crate::apis::{self, Handler};
use crate::client::{Input, Output};
use crate::client_rates::Direction;
use crate::context::{Context, Ports, Shared};
use crate::fetch::Readers;
use crate::limits::frame_max;
use crate::listeners::Entrance;
use crate::produce::Producers;
use crate::request::Request;
use crate::share_requests::Sessions;
use crate::throttle::{Throttle, millis};
use crate::transaction_requests::offsets_overdue;
use crate::wire::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use crate::wire::{self, ResponseHeader, WireError};
use access::Access;
use bytes::Bytes;
use frames::Frames;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use geminga_broker_auth::AuthError;
use geminga_broker_gateway::Session;
use geminga_broker_rpc::{Kind, PeerStream, read_greeting};
use geminga_common::clock::Mono;
use geminga_common::connections::ConnectionPermit;
use geminga_common::framed::Refusal;
use geminga_common::metrics::Counted;
use geminga_common::spoken::Spoken;
use geminga_common::tls::Stream;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ApiKey, ApiVersionsRequest, FetchRequest, ProduceRequest,
};
use peer::Peer;
use relay::{Hello, Relay};
use responses::Responses;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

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
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error(transparent)]
    Unauthenticated(#[from] AuthError),
    #[error("timed out waiting for {0}")]
    Timeout(&'static str),
    #[error("a produce request without acknowledgements failed")]
    ProduceFailed,
    #[error("cannot relay: {0}")]
    Relay(String),
}

struct Connection<'a> {
    cx: Context,
    peer: Arc<Peer>,
    frames: Frames,
    responses: Responses,
    access: Access<'a>,
    producers: Producers,
    readers: Readers,
    share_sessions: Sessions,
    /// Set if the client's listener presents the cluster as one broker.
    relay: Option<Box<Relay>>,
    produce_quota: Throttle,
    fetch_quota: Throttle,
    /// Set if the latest request was AddOffsetsToTxn. Closing the connection wakes a client that hangs after it.
    offsets_overdue: Option<BoxFuture<'static, ()>>,
}

/// The state that a broker's connections share.
type Server = (Arc<Shared>, Arc<Ports>);

/// Serves a client until the connection ends.
pub(crate) async fn serve(
    server: Server,
    stream: Stream,
    entrance: Entrance,
    address: SocketAddr,
    permit: &ConnectionPermit,
) {
    let core = server.0.core.clone();
    let ports = server.1.clone();
    let _open = Counted::new(&ports.metrics.connections);
    let (access, logins) = Access::new(stream.peer_certificate(), permit);
    let (read, write) = stream.into_split();
    let meter = &permit.connection().meter;
    let read = meter.clone().wrap(read);
    let write = meter.clone().wrap(write);
    let mut connection = Connection::new(server, Box::new(read), Box::new(write), entrance, address, access);
    let peer = connection.peer.clone();
    let end = tokio::select! {
        biased;
        Err(end) = access::monitor(&core, logins) => end,
        () = peer.idle() => End::Timeout("a request"),
        Err(end) = connection.run() => end,
    };
    match &end {
        End::Wire(WireError::Encode(_)) | End::Relay(_) => {
            tracing::warn!(%address, %end, "closing a Kafka connection")
        }
        End::Wire(_) | End::FrameSize { .. } | End::Violation(_) => ports.metrics.count_invalid_request(),
        _ => {}
    }
    tracing::debug!(%address, %end, "Kafka connection ended");
    report_unsupported(permit, &end, core.clock().mono());
    let _best_effort = tokio::time::timeout(CLOSE_TIMEOUT, connection.responses.flush()).await;
}

fn report_unsupported(permit: &ConnectionPermit, end: &End, now: Mono) {
    const SERVED: &[Spoken] = &[Spoken::Kafka];
    if !permit.report_other_protocol(SERVED, now)
        && let End::Wire(WireError::Unsupported { key, version, .. }) = end
    {
        let name = ApiKey::try_from(*key).map_or_else(|()| format!("API {key}"), |key| format!("{key:?}"));
        let advice = "Let the client negotiate its versions, or upgrade it. The manual's page on Kafka lists the requests";
        permit.report_unsupported(SERVED, &format!("version {version} of Kafka's {name}"), advice, now);
    }
}

/// Serves the clients that other brokers relay, for as long as the result exists.
pub(crate) fn serve_relays(shared: Arc<Shared>, ports: Arc<Ports>) -> Arc<Server> {
    shared.core.rpc().describe::<Hello>();
    let server = Arc::new((shared, ports));
    server
        .0
        .core
        .rpc()
        .serve_relays(Kind::KafkaClient, &server, |it, stream| serve_relayed(Server::clone(&it), stream));
    server
}

fn serve_relayed(server: Server, mut stream: PeerStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let core = server.0.core.clone();
        let hello = tokio::time::timeout(core.config().handshake_timeout(), read_greeting(&mut stream)).await;
        let Ok(Some(Hello { caller, namespace, address, software })) = hello else { return };
        let Ok(session) = Session::of_caller(&core, caller).await else { return };
        let (read, write) = tokio::io::split(stream);
        let entrance = Entrance::Relayed(CancellationToken::new());
        let mut connection =
            Connection::new(server, Box::new(read), Box::new(write), entrance, address, Access::relayed());
        connection.cx.session = session;
        connection.cx.namespace = namespace;
        connection.peer.copy_software(software);
        let end = core.tasks().token().child_token().run_until_cancelled(connection.run()).await;
        tracing::debug!(%address, ?end, "relayed Kafka connection ended");
    })
}

/// Serves a request for records after the client's debt is paid. `fetch` gets one second's worth of bytes as its limit.
async fn within_quota<F: Future<Output = Vec<Bytes>>>(
    cx: &Context,
    quota: &mut Throttle,
    fetch: impl FnOnce(i32) -> F,
) -> Vec<Bytes> {
    let debt = quota.charge(cx, 0);
    if !debt.is_zero() {
        Box::pin(tokio::time::sleep(debt)).await;
    }
    let mut body = fetch(quota.burst()).await;
    let pause = quota.charge(cx, body.iter().map(Bytes::len).sum());
    if !pause.is_zero() {
        // The throttle time is the first field.
        let rest = body[0].split_off(4);
        body.splice(..1, [Bytes::copy_from_slice(&millis(pause).to_be_bytes()), rest]);
    }
    body
}

impl<'a> Connection<'a> {
    fn new(
        (shared, ports): Server,
        input: Input,
        output: Output,
        entrance: Entrance,
        address: SocketAddr,
        access: Access<'a>,
    ) -> Self {
        let core = shared.core.clone();
        let peer = Arc::new(Peer::new(core.next_id(), address));
        let cx = Context {
            shared,
            session: Session::unauthenticated(core.clone(), address.to_string().into()),
            namespace: ports.namespace.clone(),
            ports,
            client: peer.clone(),
            client_id: Default::default(),
            entrance,
            version: 0,
        };
        Self {
            relay: cx.relay().map(|_| Box::new(Relay::new(address, serve_relayed))),
            cx,
            peer,
            frames: Frames::new(
                input,
                core.receive_budget().connection(&address.to_string(), core.config().max_entry()),
            ),
            responses: Responses::new(output),
            access,
            producers: Producers::default(),
            readers: Readers::default(),
            share_sessions: Sessions::default(),
            produce_quota: Throttle::new(Direction::Produce),
            fetch_quota: Throttle::new(Direction::Fetch),
            offsets_overdue: None,
        }
    }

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
        self.responses.send_during(self.frames.take(size)).await?
    }

    async fn handle(&mut self, request: Request) -> Result<(), End> {
        let cx = &mut self.cx;
        let peer = self.peer.clone();
        // The broker that relays a client counts its requests.
        if !cx.is_relayed() {
            cx.ports.metrics.count_request(request.api.key);
        }
        cx.version = request.version;
        if cx.client_id.as_bytes() != request.client_id {
            // A copy, so that the id does not keep the frame in memory.
            cx.client_id = String::from_utf8_lossy(&request.client_id).into_owned().into();
            self.access.listed().inspect(|it| it.set_name(&cx.client_id));
        }
        if matches!(request.api.handler, Handler::Produce) {
            let _busy = peer.begin_request();
            return self.produce(request).await;
        }
        self.responses.flush().await?;
        let _busy = peer.begin_request();
        if let Some(relay) = &mut self.relay {
            let relayed = Box::pin(routes::serve(relay, cx, request.api.key, request.body.clone()));
            if let Some(body) = self.frames.while_open(None, relayed).await?? {
                return self.responses.push(request.response_header, &body);
            }
        }
        if request.api.key == ApiKey::AddOffsetsToTxn && peer.is_librdkafka() {
            let request: AddOffsetsToTxnRequest = wire::decode(request.body.clone(), cx.version)?;
            self.offsets_overdue =
                Some(Box::pin(offsets_overdue(cx.clone(), request.transactional_id.to_string())));
        }
        self.answer(request).await
    }

    async fn produce(&mut self, Request { version, body, response_header, .. }: Request) -> Result<(), End> {
        let Self { cx, frames, responses, producers, produce_quota, relay, .. } = self;
        if let Some(relay) = relay {
            let produced = responses.send_during(Box::pin(routes::produce(relay, cx, body))).await??;
            responses.push_produce(response_header, version, 0, produced);
            return Ok(());
        }
        let pause = produce_quota.charge(cx, body.len());
        let request: ProduceRequest = wire::decode(body, version)?;
        let expects_answer = request.acks != 0;
        let queued = producers.start(cx, request);
        let produced = tokio::select! {
            biased;
            produced = responses.send_during(queued) => produced?,
            Err(end) = frames.abandoned(), if expects_answer => return Err(end),
        };
        responses.push_produce(response_header, version, millis(pause), produced);
        if !pause.is_zero() {
            responses.send_during(Box::pin(tokio::time::sleep(pause))).await?;
        }
        Ok(())
    }

    /// Serves any request but Produce.
    async fn answer(
        &mut self,
        Request { api, version, body, response_header, .. }: Request,
    ) -> Result<(), End> {
        let Self { cx, peer, frames, responses, access, readers, share_sessions, fetch_quota, .. } = self;
        let interrupt = cx.is_relayed().then(CancellationToken::new);
        interrupt.iter().for_each(|token| cx.entrance = Entrance::Relayed(token.clone()));
        let (response, outcome) = match api.handler {
            Handler::Produce => return Err(End::Violation("a produce request is out of place")),
            Handler::Fetch => {
                let mut request: FetchRequest = wire::decode(body, version)?;
                let fetched = within_quota(cx, fetch_quota, |bytes_max| {
                    request.max_bytes = request.max_bytes.min(bytes_max);
                    readers.fetch(cx, request)
                });
                return responses
                    .push(response_header, &frames.while_open(interrupt.as_ref(), fetched).await?);
            }
            Handler::ShareFetch => {
                let mut request: ShareFetchRequest = wire::decode(body, version)?;
                let fetched = Box::pin(within_quota(cx, fetch_quota, |bytes_max| {
                    request.base.max_bytes = request.base.max_bytes.min(bytes_max);
                    share_sessions.serve(cx, request).map(|it| it.encode_fetch())
                }));
                return responses
                    .push(response_header, &frames.while_open(interrupt.as_ref(), fetched).await?);
            }
            Handler::ShareAcknowledge => {
                let ShareAcknowledgeRequest(request) = wire::decode(body, version)?;
                let answer = Box::pin(share_sessions.serve(cx, request)).await;
                return responses.push(response_header, &answer.encode_acknowledge(version));
            }
            Handler::Cancellable(serve) => (frames.while_open(None, serve(cx, body)).await?, Ok(())),
            Handler::Uninterrupted(serve) => (serve(cx, body).await, Ok(())),
            Handler::ApiVersions => {
                let request: ApiVersionsRequest = wire::decode(body, version)?;
                peer.set_software(&request.client_software_name, &request.client_software_version);
                access.listed().inspect(|it| it.set_software(cx.client.version()));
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
