//! The WebSocket routes. A producer or consumer is attached before the upgrade, so that a refusal is an HTTP
//! status.

use super::access::{AccessMonitor, login_request};
use super::consumer::ConsumerConnection;
use super::options::{self, ConsumerSettings};
use super::producer::ProducerConnection;
use super::socket::{Close, Socket};
use crate::gateway::Gateway;
use crate::origin::is_own_origin;
use crate::request::Request;
use crate::response::{HttpResponse, Reply, ResponseSpec, RestError, RestResult, empty_response};
use crate::route::{ANY, GET, Route};
use crate::state::Rest;
use axum::http::{HeaderValue, StatusCode, header};
use futures::future::OptionFuture;
use geminga_broker_core::auth::{Credentials, Permission, Resource, TopicOperation};
use geminga_common::connections::ConnectionPermit;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::tasks::OnFailure;
use hyper::upgrade::OnUpgrade;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

const PRODUCE: Permission = Permission::Topic(TopicOperation::Produce);
const CONSUME: Permission = Permission::Topic(TopicOperation::Consume);

pub(crate) fn routes() -> Vec<Route> {
    let at = |kind| {
        format!("/ws/v2/{kind}/{{domain:persistent|non-persistent}}/{{tenant}}/{{namespace}}/{{topic}}")
    };
    vec![
        Route::new(GET, at("producer"), PRODUCE, producer)
            .query(options::PRODUCER)
            .doc("Open a WebSocket producer"),
        Route::new(GET, at("consumer") + "/{subscription}", CONSUME, consumer)
            .query(options::CONSUMER)
            .doc("Open a WebSocket consumer"),
        Route::new(GET, at("reader"), CONSUME, reader).query(options::READER).doc("Open a WebSocket reader"),
        Route::unsupported::<()>(ANY, "/ws/*", Permission::Authenticated, "this WebSocket path"),
    ]
}

/// A 101 response, with the value of `Sec-WebSocket-Accept`.
struct Upgraded(String);

impl Reply for Upgraded {
    fn into_response(self) -> RestResult<HttpResponse> {
        let mut response = empty_response(StatusCode::SWITCHING_PROTOCOLS);
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.extend(HeaderValue::try_from(self.0).map(|key| (header::SEC_WEBSOCKET_ACCEPT, key)));
        Ok(response)
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![ResponseSpec::empty(StatusCode::SWITCHING_PROTOCOLS, "The connection is now a WebSocket.")]
    }
}

/// What runs on an open WebSocket.
pub(super) trait Connection: Send + 'static {
    /// The largest WebSocket message that the client may send, in bytes.
    fn message_bytes_max(&self) -> usize;

    /// Serves the client, and returns why the connection ends. It may be cancelled.
    fn run(&mut self, socket: &mut Socket) -> impl Future<Output = Close> + Send;

    /// Detaches from the topic.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// A valid handshake that has yet to be answered.
struct Handshake {
    gateway: Gateway,
    upgrade: OnUpgrade,
    accept_key: String,
    permit: ConnectionPermit,
    monitor: Option<AccessMonitor>,
}

impl Handshake {
    async fn check(rest: &Rest, req: &Request, needs: Vec<(Permission, Resource)>) -> RestResult<Self> {
        let has = |name, value: &str| {
            req.headers.get(name).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
        };
        let key = req.headers.get(header::SEC_WEBSOCKET_KEY);
        let key =
            key.filter(|_| has(header::UPGRADE, "websocket") && has(header::SEC_WEBSOCKET_VERSION, "13"));
        let (Some(key), Some(upgrade), Some(connection)) =
            (key, req.extensions.get::<OnUpgrade>(), req.connection())
        else {
            return Err(RestError::bad_request("this path needs a WebSocket handshake of version 13"));
        };
        let (gateway, login) = (Gateway::new(rest, req), login_request(req, connection));
        let is_open = gateway.core.access_changes().is_none();
        let text = |name| req.headers.get(name).map(|value| value.to_str().unwrap_or_default());
        // A page can present a token only if it knows one. Other credentials, or none, come with the browser.
        if (is_open || !matches!(login.credentials, Credentials::Token(_)))
            && let Some(origin) = text(header::ORIGIN)
            && !is_own_origin(
                origin,
                text(header::HOST).unwrap_or_default(),
                is_open && gateway.core.addresses().loopback,
            )
        {
            let reason = "a WebSocket from a page of another origin needs a token. Turn authentication on and pass one";
            return Err(RestError::new(StatusCode::FORBIDDEN, reason));
        }
        let monitor = AccessMonitor::start(&gateway.core, login, needs).await?;
        monitor
            .as_ref()
            .map_or(Ok(()), AccessMonitor::check)
            .map_err(|refusal| RestError::new(StatusCode::FORBIDDEN, refusal))?;
        let (accept_key, permit) = (derive_accept_key(key.as_bytes()), gateway.admit()?);
        Ok(Self { gateway, upgrade: upgrade.clone(), accept_key, permit, monitor })
    }

    /// Answers the handshake, and serves the connection in its own task.
    fn accept(self, mut connection: impl Connection) -> Upgraded {
        let Self { gateway, upgrade, accept_key, permit, monitor } = self;
        let (stop, keep_alive) = (gateway.core.tasks().token(), gateway.core.config().keep_alive_interval());
        gateway.core.tasks().spawn("websocket", OnFailure::Log, async move {
            let Some(Ok(stream)) = stop.run_until_cancelled(upgrade).await else { return };
            let mut socket = Socket::new(stream, connection.message_bytes_max(), keep_alive).await;
            let close = tokio::select! {
                close = connection.run(&mut socket) => close,
                Some(reason) = OptionFuture::from(monitor.map(AccessMonitor::lost)) => Close::new(CloseCode::Policy, reason),
                () = stop.cancelled() => Close::new(CloseCode::Away, "the broker is stopping"),
            };
            // Detach first, so that a client that reconnects after the close finds its subscription free.
            stop.run_until_cancelled(connection.close()).await;
            socket.close(close, &stop).await;
            drop(permit);
        });
        Upgraded(accept_key)
    }
}

async fn producer(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    let settings = options::producer(req)?;
    let handshake = Handshake::check(rest, req, vec![(PRODUCE, Resource::Topic(topic.clone()))]).await?;
    let connection = ProducerConnection::open(handshake.gateway.clone(), topic.clone(), settings).await?;
    Ok(handshake.accept(connection))
}

async fn consumer(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    subscribe(rest, req, topic, options::consumer(req, topic)?).await
}

async fn reader(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    subscribe(rest, req, topic, options::reader(req)?).await
}

async fn subscribe(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
    settings: ConsumerSettings,
) -> RestResult<Upgraded> {
    let subscription = SubscriptionName::parse(&settings.options.subscription)?;
    let mut needs = vec![(CONSUME, Resource::Subscription(topic.clone(), subscription))];
    needs
        .extend(settings.dead_letter.as_ref().map(|policy| (PRODUCE, Resource::Topic(policy.topic.clone()))));
    let handshake = Handshake::check(rest, req, needs).await?;
    let connection = ConsumerConnection::open(handshake.gateway.clone(), topic.clone(), settings).await?;
    Ok(handshake.accept(connection))
}
