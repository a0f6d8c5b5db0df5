//! The addresses and credentials of another cluster. No type here implements `Debug`, and no error quotes a
//! value, so that a token cannot reach a log.

use geminga_common::tls::KeyPairFiles;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

const PLUGIN_PACKAGE: &str = "org.apache.pulsar.client.impl.auth.";

/// How to reach a cluster. The fields are those of Pulsar's `ClusterData`.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RemoteCluster {
    /// `token:TOKEN` or `file:PATH` for a token; `tlsCertFile:PATH,tlsKeyFile:PATH` for a certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_parameters: Option<String>,
    /// Pulsar's class name of `AuthenticationToken` or `AuthenticationTls`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_plugin: Option<String>,
    /// The client certificate, as a PEM file on every broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_client_certificate_file_path: Option<String>,
    /// The key of the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_client_key_file_path: Option<String>,
    /// Use the TLS URLs. They are also used if there is no `brokerServiceUrl`.
    pub broker_client_tls_enabled: bool,
    /// The CA certificates to trust, as a PEM file on every broker; those of the system by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_client_trust_certs_file_path: Option<String>,
    /// The `pulsar://` URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_service_url: Option<String>,
    /// The `pulsar+ssl://` URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_service_url_tls: Option<String>,
    /// The advertised listener to ask for in lookups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener_name: Option<String>,
    /// The `http://` URL, through which topics and partitions are created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_url: Option<String>,
    /// The `https://` URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_url_tls: Option<String>,
}

/// A validated [`RemoteCluster`].
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The `host:port` addresses for lookups; at least one.
    pub brokers: Vec<String>,
    /// The `host:port` addresses of the admin API.
    pub admin: Vec<String>,
    /// If set, all connections use TLS.
    pub tls: Option<TlsFiles>,
    /// How to authenticate.
    pub login: Login,
    /// The advertised listener to ask for in lookups.
    pub listener: Option<String>,
}

/// The files of a TLS client.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// `None` selects the CA certificates of the system.
    pub ca: Option<PathBuf>,
    /// The client certificate.
    pub own: Option<KeyPairFiles>,
}

/// How a replicator authenticates.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// It sends no credentials.
    None,
    /// With this token.
    Token(String),
    /// With the token that this file holds at the time.
    TokenFile(PathBuf),
    /// With its client certificate.
    Certificate,
}

impl RemoteCluster {
    /// Validates the record. It opens no file and no connection.
    pub fn endpoint(&self) -> Result<Endpoint, String> {
        let parse = |field: &str, url: &Option<String>, scheme: &str, port| match url {
            None => Ok(Vec::new()),
            Some(url) => addresses(url, scheme, port)
                .ok_or_else(|| format!("{field} must have the form {scheme}://HOST:PORT")),
        };
        let plain = (
            parse("brokerServiceUrl", &self.broker_service_url, "pulsar", 6650)?,
            parse("serviceUrl", &self.service_url, "http", 80)?,
        );
        let secure = (
            parse("brokerServiceUrlTls", &self.broker_service_url_tls, "pulsar+ssl", 6651)?,
            parse("serviceUrlTls", &self.service_url_tls, "https", 443)?,
        );
        let uses_tls = self.broker_client_tls_enabled || self.broker_service_url.is_none();
        let (brokers, admin) = if uses_tls { secure } else { plain };
        if brokers.is_empty() {
            return Err("brokerServiceUrl is required, or brokerServiceUrlTls for TLS".to_owned());
        }
        let (login, own) = self.credentials()?;
        let ca = self.broker_client_trust_certs_file_path.as_ref().map(PathBuf::from);
        if !uses_tls && (ca.is_some() || own.is_some()) {
            return Err("certificates need brokerClientTlsEnabled".to_owned());
        }
        let tls = uses_tls.then_some(TlsFiles { ca, own });
        Ok(Endpoint { brokers, admin, tls, login, listener: self.listener_name.clone() })
    }

