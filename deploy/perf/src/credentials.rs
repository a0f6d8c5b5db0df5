//! The TLS and token flags of commands that connect to a broker.

use anyhow::{Context as _, Result, anyhow, ensure};
use geminga_common::error::{Code, Coded as _};
use geminga_common::tls::{Connector, KeyPairFiles};
use geminga_common::watched_files::File;
use std::path::{Path, PathBuf};

/// The environment variable that holds a token.
const TOKEN_VARIABLE: &str = "GEMINGA_TOKEN";
/// Where Linux distributions keep their bundle of trusted CA certificates.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A client's certificates and token. No flag takes the token itself, because other users can see flags.
#[derive(clap::Args, Clone, Debug)]
pub struct Credentials {
    /// PEM file with the CA certificates against which the broker is verified. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    pub tls_ca_file: Option<PathBuf>,
    /// PEM file with a client certificate. Without a token, its common name is the client's role.
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert-file.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_key_file: Option<PathBuf>,
    /// File with a token. It is read again whenever the token is needed. Default: the token in the
    /// environment variable `GEMINGA_TOKEN`, if any.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

impl Credentials {
    /// Reads the token, if one is configured.
    pub fn token(&self) -> Result<Option<String>> {
        let code = Code::TOKEN_UNUSABLE;
        let (bytes, source) = match (&self.token_file, std::env::var_os(TOKEN_VARIABLE)) {
            (Some(path), _) => {
                let file = File::read(path).map_err(|error| anyhow!("{code}: --token-file: {error}"))?;
                (file.bytes, path.display().to_string())
            }
            (None, Some(token)) if !token.is_empty() => {
                (token.into_encoded_bytes(), TOKEN_VARIABLE.to_owned())
            }
            (None, _) => return Ok(None),
        };
        let token = bytes.trim_ascii();
        ensure!(
            !token.is_empty() && token.iter().all(u8::is_ascii_graphic),
            "{code}: {source} does not hold a token. Create one with `geminga token create`"
        );
        Ok(Some(String::from_utf8_lossy(token).into_owned()))
    }

    /// Rejects the TLS flags, for a `url` without TLS. `tls_scheme` is the scheme that they need.
    pub fn check_plain(&self, url: &str, tls_scheme: &str) -> Result<()> {
        ensure!(
            self.tls_ca_file.is_none() && self.tls_cert_file.is_none(),
            "{}: TLS files are given, but {url} does not use TLS. Pass a URL that starts with {tls_scheme}",
            Code::CONFIG_INVALID
        );
        Ok(())
    }

    /// The files of the client certificate, if there is one.
    #[must_use]
    pub fn key_pair(&self) -> Option<KeyPairFiles> {
        Some(KeyPairFiles { cert: self.tls_cert_file.clone()?, key: self.tls_key_file.clone()? })
    }

    /// Loads the certificates.
    pub fn connector(&self) -> Result<Connector> {
        let system = || SYSTEM_CA_FILES.into_iter().map(Path::new).find(|path| path.exists());
        let ca = self.tls_ca_file.as_deref().or_else(system).with_context(|| {
            format!("{}: this system has no CA certificates. Pass --tls-ca-file", Code::CONFIG_INVALID)
        })?;
        Connector::load(ca, self.key_pair().as_ref(), &[])
            .map_err(|error| anyhow!("{}: {error}", error.code()))
    }
}
