//! Opens a WebSocket. A producer or consumer is attached before the upgrade, so that a refusal is an HTTP
//! status.

use super::access::AccessMonitor;
use super::consumer::ConsumerConnection;
use super::options;
use super::producer::ProducerConnection;
use super::socket::{Close, Connection, Socket};
use crate::error::Failure;
use crate::gateway::Gateway;
use crate::origin::is_own_origin;
use axum::http::{HeaderMap, StatusCode, header};
use futures::future::{BoxFuture, OptionFuture};
use geminga_broker_auth::{Credentials, Permission, Resource, TopicOperation};
use geminga_broker_gateway::session::LoginRequest;
use geminga_common::connections::ConnectionPermit;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::tasks::OnFailure;
use hyper::upgrade::OnUpgrade;
use std::collections::BTreeMap;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

const PRODUCE: Permission = Permission::Topic(TopicOperation::Produce);
const CONSUME: Permission = Permission::Topic(TopicOperation::Consume);

/// An authorized request to open a WebSocket. Each method returns the value of `Sec-WebSocket-Accept`, and starts
/// a task that serves the connection once the caller has answered with status 101.
///
/// The futures are boxed, so that their code is generated in this crate and not in the caller's.
pub struct Handshake<'a> {
    /// The client's gateway.
    pub gateway: Gateway,
    /// The topic in the path.
    pub topic: &'a TopicName,
    /// The decoded query parameters.
    pub query: &'a BTreeMap<String, String>,
    /// The request's headers.
    pub headers: &'a HeaderMap,
    /// The client's connection and credentials; `None` if the connection cannot be upgraded.
    pub upgrade: Option<(OnUpgrade, LoginRequest)>,
}

impl<'a> Handshake<'a> {
    /// Opens a producer.
    pub fn producer(self) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move {
            let topic = self.topic;
            let settings = options::producer(self.query)?;
            let checked = Checked::new(self, vec![(PRODUCE, Resource::Topic(topic.clone()))]).await?;
            let connection =
                ProducerConnection::open(checked.gateway.clone(), topic.clone(), settings).await?;
            Ok(checked.accept(connection))
        })
    }

    /// Opens a consumer of `subscription`, or a reader if there is none.
    pub fn consumer(self, subscription: Option<SubscriptionName>) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move {
            let topic = self.topic;
            let settings = match &subscription {
                Some(name) => options::consumer(self.query, topic, name)?,
                None => options::reader(self.query)?,
            };
            let subscription = SubscriptionName::parse(&settings.options.subscription)
                .map_err(|error| Failure::new(StatusCode::PRECONDITION_FAILED, error.to_string()))?;
            let mut needs = vec![(CONSUME, Resource::Subscription(topic.clone(), subscription))];
            needs.extend(
                settings.dead_letter.as_ref().map(|policy| (PRODUCE, Resource::Topic(policy.topic.clone()))),
            );
            let checked = Checked::new(self, needs).await?;
            let connection =
                ConsumerConnection::open(checked.gateway.clone(), topic.clone(), settings).await?;
            Ok(checked.accept(connection))
        })
    }
}

/// A valid handshake that has yet to be answered.
struct Checked {
    gateway: Gateway,
    upgrade: OnUpgrade,
    accept_key: String,
    permit: ConnectionPermit,
    monitor: Option<AccessMonitor>,
}

impl Checked {
    async fn new(handshake: Handshake<'_>, needs: Vec<(Permission, Resource)>) -> Result<Self, Failure> {
        let Handshake { gateway, headers, upgrade, topic, .. } = handshake;
        let has = |name, value: &str| {
            headers.get(name).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
        };
        let key = headers.get(header::SEC_WEBSOCKET_KEY);
        let key =
            key.filter(|_| has(header::UPGRADE, "websocket") && has(header::SEC_WEBSOCKET_VERSION, "13"));
        let (Some(key), Some((upgrade, login))) = (key, upgrade) else {
            return Err(Failure::new(
                StatusCode::BAD_REQUEST,
                "this path needs a WebSocket handshake of version 13",
            ));
        };
        let is_open = gateway.core.access_changes().is_none();
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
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
            return Err(Failure::new(StatusCode::FORBIDDEN, reason));
        }
        let monitor = AccessMonitor::start(&gateway.core, login, needs).await?;
        monitor
            .as_ref()
            .map_or(Ok(()), AccessMonitor::check)
            .map_err(|refusal| Failure::new(StatusCode::FORBIDDEN, refusal))?;
        let accept_key = derive_accept_key(key.as_bytes());
        let permit = gateway.admit()?;
        let listed = permit.connection();
        listed.set_software(text(header::USER_AGENT).unwrap_or_default());
        listed.add_namespace(topic.namespace());
        listed.identify("websocket", &gateway.session.principal().role());
        Ok(Self { gateway, upgrade, accept_key, permit, monitor })
    }

    /// Serves the connection in its own task, and returns the value of `Sec-WebSocket-Accept`.
    fn accept(self, mut connection: impl Connection) -> String {
        let Self { gateway, upgrade, accept_key, permit, monitor } = self;
        let stop = gateway.core.tasks().token();
        let keep_alive = gateway.core.config().keep_alive_interval();
        gateway.core.tasks().spawn("websocket", OnFailure::Log, async move {
            let Some(Ok(stream)) = stop.run_until_cancelled(upgrade).await else { return };
            let meter = permit.connection().meter.clone();
            let mut socket = Socket::new(stream, meter, connection.message_bytes_max(), keep_alive).await;
            let close = tokio::select! {
                close = connection.run(&mut socket) => close,
                Some(reason) = OptionFuture::from(monitor.map(AccessMonitor::lost)) => Close::new(CloseCode::Policy, reason),
                () = stop.cancelled() => Close::new(CloseCode::Away, "the broker is stopping"),
                () = permit.evicted() => Close::new(CloseCode::Away, match permit.connection().is_closed() {
                    true => "an administrator has closed the connection",
                    false => "the broker is cut off from its cluster",
                }),
            };
            // Detach first, so that a client that reconnects after the close finds its subscription free.
            stop.run_until_cancelled(connection.close()).await;
            socket.close(close, &stop).await;
            drop(permit);
        });
        accept_key
    }
}