    fn credentials(&self) -> Result<(Login, Option<KeyPairFiles>), &'static str> {
        let parameters = self.authentication_parameters.as_deref().unwrap_or_default().trim();
        let named = named_parameters(parameters);
        let cert = named.get("tlsCertFile").or(self.broker_client_certificate_file_path.as_ref());
        let own = match (cert, named.get("tlsKeyFile").or(self.broker_client_key_file_path.as_ref())) {
            (Some(cert), Some(key)) => Some(KeyPairFiles { cert: cert.into(), key: key.into() }),
            (None, None) => None,
            _ => return Err("a client certificate and its key must be given together"),
        };
        let plugin = self.authentication_plugin.as_deref().map(|it| it.trim_start_matches(PLUGIN_PACKAGE));
        let login = match (plugin, named.get("file")) {
            (None, _) if parameters.is_empty() => Login::None,
            (Some("AuthenticationTls"), _) if own.is_some() => Login::Certificate,
            (Some("AuthenticationTls"), _) => return Err("AuthenticationTls needs a certificate and a key"),
            (Some("AuthenticationToken"), Some(path)) => {
                Login::TokenFile(path.trim_start_matches("//").into())
            }
            (Some("AuthenticationToken"), None) => {
                let token = named.get("token").map_or(parameters, String::as_str);
                if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
                    return Err("authenticationParameters must be token:TOKEN or file:PATH");
                }
                Login::Token(token.to_owned())
            }
            _ => {
                return Err("authenticationPlugin must be Pulsar's AuthenticationToken or AuthenticationTls");
            }
        };
        Ok((login, own))
    }
}

/// Parses a JSON object or `name:value,name:value`.
fn named_parameters(text: &str) -> BTreeMap<String, String> {
    serde_json::from_str(text).unwrap_or_else(|_| {
        let pairs = text.split(',').filter_map(|pair| pair.split_once(':'));
        pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect()
    })
}

/// The `host:port` addresses in `scheme://host[:port][,host[:port]]...`; `None` if the URL has another form.
#[must_use]
pub fn addresses(url: &str, scheme: &str, default_port: u16) -> Option<Vec<String>> {
    let address = |text: &str| {
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)?),
            None => (text, default_port),
        };
        let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let (name, punctuation) = ipv6.map_or((host, "-._"), |address| (address, ":."));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
        (!name.is_empty() && name.chars().all(is_allowed)).then(|| format!("{host}:{port}"))
    };
    url.strip_prefix(scheme)?.strip_prefix("://")?.trim_end_matches('/').split(',').map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn a_url_has_only_hosts_and_ports() {
        assert_eq!(
            addresses("p://a,b:2,[::1],[::1]:3/", "p", 1).unwrap(),
            ["a:1", "b:2", "[::1]:1", "[::1]:3"]
        );
        for bad in ["q://a", "p://", "p://a/b", "p://user:secret@a", "p://a:0", "p://a:65536", "p://a,"] {
            assert_eq!(addresses(bad, "p", 1), None, "{bad}");
        }
    }

    #[test]
    fn parsed_addresses_parse_to_themselves() {
        let mut rng = Rng::seeded(1);
        let parts = ["a", "7", ":", ",", "[", "]", "/", "@", "é", "+", "."];
        for length in (0..9).cycle().take(20_000) {
            let text: String = (0..length).map(|_| parts[rng.next_u64() as usize % parts.len()]).collect();
            if let Some(parsed) = addresses(&format!("p://{text}"), "p", 1) {
                assert_eq!(addresses(&format!("p://{}", parsed.join(",")), "p", 2), Some(parsed), "{text}");
            }
        }
    }

    #[test]
    fn a_token_can_be_given_in_each_of_pulsars_forms() {
        let login = |parameters: &str| {
            let cluster = RemoteCluster {
                broker_service_url: Some("pulsar://a".to_owned()),
                authentication_plugin: Some(format!("{PLUGIN_PACKAGE}AuthenticationToken")),
                authentication_parameters: Some(parameters.to_owned()),
                ..RemoteCluster::default()
            };
            cluster.endpoint().map(|endpoint| endpoint.login)
        };
        for form in ["a.b", "token:a.b", r#"{"token":"a.b"}"#] {
            assert!(login(form) == Ok(Login::Token("a.b".to_owned())), "{form}");
        }
        assert!(login("file:///a/b") == Ok(Login::TokenFile("/a/b".into())));
        assert!(login("token:top secret").is_err_and(|error| !error.contains("secret")));
    }
}
