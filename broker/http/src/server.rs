//! The HTTP server of a broker.

use crate::backend::Backend;
use crate::routing::dispatch::{self, Authorize};
use crate::state::Rest;
use geminga_broker_core::auth::{Permission, Principal, Resource};
use geminga_broker_core::{Core, SERVER_VERSION, Session};
use geminga_common::clock::Clock;
use geminga_common::connections::{ConnectionLimiter, PortLimiters};
use geminga_common::http::{HEAD_TIMEOUT, serve};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Serves the admin API, lookup and metrics.
pub struct HttpServer {
    pub(crate) authorize: Authorize,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) limiter: Arc<ConnectionLimiter>,
}

impl HttpServer {
    /// Creates the server. `metadata_url` is only reported by the admin API. There is no authentication, so
    /// every request is anonymous.
    #[must_use]
    pub fn new(core: Arc<Core>, metadata_url: &str, limiters: PortLimiters) -> Self {
        let (clock, limiter) = (core.clock().clone(), limiters.http.clone());
        let (version, metadata_url): (Arc<str>, Arc<str>) = (SERVER_VERSION.into(), metadata_url.into());
        let authorize = move |permission: Permission, resource: &Resource| {
            let admin = Session::new(core.clone(), Principal::Anonymous).admin(permission, resource)?;
            Ok(Rest {
                namespaces: admin.namespaces().clone(),
                schemas: admin.schemas().clone(),
                broker: Arc::new(Backend(admin)),
                clock: core.clock().clone(),
                version: version.clone(),
                metadata_url: metadata_url.clone(),
                limiters: limiters.clone(),
            })
        };
        Self { authorize: Box::new(authorize), clock, limiter }
    }

    /// Serves on a bound listener until `stop` is cancelled, then finishes the requests in progress.
    pub async fn serve(self, listener: TcpListener, stop: CancellationToken) {
        let router = dispatch::router(self.authorize, self.clock.clone());
        serve(listener, self.limiter, self.clock, router, HEAD_TIMEOUT, stop).await;
    }
}
