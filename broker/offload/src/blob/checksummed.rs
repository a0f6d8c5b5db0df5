//! Uploads to S3 that carry a signed checksum header.
//!
//! A bucket with Object Lock refuses every `PUT` without one. All S3-compatible stores accept `Content-MD5`, but it costs
//! far more CPU time than CRC32C, so large objects use that if the store verifies it. `object_store` can send neither, so
//! these requests use [`Sender`].

use super::presigned::{Call, RequestError, Response, Sender};
use super::requests::failed;
use super::{BlobError, Part, UploadId};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use geminga_common::checksum::Crc32c;
use md5::{Digest as _, Md5};
use std::sync::OnceLock;

/// How long a signature is valid if its request has no deadline. S3 tolerates 15 minutes of clock skew.
pub(super) const VALID_MS: u64 = 15 * 60 * 1000;

/// Other requests get a turn after this many bytes. Hashing the segments of a flush at once would stall a write-ahead log.
const SLICE_BYTES: usize = 1 << 20;

/// Smaller objects always use MD5.
const CRC_BYTES_MIN: usize = 256 << 10;
const CRC_HEADER: &str = "x-amz-checksum-crc32c";

/// Chooses the checksum for the objects of one bucket.
#[derive(Default)]
pub(super) struct Checksums {
    /// Whether the store verifies CRC32C. The first large object finds out.
    has_crc: OnceLock<bool>,
}

impl Checksums {
    /// Stores an object.
    pub(super) async fn put(&self, sender: &Sender, mut call: Call<'_>) -> Result<Response, RequestError> {
        let known = self.has_crc.get().copied();
        let uses_crc = call.body.content_length() >= CRC_BYTES_MIN && known != Some(false);
        if uses_crc {
            let mut attempt = call.clone();
            let sum = call.body.iter().fold(Crc32c::new(), |sum, it| sum.update(it));
            attempt.headers.push((CRC_HEADER, BASE64.encode(sum.value().to_be_bytes())));
            match sender.call(attempt).await {
                Err(failure) if known.is_none() && matches!(failure.status, 400 | 403 | 501) => {}
                // A store that has verified the checksum repeats it.
                answer => {
                    return answer.inspect(|it| _ = self.has_crc.set(it.headers.contains_key(CRC_HEADER)));
                }
            }
        }
        add_md5(&mut call).await;
        let response = sender.call(call).await?;
        if uses_crc {
            _ = self.has_crc.set(false);
        }
        Ok(response)
    }

    /// Stores an object unless the key exists. Returns whether this call created the object.
    pub(super) async fn create(&self, sender: &Sender, mut call: Call<'_>) -> Result<bool, BlobError> {
        let key = call.key.to_owned();
        call.headers.push(("if-none-match", "*".to_owned()));
        match self.put(sender, call).await {
            Ok(_) => Ok(true),
            // 409: another conditional write is in progress. Some stores return 304 instead of 412.
            Err(failure) if matches!(failure.status, 304 | 409 | 412) => Ok(false),
            Err(failure) if failure.status == 404 => {
                Err(BlobError::Refused { key, reason: "404 NoSuchBucket".to_owned() })
            }
            Err(failure) => Err(failure.into()),
        }
    }
}

/// Adds a `Content-MD5` header with the checksum of the request's body.
async fn add_md5(call: &mut Call<'_>) {
    let mut digest = Md5::new();
    let mut since_yield = 0;
    for slice in call.body.iter().flat_map(|bytes| bytes.chunks(SLICE_BYTES)) {
        digest.update(slice);
        since_yield += slice.len();
        if since_yield >= SLICE_BYTES {
            since_yield = 0;
            tokio::task::yield_now().await;
        }
    }
    call.headers.push(("content-md5", BASE64.encode(digest.finalize())));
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
    add_md5(&mut call).await;
    let response = sender.call(call).await?;
    let tag = response.headers.get("etag").and_then(|tag| tag.to_str().ok());
    tag.map(|tag| Part(tag.to_owned())).ok_or_else(|| failed(key, "the response to a part has no ETag"))
}

