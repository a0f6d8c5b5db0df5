//! Sends an admin request to the broker that owns its topic.

pub(crate) mod envelope;

use crate::request::Request;
use crate::response::{RestError, RestResult, Retry};
use axum::http::{Method, Response, StatusCode};
use bytes::Bytes;
use geminga_api::ErrorBody;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{CallError, retry};
use geminga_broker_topic::slow_store::{self, EXTENDED_MAX};
use geminga_common::error::Code;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time that the owner has to answer. It may have to recover the topic first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is retried. It covers a hand-over and the detection of a killed broker.
const RETRY_WINDOW: Duration = Duration::from_secs(5);

/// A REST request for another broker. It has no credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    /// The path and query, percent-encoded.
    pub(crate) target: String,
    pub(crate) content_type: String,
    pub(crate) body: Bytes,
}

impl Call {
    pub(crate) fn new(method: Method, target: String, body: Option<&Value>) -> Self {
        let body = body.map(Value::to_string).unwrap_or_default().into();
        Self { method, target, content_type: "application/json".to_owned(), body }
    }

    pub(crate) fn of(method: &Method, req: &Request) -> Self {
        Self {
            method: method.clone(),
            target: req.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            content_type: req.content_type().to_owned(),
            body: req.body().clone(),
        }
    }
}

/// Reaches the owners of topics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) core: Arc<Core>,
}

impl Forwarder {
    /// Whether clients may be unable to reach other brokers under their advertised host.
    pub(crate) fn replaces_redirects(&self) -> bool {
        let addresses = self.core.addresses();
        addresses.relay || !addresses.listeners.is_empty()
    }

    /// Repeats an attempt for a few seconds, unless this broker is stopping.
    pub(crate) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        is_retried: impl Fn(&E) -> bool,
        attempt: impl FnMut() -> F,
    ) -> Result<T, E> {
        let until = Instant::now() + RETRY_WINDOW;
        retry(|error| is_retried(error) && Instant::now() < until && !self.core.is_draining(), attempt).await
    }

    /// Sends a request once, as the session's principal, and returns the owner's final response of any status.
    /// Fails with 503 if the owner cannot be reached, or no longer serves the topic.
    pub(crate) async fn send(
        &self,
        owner: &Member,
        session: &Session,
        call: &Call,
    ) -> RestResult<Response<Bytes>> {
        let unreachable = |retry, reason: &str| {
            let text = format!("{}: cannot reach broker {}: {reason}", Code::BROKER_UNREACHABLE, owner.id);
            RestError::unavailable(retry, text)
        };
        self.core.rpc().link.get().ok_or_else(|| unreachable(Retry::Never, "this server has no link"))?;
        let (response, retry) = match self.exchange(owner, session, call).await {
            Ok(answer) => answer,
            Err(CallError::NoAnswer(reason)) if call.method != Method::GET => {
                return Err(unreachable(
                    Retry::Never,
                    &format!("{reason}. It may have executed the request"),
                ));
            }
            Err(error) => return Err(unreachable(Retry::Always, &error.to_string())),
        };
        if response.status() == StatusCode::TEMPORARY_REDIRECT {
            let text = format!("{}: the topic is moving to another broker; try again", Code::TOPIC_FENCED);
            return Err(RestError::unavailable(Retry::Always, text));
        }
        match retry {
            Retry::Never => Ok(response),
            retry => Err(RestError::unavailable(retry, reason(&response))),
        }
    }

    async fn exchange(
        &self,
        owner: &Member,
        session: &Session,
        call: &Call,
    ) -> Result<(Response<Bytes>, Retry), CallError> {
        let peer = self
            .core
            .peers()
            .get(&owner.id)
            .ok_or_else(|| CallError::NotSent("it has stopped".to_owned()))?;
        let caller = Some(session.to_caller());
        let head = envelope::RequestHead::of(call);
        let rpc = self.core.rpc();
        let answer = rpc.ask_with(&peer.link, caller, &head, &call.body, EXTENDED_MAX);
        let response = slow_store::forwarded(rpc, &peer.link, ANSWER_TIMEOUT, answer).await?;
        let malformed = || CallError::NoAnswer("its response is malformed".to_owned());
        envelope::decode_response(response).ok_or_else(malformed)
    }
}

/// The text of an error response.
pub(crate) fn reason(response: &Response<Bytes>) -> String {
    let body = serde_json::from_slice::<ErrorBody>(response.body());
    body.map_or_else(|_| format!("the topic's owner answered {}", response.status()), |body| body.reason)
}
