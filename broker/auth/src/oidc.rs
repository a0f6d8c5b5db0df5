//! OpenID Connect: finds an issuer's keys through discovery, and follows their rotation.
//!
//! Only configured issuers are contacted. Keys are fetched when a token needs them, and stay in use while the
//! issuer is unreachable.

use crate::AuthError;
use crate::token::{ClaimRules, Key, RSA, Token};
use geminga_common::clock::Mono;
use geminga_common::error::with_causes;
use geminga_common::watched_files::{File, FileError};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use parking_lot::Mutex;
use reqwest::{Certificate, Client, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The age at which keys are fetched again, so that a withdrawn key stops working.
const KEYS_MAX_AGE: Duration = Duration::from_secs(300);
/// The shortest time between two fetches, so that tokens with unknown key ids cannot flood the issuer.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The time allowed for one request to an issuer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest response of an issuer, in bytes.
const RESPONSE_MAX: usize = 1 << 20;

/// The configured issuers.
pub(crate) struct Oidc {
    issuers: Vec<Issuer>,
    /// Trusted CA certificates. If empty, the system's are used.
    roots: Vec<Certificate>,
    pub(crate) rules: ClaimRules,
}

struct Issuer {
    url: String,
    cache: Mutex<Cache>,
    /// Held during a fetch.
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Cache {
    keys: Arc<Vec<Key>>,
    /// The key set that `keys` was parsed from.
    source: Vec<Value>,
    version: u64,
    last_success: Option<Mono>,
    last_attempt: Option<Mono>,
    attempts: u64,
}

/// Parses a URL that the broker may contact: HTTPS, or HTTP on this machine.
pub(crate) fn check_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("{text:?} is not a URL: {error}"))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_loopback => Ok(url),
        _ => Err(format!("{text:?} must start with https://")),
    }
}

impl Oidc {
    pub(crate) fn new(
        issuers: &[String],
        rules: ClaimRules,
        ca_file: Option<&Path>,
    ) -> Result<Self, FileError> {
        let read_roots = |path| {
            let file = File::read(path)?;
            let roots = Certificate::from_pem_bundle(&file.utf8()).ok().filter(|roots| !roots.is_empty());
            roots.ok_or_else(|| file.invalid("it contains no valid PEM certificate"))
        };
        let roots = ca_file.map(read_roots).transpose()?.unwrap_or_default();
        let issuer =
            |url: &String| Issuer { url: url.clone(), cache: Mutex::default(), fetching: Default::default() };
        Ok(Self { issuers: issuers.iter().map(issuer).collect(), roots, rules })
    }

    /// A number that rises when an issuer's keys change.
    pub(crate) fn version(&self) -> u64 {
        self.issuers.iter().map(|issuer| issuer.cache.lock().version).sum()
    }

    /// The keys of the token's issuer, or `None` if the token does not name a configured issuer.
    pub(crate) async fn keys_for(
        &self,
        token: &Token<'_>,
        now: Mono,
    ) -> Result<Option<Arc<Vec<Key>>>, AuthError> {
        let Some(issuer) = self.issuers.iter().find(|issuer| token.issuer() == Some(&issuer.url)) else {
            return Ok(None);
        };
        let has_key = |cache: &Cache| cache.keys.iter().any(|key| token.fits(key));
        let (is_known, is_fresh, attempts) = {
            let cache = issuer.cache.lock();
            (has_key(&cache), cache.last_success.is_some_and(|at| now < at + KEYS_MAX_AGE), cache.attempts)
        };
        // Only a token with an unknown key waits for another client's fetch.
        let fetching = match (is_known, is_fresh) {
            (true, true) => None,
            (true, false) => issuer.fetching.try_lock().ok(),
            (false, _) => Some(issuer.fetching.lock().await),
        };
        if fetching.is_some() && issuer.begin_attempt(attempts, now) {
            let fetched = self.fetch(&issuer.url).await;
            issuer.store(fetched, now);
        }
        let cache = issuer.cache.lock();
        if !has_key(&cache) && cache.last_success != cache.last_attempt {
            return Err(AuthError::Unavailable("the keys of the token's issuer could not be fetched"));
        }
        Ok(Some(cache.keys.clone()))
    }

