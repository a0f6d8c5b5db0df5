//! Relays a client to the broker that its CONNECT names in `proxy_to_broker_url`.
//!
//! The name only selects a registered broker, and the address that is dialled comes from that broker's record.
//! This broker ends the client's TLS and tells the target the client's address and certificate. The target then
//! authenticates and authorizes the client like any other. After CONNECT, bytes are copied without being parsed.

use bytes::{BufMut as _, Bytes};
use geminga_broker_cluster::{Peer, authority};
use geminga_broker_gateway::Core;
use geminga_broker_rpc::{Encoding, Link, Rpc, Service};
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::error::Code;
use geminga_common::tls::{PeerCertificate, ReadHalf, Stream, WriteHalf};
use geminga_common::zones::Meter;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The size of the buffer for each direction.
const BUFFER: usize = 32 << 10;

/// The client at the other end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub(crate) address: SocketAddr,
    pub(crate) certificate: Option<PeerCertificate>,
    /// The connection comes from another broker. It is never relayed again.
    pub(crate) is_relayed: bool,
}

/// The first frame of a relayed connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    address: SocketAddr,
    /// The common name and the expiry time.
    certificate: Option<(Option<String>, u64)>,
    /// The relaying broker's process.
    process: u64,
}

impl Origin {
    fn encode(&self, core: &Core) -> Bytes {
        let certificate = self.certificate.clone().map(|it| (it.common_name, it.expires_ms));
        core.encoding().encode(&Header { address: self.address, certificate, process: core.process() })
    }

    /// Also returns the relaying broker's process.
    pub(crate) fn decode(header: &[u8]) -> Option<(Self, u64)> {
        let Header { address, certificate, process } = Encoding::decode(header)?;
        let certificate =
            certificate.map(|(common_name, expires_ms)| PeerCertificate { common_name, expires_ms });
        Some((Self { address, certificate, is_relayed: true }, process))
    }
}

/// Why a client cannot be relayed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RelayError {
    #[error(
        "{}: proxy_to_broker_url names no running broker of this cluster. Look the topic up again",
        Code::BROKER_UNREACHABLE
    )]
    UnknownBroker,
    #[error("{code}: cannot relay the connection: {0}", code = Code::BROKER_UNREACHABLE)]
    Unreachable(String),
    #[error(
        "{}: cannot relay the connection: this broker is at its connection limit",
        Code::TOO_MANY_CONNECTIONS
    )]
    Full,
}

fn unreachable(error: impl std::fmt::Display) -> RelayError {
    RelayError::Unreachable(error.to_string())
}

/// Opens connections to other brokers on behalf of clients.
pub(crate) struct Relay {
    core: Arc<Core>,
    link: Link,
    limiter: Arc<ConnectionLimiter>,
}

impl Relay {
    pub(crate) fn new(core: Arc<Core>, link: Link, limiter: Arc<ConnectionLimiter>) -> Self {
        Self { core, link, limiter }
    }

    /// Whether `target`, the `host:port` from a CONNECT, is another broker than this one.
    pub(crate) fn is_needed_for(&self, target: &str) -> bool {
        let own = self.core.addresses();
        !is_named(&own.pulsar, target) && !own.tls.as_ref().is_some_and(|tls| is_named(&tls.pulsar, target))
    }

    /// Connects to the registered broker that `target` names. `connect` is the client's encoded CONNECT command.
    pub(crate) async fn open(
        &self,
        target: &str,
        origin: &Origin,
        connect: &[u8],
    ) -> Result<Upstream, RelayError> {
        // The second socket counts against the limit too, because the limit stands for open files.
        let permit = self.limiter.admit(origin.address, self.core.clock().mono()).ok_or(RelayError::Full)?;
        permit.set_active();
        let is_target = |peer: &Arc<Peer>| {
            is_named(&peer.member.pulsar_url, target)
                || peer.tls.as_ref().is_some_and(|tls| is_named(&tls.pulsar, target))
        };
        let peer = self.core.peers().all().into_iter().find(is_target).ok_or(RelayError::UnknownBroker)?;
        let process = peer.process;
        let header = origin.encode(&self.core);
        let meter = self.link.meter(&peer.link);
        let stream = tokio::select! {
            stream = self.link.open_stream(Service::Relay, &peer.link, &header) => stream.map_err(unreachable)?,
            () = self.core.rpc().departure(process) => return Err(RelayError::UnknownBroker),
        };
        let mut frame = Vec::with_capacity(connect.len() + 8);
        frame.put_u32(connect.len() as u32 + 4);
        frame.put_u32(connect.len() as u32);
        frame.put_slice(connect);
        Ok(Upstream { stream, meter, pending: frame, permit, rpc: self.core.rpc().clone(), process })
    }
}

/// Whether `target` is the host and port of `url`. Some clients drop the brackets of an IPv6 address.
fn is_named(url: &str, target: &str) -> bool {
    let plain = |text: &str| authority(text).replace(['[', ']'], "");
    plain(url).eq_ignore_ascii_case(&plain(target))
}

/// The connection to the broker that serves a relayed client.
pub(crate) struct Upstream {
    stream: Stream,
    meter: Meter,
    /// The bytes that were read from the client before it was relayed.
    pub(crate) pending: Vec<u8>,
    permit: ConnectionPermit,
    rpc: Arc<Rpc>,
    /// The other broker's process.
    process: u64,
}

impl std::fmt::Debug for Upstream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Upstream")
    }
}

impl Upstream {
    /// Copies bytes in both directions. The other broker and the client check each other's liveness. When one
    /// direction has ended, the other gets one keep-alive interval to finish. The relay ends at once when either
    /// broker leaves the cluster.
    pub(crate) async fn run(self, from_client: ReadHalf, to_client: WriteHalf, keep_alive: Duration) {
        let (from_broker, to_broker) = self.stream.into_split();
        let from_broker = self.meter.clone().wrap(from_broker);
        let to_broker = self.meter.wrap(to_broker);
        // The broker may stop reading for long, to apply back-pressure.
        let mut up = pin!(copy((&self.pending[..]).chain(from_client), to_broker, Duration::MAX));
        // While a write to the client is blocked, the end of the broker's connection would go unnoticed.
        let mut down = pin!(copy(from_broker, to_client, 3 * keep_alive));
        let _closed_either_way = tokio::select! {
            _ = &mut up => timeout(keep_alive, down).await,
            _ = &mut down => timeout(keep_alive, up).await,
            () = self.rpc.departure(self.process) => return,
            () = self.permit.evicted() => return,
        };
    }
}

/// Copies until `from` ends or fails, and then shuts `to` down.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    write_limit: Duration,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER);
    while let Ok(1..) = from.read_buf(&mut buffer).await {
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        timeout(write_limit, write).await??;
        buffer.clear();
    }
    timeout(write_limit, to.shutdown()).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_must_match_host_and_port() {
        for (url, target, named) in [
            ("pulsar://broker-1:6650", "Broker-1:6650", true),
            ("pulsar+ssl://broker-1:6651", "pulsar+ssl://broker-1:6651", true),
            ("pulsar://[::1]:6650", "::1:6650", true),
            ("pulsar://broker-1:6650", "broker-1:665", false),
            ("pulsar://broker-1:6650", "broker-1", false),
        ] {
            assert_eq!(is_named(url, target), named, "{url} {target}");
        }
    }
}
