//! The client side of a TLS connection.

use super::{KeyPairFiles, Stream, pem, provider, version1, within_handshake_timeout};
use crate::watched_files::{File, FileError, Watched};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::ffi::OsString;
use std::io::{Error, ErrorKind};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use tokio::net::TcpStream;

/// The file that `SSL_CERT_FILE` names, or else the one in which this Linux distribution keeps its trusted
/// CA certificates.
#[must_use]
pub fn system_ca_file() -> Option<&'static Path> {
    static CHOSEN: LazyLock<Option<OsString>> = LazyLock::new(|| std::env::var_os("SSL_CERT_FILE"));
    let known =
        ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
    CHOSEN.iter().map(Path::new).chain(known.map(Path::new)).find(|path| path.exists())
}

/// Performs a client's TLS handshake. The server's certificate and name are always verified. Cheap to clone.
#[derive(Clone)]
pub struct Connector(Arc<Watched<ClientConfig>>);

impl Connector {
    /// Loads the CA certificates to trust and, for mutual TLS, the client's own certificate. `alpn` lists the
    /// application protocols to offer, and may be empty.
    pub fn load(
        ca: &Path,
        own: Option<&KeyPairFiles>,
        alpn: &'static [&'static str],
    ) -> Result<Self, FileError> {
        let mut paths = vec![ca.to_owned()];
        paths.extend(own.into_iter().flat_map(|own| [own.cert.clone(), own.key.clone()]));
        Ok(Self(Arc::new(Watched::load(paths, move |files| client_config(files, alpn))?)))
    }

    /// Like [`Self::load`], for PEM texts. `own` is a certificate with its key.
    pub fn of_texts(ca: String, own: Option<(String, String)>) -> Result<Self, FileError> {
        let own = own
            .into_iter()
            .flat_map(|(cert, key)| [("the client certificate", cert), ("the client key", key)]);
        let files: Vec<_> =
            [("the CA", ca)].into_iter().chain(own).map(|(name, text)| File::generated(name, text)).collect();
        Ok(Self(Arc::new(Watched::load(Vec::new(), move |_| client_config(&files, &[]))?)))
    }

    /// The current configuration, for an HTTP client that performs its own handshakes.
    #[must_use]
    pub fn config(&self) -> ClientConfig {
        ClientConfig::clone(&self.0.get())
    }

    /// Performs the handshake, within [`super::HANDSHAKE_TIMEOUT`]. The server's certificate must be valid
    /// for `host`, a DNS name or an IP address.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> std::io::Result<Stream> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
        let handshake = tokio_rustls::TlsConnector::from(self.0.get()).connect(name, socket.into());
        Ok(Stream::Tls(Box::new(within_handshake_timeout(handshake).await?.into())))
    }
}

/// `files` is the CA file, optionally followed by the client's certificate and key.
fn client_config(files: &[File], alpn: &[&str]) -> Result<ClientConfig, FileError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_root_certificates(pem::roots(&files[0])?);
    let mut config = match files {
        [_, cert, key] => {
            let own = certified_key(pem::certificates(cert)?, pem::private_key(key)?);
            let own = own.map_err(|error| pem::unusable_pair(cert, &error))?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
        }
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Checks that the key belongs to the first certificate, which may be of version 1.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let Some(public) = version1::Certificate::parse(&chain[0]).map(|it| it.public_key().to_vec()) else {
        return CertifiedKey::from_der(chain, key, &provider());
    };
    let key = provider().key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|own| *own != *public) {
        return Err(rustls::InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}
