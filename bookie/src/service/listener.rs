//! Accepts the connections of the gRPC service. TLS handshakes run in their own tasks, so that a slow peer
//! delays no other.

use futures::{Stream, StreamExt as _};
use geminga_bookie_client::grpc::link::{HandshakeLog, Link};
use geminga_common::tls::{self, Acceptor};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tonic::transport::server::TcpIncoming;

/// Maximum number of unfinished handshakes. One more ends the oldest, so that idle connections neither use
/// up the store's file descriptors nor lock brokers out.
const HANDSHAKES_MAX: usize = 256;

struct Listener {
    sockets: TcpIncoming,
    acceptor: Option<Acceptor>,
    log: Arc<HandshakeLog>,
    handshakes: JoinSet<Option<Link>>,
    oldest_first: VecDeque<AbortHandle>,
}

/// The connections to `listener`. With an `acceptor`, only those whose handshake succeeded.
pub(super) fn links(
    listener: TcpListener,
    acceptor: Option<Acceptor>,
) -> impl Stream<Item = io::Result<Link>> {
    let listener = Listener {
        sockets: TcpIncoming::from(listener).with_nodelay(Some(true)),
        acceptor,
        log: Arc::default(),
        handshakes: JoinSet::new(),
        oldest_first: VecDeque::new(),
    };
    futures::stream::unfold(listener, |mut listener| async { Some((listener.next().await?, listener)) })
}

impl Listener {
    async fn next(&mut self) -> Option<io::Result<Link>> {
        loop {
            let link = tokio::select! {
                biased;
                Some(ended) = self.handshakes.join_next() => ended.ok().flatten(),
                socket = self.sockets.next() => match socket? {
                    Ok(socket) => self.admit(socket),
                    Err(error) => return Some(Err(error)),
                },
            };
            if let Some(link) = link {
                return Some(Ok(link));
            }
        }
    }

    /// Returns a plain connection at once, or starts a TLS handshake.
    fn admit(&mut self, socket: TcpStream) -> Option<Link> {
        let peer = socket.peer_addr().ok()?.to_string();
        let log = self.log.clone();
        let Some(acceptor) = self.acceptor.clone() else { return Some(Link::plain(socket, peer, log)) };
        self.oldest_first.retain(|handshake| !handshake.is_finished());
        if self.oldest_first.len() >= HANDSHAKES_MAX {
            self.oldest_first.pop_front()?.abort();
        }
        self.oldest_first.push_back(self.handshakes.spawn(async move {
            match acceptor.accept(socket).await {
                Ok(stream) => return Some(Link::tls(stream)),
                // Health checks and clone detection connect and close.
                Err(error)
                    if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) =>
                {
                    tracing::debug!(peer, "a connection was closed during its TLS handshake");
                }
                Err(error) => drop(log.failed(&peer, &tls::explain(&error))),
            }
            None
        }));
        None
    }
}
