//! The HTTP client for a broker's REST and WebSocket APIs.

use crate::credentials::{Credentials, Login, read_token};
use crate::error::coded;
use crate::liveness::Liveness;
use crate::refusal::Refusal;
use crate::resource::Resource;
use anyhow::{Result, ensure};
use geminga_common::error::Code;
use geminga_common::tls;
use reqwest::{ClientBuilder, Method, RequestBuilder, Response, StatusCode, Url, header, redirect};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::error::Error;
use std::io;
use std::time::Duration;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

/// Timeout of one request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most redirects that one request follows.
const REDIRECTS_MAX: usize = 10;
/// The largest WebSocket message: a joined chunked message of 64 MiB, in base64, with its metadata.
const FRAME_BYTES_MAX: usize = 96 << 20;

/// An open WebSocket.
pub(crate) type Socket = WebSocketStream<reqwest::Upgraded>;

/// What ends a request that gets no answer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitLimit {
    /// Its timeout.
    Timeout,
    /// Also a broker that fails a probe. Later requests then avoid that broker.
    WhileAlive,
}

/// A client for the REST API of a cluster, starting at one broker.
pub struct Client {
    http: reqwest::Client,
    liveness: Liveness,
    credentials: Credentials,
    /// Whether this is the source of an import, which has its own flags.
    is_source: bool,
    /// The URL of the first broker, without a trailing slash.
    pub(crate) url: String,
}

impl Client {
    /// Checks the URL and loads the certificates. Does not connect yet.
    pub fn new(url: &str, credentials: &Credentials) -> Result<Self> {
        let is_usable =
            |it: &Url| matches!(it.scheme(), "http" | "https") && it.query().or(it.fragment()).is_none();
        let parsed = Url::parse(url).ok().filter(is_usable).ok_or_else(|| {
            coded(
                Code::CONFIG_INVALID,
                format_args!("{url} is not a URL like http://HOST:8080 or https://HOST:8443"),
            )
        })?;
        // Connect without a proxy, as Pulsar's tools do. A WebSocket needs HTTP/1.1.
        let builder = reqwest::Client::builder().no_proxy().http1_only().redirect(redirect::Policy::none());
        let builder = builder.timeout(TIMEOUT).connect_timeout(CONNECT_TIMEOUT);
        let builder = if parsed.scheme() == "https" {
            with_tls(builder, credentials)?
        } else {
            credentials.check_plain(url, "https://")?;
            // Loading the system's CA certificates would take longer than the request.
            builder.tls_certs_only([])
        };
        let url = url.trim_end_matches('/').to_owned();
        let http = builder.build()?;
        let liveness = Liveness::new(http.clone(), url.clone());
        Ok(Self { http, liveness, credentials: credentials.clone(), is_source: false, url })
    }

    /// A client for the source of an import. It never sends the token in the environment, which is the target's.
    pub(crate) fn of_source(url: &str, credentials: &Credentials) -> Result<Self> {
        Ok(Self { is_source: true, ..Self::new(url, credentials)? })
    }

    fn login(&self) -> Result<Option<Login>> {
        match &self.credentials.token_file {
            _ if !self.is_source => self.credentials.login(),
            Some(path) => Ok(Some(Login::Token(read_token(path, "--from-token-file")?))),
            None => Ok(None),
        }
    }

    /// Pulsar sends some strings without quotes, so a body that is not JSON is returned as a string.
    pub(crate) async fn get_json_or_text(&self, resource: &Resource) -> Result<Value> {
        let body = self.fetch(Method::GET, resource, None).await?;
        Ok(serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, resource: &Resource) -> Result<T> {
        self.parse(resource, &self.fetch(Method::GET, resource, None).await?)
    }

    /// Sends a request without a body, and ignores the body of the answer.
    pub(crate) async fn call(&self, method: Method, resource: &Resource) -> Result<()> {
        self.send(method, resource, WaitLimit::Timeout, &|request| request).await.map(drop)
    }

    /// Sends a request that visits many topics, and waits for its answer as long as the broker is alive.
    pub(crate) async fn wait_for(&self, method: Method, resource: &Resource) -> Result<bytes::Bytes> {
        const WAIT_MAX: Duration = Duration::from_hours(24);
        self.transfer(method, resource, WAIT_MAX, &reqwest::Body::default).await
    }

    /// Sends a JSON body, and ignores the body of the answer.
    pub(crate) async fn write(
        &self,
        method: Method,
        resource: &Resource,
        body: &impl Serialize,
    ) -> Result<()> {
        self.exchange::<serde::de::IgnoredAny>(method, resource, body).await.map(drop)
    }

    /// Sends a JSON body, and parses the answer.
    pub(crate) async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        resource: &Resource,
        body: &impl Serialize,
    ) -> Result<T> {
        let body = serde_json::to_vec(body)?;
        self.parse(resource, &self.fetch(method, resource, Some(body)).await?)
    }

