//! Presigned requests. The signature in the URL has an expiry time, so the *store* rejects a request that was
//! signed in time but arrives late.
//!
//! The clock is read again after signing. If the process stalled while signing, it signs again; if it stalls
//! later, the request simply expires. Signing can itself be a slow request (Google without a key, while
//! throttled). The next signature's validity is then shortened to allow for that delay.
//!
//! URLs that carry a signature are not logged.

use super::BlobError;
use super::congestion::SMALL_BYTES;
use super::requests::{blob_error, expired, failed, remedy};
use super::throttle::ThrottledConnector;
use bytes::Bytes;
use geminga_common::clock::{Clock, Mono};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::{HeaderMap, HeaderValue, Method, SignedUrlOptions, Signer, Url};
use object_store::{ClientOptions, PutPayload, RetryConfig};
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum retries of one call, and their total time. 429, 5xx and broken connections are retried with
/// backoff. The time does not limit uploads, of which one attempt can take longer.
pub(super) const RETRIES: (usize, Duration) = (6, Duration::from_secs(60));
/// Delay before the first retry. Doubles with each retry.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// The longest time that signing may take, in ms. The validity period is computed before signing but starts
/// at signing, so a signature can outlive its deadline by this much.
const SIGNING_MS: u64 = 1_000;
/// Maximum validity of a signature on all three providers.
const SIGNED_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// Returns the connection options. Plain HTTP is allowed only if the endpoint starts with `http://`. The
/// congestion controller sets the timeouts of requests.
pub(super) fn client_options(endpoint: &str) -> ClientOptions {
    ClientOptions::new()
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_allow_http(endpoint.starts_with("http://"))
}

/// Returns the retry policy for requests that the `object_store` client sends.
pub(super) fn retry_config() -> RetryConfig {
    RetryConfig { max_retries: RETRIES.0, retry_timeout: RETRIES.1, ..RetryConfig::default() }
}

/// Whether the signature covers a request's query and headers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Query {
    /// The signature covers the query and the headers (S3, Google).
    Signed,
    /// Only the permission, object and expiry are signed; the query is appended afterwards (Azure).
    Added,
}

/// Signs and sends requests to one store.
pub(super) struct Sender {
    signer: Arc<dyn Signer>,
    http: HttpClient,
    clock: Arc<dyn Clock>,
    query: Query,
    /// HTTP headers that are sent with every request.
    headers: HeaderMap,
}

/// An HTTP request to the object store, before signing. Its signature must expire by `until_ms`.
#[derive(Clone)]
pub(super) struct Call<'a> {
    pub(super) key: &'a str,
    pub(super) method: Method,
    pub(super) path: Path,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: PutPayload,
    pub(super) until_ms: u64,
}

/// A presigned URL and the time at which it became valid.
pub(super) struct Signed {
    url: Url,
    from_ms: u64,
}

/// A successful response.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// A failed request.
#[derive(Debug)]
pub(super) struct RequestError {
    pub(super) error: BlobError,
    /// The HTTP status; 0 if there was no response.
    pub(super) status: u16,
    /// The response's `Date` header, in ms since 1970, with a resolution of one second.
    at_ms: Option<u64>,
}

impl From<RequestError> for BlobError {
    fn from(failure: RequestError) -> Self {
        failure.error
    }
}

impl RequestError {
    fn unanswered(error: BlobError) -> Self {
        Self { error, status: 0, at_ms: None }
    }

    /// Returns whether a retry may succeed.
    fn is_transient(&self) -> bool {
        matches!(self.status, 0 | 408 | 429 | 500..)
    }
}

impl<'a> Call<'a> {
    /// A request without a body, a query or headers.
    pub(super) fn new(method: Method, key: &'a str, path: Path, until_ms: u64) -> Self {
        let query = Vec::new();
        let headers = Vec::new();
        let body = PutPayload::default();
        Self { key, method, path, query, headers, body, until_ms }
    }
}

impl Sender {
    /// Creates a sender that shares the connection options and the throttle of the `object_store` client.
    pub(super) fn new(
        signer: Arc<dyn Signer>,
        connect: (&ThrottledConnector, &ClientOptions),
        clock: Arc<dyn Clock>,
        query: Query,
    ) -> object_store::Result<Self> {
        let (connector, options) = connect;
        Ok(Self { signer, http: connector.connect(options)?, clock, query, headers: HeaderMap::new() })
    }

