//! The HTTP server of a broker.

use crate::concurrent::join_all;
use crate::routing::dispatch::{self, Dispatcher};
use crate::topic_calls::TopicCalls;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_core::Core;
use geminga_broker_rpc::Link;
use geminga_common::connections::{ConnectionLimiter, PortLimiters};
use geminga_common::http::{HEAD_TIMEOUT, serve};
use geminga_common::listener::Listener;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Serves the admin API, lookup, metrics and the console.
pub struct HttpServer {
    dispatcher: Arc<Dispatcher>,
    limiter: Arc<ConnectionLimiter>,
}

/// Serves the admin requests that other brokers forward to this one.
pub struct ForwardedRequests(Arc<Dispatcher>);

impl ForwardedRequests {
    /// Answers a request from the link between brokers, or returns `None` if it is malformed. The principal
    /// in the request is believed.
    pub fn answer(&self, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(dispatch::handle_forwarded(&self.0, request))
    }
}

impl HttpServer {
    /// Creates the server. `metadata_url` is only reported by the admin API. `link` is `None` in a standalone
    /// server.
    #[must_use]
    pub fn new(core: Arc<Core>, metadata_url: &str, limiters: PortLimiters, link: Option<Link>) -> Self {
        Self {
            limiter: limiters.http.clone(),
            dispatcher: Dispatcher::new(core, metadata_url, limiters, link),
        }
    }

    /// The handler of the requests that arrive over the link between brokers.
    #[must_use]
    pub fn forwarded_requests(&self) -> ForwardedRequests {
        ForwardedRequests(self.dispatcher.clone())
    }

    /// REST operations on topics, for the admin requests of other protocols.
    #[must_use]
    pub fn topic_calls(&self) -> TopicCalls {
        TopicCalls(self.dispatcher.clone())
    }

    /// Serves on bound listeners until `stop` is cancelled, then finishes the requests in progress.
    pub fn serve(self, listeners: Vec<Listener>, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let clock = self.dispatcher.core.clock().clone();
        let router = dispatch::router(self.dispatcher.clone()).merge(crate::console::router(self.dispatcher));
        let ports = listeners.into_iter().map(move |listener| {
            serve(listener, self.limiter.clone(), clock.clone(), router.clone(), HEAD_TIMEOUT, stop.clone())
        });
        let served = join_all(ports);
        Box::pin(async { drop(served.await) })
    }
}
