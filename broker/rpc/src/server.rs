//! Accepts connections from other brokers, and passes their requests to a [`Handler`].

use crate::client::Link;
use crate::frame::{self, PAYLOAD_MAX};
use crate::handshake::{Identity, Service};
use crate::pool::IDLE_MAX;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_common::clock::Clock;
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::log_limit::LogLimiter;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::tls::{self, HANDSHAKE_TIMEOUT, Stream};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Serves authenticated brokers.
pub trait Handler: Send + Sync + 'static {
    /// Answers a request. It runs to its end even if the caller stops waiting. `None` closes the connection.
    fn request(&self, service: Service, request: Bytes) -> BoxFuture<'_, Option<Bytes>>;

    /// Serves a stream from [`Link::open_stream`]. A certificate on `stream` is the other broker's.
    fn stream(&self, service: Service, header: Bytes, stream: Stream) -> BoxFuture<'_, ()>;
}

struct Server {
    identity: Arc<Identity>,
    handler: Arc<dyn Handler>,
    clock: Arc<dyn Clock>,
    failure_log: LogLimiter,
}

/// Serves the link until `tasks` stops. At most `handshakes_max` connections may be unauthenticated at a time;
/// a further one replaces the oldest.
pub fn serve(
    link: &Link,
    listener: TcpListener,
    handler: Arc<dyn Handler>,
    handshakes_max: usize,
    clock: Arc<dyn Clock>,
    tasks: &TaskGroup,
) {
    let identity = link.identity.clone();
    let server = Arc::new(Server { identity, handler, clock, failure_log: LogLimiter::default() });
    let limiter = ConnectionLimiter::new("link", handshakes_max);
    let connections = tasks.clone();
    tasks.spawn("link listener", OnFailure::StopProcess, async move {
        let stop = connections.token();
        while let Some((socket, address, permit)) =
            stop.run_until_cancelled(limiter.accept(&listener, &*server.clock)).await
        {
            let server = server.clone();
            let stop = stop.clone();
            connections.spawn(format!("link from {address}"), OnFailure::Log, async move {
                stop.run_until_cancelled(server.connection(socket, address, permit)).await;
            });
        }
    });
}

impl Server {
    async fn connection(&self, socket: TcpStream, address: SocketAddr, permit: ConnectionPermit) {
        let handshake = tokio::select! {
            result = timeout(HANDSHAKE_TIMEOUT, Box::pin(self.identity.accept(socket))) => result,
            () = permit.evicted() => return,
        };
        drop(permit);
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok((stream, service)) => {
                if let Err(error) = self.requests(stream, service).await {
                    tracing::debug!(%address, ?service, %error, "link connection ended");
                }
            }
            // TCP health checks connect and close without a handshake.
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                if let Some(suppressed) = self.failure_log.admit(self.clock.mono()) {
                    tracing::warn!(
                        %address, suppressed,
                        "refused a connection to link_port: {}. Only the cluster's brokers may use this port, \
                         and all need the same tls.cluster_ca_file",
                        tls::explain(&error)
                    );
                }
            }
        }
    }

    async fn requests(&self, mut stream: Stream, service: Service) -> io::Result<()> {
        loop {
            let request = timeout(2 * IDLE_MAX, frame::read(&mut stream, PAYLOAD_MAX)).await??;
            if matches!(service, Service::Relay | Service::Gateway | Service::Protocol) {
                self.handler.stream(service, request, stream).await;
                return Ok(());
            }
            let Some(response) = self.handler.request(service, request).await else { return Ok(()) };
            timeout(2 * IDLE_MAX, frame::write(&mut stream, &response)).await??;
        }
    }
}
