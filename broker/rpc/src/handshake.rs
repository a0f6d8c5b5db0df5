//! The handshake that starts every connection, after TLS if that is configured.
//!
//! | Frame | Sender | Contents |
//! |---|---|---|
//! | 1 | client | [`Hello`], as JSON |
//! | 2 | server | [`Answer`], as JSON |
//! | 3 | client | its proof, 32 bytes |
//!
//! A proof is the HMAC-SHA256, under the cluster's secret, of the sender's role, the server's nonce and the
//! greeting. It covers a nonce of each side, so it cannot be replayed. It also covers the dialled
//! address, so a process that has taken over a dead broker's port cannot pass it on to another broker.

use crate::frame;
use crate::secret::{Secret, random};
use geminga_common::error::Code;
use geminga_common::tls::{self, Acceptor, ClientAuth, Connector, Stream};
use geminga_common::watched_files::FileError;
use serde::{Deserialize, Serialize};
use std::io::{Error, Result};
use tokio::net::TcpStream;

/// The largest frame that a peer may send before it is authenticated.
const HANDSHAKE_FRAME_MAX: usize = 4096;
const OTHER_SECRET: &str = "the peer does not know the cluster's link secret";

/// What a connection is used for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// Requests about ownership, load and liveness.
    Control,
    /// Requests about the quotas of tenants and resource groups.
    Quota,
    /// Admin API requests for topics that the peer owns.
    Admin,
    /// A relayed client of the Pulsar protocol. After one frame, the connection carries the client's bytes.
    Relay,
    /// A stream of the WebSocket gateway in the format of release 0.2.
    Gateway,
    /// Any other stream.
    Protocol,
    /// Requests about transactions to topics. The peer sees `Control`, but the caller limits these connections.
    #[serde(rename(serialize = "control"))]
    Transactions,
    /// Likewise to coordinators. These wait for topics, so a shared limit could deadlock.
    #[serde(rename(serialize = "control"))]
    Coordinators,
    /// Likewise for commits to Iceberg tables, which wait for an object store.
    #[serde(rename(serialize = "control"))]
    Tables,
}

/// A broker's certificates for the link.
#[derive(Clone)]
pub struct LinkTls {
    acceptor: Acceptor,
    connector: Connector,
}

impl LinkTls {
    /// Loads the certificates. Returns `None` if `settings` leave mutual TLS off.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn load(settings: &tls::Settings) -> std::result::Result<Option<Self>, FileError> {
        let Some((ca, own)) = settings.cluster() else { return Ok(None) };
        let connector = Connector::load(&ca, Some(&own), &[])?;
        Ok(Some(Self { acceptor: Acceptor::load(&own, &ClientAuth::Required(ca), &[])?, connector }))
    }
}

/// The name and credentials of a broker on the link.
#[derive(Clone)]
pub struct Identity {
    /// The name of the cluster.
    pub cluster: String,
    /// The `host:port` that this broker advertises for its link.
    pub address: String,
    /// The cluster's secret.
    pub secret: Secret,
    /// `None` if the cluster has no CA.
    pub tls: Option<LinkTls>,
}

#[derive(Serialize, Deserialize)]
struct Hello {
    cluster: String,
    /// The address that the client has dialled.
    address: String,
    service: Service,
    nonce: [u8; 32],
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Accepted { nonce: [u8; 32], proof: Vec<u8> },
    Refused(String),
}

fn transcript(role: &[u8; 6], nonce: &[u8; 32], hello: &[u8]) -> Vec<u8> {
    [&role[..], &nonce[..], hello].concat()
}

impl Identity {
    /// Performs the client's side of the handshake with the broker at `address`.
    pub(crate) async fn connect(&self, socket: TcpStream, address: &str, service: Service) -> Result<Stream> {
        socket.set_nodelay(true)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let mut stream = match &self.tls {
            Some(tls) => tls.connector.connect(host, socket).await?,
            None => Stream::Plain(socket),
        };
        let cluster = self.cluster.clone();
        let address = address.to_owned();
        let hello = serde_json::to_vec(&Hello { cluster, address, service, nonce: random() })?;
        frame::write(&mut stream, &hello).await?;
        let answer = frame::read(&mut stream, HANDSHAKE_FRAME_MAX).await?;
        let (nonce, proof) = match serde_json::from_slice(&answer)? {
            Answer::Accepted { nonce, proof } => (nonce, proof),
            Answer::Refused(reason) => return Err(Error::other(reason)),
        };
        if !self.secret.verifies(&transcript(b"server", &nonce, &hello), &proof) {
            return Err(Error::other(OTHER_SECRET));
        }
        frame::write(&mut stream, &self.secret.sign(&transcript(b"client", &nonce, &hello))).await?;
        Ok(stream)
    }

    /// Performs the server's side of the handshake.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<(Stream, Service)> {
        socket.set_nodelay(true)?;
        let mut stream = match &self.tls {
            Some(tls) => tls.acceptor.accept(socket).await?,
            None => Stream::Plain(socket),
        };
        let hello = frame::read(&mut stream, HANDSHAKE_FRAME_MAX).await?;
        let service = match self.check(&hello) {
            Ok(service) => service,
            Err(reason) => {
                frame::write(&mut stream, &serde_json::to_vec(&Answer::Refused(reason.clone()))?).await?;
                return Err(Error::other(reason));
            }
        };
        let nonce = random();
        let proof = self.secret.sign(&transcript(b"server", &nonce, &hello));
        frame::write(&mut stream, &serde_json::to_vec(&Answer::Accepted { nonce, proof })?).await?;
        let proof = frame::read(&mut stream, HANDSHAKE_FRAME_MAX).await?;
        if !self.secret.verifies(&transcript(b"client", &nonce, &hello), &proof) {
            return Err(Error::other(OTHER_SECRET));
        }
        Ok((stream, service))
    }

    fn check(&self, hello: &[u8]) -> std::result::Result<Service, String> {
        let hello: Hello = serde_json::from_slice(hello)
            .map_err(|_| "the first frame is not a greeting that this release knows")?;
        if hello.cluster != self.cluster {
            return Err(format!("{}: the peer belongs to another cluster", Code::WRONG_CLUSTER));
        }
        if hello.address != self.address {
            return Err("the dialled address leads to another broker; check advertised_host".to_owned());
        }
        Ok(hello.service)
    }
}
