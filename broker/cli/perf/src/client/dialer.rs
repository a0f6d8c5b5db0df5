//! Opens sockets to brokers, with or without TLS, and supplies the credentials for them.

use anyhow::{Context as _, Result, anyhow, bail};
use geminga_admin::{Credentials, Login};
use geminga_common::error::Code;
use geminga_common::tls::{self, Connector, Stream};
use geminga_proto::pulsar::{AuthData, CommandLookupTopicResponse};
use tokio::net::TcpStream;

const PLAIN_SCHEME: &str = "pulsar://";
const TLS_SCHEME: &str = "pulsar+ssl://";

/// How all connections of a run are made. The service URL decides whether they use TLS.
pub(super) struct Dialer {
    tls: Option<Connector>,
    credentials: Credentials,
}

impl Dialer {
    pub(super) fn new(service_url: &str, credentials: &Credentials) -> Result<Self> {
        let tls = if service_url.starts_with(TLS_SCHEME) {
            Some(credentials.connector()?)
        } else {
            credentials.check_plain(service_url, TLS_SCHEME)?;
            None
        };
        Ok(Self { tls, credentials: credentials.clone() })
    }

    /// Connects to `host:port`.
    pub(super) async fn connect(&self, address: &str) -> Result<Stream> {
        let socket =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        let Some(connector) = &self.tls else { return Ok(Stream::Plain(socket)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        connector.connect(host, socket).await.map_err(|error| {
            anyhow!(
                "{}: the TLS handshake with {address} failed: {}. Check --url and --tls-ca-file",
                Code::TLS_HANDSHAKE,
                tls::explain(&error)
            )
        })
    }

    /// The current credentials, for CONNECT and AUTH_RESPONSE. A certificate is the last choice.
    pub(super) fn auth_data(&self) -> Result<AuthData> {
        let (method, data) = match self.credentials.login()? {
            Some(Login::Token(token)) => ("token", token),
            Some(Login::Basic { user, password }) => ("basic", format!("{user}:{password}")),
            None if self.credentials.key_pair().is_some() => ("tls", String::new()),
            None => return Ok(AuthData::default()),
        };
        Ok(AuthData { auth_method_name: Some(method.to_owned()), auth_data: Some(data.into_bytes().into()) })
    }

    /// `host:port` of the broker that a lookup names. A client that uses TLS never falls back to a plain port.
    pub(super) fn broker_address(&self, lookup: &CommandLookupTopicResponse) -> Result<String> {
        let (url, scheme) = match self.tls {
            Some(_) => (lookup.broker_service_url_tls(), TLS_SCHEME),
            None => (lookup.broker_service_url(), PLAIN_SCHEME),
        };
        if !url.starts_with(scheme) {
            bail!("the topic's broker advertises no {scheme} URL. Open the same ports on all brokers");
        }
        address(url)
    }
}

/// `host:port` of a service URL.
pub(super) fn address(url: &str) -> Result<String> {
    let (rest, default_port) = match (url.strip_prefix(PLAIN_SCHEME), url.strip_prefix(TLS_SCHEME)) {
        (Some(rest), _) => (rest, 6650),
        (_, Some(rest)) => (rest, 6651),
        _ => bail!("{url} is not a {PLAIN_SCHEME} or {TLS_SCHEME} URL"),
    };
    let host = rest.trim_end_matches('/');
    if host.is_empty() || host.contains('/') {
        bail!("{url} is not a valid service URL; expected pulsar://host:port");
    }
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    Ok(if has_port { host.to_owned() } else { format!("{host}:{default_port}") })
}

#[cfg(test)]
mod tests {
    use super::address;

    #[test]
    fn a_url_names_one_host_and_maybe_a_port() {
        assert_eq!(address("pulsar://a:1").expect("valid"), "a:1");
        assert_eq!(address("pulsar://a/").expect("valid"), "a:6650");
        assert_eq!(address("pulsar+ssl://a").expect("valid"), "a:6651");
        assert_eq!(address("pulsar://[::1]:7").expect("valid"), "[::1]:7");
        for bad in ["http://a:1", "pulsar+ssl://", "pulsar://", "pulsar://a/b"] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }
}
