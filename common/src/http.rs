//! An HTTP/1.1 server with a connection limit and a header read timeout.
//!
//! Without the timeout, clients that connect and send nothing could use up the limit and lock out health
//! checks.

use crate::clock::Clock;
use crate::connections::{ConnectionLimiter, ConnectionPermit};
use axum::Router;
use hyper::server::conn::http1::Builder;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Time that a client has to send a request head, counted from the connection's start or the last response.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves `router` until `stop` is cancelled, then finishes the requests in progress.
pub async fn serve(
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    clock: Arc<dyn Clock>,
    router: Router,
    head_timeout: Duration,
    stop: CancellationToken,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            (stream, _, permit) = limiter.accept(&listener, &*clock) => {
                connections.spawn(connection(stream, permit, router.clone(), head_timeout, stop.clone()));
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn connection(
    stream: TcpStream,
    _permit: ConnectionPermit,
    router: Router,
    head_timeout: Duration,
    stop: CancellationToken,
) {
    let _latency_over_packets = stream.set_nodelay(true);
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout);
    let mut served = pin!(builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)));
    let ended = tokio::select! {
        ended = served.as_mut() => ended,
        () = stop.cancelled() => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection ended");
    }
}
