//! The TLS and login flags of commands that connect to a broker.

use anyhow::{Context as _, Result, anyhow, ensure};
use geminga_common::error::{Code, Coded as _};
use geminga_common::tls::{Connector, KeyPairFiles, system_ca_file};
use geminga_common::watched_files::File;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The environment variable that holds a token.
const TOKEN_VARIABLE: &str = "GEMINGA_TOKEN";

/// The heading of the connection flags in `--help`.
pub(crate) const CONNECTION: &str = "Connection";

/// A client's certificates and login. No flag takes a secret itself, because other users can see flags.
#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize)]
pub struct Credentials {
    /// PEM file with the CA certificates against which the broker is verified. Default: those of the system.
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION)]
    pub tls_ca_file: Option<PathBuf>,
    /// PEM file with a client certificate. Without a token, its common name is the client's role.
    #[arg(long, value_name = "FILE", requires = "tls_key_file", global = true, help_heading = CONNECTION)]
    pub tls_cert_file: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert-file.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file", global = true, help_heading = CONNECTION)]
    pub tls_key_file: Option<PathBuf>,
    /// File with a token. It is read again whenever the token is needed. Default: the token in the
    /// environment variable `GEMINGA_TOKEN`, if any.
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION)]
    pub token_file: Option<PathBuf>,
    /// User name for Basic authentication.
    #[arg(long, value_name = "NAME", requires = "password_file", conflicts_with = "token_file")]
    #[arg(global = true, help_heading = CONNECTION)]
    pub user: Option<String>,
    /// File whose first line is the password of --user.
    #[arg(long, value_name = "FILE", requires = "user", global = true, help_heading = CONNECTION)]
    pub password_file: Option<PathBuf>,
}

/// The secret that a client presents.
pub enum Login {
    /// A token.
    Token(String),
    /// Basic authentication.
    Basic {
        /// The user name, which is the role.
        user: String,
        /// The password.
        password: String,
    },
}

impl Credentials {
    /// Reads the password or the token, if one is configured.
    pub fn login(&self) -> Result<Option<Login>> {
        let (Some(user), Some(path)) = (&self.user, &self.password_file) else {
            return Ok(self.token()?.map(Login::Token));
        };
        let file = File::read(path).map_err(|error| anyhow!("{}: --password-file: {error}", error.code()))?;
        let password = geminga_common::text::first_line(&file.bytes).ok();
        let password = password.filter(|line| !line.is_empty()).with_context(|| {
            format!("{}: the first line of {} is not a password", Code::CONFIG_INVALID, path.display())
        })?;
        Ok(Some(Login::Basic { user: user.clone(), password }))
    }

    /// Completes these credentials with a context's. An identity replaces the context's as a whole.
    pub(crate) fn or(self, context: Self) -> Self {
        let tls_ca_file = self.tls_ca_file.clone().or(context.tls_ca_file.clone());
        let has_identity = self.token_file.is_some() || self.user.is_some() || self.tls_cert_file.is_some();
        Self { tls_ca_file, ..if has_identity { self } else { context } }
    }

    /// The paths of all files.
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { tls_ca_file, tls_cert_file, tls_key_file, token_file, password_file, .. } = self;
        [tls_ca_file, tls_cert_file, tls_key_file, token_file, password_file].into_iter().flatten()
    }

    fn token(&self) -> Result<Option<String>> {
        match (&self.token_file, std::env::var_os(TOKEN_VARIABLE)) {
            (Some(path), _) => read_token(path, "--token-file").map(Some),
            (None, Some(token)) if !token.is_empty() => {
                parse_token(token.as_encoded_bytes(), TOKEN_VARIABLE).map(Some)
            }
            (None, _) => Ok(None),
        }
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
        let ca = self.tls_ca_file.as_deref().or(system_ca_file()).with_context(|| {
            format!("{}: this system has no CA certificates. Pass --tls-ca-file", Code::CONFIG_INVALID)
        })?;
        Connector::load(ca, self.key_pair().as_ref(), &[])
            .map_err(|error| anyhow!("{}: {error}", error.code()))
    }
}

/// Reads the token file that `flag` names.
pub(crate) fn read_token(path: &Path, flag: &str) -> Result<String> {
    let file = File::read(path).map_err(|error| anyhow!("{}: {flag}: {error}", Code::TOKEN_UNUSABLE))?;
    parse_token(&file.utf8(), path.display())
}

fn parse_token(bytes: &[u8], source: impl Display) -> Result<String> {
    let token = bytes.trim_ascii();
    ensure!(
        !token.is_empty() && token.iter().all(u8::is_ascii_graphic),
        "{}: {source} does not hold a token. Create one with `geminga token create`",
        Code::TOKEN_UNUSABLE
    );
    Ok(String::from_utf8_lossy(token).into_owned())
}
