//! TLS on ports that also serve clients without it.

use geminga_common::clock::Clock;
use geminga_common::listener::Transport;
use geminga_common::tls::generate::Authority;
use geminga_common::tls::{Acceptor, HANDSHAKE_TIMEOUT, Stream};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::TcpStream;

/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

pub(crate) struct OptionalTls {
    /// Has the configured certificate, if there is one.
    pub(crate) acceptor: Option<Acceptor>,
    /// Whether clients without TLS are refused.
    pub(crate) is_required: bool,
    http2: OnceLock<Option<Transport>>,
}

impl OptionalTls {
    pub(crate) fn new(acceptor: Option<Acceptor>, is_required: bool) -> Self {
        Self { acceptor, is_required, http2: OnceLock::new() }
    }

    /// Performs a TLS handshake for HTTP/2 if the client starts one. Without a configured certificate it uses a
    /// generated one, because RocketMQ's Java client uses TLS by default and verifies no certificate.
    pub(crate) async fn open_http2(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        clock: &dyn Clock,
    ) -> Option<Stream> {
        let mut first = [0];
        tokio::time::timeout(HANDSHAKE_TIMEOUT, socket.peek(&mut first)).await.ok()?.ok()?;
        if first != [HANDSHAKE_RECORD] && !self.is_required {
            return Some(Stream::Plain(socket));
        }
        let transport = self.http2.get_or_init(|| {
            let acceptor = self.acceptor.clone().map_or_else(|| generate(clock), Ok);
            let acceptor = acceptor.inspect_err(
                |error| tracing::error!(%error, "cannot generate a certificate. Set tls.cert_file"),
            );
            Some(Transport::new(Some(acceptor.ok()?.with_alpn(&["h2"]))))
        });
        transport.as_ref()?.open(socket, address, clock).await
    }
}

fn generate(clock: &dyn Clock) -> Result<Acceptor, Box<dyn Error>> {
    let authority =
        Authority::new("Geminga temporary CA", UNIX_EPOCH + Duration::from_millis(clock.wall_ms()))?;
    Ok(Acceptor::generated(authority.server("Geminga", &["localhost"])?)?)
}
