//! TLS for listeners and outgoing connections, with rustls. Certificates are reloaded when their files change.

mod acceptor;
mod connector;
mod diagnosis;
pub mod generate;
mod pem;
mod settings;
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod version1;

pub use acceptor::{Acceptor, ClientAuth};
pub use connector::{Connector, system_ca_file};
pub use diagnosis::{explain, starts_like_tls};
pub use settings::Settings;
pub use socket::Socket;
pub use stream::{PeerCertificate, ReadHalf, Stream, WriteHalf};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The time allowed for a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The PEM files of a certificate chain and its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPairFiles {
    /// The certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The private key, unencrypted.
    pub key: PathBuf,
}

/// The cryptography of all TLS connections. AES-128 is preferred because it takes the least CPU time.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.sort_by_key(|suite| *suite != aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

async fn within_handshake_timeout<T>(
    handshake: impl Future<Output = std::io::Result<T>>,
) -> std::io::Result<T> {
    let timed_out = |_| std::io::Error::new(std::io::ErrorKind::TimedOut, "the TLS handshake timed out");
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(timed_out)?
}