    async fn fetch(&self, issuer: &str) -> Result<Vec<Value>, String> {
        #[derive(Deserialize)]
        struct Discovery {
            issuer: String,
            jwks_uri: String,
        }
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Value>,
        }
        let mut builder =
            Client::builder().timeout(REQUEST_TIMEOUT).redirect(reqwest::redirect::Policy::none());
        let uses_tls = issuer.starts_with("https:");
        if !self.roots.is_empty() || !uses_tls {
            builder = builder.tls_certs_only(self.roots.clone());
        }
        let client = if uses_tls { builder.https_only(true) } else { builder.no_proxy() };
        let client = client.build().map_err(with_causes)?;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let discovery: Discovery = get_json(&client, &url).await?;
        if discovery.issuer != issuer {
            return Err(format!("the discovery document names the issuer {:?}", discovery.issuer));
        }
        Ok(get_json::<KeySet>(&client, &discovery.jwks_uri).await?.keys)
    }
}

impl Issuer {
    /// Returns whether to fetch now. `attempts` is the count that the caller saw before it waited for the lock.
    fn begin_attempt(&self, attempts: u64, now: Mono) -> bool {
        let mut cache = self.cache.lock();
        let is_due =
            cache.attempts == attempts && cache.last_attempt.is_none_or(|at| now >= at + FETCH_INTERVAL_MIN);
        if is_due {
            cache.last_attempt = Some(now);
        }
        is_due
    }

    fn store(&self, fetched: Result<Vec<Value>, String>, now: Mono) {
        let mut cache = self.cache.lock();
        cache.attempts += 1;
        match fetched {
            Err(error) => {
                tracing::warn!(issuer = self.url, error, "cannot fetch the keys of an OpenID Connect issuer")
            }
            Ok(source) => {
                cache.last_success = Some(now);
                if source != cache.source {
                    cache.keys = Arc::new(source.iter().filter_map(signing_key).collect());
                    cache.source = source;
                    cache.version += 1;
                }
            }
        }
    }
}

async fn get_json<T: DeserializeOwned>(client: &Client, url: &str) -> Result<T, String> {
    let mut response = client.get(check_url(url)?).send().await.map_err(with_causes)?;
    if !response.status().is_success() {
        return Err(format!("{url} answered {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(with_causes)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_MAX {
            return Err(format!("{url} answered with more than {RESPONSE_MAX} bytes"));
        }
    }
    serde_json::from_slice(&body).map_err(|error| format!("{url} answered with invalid JSON: {error}"))
}

/// Parses one key of a key set. Symmetric keys, encryption keys and unknown types are skipped.
fn signing_key(json: &Value) -> Option<Key> {
    let jwk = Jwk::deserialize(json).ok()?;
    if jwk.common.public_key_use.as_ref().is_some_and(|purpose| *purpose != PublicKeyUse::Signature) {
        return None;
    }
    let pinned = match json.get("alg") {
        Some(name) => Some(name.as_str()?.parse::<Algorithm>().ok()?),
        None => None,
    };
    let algorithms = match (&jwk.algorithm, pinned) {
        (AlgorithmParameters::RSA(_), None) => RSA.to_vec(),
        (AlgorithmParameters::RSA(_), Some(pinned)) if pinned.family() == AlgorithmFamily::Rsa => {
            vec![pinned]
        }
        (AlgorithmParameters::EllipticCurve(ec), _) if ec.curve == EllipticCurve::P256 => {
            vec![Algorithm::ES256]
        }
        (AlgorithmParameters::EllipticCurve(ec), _) if ec.curve == EllipticCurve::P384 => {
            vec![Algorithm::ES384]
        }
        _ => return None,
    };
    Some(Key { key: DecodingKey::from_jwk(&jwk).ok()?, id: jwk.common.key_id, algorithms })
}
