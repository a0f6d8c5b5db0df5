//! Opens the backend for a store URL: `s3://`, `gs://`, `az://` or `file://`.

use super::azure::{self, Azure};
use super::directory::Directory;
use super::metered::Metered;
use super::pace::Paced;
use super::{Answer, Arriving, BlobError, Blobs, Listed, SMALL_MAX, gcs, s3};
use crate::config::{Config, shown};
use crate::meters::Meters;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use geminga_common::clock::Clock;
use geminga_common::lane::Lane;
use object_store::path::Path;
use object_store::signer::Url;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};
use std::ops::Range;
use std::sync::Arc;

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
    More {
        /// The setting.
        key: &'static str,
        /// The address without those parts.
        plain: String,
        /// Variables that hold credentials of this kind of store.
        by: &'static str,
    },
    /// The endpoint is not a valid HTTP URL, or cannot be used with virtual-hosted-style requests.
    #[error("offload.endpoint '{0}' is invalid; use http://host:port or https://host:port{1}")]
    Endpoint(String, &'static str),
    /// The client would percent-encode or normalise the prefix, so listed keys would not match it.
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

/// Opens the configured store without contacting it. Requests to a bucket are counted in `meters`, and
/// connections run on the low-priority pool `lane`. A `file://` store uses neither.
///
/// # Errors
/// See [`SetUpError`].
pub fn open(
    config: &Config,
    clock: Arc<dyn Clock>,
    meters: &Meters,
    lane: Lane,
) -> Result<Arc<dyn Blobs>, SetUpError> {
    addresses_only(config)?;
    if !config.endpoint.is_empty() {
        endpoint(&config.endpoint)?;
    }
    let unsupported = || SetUpError::Url(shown(&config.url));
    let (scheme, rest) = config.url.split_once("://").ok_or_else(unsupported)?;
    if scheme == "file" && rest.starts_with('/') {
        return Ok(Arc::new(Directory::open(rest, clock)));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let at = (bucket, prefix.trim_matches('/'));
    if bucket.is_empty() || !["s3", "gs", "az"].contains(&scheme) {
        return Err(unsupported());
    }
    if Path::from(at.1).as_ref() != at.1 {
        return Err(SetUpError::Prefix(shown(at.1)));
    }
    let counted = Metered::new(meters.clone(), bucket, &config.endpoint, lane.clone());
    let paced = Paced::new(clock.clone(), Arc::new(counted));
    let store: Arc<dyn Blobs> = match scheme {
        "s3" => Arc::new(s3::open(config, at, clock, paced, lane)?),
        "gs" => Arc::new(gcs::open(config, at, clock, paced)?),
        _ => Arc::new(Azure::open(config, at, clock, paced)?),
    };
    Ok(store)
}

/// Rejects user info, queries and fragments in the URL and the endpoint. A `file://` path may contain these
/// characters.
fn addresses_only(config: &Config) -> Result<(), SetUpError> {
    for (key, url) in [("url", &config.url), ("endpoint", &config.endpoint)] {
        let Some((scheme, rest)) = url.split_once("://") else { continue };
        let host = rest.split('/').next().unwrap_or_default();
        if scheme != "file" && (host.contains('@') || rest.contains(['?', '#'])) {
            let by = match config.url.split(':').next() {
                Some("gs") => "GOOGLE_APPLICATION_CREDENTIALS",
                Some("az") => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
                _ => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
            };
            return Err(SetUpError::More { key, plain: shown(url), by });
        }
    }
    Ok(())
}

/// Parses an endpoint. It must be validated here, because the `object_store` clients panic on an invalid one.
pub(super) fn endpoint(text: &str) -> Result<Url, SetUpError> {
    let plain = !text.contains(|c: char| c.is_whitespace() || c.is_control());
    let url = Url::parse(text).ok().filter(|url| plain && url.has_host());
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| SetUpError::Endpoint(shown(text), ""))
}

/// Returns a hint to append to a connection error if no credentials are configured.
pub(crate) fn wanting_credentials(config: &Config) -> Option<String> {
    match config.url.split_once("://")?.0 {
        "s3" => s3::wanting_credentials(),
        "gs" => gcs::wanting_credentials(),
        "az" => azure::wanting_credentials(),
        _ => None,
    }
}

/// Returns the URL prefix with a trailing slash, or an empty string.
pub(super) fn below(prefix: &str) -> String {
    if prefix.is_empty() { String::new() } else { format!("{prefix}/") }
}

pub(super) fn blob_error(key: &str, error: object_store::Error) -> BlobError {
    use object_store::Error as E;
    let (key, text) = (key.to_owned(), error.to_string());
    let reason = line(&text);
    if let Some(remedy) = code(&text).and_then(remedy) {
        return BlobError::Refused { key, reason: format!("{reason}; {remedy}") };
    }
    match error {
        // The bucket is missing, not just the object. An operator must act.
        E::NotFound { .. } if reason.ends_with("NoSuchBucket") || reason.ends_with("ContainerNotFound") => {
            BlobError::Refused { key, reason }
        }
        E::NotFound { .. } => BlobError::Absent(key),
        // The store reports a range that starts past the end; the client reports one that ends past it.
        _ if code(&text) == Some("InvalidRange") || text.contains("Requested range was invalid") => {
            BlobError::Short(key)
        }
        E::PermissionDenied { .. } | E::Unauthenticated { .. } | E::InvalidPath { .. } => {
            BlobError::Refused { key, reason }
        }
        _ => BlobError::Failed { key, reason },
    }
}

/// Reduces an error to one line. Only the error code of a response body is kept, because the rest may contain
/// key ids, signatures or line breaks.
fn line(text: &str) -> String {
    let head = text.split(['<', '\n']).next().unwrap_or_default().trim();
    let head: String = head.chars().filter(|c| !c.is_control()).take(240).collect();
    match code(text) {
        Some(code) => format!("{head} {code}"),
        None => head,
    }
}

/// Extracts the `<Code>` from an XML error response.
fn code(text: &str) -> Option<&str> {
    let (code, _) = text.split_once("<Code>")?.1.split_once("</Code>")?;
    Some(code).filter(|code| code.len() <= 64 && code.bytes().all(|b| b.is_ascii_alphanumeric()))
}

/// Returns advice for error codes that mean bad credentials or a wrong region although their status is 400.
pub(super) fn remedy(code: &str) -> Option<&'static str> {
    match code {
        "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken" => Some(
            "the session token has expired or is invalid: renew it. Profiles are reloaded automatically; \
             keys in the environment need a restart",
        ),
        "ExpiredTokenException" | "InvalidIdentityToken" => Some(
            "the web identity token was rejected: check AWS_WEB_IDENTITY_TOKEN_FILE and the process that \
             renews it",
        ),
        "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" => {
            Some("the region may be wrong: set offload.region to the bucket's region")
        }
        _ => None,
    }
}