    /// Adds a header to every request.
    pub(super) fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.insert(name, HeaderValue::from_static(value));
        self
    }

    /// Returns the signature deadline for requests that create no object or upload: now plus the total time
    /// allowed for retries, in ms since 1970.
    pub(super) fn soon_ms(&self) -> u64 {
        self.clock.wall_ms() + RETRIES.1.as_millis() as u64
    }

    /// Returns the current wall-clock time, in ms since 1970.
    pub(super) fn now_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Signs a request so that it expires at or before its deadline.
    pub(super) async fn signed(&self, call: &Call<'_>) -> Result<Signed, BlobError> {
        let (of_query, added) = match self.query {
            Query::Signed => (call.query.clone(), &[][..]),
            Query::Added => (Vec::new(), &call.query[..]),
        };
        let mut options = SignedUrlOptions::default().with_query(of_query);
        if self.query == Query::Signed {
            for (name, value) in &call.headers {
                let value =
                    HeaderValue::from_str(value).map_err(|_| failed(call.key, "invalid header value"))?;
                options.signed_headers.insert(*name, value);
            }
        }
        let mut slack_ms = 0;
        loop {
            let now_ms = self.clock.wall_ms();
            // Round down to whole seconds, so that the validity does not pass the deadline.
            let left_ms = call.until_ms.saturating_sub(now_ms + slack_ms);
            let left = Duration::from_secs(left_ms / 1000).min(SIGNED_MAX);
            if left.is_zero() {
                return Err(expired(call.key));
            }
            let signed = self.signer.signed_url_opts(call.method.clone(), &call.path, left, &options).await;
            let mut url = signed.map_err(|error| blob_error(call.key, error))?;
            // If signing was slow (fetching credentials, or a paused process), sign again with a fresh time.
            let from_ms = self.clock.wall_ms();
            if from_ms <= now_ms + slack_ms.max(SIGNING_MS) {
                if !added.is_empty() {
                    url.query_pairs_mut().extend_pairs(added);
                }
                return Ok(Signed { url, from_ms });
            }
            // In the next try, shorten the validity by twice the time that signing just took, but by at most
            // half of the time left until the deadline.
            let took_ms = from_ms - now_ms;
            slack_ms = (took_ms * 2).min(call.until_ms.saturating_sub(from_ms) / 2);
        }
    }

    /// Sends a request once, without checking the deadline.
    pub(super) async fn send(&self, call: &Call<'_>, signed: &Signed) -> Result<Response, RequestError> {
        let unanswered =
            |error: &dyn std::fmt::Display| RequestError::unanswered(failed(call.key, error.to_string()));
        let mut request = HttpRequest::new(HttpRequestBody::from(call.body.clone()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = signed.url.as_str().parse().map_err(|_| unanswered(&"invalid URL"))?;
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert("content-length", (call.body.content_length() as u64).into());
        for (name, value) in &call.headers {
            let value = HeaderValue::from_str(value).map_err(|_| unanswered(&"invalid header value"))?;
            request.headers_mut().insert(*name, value);
        }
        let answer = self.http.execute(request).await.map_err(|error| unanswered(&error))?;
        let (head, body) = answer.into_parts();
        let body = body.bytes().await.map_err(|error| unanswered(&error))?;
        if head.status.is_success() {
            return Ok(Response { headers: head.headers, body });
        }
        let status = head.status.as_u16();
        let key = call.key.to_owned();
        let code = code(&body);
        let error = match (status, remedy(&code)) {
            (404, _) => BlobError::NotFound(key),
            (_, Some(remedy)) => BlobError::Refused { key, reason: format!("{status} {code}; {remedy}") },
            (401 | 403, _) => BlobError::Refused { key, reason: format!("{status} {code}") },
            _ => BlobError::Failed { key, reason: format!("{status} {code}") },
        };
        Err(RequestError { error, status, at_ms: head.headers.get("date").and_then(wall_ms) })
    }

    /// Sends a request. If the store rejects it because the signature is not valid yet, waits and resends the
    /// same URL. Azure does this when its clock is behind ours; a fresh signature would be early again.
    async fn send_in_time(
        &self,
        call: &Call<'_>,
        signed: &Signed,
        end: Mono,
    ) -> Result<Response, RequestError> {
        let failure = match self.send(call, signed).await {
            Err(failure) if failure.status == 403 => failure,
            answer => return answer,
        };
        let from_ms = signed.from_ms / 1000 * 1000;
        let early = Duration::from_millis(failure.at_ms.map_or(0, |at_ms| from_ms.saturating_sub(at_ms)));
        if early.is_zero() || self.clock.mono() + early >= end {
            return Err(failure);
        }
        tokio::time::sleep(early).await;
        self.send(call, signed).await
    }

    /// Signs and sends a request, retrying transient failures with backoff.
    pub(super) async fn call(&self, call: Call<'_>) -> Result<Response, RequestError> {
        let end = self.clock.mono() + RETRIES.1;
        let has_time = || call.body.content_length() as u64 > SMALL_BYTES || self.clock.mono() < end;
        let mut again = RETRIES.0;
        let mut pause = FIRST_PAUSE;
        loop {
            let signed = self.signed(&call).await.map_err(RequestError::unanswered)?;
            match self.send_in_time(&call, &signed, end).await {
                Err(failure) if again > 0 && failure.is_transient() && has_time() => {
                    tracing::debug!(error = %failure.error, "retrying an object store request");
                }
                answer => return answer,
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
            again -= 1;
        }
    }
}

fn wall_ms(date: &HeaderValue) -> Option<u64> {
    let at = httpdate::parse_http_date(date.to_str().ok()?).ok()?;
    Some(at.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis() as u64)
}

/// Parses an XML response body.
pub(super) fn parse_xml<'a, T: Deserialize<'a>>(key: &str, answer: &'a [u8]) -> Result<T, BlobError> {
    let text = std::str::from_utf8(answer).map_err(|error| failed(key, error.to_string()))?;
    // Azure's responses start with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    quick_xml::de::from_str(text).map_err(|error| failed(key, format!("invalid XML response: {error}")))
}

/// Extracts the error code from an XML error response.
fn code(body: &[u8]) -> String {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Error {
        code: String,
    }
    parse_xml::<Error>("", body).map(|error| error.code).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::{ManualClock, SystemClock};
    use object_store::azure::MicrosoftAzureBuilder;
    use object_store::client::{HttpError, HttpResponse, HttpResponseBody, HttpService};
    use parking_lot::Mutex;
    use std::pin::Pin;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A store whose clock is behind. It rejects signatures that are not valid yet, and counts requests.
    #[derive(Debug)]
    struct Behind(Duration, Arc<AtomicU64>);

    impl HttpService for Behind {
        fn call<'a, 'b>(
            &'a self,
            request: HttpRequest,
        ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
        where
            'a: 'b,
            Self: 'b,
        {
            let now =
                SystemTime::UNIX_EPOCH + Duration::from_millis(SystemClock::shared().wall_ms()) - self.0;
            let date = httpdate::fmt_http_date(now);
            let (_, from) = request.uri().query().unwrap().split_once("st=").unwrap();
            let from = from.split('&').next().unwrap().replace("%3A", ":");
            // Compare times of day, modulo one day in case midnight lies between them.
            let seconds =
                |time: &str| time.split(':').fold(0, |sum, part| sum * 60 + part.parse::<i32>().unwrap());
            let ahead = seconds(&from[11..19]) - seconds(&date[17..25]);
            let early = (1..43_200).contains(&ahead.rem_euclid(86_400));
            let mut answer = HttpResponse::new(HttpResponseBody::from(Bytes::new()));
            *answer.status_mut() = if early { 403 } else { 201 }.try_into().unwrap();
            answer.headers_mut().insert("date", date.parse().unwrap());
            self.1.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::ready(Ok(answer)))
        }
    }

    /// A slow signer. It takes the given delays and records when each signature expires.
    #[derive(Debug)]
    struct Slow(Arc<ManualClock>, Mutex<(Vec<u64>, Vec<u64>)>);

    impl Signer for Slow {
        fn signed_url<'a, 'b, 'c>(
            &'a self,
            _: Method,
            _: &'b Path,
            expires_in: Duration,
        ) -> Pin<Box<dyn Future<Output = object_store::Result<Url>> + Send + 'c>>
        where
            'a: 'c,
            'b: 'c,
            Self: 'c,
        {
            let (takes, ends) = &mut *self.1.lock();
            self.0.advance(Duration::from_millis(takes.pop().unwrap()));
            ends.push(self.0.wall_ms() + expires_in.as_millis() as u64);
            Box::pin(std::future::ready(Ok("https://store/k".parse().unwrap())))
        }
    }

    #[tokio::test]
    async fn slow_signing_shortens_the_validity_instead_of_looping() {
        // A throttled signing service, and a process that is paused for an hour while signing.
        for mut takes in [vec![3_000, 4_000], vec![3_600_000, 500]] {
            takes.reverse();
            let clock = Arc::new(ManualClock::at_wall_ms(1_000_000));
            let slow = Arc::new(Slow(clock.clone(), Mutex::new((takes, Vec::new()))));
            let http = HttpClient::new(Behind(Duration::ZERO, Arc::default()));
            let signer = slow.clone();
            let query = Query::Added;
            let sender = Sender { signer, http, clock: clock.clone(), query, headers: HeaderMap::new() };
            let until_ms = clock.wall_ms() + 7_200_000;
            let signed =
                sender.signed(&Call::new(Method::PUT, "k", Path::from("k"), until_ms)).await.unwrap();
            assert_eq!(signed.from_ms, clock.wall_ms());
            let (left, ends) = &*slow.1.lock();
            assert!(left.is_empty() && ends.len() == 2 && ends[1] <= until_ms, "{ends:?} for {until_ms}");
        }
    }

    #[tokio::test]
    async fn a_request_is_resent_once_its_signature_is_valid_at_the_store() {
        let builder = MicrosoftAzureBuilder::new().with_account("a").with_container_name("c");
        let signer = Arc::new(builder.with_access_key("a2V5").build().unwrap());
        let clock = SystemClock::shared();
        let asked = Arc::new(AtomicU64::new(0));
        let http = HttpClient::new(Behind(Duration::from_millis(1_500), asked.clone()));
        let sender =
            Sender { signer, http, clock: clock.clone(), query: Query::Added, headers: HeaderMap::new() };
        let call = |until_ms| Call::new(Method::PUT, "k", Path::from("k"), until_ms);
        sender.call(call(clock.wall_ms() + 60_000)).await.unwrap();
        assert_eq!(asked.load(Ordering::Relaxed), 2, "one early, one in time");
        assert_eq!(
            sender.call(call(clock.wall_ms())).await.unwrap_err().status,
            0,
            "nothing is sent too late"
        );
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }
}
