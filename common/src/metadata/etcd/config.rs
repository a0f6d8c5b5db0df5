//! Connection settings for etcd. The caller fills them in from files and flags.

use super::super::keys::ALL_CLUSTERS;
use super::ConnectError;
use etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use std::time::Duration;

/// Keepalive ping interval on a quiet connection, such as one with only watches. etcd closes a connection
/// with "too_many_pings" if pings are more frequent than `--grpc-keepalive-min-time` (5 s by default).
const PING_INTERVAL: Duration = Duration::from_secs(6);

/// How to reach etcd.
#[derive(Clone)]
pub struct Config {
    /// Client URLs of members, `http://host:port` or `https://host:port`. List all of them: calls fail over
    /// between them.
    pub endpoints: Vec<String>,
    /// The key prefix that the etcd user may read and write. Health probes of etcd members read it as a key.
    pub prefix: String,
    /// User name and password, if etcd has authentication enabled.
    pub user: Option<(String, String)>,
    /// The TLS certificates, required for `https` endpoints.
    pub tls: Option<Tls>,
    /// Timeout of one etcd call. Default 2 s; from 100 ms to a third of the TTL of the process's lease, so
    /// that three renewal attempts fit into the TTL.
    pub call_timeout: Duration,
    /// How long to wait for etcd at start-up. Default 30 s.
    pub start_timeout: Duration,
    /// etcd's `--quota-backend-bytes`, which it reports itself only from version 3.6. Default 2 GiB.
    pub quota_bytes: u64,
}

/// TLS certificates in PEM format.
#[derive(Clone)]
pub struct Tls {
    /// The CA certificate that signed etcd's certificate.
    pub ca: Vec<u8>,
    /// Client certificate and key, if etcd requires mutual TLS.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// Omits the password and the private key.
impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("endpoints", &self.endpoints)
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .field("tls", &self.tls.is_some())
            .finish_non_exhaustive()
    }
}

impl Config {
    /// Settings for an etcd without login or TLS.
    #[must_use]
    pub fn plain(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            prefix: ALL_CLUSTERS.to_owned(),
            user: None,
            tls: None,
            call_timeout: Duration::from_secs(2),
            start_timeout: Duration::from_secs(30),
            quota_bytes: 2 << 30,
        }
    }

    /// Checks the URLs, without connecting.
    ///
    /// # Errors
    /// A URL is missing, is malformed, or does not match the TLS settings.
    pub fn check(&self) -> Result<(), ConnectError> {
        let refuse = |why: String| Err(ConnectError::Config(why));
        if self.endpoints.is_empty() {
            return refuse("no etcd URL is given; set metadata.url".to_owned());
        }
        for endpoint in &self.endpoints {
            match (endpoint.strip_prefix("http://"), endpoint.strip_prefix("https://")) {
                (Some(_), _) if self.tls.is_some() => {
                    return refuse(format!("TLS certificates are set, but {endpoint} is not an https URL"));
                }
                (_, Some(_)) if self.tls.is_none() => {
                    return refuse(format!("{endpoint} needs a CA certificate; set metadata.ca_file"));
                }
                (Some(_), _) | (_, Some(_)) => {}
                (None, None) => return refuse(format!("`{endpoint}` is not an http:// or https:// URL")),
            }
        }
        Ok(())
    }

    /// The connection options for `etcd-client`. They omit the credentials, because `Member` logs in to each
    /// etcd member on first use.
    pub(super) fn options(&self) -> ConnectOptions {
        // Pings detect a silently dead peer. `require_leader` makes a member without a leader fail calls at
        // once.
        let mut options = ConnectOptions::new()
            .with_keep_alive(PING_INTERVAL, self.call_timeout)
            .with_keep_alive_while_idle(false)
            .with_connect_timeout(self.call_timeout)
            .with_require_leader(true);
        if let Some(tls) = &self.tls {
            let mut with = TlsOptions::new().ca_certificate(Certificate::from_pem(&tls.ca));
            if let Some((certificate, key)) = &tls.identity {
                with = with.identity(Identity::from_pem(certificate, key));
            }
            options = options.with_tls(with);
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_are_no_more_frequent_than_etcd_allows() {
        let mut config = Config::plain(vec!["http://127.0.0.1:1".to_owned()]);
        config.call_timeout = Duration::from_millis(100);
        // etcd-client exposes its options only through `Debug`.
        let options = format!("{:?}", config.options());
        assert!(options.contains("keep_alive: Some((6s, 100ms))"), "{options}");
    }
}