pub(super) fn failed(key: &str, reason: impl Into<String>) -> BlobError {
    BlobError::Failed { key: key.to_owned(), reason: reason.into() }
}

/// The error for a request whose deadline passed before it was sent.
pub(super) fn expired(key: &str) -> BlobError {
    failed(key, "the deadline passed before the request was sent")
}

pub(super) fn payload(bytes: Vec<Bytes>) -> PutPayload {
    bytes.into_iter().collect()
}

pub(super) fn absent_is_fine<T: Default>(done: Result<T, BlobError>) -> Result<T, BlobError> {
    match done {
        Err(BlobError::Absent(_)) => Ok(T::default()),
        other => other,
    }
}

/// Returns the size of an object.
pub(super) fn size<'a>(objects: &'a dyn ObjectStore, path: Path, key: &'a str) -> Answer<'a, u64> {
    async move {
        let head = objects.head(&path).await;
        head.map(|meta| meta.size).map_err(|error| blob_error(key, error))
    }
    .boxed()
}

/// Reads a range. A short read is an error.
pub(super) fn range<'a>(
    objects: &'a dyn ObjectStore,
    path: Path,
    key: &'a str,
    range: Range<u64>,
) -> Answer<'a, Bytes> {
    async move {
        let wanted = range.end - range.start;
        let got = objects.get_range(&path, range).await.map_err(|error| blob_error(key, error))?;
        if got.len() as u64 == wanted {
            return Ok(got);
        }
        Err(failed(key, format!("received {} of {wanted} bytes", got.len())))
    }
    .boxed()
}

