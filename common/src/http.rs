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
        tracing::debug!(%error, "an HTTP connection ended with an error");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::connections::{ConnectionLimits, PortLimiters};
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// While clients with incomplete requests use up the connection limit, new clients are refused. They are
    /// served again once the incomplete requests time out.
    #[tokio::test]
    async fn a_request_that_never_arrives_frees_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limiters = PortLimiters::new(ConnectionLimits { pulsar: 1, http: 2 });
        let router = Router::new().route("/here", get(async || "yes"));
        let stop = CancellationToken::new();
        let timeout = Duration::from_millis(300);
        let serving =
            serve(listener, limiters.http.clone(), SystemClock::shared(), router, timeout, stop.clone());
        let clients = async {
            let mut held = Vec::new();
            for head in ["GET /here HTTP/1.1\r\nHost: a\r\n", ""] {
                let mut client = TcpStream::connect(address).await.unwrap();
                client.write_all(head.as_bytes()).await.unwrap();
                held.push(client);
            }
            let asked = async || {
                let mut client = TcpStream::connect(address).await?;
                client.write_all(b"GET /here HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await?;
                let mut answer = String::new();
                client.read_to_string(&mut answer).await?;
                std::io::Result::Ok(answer)
            };
            for _ in 0..100 {
                if asked().await.is_ok_and(|answer| answer.ends_with("yes")) {
                    stop.cancel();
                    return limiters.http.stats().refused;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            panic!("nobody is let in");
        };
        let ((), refused) = tokio::join!(serving, clients);
        assert!(refused > 0, "no connection was refused");
    }
}
