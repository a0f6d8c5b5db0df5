//! An HTTP/1.1 server with optional TLS, a connection limit and a header read timeout.
//!
//! A connection counts as idle until a whole request has arrived. At the connection limit, a new connection
//! replaces an idle one, so clients that send nothing or half a request cannot lock out health checks. A connection
//! that is upgraded to another protocol leaves this server and its limit.

use crate::clock::Clock;
use crate::connections::{ConnectionLimiter, ConnectionPermit};
use crate::listener::Listener;
use crate::spoken::Spoken;
use crate::tls::{PeerCertificate, Stream};
use axum::Router;
use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1::Builder;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Time that a client has to send a request head, counted from the connection's start or the last response.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest request head, in bytes. It is read before the client has authenticated.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The largest unread body that is discarded, in bytes. After a larger one, the connection closes at once.
const DISCARD_BYTES_MAX: u64 = 16 << 20;
/// Time that a client has to finish sending a body that is discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection on which a request arrived. Every request has an `Arc` of this in its extensions.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// The client's address.
    pub address: Arc<str>,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// The client's verified certificate, if it presented one.
    pub certificate: Option<PeerCertificate>,
}

/// Serves `router` until `stop` is cancelled, then finishes the requests in progress.
pub async fn serve(
    listener: impl Into<Listener>,
    limiter: Arc<ConnectionLimiter>,
    clock: Arc<dyn Clock>,
    router: Router,
    head_timeout: Duration,
    stop: CancellationToken,
) {
    let Listener { socket: listener, transport } = listener.into();
    let mut connections = JoinSet::new();
    while let Some((socket, address, permit)) =
        stop.run_until_cancelled(limiter.accept(&listener, &*clock)).await
    {
        while connections.try_join_next().is_some() {}
        let transport = transport.clone();
        let clock = clock.clone();
        let router = router.clone();
        let stop = stop.clone();
        connections.spawn(async move {
            let permit = Arc::new(permit);
            let serve = async {
                if let Some(Some(stream)) =
                    stop.run_until_cancelled(transport.open(socket, address, &*clock)).await
                {
                    connection(stream, address, permit.clone(), router, head_timeout, &stop).await;
                    permit.report_other_protocol(&[Spoken::Http], clock.mono());
                }
            };
            tokio::select! {
                () = serve => {}
                () = permit.evicted() => {}
            }
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// A request body that marks its connection as active once it has fully arrived.
struct TrackedBody {
    /// `None` only during the drop.
    body: Option<Incoming>,
    permit: Arc<ConnectionPermit>,
    /// Takes the rest of the body. `None` if the client waits for `100 Continue`, which reading would send.
    unread: Option<mpsc::Sender<Incoming>>,
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        if let Some((body, unread)) = self.body.take().zip(self.unread.take())
            && matches!(body.size_hint().exact(), Some(1..=DISCARD_BYTES_MAX))
        {
            let _connection_closes = unread.try_send(body);
        }
    }
}

/// Reads and drops the bodies of refused requests. Many clients read the response only after they have sent the
/// whole body, and would otherwise see a reset connection instead of the reason. Never returns.
async fn discard(mut unread: mpsc::Receiver<Incoming>) {
    while let Some(mut body) = unread.recv().await {
        let read =
            async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {} };
        let _connection_closes = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
    }
    std::future::pending().await
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if frame.is_none() {
            self.permit.set_active();
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

async fn connection(
    stream: Stream,
    address: SocketAddr,
    permit: Arc<ConnectionPermit>,
    router: Router,
    head_timeout: Duration,
    stop: &CancellationToken,
) {
    let info = Arc::new(ConnectionInfo {
        address: address.to_string().into(),
        is_tls: matches!(stream, Stream::Tls(_)),
        certificate: stream.peer_certificate(),
    });
    let stream = permit.connection().meter.clone().wrap(stream);
    let router = TowerToHyperService::new(router);
    let (unread, to_discard) = mpsc::channel(1);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(info.clone());
        if request.body().is_end_stream() {
            permit.set_active();
        }
        let unread = (!request.headers().contains_key(hyper::header::EXPECT)).then(|| unread.clone());
        let request = request.map(|body| TrackedBody { body: Some(body), permit: permit.clone(), unread });
        let response = router.call(request);
        let permit = permit.clone();
        async move {
            let response = response.await;
            permit.set_idle();
            response
        }
    });
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout).max_buf_size(HEAD_BYTES_MAX);
    let mut served = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = served.as_mut() => ended,
        _ = stop.run_until_cancelled(discard(to_discard)) => {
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
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    /// Serves a route that reads its body, with a limit of two connections, while `clients` runs.
    async fn with_server(head_timeout: Duration, clients: impl AsyncFnOnce(SocketAddr)) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let router = Router::new().route("/here", get(async |_: Bytes| "yes"));
        let limiter = ConnectionLimiter::new("http", 2);
        let serving = serve(listener, limiter, SystemClock::shared(), router, head_timeout, stop.clone());
        tokio::join!(serving, async {
            clients(address).await;
            stop.cancel();
        });
    }

    async fn send(address: SocketAddr, text: &str) -> TcpStream {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        client
    }

    #[tokio::test]
    async fn half_sent_requests_do_not_lock_out_a_new_client() {
        for half in
            ["", "GET /here HTTP/1.1\r\nHost: a\r\n", "GET /here HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf"]
        {
            with_server(HEAD_TIMEOUT, async |address| {
                let _held = [send(address, half).await, send(address, half).await];
                let mut client =
                    send(address, "GET /here HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
                let mut answer = String::new();
                client.read_to_string(&mut answer).await.unwrap();
                assert!(answer.ends_with("yes"), "{half:?}: {answer}");
            })
            .await;
        }
    }

    #[tokio::test]
    async fn a_request_head_that_never_ends_times_out() {
        with_server(Duration::from_millis(100), async |address| {
            let mut client = send(address, "GET /here HTTP/1.1\r\n").await;
            let closed = tokio::time::timeout(HEAD_TIMEOUT, client.read_to_end(&mut Vec::new())).await;
            assert!(closed.is_ok());
        })
        .await;
    }
}