/// Streams a range. `object_store` resumes after a broken connection.
pub(super) fn arriving<'a>(
    objects: &'a dyn ObjectStore,
    path: Path,
    key: &'a str,
    range: Range<u64>,
) -> Arriving<'a> {
    async move {
        let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
        let got = objects.get_opts(&path, options).await.map_err(|error| blob_error(key, error))?;
        Ok::<_, BlobError>(got.into_stream().map_err(move |error| blob_error(key, error)))
    }
    .try_flatten_stream()
    .boxed()
}

/// Stores an object unless the key exists.
pub(super) fn create<'a>(
    objects: &'a dyn ObjectStore,
    path: Path,
    key: &'a str,
    bytes: Bytes,
) -> Answer<'a, bool> {
    async move {
        match objects.put_opts(&path, bytes.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                Ok(false)
            }
            Err(error) => Err(blob_error(key, error)),
        }
    }
    .boxed()
}

/// Reads a whole small object. Uses GET because S3 reports a missing bucket only in a response body, which
/// HEAD lacks.
pub(super) fn small<'a>(objects: &'a dyn ObjectStore, path: Path, key: &'a str) -> Answer<'a, Bytes> {
    async move {
        let found = objects.get(&path).await.map_err(|error| blob_error(key, error))?;
        if found.meta.size > SMALL_MAX {
            return Err(failed(key, format!("object is too large: {} bytes", found.meta.size)));
        }
        found.bytes().await.map_err(|error| blob_error(key, error))
    }
    .boxed()
}

/// Removes an object.
pub(super) fn remove<'a>(objects: &'a dyn ObjectStore, path: Path, key: &'a str) -> Answer<'a, ()> {
    async move { absent_is_fine(objects.delete(&path).await.map_err(|error| blob_error(key, error))) }.boxed()
}

