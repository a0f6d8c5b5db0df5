//! Authenticates and routes the requests of one HTTP connection.

use super::admin::{self, Action, Change};
use super::call::{Call, Reply};
use super::publish::Producer;
use super::{lookup, stats};
use crate::context::Context;
use crate::error::HttpError;
use crate::secret::{NO_SECRET, credentials};
use bytes::Bytes;
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::session::WatchedLogin;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_common::http::HEAD_TIMEOUT;
use geminga_common::tls::{PeerCertificate, Stream};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use tokio::sync::Mutex;

/// Also limits the size of a request's head.
const BUFFER_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
enum Route {
    Ping,
    Info,
    Stats,
    Lookup,
    Topics,
    Channels,
    Nodes,
    Publish,
    PublishMany,
    Change(Change),
}

impl Route {
    fn find(path: &str) -> Option<(Method, Self)> {
        Some(match path {
            "/pub" => (Method::POST, Self::Publish),
            "/mpub" => (Method::POST, Self::PublishMany),
            "/ping" => (Method::GET, Self::Ping),
            "/info" => (Method::GET, Self::Info),
            "/stats" => (Method::GET, Self::Stats),
            "/lookup" => (Method::GET, Self::Lookup),
            "/topics" => (Method::GET, Self::Topics),
            "/channels" => (Method::GET, Self::Channels),
            "/nodes" => (Method::GET, Self::Nodes),
            _ => match path.rsplit_once('/')? {
                ("/topic", action) => (Method::POST, Self::Change(Change::Topic(Action::parse(action)?))),
                ("/channel", action) => (Method::POST, Self::Change(Change::Channel(Action::parse(action)?))),
                _ => return None,
            },
        })
    }
}

/// The state that consecutive requests with the same credentials share.
struct Caller<'a> {
    authorization: Option<HeaderValue>,
    login: WatchedLogin,
    producer: Producer<'a>,
}

struct Connection<'a> {
    cx: Context<'a>,
    deleter: &'a dyn TopicChanges,
    certificate: Option<PeerCertificate>,
    caller: Option<Caller<'a>>,
}

/// Serves one connection until it ends.
pub(crate) async fn serve(cx: Context<'_>, stream: Stream, deleter: &dyn TopicChanges) {
    // Requests never overlap, but hyper shares its service.
    let connection =
        &Mutex::new(Connection { cx, deleter, certificate: stream.peer_certificate(), caller: None });
    let service = service_fn(move |request| async move {
        let result = connection.lock().await.handle(request).await;
        cx.permit.set_idle();
        Ok::<_, Infallible>(respond(result.inspect_err(|_| _ = cx.shared.metrics.errors.inc())))
    });
    let mut builder = Builder::new();
    // With `half_close`, a client that disconnects does not cancel a change between two partitions.
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_MAX)
        .half_close(true);
    let stream = cx.permit.connection().meter.clone().wrap(stream);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(cx.address, %error, "an NSQ HTTP connection ended with an error");
    }
}

impl<'a> Connection<'a> {
    async fn handle(&mut self, request: Request<Incoming>) -> Result<Reply, HttpError> {
        let (head, body) = request.into_parts();
        let cx = self.cx;
        let deleter = self.deleter;
        let route = match Route::find(head.uri.path()) {
            None => return Err(HttpError::new(StatusCode::NOT_FOUND, "NOT_FOUND")),
            Some((method, route)) if method == head.method => route,
            Some(_) => return Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED")),
        };
        // This port serves no pages, so a request with an origin was caused by another site.
        if head.headers.contains_key(ORIGIN) {
            return Err(
                HttpError::new(StatusCode::FORBIDDEN, "FORBIDDEN").with("web pages may not use this port")
            );
        }
        if matches!(route, Route::Ping) {
            return stats::ping(cx);
        }
        let authorization = head.headers.get(AUTHORIZATION);
        let query = head.uri.query().unwrap_or_default();
        if matches!(route, Route::Lookup)
            && cx.requires_authentication()
            && matches!(self.credentials(authorization), Credentials::None | Credentials::Certificate(_))
        {
            return Box::pin(self.lookup_without_secret(query)).await;
        }
        let Caller { login, producer, .. } = self.authenticate(authorization).await?;
        let call = Call { cx, session: login.session(), query };
        cx.permit.set_active();
        match route {
            Route::Publish => producer.publish_one(call, body).await,
            Route::PublishMany => producer.publish_many(call, body).await,
            Route::Ping => stats::ping(cx),
            Route::Info => Ok(stats::info(cx)),
            Route::Stats => Box::pin(stats::stats(call)).await,
            Route::Lookup => Box::pin(lookup::lookup(call)).await,
            Route::Topics => Box::pin(lookup::topics(call)).await,
            Route::Channels => Box::pin(lookup::channels(call)).await,
            Route::Nodes => Box::pin(lookup::nodes(call)).await,
            Route::Change(change) => Box::pin(admin::apply(call, head.uri.path(), change, deleter)).await,
        }
    }

    /// Most clients send their secret only with `AUTH`. Unless their certificate allows more, they learn nothing
    /// about the topic.
    async fn lookup_without_secret(&mut self, query: &str) -> Result<Reply, HttpError> {
        let cx = self.cx;
        if self.certificate.is_some()
            && let Ok(caller) = self.authenticate(None).await
        {
            cx.permit.set_active();
            match lookup::lookup(Call { cx, session: caller.login.session(), query }).await {
                Err(error) if error.status == StatusCode::FORBIDDEN => {}
                result => return result,
            }
        }
        lookup::this_broker(cx, query).await
    }

    /// The header takes precedence over a client certificate.
    fn credentials(&self, authorization: Option<&HeaderValue>) -> Credentials {
        match authorization.map(|value| Credentials::from_authorization(value.as_bytes())) {
            None => credentials(NO_SECRET, self.certificate.as_ref()),
            Some(Credentials::Token(secret)) => credentials(&secret, self.certificate.as_ref()),
            Some(other) => other,
        }
    }

    async fn authenticate(
        &mut self,
        authorization: Option<&HeaderValue>,
    ) -> Result<&mut Caller<'a>, HttpError> {
        if let Some(mut caller) = self.caller.take()
            && caller.authorization.as_ref() == authorization
            && caller.login.check().await.is_ok()
        {
            return Ok(self.caller.insert(caller));
        }
        let credentials = self.credentials(authorization);
        let login = WatchedLogin::new(self.cx.core(), credentials, self.cx.address).await?;
        self.cx.identify(login.session(), "HTTP");
        Ok(self.caller.insert(Caller {
            authorization: authorization.cloned(),
            login,
            producer: Producer::new(self.cx),
        }))
    }
}

fn respond(result: Result<Reply, HttpError>) -> Response<Full<Bytes>> {
    let (status, reply) = match result {
        Ok(reply) => (StatusCode::OK, reply),
        Err(error) => (error.status, Reply::Json(serde_json::json!(error))),
    };
    let (content_type, body) = match reply {
        Reply::Text(text) => ("text/plain; charset=utf-8", text.into_owned()),
        Reply::Json(value) => ("application/json; charset=utf-8", value.to_string()),
    };
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Without this header, clients expect the envelope of releases before 1.0.
    headers.insert("x-nsq-content-type", HeaderValue::from_static("nsq; version=1.0"));
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}