#[cfg(test)]
mod tests {
    use super::super::BlobStore as _;
    use super::super::bucket::Bucket;
    use super::super::congestion::ControlledConnector;
    use super::super::presigned::Query;
    use super::super::throttle::ThrottledConnector;
    use super::*;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use geminga_common::clock::SystemClock;
    use object_store::ClientOptions;
    use object_store::aws::{AmazonS3, AmazonS3Builder};
    use object_store::client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
    };
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// What a store does with a CRC32C header.
    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Crc {
        Verifies,
        Ignores,
        Refuses,
    }

    /// Accepts only requests with a signed checksum, as a bucket with Object Lock would, and records their checksums. The
    /// S3 server of the tests has no Object Lock, and always verifies CRC32C.
    #[derive(Clone, Debug)]
    struct Locked(Crc, Arc<Mutex<Vec<String>>>);

    impl HttpConnector for Locked {
        fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
            Ok(HttpClient::new(self.clone()))
        }
    }

    impl HttpService for Locked {
        fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
        where
            'a: 'b,
            Self: 'b,
        {
            let crc = request.headers().get(CRC_HEADER);
            let name = if crc.is_some() { CRC_HEADER } else { "content-md5" };
            self.1.lock().push(request.headers()[name].to_str().unwrap().to_owned());
            let is_signed = request.uri().query().is_some_and(|query| query.contains(name));
            let is_accepted = is_signed && (crc.is_none() || self.0 != Crc::Refuses);
            let mut response = HttpResponse::new(Bytes::new().into());
            *response.status_mut() = if is_accepted { 200 } else { 400 }.try_into().unwrap();
            response.headers_mut().insert("etag", "tag".parse().unwrap());
            if let Some(sum) = crc.filter(|_| self.0 == Crc::Verifies) {
                response.headers_mut().insert(CRC_HEADER, sum.clone());
            }
            Box::pin(std::future::ready(Ok(response)))
        }
    }

    fn bucket(locked: &Locked) -> Bucket<AmazonS3> {
        let clock = SystemClock::shared();
        let connector = ThrottledConnector::new(clock.clone(), ControlledConnector::alone(locked.clone()));
        let builder = AmazonS3Builder::new().with_access_key_id("a").with_secret_access_key("s");
        let store = builder.with_bucket_name("b").with_http_connector(connector.clone()).build().unwrap();
        let connect = (&connector, &ClientOptions::new());
        let sender = Sender::new(Arc::new(store.clone()), connect, clock, Query::Signed).unwrap();
        let checksums = Some(Checksums::default());
        Bucket { store, sender, connector, prefix: String::new(), create_headers: vec![], checksums }
    }

    #[tokio::test]
    async fn a_bucket_with_object_lock_accepts_every_upload() {
        let locked = Locked(Crc::Refuses, Arc::default());
        let bucket = bucket(&locked);
        let pieces = || vec![Bytes::from("a"), Bytes::from("bc")];
        assert_eq!(bucket.create("k", vec!["abc".into()]).await, Ok(true));
        assert_eq!(bucket.put("k", pieces(), bucket.sender.now_ms() + VALID_MS).await, Ok(()));
        assert_eq!(bucket.part("k", &UploadId("u".into()), 0, pieces()).await.unwrap().0, "tag");
        assert_eq!(*locked.1.lock(), ["kAFQmDzST7DWlj99KOF/cg=="; 3]);
    }

    #[tokio::test]
    async fn large_objects_use_crc32c_only_if_the_store_verifies_it() {
        let crc = "8DK88w==";
        let md5 = "7IeoOJMdTV0ulKBGRHiKVQ==";
        for (kind, expected) in [
            (Crc::Verifies, vec![crc, crc]),
            (Crc::Ignores, vec![crc, md5]),
            (Crc::Refuses, vec![crc, md5, md5]),
        ] {
            let locked = Locked(kind, Arc::default());
            let bucket = bucket(&locked);
            for _ in 0..2 {
                assert_eq!(bucket.create("k", vec![vec![0; CRC_BYTES_MIN].into()]).await, Ok(true));
            }
            assert_eq!(*locked.1.lock(), expected);
        }
    }
}
