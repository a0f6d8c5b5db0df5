//! An HTTP client for a broker's REST API, with TLS and a token.

use crate::failure;
use anyhow::Context as _;
use geminga_common::error::{Code, Coded as _};
use geminga_common::tls;
use geminga_common::watched_files::File;
use geminga_perf::Credentials;
use reqwest::{Certificate, ClientBuilder, Identity, Method, Response, StatusCode, Url, header, redirect};
use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The most redirects that one request follows.
const REDIRECTS_MAX: usize = 10;

/// A client for the REST API of a cluster, starting at one broker.
pub(crate) struct RestClient {
    client: reqwest::Client,
    credentials: Credentials,
    /// The URL of the first broker, without a trailing slash.
    pub(crate) url: String,
}

impl RestClient {
    pub(crate) fn new(url: &str, credentials: &Credentials) -> anyhow::Result<Self> {
        // Connect without a proxy, as Pulsar's tools do.
        let mut builder =
            reqwest::Client::builder().no_proxy().timeout(TIMEOUT).redirect(redirect::Policy::none());
        if url.starts_with("https://") {
            builder = with_tls(builder, credentials)?;
        } else {
            credentials.check_plain(url, "https://")?;
        }
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { client: builder.build()?, credentials: credentials.clone(), url })
    }

    /// Sends a request with a JSON body. Follows redirects to a topic's owner itself, because reqwest would
    /// drop the token when the host changes.
    pub(crate) async fn send(&self, method: Method, path: &str, body: String) -> anyhow::Result<Response> {
        let mut url = Url::parse(&format!("{}{path}", self.url)).with_context(|| self.no_broker())?;
        for _ in 0..=REDIRECTS_MAX {
            let mut request = self.client.request(method.clone(), url.clone());
            if let Some(token) = self.credentials.token()? {
                request = request.bearer_auth(token);
            }
            let sent =
                request.header(header::CONTENT_TYPE, "application/json").body(body.clone()).send().await;
            let response = sent.map_err(|error| self.not_sent(error, &url))?;
            let location =
                response.headers().get(header::LOCATION).and_then(|to| url.join(to.to_str().ok()?).ok());
            match (response.status(), location) {
                (StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT, Some(to)) => {
                    anyhow::ensure!(
                        url.scheme() != "https" || to.scheme() == "https",
                        "{}: the request was redirected to {to}, which does not use TLS. Open the HTTPS port \
                         on all brokers",
                        Code::TLS_HANDSHAKE
                    );
                    url = to;
                }
                _ => return Ok(response),
            }
        }
        let text = format_args!("the request was redirected more than {REDIRECTS_MAX} times. Try again");
        Err(failure::coded(Code::NOT_OWNER, text))
    }

    fn no_broker(&self) -> String {
        let code = Code::SERVICE_NOT_READY;
        format!("{code}: no broker answers at {}. Pass the URL of its REST API with --http", self.url)
    }

    fn not_sent(&self, error: reqwest::Error, url: &Url) -> anyhow::Error {
        match tls_error(&error) {
            Some(cause) => failure::coded(
                Code::TLS_HANDSHAKE,
                format_args!(
                    "the TLS handshake with {} failed: {}. Check --http, --tls-ca-file and --tls-cert-file",
                    url.authority(),
                    tls::explain(cause)
                ),
            ),
            None => anyhow::Error::new(error).context(self.no_broker()),
        }
    }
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

fn with_tls(mut builder: ClientBuilder, credentials: &Credentials) -> anyhow::Result<ClientBuilder> {
    // Check the files first: reqwest's errors do not name the file, and may quote a line of the key.
    credentials.connector()?;
    let read = |path: &Path| match File::read(path) {
        Ok(file) => Ok(file.bytes),
        Err(error) => Err(failure::coded(error.code(), error)),
    };
    if let Some(ca) = &credentials.tls_ca_file {
        builder = builder.tls_certs_only(Certificate::from_pem_bundle(&read(ca)?)?);
    }
    if let Some(own) = credentials.key_pair() {
        let mut pem = read(&own.cert)?;
        if own.key != own.cert {
            pem.push(b'\n');
            pem.extend(read(&own.key)?);
        }
        builder = builder.identity(Identity::from_pem(&pem)?);
    }
    Ok(builder)
}
