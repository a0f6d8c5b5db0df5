//! The server side of a TLS connection.

use super::generate::Issued;
use super::{KeyPairFiles, Stream, pem, provider, version1, within_handshake_timeout};
use crate::watched_files::{File, FileError, Watched};
use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Whether a listener asks clients for a certificate, and the CA file against which it is verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    /// No certificate is requested.
    None,
    /// A client may present none, but an invalid one ends the handshake.
    Optional(PathBuf),
    /// Every client needs a valid certificate.
    Required(PathBuf),
}

/// Performs the server's TLS handshake with the current certificate. Cheap to clone.
#[derive(Clone)]
pub struct Acceptor {
    config: Arc<Watched<ServerConfig>>,
    alpn: &'static [&'static str],
}

impl Acceptor {
    /// Loads the certificates. `alpn` lists the application protocols to offer, and may be empty.
    pub fn load(
        own: &KeyPairFiles,
        clients: &ClientAuth,
        alpn: &'static [&'static str],
    ) -> Result<Self, FileError> {
        let mut paths = vec![own.cert.clone(), own.key.clone()];
        if let ClientAuth::Optional(ca) | ClientAuth::Required(ca) = clients {
            paths.push(ca.clone());
        }
        let required = matches!(clients, ClientAuth::Required(_));
        let build = move |files: &[File]| server_config(&files[0], &files[1], files.get(2), required);
        Ok(Self { config: Arc::new(Watched::load(paths, build)?), alpn })
    }

    /// Uses a certificate that is only in memory, and asks clients for none.
    pub fn generated(own: Issued) -> Result<Self, FileError> {
        let cert = File::generated("the generated certificate", own.cert);
        let key = File::generated("the generated key", own.key);
        let config = Watched::load(Vec::new(), move |_| server_config(&cert, &key, None, false))?;
        Ok(Self { config: Arc::new(config), alpn: &[] })
    }

    /// Uses the same certificates, and offers other application protocols.
    #[must_use]
    pub fn with_alpn(&self, alpn: &'static [&'static str]) -> Self {
        Self { config: self.config.clone(), alpn }
    }

    /// Performs the handshake, within [`super::HANDSHAKE_TIMEOUT`].
    pub async fn accept(&self, socket: TcpStream) -> std::io::Result<Stream> {
        let mut config = self.config.get();
        if !self.alpn.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols =
                self.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        }
        let handshake = tokio_rustls::TlsAcceptor::from(config).accept(socket.into());
        Ok(Stream::Tls(Box::new(within_handshake_timeout(handshake).await?.into())))
    }
}

fn server_config(
    cert: &File,
    key: &File,
    ca: Option<&File>,
    required: bool,
) -> Result<ServerConfig, FileError> {
    let chain = pem::certificates(cert)?;
    if version1::Certificate::parse(&chain[0]).is_some() {
        return Err(cert
            .invalid("a server cannot use an X.509 version 1 certificate. Issue one with a subjectAltName"));
    }
    let verifier = match ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ca) => {
            let roots = Arc::new(pem::roots(ca)?);
            let algorithms = provider().signature_verification_algorithms;
            let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
            let builder = if required { builder } else { builder.allow_unauthenticated() };
            let standard = builder.build().map_err(|error| ca.invalid(error))?;
            Arc::new(version1::Verifier { standard, roots, algorithms })
        }
    };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, pem::private_key(key)?)
        .map_err(|error| pem::unusable_pair(cert, &error))?;
    config.ignore_client_order = true;
    // A resumed session would skip the verification of a client certificate that has since expired.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