/// Implements [`super::Blobs::list`] for the objects that `include` accepts. Keys are returned without
/// `root`.
pub(super) fn list<'a>(
    objects: &'a dyn ObjectStore,
    (root, prefix): (&'a str, &'a str),
    after: Option<&'a str>,
    limit: usize,
    counts: impl Fn(&ObjectMeta) -> bool + Send + 'a,
) -> Answer<'a, Vec<Listed>> {
    async move {
        let below = Path::from(format!("{root}{prefix}"));
        let found = match after {
            Some(after) => objects.list_with_offset(Some(&below), &Path::from(format!("{root}{after}"))),
            None => objects.list(Some(&below)),
        };
        let listed = |meta: ObjectMeta| {
            let key = meta.location.as_ref();
            Listed { key: key.strip_prefix(root).unwrap_or(key).to_owned(), size: meta.size }
        };
        let found = found.try_filter(move |meta| std::future::ready(counts(meta))).map_ok(listed);
        let found = found.take(limit).try_collect::<Vec<_>>().await;
        let mut found = found.map_err(|error| blob_error(prefix, error))?;
        found.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(found)
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_what_a_server_writes_only_the_code_is_told() {
        let text = "refused: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code>\n<AWSAccessKeyId>AKID</AWSAccessKeyId></Error>";
        assert_eq!(line(text), "refused: SignatureDoesNotMatch");
        assert_eq!(line("a\u{1b}[1mb\nc"), "a[1mb");
        assert_eq!(line("x <Code>a b\n</Code>"), "x");
    }

    #[test]
    fn an_expired_token_is_a_refusal_whatever_the_status() {
        let answer = |code: &str| {
            let text = format!("400 Bad Request: <Error><Code>{code}</Code></Error>");
            blob_error("k", object_store::Error::Generic { store: "S3", source: text.into() })
        };
        assert!(
            matches!(answer("ExpiredToken"), BlobError::Refused { reason, .. } if reason.contains("ExpiredToken; the session token has expired"))
        );
        assert!(matches!(answer("RequestTimeout"), BlobError::Failed { .. }));
        assert_eq!(answer("InvalidRange"), BlobError::Short("k".to_owned()));
    }

    #[test]
    fn what_is_no_store_is_told_with_what_there_is() {
        let clock: Arc<dyn Clock> = Arc::new(geminga_common::clock::ManualClock::at_wall_ms(0));
        for url in ["ftp://x/y", "gs://", "s3:///x", "file://x", "az:/x", "x"] {
            let config = Config { url: url.into(), ..Config::default() };
            let opened = open(&config, clock.clone(), &Meters::new(clock.clone()), Lane::here());
            let told = opened.map(drop).unwrap_err().to_string();
            assert!(told.contains("is not supported; use s3://bucket/prefix, gs://"), "{url}: {told}");
        }
    }

    #[test]
    fn a_prefix_that_the_client_would_change_is_refused_by_name() {
        let clock: Arc<dyn Clock> = Arc::new(geminga_common::clock::ManualClock::at_wall_ms(0));
        let refused = |url: String| {
            let config = Config { url, ..Config::default() };
            match open(&config, clock.clone(), &Meters::new(clock.clone()), Lane::here()) {
                Err(error @ SetUpError::Prefix(_)) => Some(error.to_string()),
                _ => None,
            }
        };
        for prefix in ["a~b", "a*", "{a}", "a[1]", "a^", "a|b", "50%", "a//b", "a/../b", "é"] {
            for scheme in ["s3", "gs", "az"] {
                let told = refused(format!("{scheme}://bucket/{prefix}/"));
                assert!(told.is_some_and(|told| told.contains(&format!("'{prefix}'"))), "{scheme} {prefix}");
            }
        }
        for prefix in ["", "a", "a/b.c/d-e_f/", "a b,:;=+@&$!'()"] {
            assert_eq!(refused(format!("s3://bucket/{prefix}")), None);
        }
    }

    #[test]
    fn an_endpoint_that_is_no_address_is_refused_before_a_client_sees_it() {
        for bad in ["localhost:9000", "http://h:1 ", "http://", "http://h:99999", "ftp://h", "h", "http:// h"]
        {
            let refused = endpoint(bad).unwrap_err().to_string();
            assert!(refused.contains("http://host:port"), "{bad}: {refused}");
        }
        for good in ["http://h:1", "https://h/account/", "http://[::1]:9000"] {
            assert!(endpoint(good).is_ok(), "{good}");
        }
    }

    #[test]
    fn an_address_that_holds_more_is_refused_without_its_secrets() {
        let with = |url: &str, endpoint: &str| {
            addresses_only(&Config { url: url.into(), endpoint: endpoint.into(), ..Config::default() })
                .map_err(|error| error.to_string())
        };
        let refused = with("s3://AKID:secret@bucket/a", "").unwrap_err();
        assert!(
            refused.starts_with(
                "offload.url must not contain credentials or a query; write it as 's3://bucket/a'. "
            ),
            "{refused}"
        );
        assert!(!refused.contains("secret") && !refused.contains("AKID"), "{refused}");
        assert!(with("s3://bucket/a?region=x", "").unwrap_err().starts_with("offload.url "));
        assert!(with("s3://bucket", "http://u:p@h:1").unwrap_err().starts_with("offload.endpoint "));
        assert_eq!(with("s3://bucket/a@b", "https://h:1/"), Ok(()));
        assert_eq!(with("file:///a?b@c#d", ""), Ok(()));
    }
}
