//! Operations on an `object_store` client that all backends share, and the mapping of its errors to
//! [`BlobError`].

use super::{BlobError, ChunkStream, ListedObject, SMALL_MAX, StoreFuture};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};
use std::ops::Range;

pub(super) fn blob_error(key: &str, error: object_store::Error) -> BlobError {
    use object_store::Error as E;
    let key = key.to_owned();
    let text = error.to_string();
    let reason = one_line(&text);
    if let Some(remedy) = code(&text).and_then(remedy) {
        return BlobError::Refused { key, reason: format!("{reason}; {remedy}") };
    }
    match error {
        // The bucket is missing, not just the object. An operator must act.
        E::NotFound { .. } if reason.ends_with("NoSuchBucket") || reason.ends_with("ContainerNotFound") => {
            BlobError::Refused { key, reason }
        }
        E::NotFound { .. } => BlobError::NotFound(key),
        // The object is too short. The object store reports a range that starts past its end; the
        // `object_store` library reports a range that ends past it.
        _ if code(&text) == Some("InvalidRange") || text.contains("Requested range was invalid") => {
            BlobError::Truncated(key)
        }
        E::PermissionDenied { .. } | E::Unauthenticated { .. } | E::InvalidPath { .. } => {
            BlobError::Refused { key, reason }
        }
        _ => BlobError::Failed { key, reason },
    }
}

/// Reduces an error to one line. Only the error code of a response body is kept, because the rest may contain
/// key ids, signatures or line breaks.
pub(super) fn one_line(text: &str) -> String {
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

pub(super) fn ignore_not_found<T: Default>(done: Result<T, BlobError>) -> Result<T, BlobError> {
    match done {
        Err(BlobError::NotFound(_)) => Ok(T::default()),
        other => other,
    }
}

/// Returns the size of an object.
pub(super) fn size<'a>(objects: &'a dyn ObjectStore, path: Path, key: &'a str) -> StoreFuture<'a, u64> {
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
) -> StoreFuture<'a, Bytes> {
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
pub(super) fn stream_range<'a>(
    objects: &'a dyn ObjectStore,
    path: Path,
    key: &'a str,
    range: Range<u64>,
) -> ChunkStream<'a> {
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
    bytes: Vec<Bytes>,
) -> StoreFuture<'a, bool> {
    async move {
        match objects.put_opts(&path, payload(bytes), PutMode::Create.into()).await {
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
pub(super) fn get_small<'a>(
    objects: &'a dyn ObjectStore,
    path: Path,
    key: &'a str,
) -> StoreFuture<'a, Bytes> {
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
pub(super) fn remove<'a>(objects: &'a dyn ObjectStore, path: Path, key: &'a str) -> StoreFuture<'a, ()> {
    async move { ignore_not_found(objects.delete(&path).await.map_err(|error| blob_error(key, error))) }
        .boxed()
}

/// Implements [`super::BlobStore::list`] for the objects that `include` accepts. Keys are returned without
/// `root`.
pub(super) fn list<'a>(
    objects: &'a dyn ObjectStore,
    root: &'a str,
    prefix: &'a str,
    after: Option<&'a str>,
    limit: usize,
    include: impl Fn(&ObjectMeta) -> bool + Send + 'a,
) -> StoreFuture<'a, Vec<ListedObject>> {
    async move {
        let below = Path::from(format!("{root}{prefix}"));
        let found = match after {
            Some(after) => objects.list_with_offset(Some(&below), &Path::from(format!("{root}{after}"))),
            None => objects.list(Some(&below)),
        };
        let listed = |meta: ObjectMeta| {
            let key = meta.location.as_ref();
            ListedObject { key: key.strip_prefix(root).unwrap_or(key).to_owned(), size: meta.size }
        };
        let found = found.try_filter(move |meta| std::future::ready(include(meta))).map_ok(listed);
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
    fn only_the_error_code_of_a_response_is_reported() {
        let text = "refused: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code>\n<AWSAccessKeyId>AKID</AWSAccessKeyId></Error>";
        assert_eq!(one_line(text), "refused: SignatureDoesNotMatch");
        assert_eq!(one_line("a\u{1b}[1mb\nc"), "a[1mb");
        assert_eq!(one_line("x <Code>a b\n</Code>"), "x");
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
        assert_eq!(answer("InvalidRange"), BlobError::Truncated("k".to_owned()));
    }
}
