//! Configuration errors and address parsing that all backends share.

use crate::config::{Config, redact_url};
use object_store::signer::Url;
use std::collections::BTreeMap;

/// The object store settings or credentials are invalid.
#[derive(Debug, thiserror::Error)]
pub enum SetUpError {
    /// The URL is malformed or has an unsupported scheme.
    #[error(
        "offload.url '{0}' is not supported; use s3://bucket/prefix, gs://bucket/prefix, \
         az://container/prefix or file:///directory"
    )]
    Url(String),
    /// The URL or endpoint contains user info, a query or a fragment, which would be ignored.
    #[error(
        "offload.{key} must not contain credentials or a query; write it as '{plain}'. Pass credentials in \
         the environment ({by}) or use a web identity or a role, and set the region in offload.region"
    )]
    CredentialsInUrl {
        /// The name of the setting that holds the rejected URL.
        key: &'static str,
        /// The URL or endpoint without its user info, query and fragment.
        plain: String,
        /// The environment variables that hold credentials for this kind of store.
        by: &'static str,
    },
    /// The endpoint is not a valid HTTP URL, or cannot be used with virtual-hosted-style requests.
    #[error("offload.endpoint '{0}' is invalid; use http://host:port or https://host:port{1}")]
    Endpoint(String, &'static str),
    /// The `object_store` library would percent-encode or normalise the URL's key prefix, so listed keys
    /// would not match the prefix.
    #[error(
        "offload.url has an invalid prefix '{0}'; use ASCII letters, digits, spaces and -_.,:;=+@&$!'(), \
         with single slashes and no . or .. segments"
    )]
    Prefix(String),
    /// The available credentials cannot be used.
    #[error("object store credentials: {0}")]
    Credentials(String),
    /// An environment variable cannot be honoured. Holds its name and advice.
    #[error("{0} in the server's environment cannot be used: {1}")]
    Environment(String, String),
    /// The `object_store` client rejects the settings.
    #[error("object store {0} cannot be used: {1}")]
    Client(String, object_store::Error),
}

/// The environment variables of a store: those with its `env_prefix`, without that prefix.
pub(super) fn variables(config: &Config) -> BTreeMap<String, String> {
    let own = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.to_str()?.strip_prefix(&config.env_prefix)?.to_owned(), value.into_string().ok()?))
    });
    own.collect()
}

/// The settings of an `object_store` client in the variables that start with `provider`.
pub(super) fn client_settings<K: std::str::FromStr>(config: &Config, provider: &str) -> Vec<(K, String)> {
    let own = variables(config).into_iter().filter(|(name, _)| name.starts_with(provider));
    own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value))).collect()
}

/// Parses an endpoint. It must be validated here, because the `object_store` clients panic on an invalid one.
pub(super) fn endpoint(text: &str) -> Result<Url, SetUpError> {
    let plain = !text.contains(|c: char| c.is_whitespace() || c.is_control());
    let url = Url::parse(text).ok().filter(|url| plain && url.has_host());
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| SetUpError::Endpoint(redact_url(text), ""))
}

/// Returns the URL prefix with a trailing slash, or an empty string.
pub(super) fn below(prefix: &str) -> String {
    if prefix.is_empty() { String::new() } else { format!("{prefix}/") }
}