    /// Lets [`Self::transfer`] continue with another broker if the first one fails.
    pub(crate) async fn learn_brokers(&self) {
        let scheme = self.url.split("://").next().unwrap_or_default();
        let addresses: Vec<String> = self.get(&Resource::cluster("brokers")).await.unwrap_or_default();
        for url in addresses.iter().filter_map(|address| Url::parse(&format!("{scheme}://{address}")).ok()) {
            self.liveness.add_broker(&url);
        }
    }

    /// Sends a binary body, which `body` makes again after a redirect, and returns that of the answer. It fails within
    /// seconds if the broker freezes, however long the timeout is.
    pub(crate) async fn transfer(
        &self,
        method: Method,
        resource: &Resource,
        timeout: Duration,
        body: &(dyn Fn() -> reqwest::Body + Sync),
    ) -> Result<bytes::Bytes> {
        const RESERVED_MAX: u64 = 64 << 20;
        let mut response = self
            .send(method, resource, WaitLimit::WhileAlive, &|request| request.timeout(timeout).body(body()))
            .await?;
        let url = response.url().clone();
        // `Response::bytes` would keep all pieces until the last has arrived, and need twice the memory.
        let mut bytes = Vec::with_capacity(response.content_length().unwrap_or(0).min(RESERVED_MAX) as usize);
        while let Some(piece) = self.wait(&url, WaitLimit::WhileAlive, response.chunk()).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.into())
    }

    pub(crate) async fn websocket(&self, resource: &Resource) -> Result<Socket> {
        let handshake = |request: RequestBuilder| {
            let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "websocket");
            request
                .header(header::SEC_WEBSOCKET_VERSION, "13")
                .header(header::SEC_WEBSOCKET_KEY, generate_key())
        };
        let response = self.send(Method::GET, resource, WaitLimit::Timeout, &handshake).await?;
        let stream = response.upgrade().await.map_err(|_| self.unexpected(resource))?;
        let config = WebSocketConfig::default()
            .max_message_size(Some(FRAME_BYTES_MAX))
            .max_frame_size(Some(FRAME_BYTES_MAX));
        Ok(WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await)
    }

    /// Sends a request, and turns an error status into a [`Refusal`]. Follows redirects to a topic's owner
    /// itself, because reqwest would drop the credentials when the host changes.
    async fn send(
        &self,
        method: Method,
        resource: &Resource,
        limit: WaitLimit,
        complete: &(dyn Fn(RequestBuilder) -> RequestBuilder + Sync),
    ) -> Result<Response> {
        let mut url = Url::parse(&format!("{}{}", self.liveness.entry(), resource.target()?))?;
        for _ in 0..=REDIRECTS_MAX {
            let request = complete(self.http.request(method.clone(), url.clone()));
            let request = match self.login()? {
                Some(Login::Token(token)) => request.bearer_auth(token),
                Some(Login::Basic { user, password }) => request.basic_auth(user, Some(password)),
                None => request,
            };
            let response = self.wait(&url, limit, request.send()).await?;
            let location =
                response.headers().get(header::LOCATION).and_then(|to| url.join(to.to_str().ok()?).ok());
            match (response.status(), location) {
                (StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT, Some(to)) => {
                    ensure!(
                        url.scheme() != "https" || to.scheme() == "https",
                        "{}: the request was redirected to {to}, which does not use TLS. Open the HTTPS port \
                         on all brokers",
                        Code::TLS_HANDSHAKE
                    );
                    self.liveness.add_broker(&to);
                    url = to;
                }
                (status, _) if status.is_success() || status.is_informational() => return Ok(response),
                (status, _) => {
                    let body = response.bytes().await.unwrap_or_default();
                    let refusal = Refusal::new(&self.url, resource, status, &body);
                    return Err(if self.is_source { refusal.by_source() } else { refusal }.into());
                }
            }
        }
        let text = format_args!("the request was redirected more than {REDIRECTS_MAX} times. Try again");
        Err(coded(Code::NOT_OWNER, text))
    }

    /// Waits for one step of a request to `url`.
    async fn wait<T>(
        &self,
        url: &Url,
        limit: WaitLimit,
        step: impl Future<Output = reqwest::Result<T>>,
    ) -> Result<T> {
        let is_probed = limit == WaitLimit::WhileAlive;
        let result = tokio::select! {
            biased;
            result = step => result.map_err(|error| not_answered(error, url, self.is_source)),
            () = self.liveness.until_silent(url), if is_probed => {
                let origin = url.origin().ascii_serialization();
                Err(coded(Code::TIMED_OUT, format_args!("{origin} has stopped answering")))
            }
        };
        if is_probed && result.is_err() {
            self.liveness.avoid(url).await;
        }
        result
    }

    /// Sends a request, and reads the body of the answer. An empty one becomes `null`, because that is how the API
    /// reports an unset policy.
    async fn fetch(&self, method: Method, resource: &Resource, json: Option<Vec<u8>>) -> Result<Vec<u8>> {
        let complete = |request: RequestBuilder| match &json {
            Some(json) => request.header(header::CONTENT_TYPE, "application/json").body(json.clone()),
            None => request,
        };
        let response = self.send(method, resource, WaitLimit::Timeout, &complete).await?;
        let url = response.url().clone();
        let body = response.bytes().await.map_err(|error| not_answered(error, &url, self.is_source))?;
        Ok(if body.is_empty() { b"null".into() } else { body.into() })
    }

    fn parse<T: DeserializeOwned>(&self, resource: &Resource, body: &[u8]) -> Result<T> {
        serde_json::from_slice(body).map_err(|_| self.unexpected(resource))
    }

    /// The error for an answer that has the wrong form.
    pub(crate) fn unexpected(&self, resource: &Resource) -> anyhow::Error {
        let url = &self.url;
        let path = &resource.path;
        let text =
            format_args!("unexpected response from {url}{path}. Check that it is a broker of this version");
        coded(Code::UNSUPPORTED_VERSION, text)
    }
}

