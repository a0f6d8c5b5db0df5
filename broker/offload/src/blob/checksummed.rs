//! Uploads to S3 that carry a signed `Content-MD5` header.
//!
//! A bucket with Object Lock refuses every `PUT` without a checksum header. `Content-MD5` is the one that
//! all S3-compatible stores accept, and `object_store` cannot send it, so these requests use [`Sender`].

use super::presigned::{Call, Sender};
use super::requests::failed;
use super::{BlobError, Part, UploadId};
use base64::Engine as _;
use md5::{Digest as _, Md5};

/// How long a signature is valid if its request has no deadline. S3 tolerates 15 minutes of clock skew.
pub(super) const VALID_MS: u64 = 15 * 60 * 1000;

/// Other requests get a turn after this many bytes. Hashing the segments of a flush at once would stall a write-ahead log.
const SLICE_BYTES: usize = 1 << 20;

/// Adds a `Content-MD5` header with the checksum of the request's body.
pub(super) async fn add_checksum(call: &mut Call<'_>) {
    let (mut digest, mut since_yield) = (Md5::new(), 0);
    for slice in call.body.iter().flat_map(|bytes| bytes.chunks(SLICE_BYTES)) {
        digest.update(slice);
        since_yield += slice.len();
        if since_yield >= SLICE_BYTES {
            since_yield = 0;
            tokio::task::yield_now().await;
        }
    }
    call.headers.push(("content-md5", base64::engine::general_purpose::STANDARD.encode(digest.finalize())));
}

/// Stores an object unless the key exists. Returns whether this call created the object.
pub(super) async fn create(sender: &Sender, mut call: Call<'_>) -> Result<bool, BlobError> {
    let key = call.key.to_owned();
    call.headers.push(("if-none-match", "*".to_owned()));
    add_checksum(&mut call).await;
    match sender.call(call).await {
        Ok(_) => Ok(true),
        // 409: another conditional write is in progress. Some stores return 304 instead of 412.
        Err(failure) if matches!(failure.status, 304 | 409 | 412) => Ok(false),
        Err(failure) if failure.status == 404 => {
            Err(BlobError::Refused { key, reason: "404 NoSuchBucket".to_owned() })
        }
        Err(failure) => Err(failure.into()),
    }
}

/// Uploads a part. `number` counts from 0.
pub(super) async fn part(
    sender: &Sender,
    mut call: Call<'_>,
    upload: &UploadId,
    number: usize,
) -> Result<Part, BlobError> {
    let key = call.key;
    call.query = vec![("partNumber", (number + 1).to_string()), ("uploadId", upload.0.clone())];
    add_checksum(&mut call).await;
    let response = sender.call(call).await?;
    let tag = response.headers.get("etag").and_then(|tag| tag.to_str().ok());
    tag.map(|tag| Part(tag.to_owned())).ok_or_else(|| failed(key, "the response to a part has no ETag"))
}

#[cfg(test)]
mod tests {
    use super::super::BlobStore as _;
    use super::super::bucket::Bucket;
    use super::super::presigned::Query;
    use super::super::throttle::ThrottledConnector;
    use super::*;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use geminga_common::clock::SystemClock;
    use object_store::ClientOptions;
    use object_store::aws::AmazonS3Builder;
    use object_store::client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
    };
    use std::sync::Arc;

    /// Accepts only requests with the signed MD5 of "abc", as a bucket with Object Lock would. The S3
    /// server of the tests has no Object Lock.
    #[derive(Debug)]
    struct Locked;

    impl HttpConnector for Locked {
        fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
            Ok(HttpClient::new(Self))
        }
    }

    impl HttpService for Locked {
        fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
        where
            'a: 'b,
            Self: 'b,
        {
            let signed = request.uri().query().is_some_and(|query| query.contains("Headers=content-md5"));
            let right =
                request.headers().get("content-md5").is_some_and(|sum| sum == "kAFQmDzST7DWlj99KOF/cg==");
            let mut response = HttpResponse::new(Bytes::new().into());
            *response.status_mut() = if signed && right { 200 } else { 400 }.try_into().unwrap();
            response.headers_mut().insert("etag", "tag".parse().unwrap());
            Box::pin(std::future::ready(Ok(response)))
        }
    }

    #[tokio::test]
    async fn a_bucket_with_object_lock_accepts_every_upload() {
        let clock = SystemClock::shared();
        let connector = ThrottledConnector::new(clock.clone(), Arc::new(Locked));
        let builder = AmazonS3Builder::new().with_access_key_id("a").with_secret_access_key("s");
        let store = builder.with_bucket_name("b").with_http_connector(connector.clone()).build().unwrap();
        let connect = (&connector, &ClientOptions::new());
        let sender = Sender::new(Arc::new(store.clone()), connect, clock.clone(), Query::Signed).unwrap();
        let bucket = Bucket {
            store,
            sender,
            connector,
            prefix: String::new(),
            create_headers: vec![],
            checksums: true,
        };
        let pieces = || vec![Bytes::from("a"), Bytes::from("bc")];
        assert_eq!(bucket.create("k", "abc".into()).await, Ok(true));
        assert_eq!(bucket.put("k", pieces(), clock.wall_ms() + VALID_MS).await, Ok(()));
        assert_eq!(bucket.part("k", &UploadId("u".into()), 0, pieces()).await.unwrap().0, "tag");
    }
}