fn not_answered(error: reqwest::Error, url: &Url, is_source: bool) -> anyhow::Error {
    let (url_flag, tls_flags) = match is_source {
        true => ("--from", "--from and --from-tls-ca-file"),
        false => ("--http", "--http, --tls-ca-file and --tls-cert-file"),
    };
    let origin = url.origin().ascii_serialization();
    if let Some(cause) = tls_error(&error) {
        let cause = tls::explain(cause);
        return coded(
            Code::TLS_HANDSHAKE,
            format_args!("the TLS handshake with {origin} failed: {cause}. Check {tls_flags}"),
        );
    }
    if error.is_timeout() && !error.is_connect() {
        let text =
            format_args!("{origin} did not answer within {TIMEOUT:?}. The request may still take effect");
        return coded(Code::TIMED_OUT, text);
    }
    let error = anyhow::Error::new(error);
    let advice = "Pass the URL of its REST API with";
    coded(
        Code::SERVICE_NOT_READY,
        format_args!("no broker answers at {origin}: {}. {advice} {url_flag}", error.root_cause()),
    )
}

/// The TLS error among the causes of `error`. Only TLS reports `InvalidData`.
fn tls_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e io::Error> {
    match error.downcast_ref::<io::Error>() {
        Some(error) if error.kind() == io::ErrorKind::InvalidData => Some(error),
        // The `source` of an I/O error skips the error that it wraps.
        Some(error) => tls_error(error.get_ref()?),
        None => tls_error(error.source()?),
    }
}

fn with_tls(builder: ClientBuilder, credentials: &Credentials) -> Result<ClientBuilder> {
    let connector = credentials.connector()?;
    let has_files = credentials.tls_ca_file.is_some() || credentials.key_pair().is_some();
    Ok(if has_files { builder.tls_backend_preconfigured(connector.config()) } else { builder })
}
