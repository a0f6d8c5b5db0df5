//! The backend for stores with S3-style multipart uploads: S3, compatible stores and Google. `object_store`
//! does most of the work. This module adds:
//!
//! - Presigned put and multipart start requests, so that they expire (`presigned`).
//! - A checksum header on S3 uploads (`checksummed`).
//! - Listing of multipart uploads, to find those whose start response was lost.

use super::checksummed;
use super::presigned::{Call, Sender, parse_xml};
use super::requests::{self, blob_error, ignore_not_found, payload};
use super::throttle::{ThrottleStats, ThrottledConnector};
use super::{BlobError, BlobStore, ChunkStream, ListedObject, Part, StoreFuture, UploadId};
use bytes::Bytes;
use futures::FutureExt as _;
use object_store::ObjectStore;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::signer::Method;
use serde::Deserialize;
use std::ops::Range;

/// The object store backend that keeps objects under a prefix in an S3 or Google bucket.
pub(super) struct Bucket<S> {
    pub(super) store: S,
    pub(super) sender: Sender,
    pub(super) connector: ThrottledConnector,
    /// The prefix of all object keys in the bucket. It is empty or ends with a slash.
    pub(super) prefix: String,
    /// Signed headers for requests that create an object, such as server-side encryption.
    pub(super) create_headers: Vec<(&'static str, String)>,
    /// `None` if uploads carry no checksum header.
    pub(super) checksums: Option<checksummed::Checksums>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InitiateResponse {
    upload_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Uploads {
    #[serde(default)]
    upload: Vec<UploadListing>,
    #[serde(default)]
    is_truncated: bool,
    #[serde(default)]
    next_key_marker: String,
    #[serde(default)]
    next_upload_id_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UploadListing {
    key: String,
    upload_id: String,
}

impl<S> Bucket<S> {
    pub(super) fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }

    /// Builds a `PUT` request whose signature has the default validity, for callers that have no deadline.
    fn upload<'a>(&self, key: &'a str, bytes: Vec<Bytes>) -> Call<'a> {
        let until_ms = self.sender.now_ms() + checksummed::VALID_MS;
        Call { body: payload(bytes), ..Call::new(Method::PUT, key, self.path(key), until_ms) }
    }

    /// Lists one page of multipart uploads under `prefix`. `after` is the key and upload id to continue from.
    async fn uploads_page(&self, prefix: &str, after: &(String, String)) -> Result<Uploads, BlobError> {
        let mut call = Call::new(Method::GET, prefix, Path::default(), self.sender.soon_ms());
        call.query = vec![("uploads", String::new()), ("prefix", format!("{}{prefix}", self.prefix))];
        if !after.0.is_empty() {
            call.query.push(("key-marker", after.0.clone()));
            call.query.push(("upload-id-marker", after.1.clone()));
        }
        parse_xml(prefix, &self.sender.call(call).await?.body)
    }
}

impl<S: ObjectStore + MultipartStore> BlobStore for Bucket<S> {
    fn throttled(&self) -> ThrottleStats {
        self.connector.stats()
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        if let Some(checksums) = &self.checksums {
            let call = Call { headers: self.create_headers.clone(), ..self.upload(key, bytes) };
            return checksums.create(&self.sender, call).boxed();
        }
        requests::create(&self.store, self.path(key), key, bytes)
    }

    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        requests::get_small(&self.store, self.path(key), key)
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        async move {
            let mut call = Call::new(Method::PUT, key, self.path(key), until_ms);
            call.headers = self.create_headers.clone();
            call.body = payload(bytes);
            match &self.checksums {
                Some(checksums) => checksums.put(&self.sender, call).await?,
                None => self.sender.call(call).await?,
            };
            Ok(())
        }
        .boxed()
    }

    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        async move {
            let mut call = Call::new(Method::POST, key, self.path(key), until_ms);
            call.query = vec![("uploads", String::new())];
            call.headers = self.create_headers.clone();
            Ok(UploadId(parse_xml::<InitiateResponse>(key, &self.sender.call(call).await?.body)?.upload_id))
        }
        .boxed()
    }

    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        async move {
            if self.checksums.is_some() {
                return checksummed::part(&self.sender, self.upload(key, bytes), upload, number).await;
            }
            let part = self.store.put_part(&self.path(key), &upload.0, number, payload(bytes)).await;
            part.map(|part| Part(part.content_id)).map_err(|error| blob_error(key, error))
        }
        .boxed()
    }

    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        async move {
            let parts = parts.into_iter().map(|part| PartId { content_id: part.0 }).collect();
            let completed = self.store.complete_multipart(&self.path(key), &upload.0, parts).await;
            completed.map(drop).map_err(|error| blob_error(key, error))
        }
        .boxed()
    }

    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        requests::size(&self.store, self.path(key), key)
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        requests::range(&self.store, self.path(key), key, range)
    }

    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        requests::stream_range(&self.store, self.path(key), key, range)
    }

    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        async move {
            let mut found = Vec::new();
            let mut after = (String::new(), String::new());
            loop {
                let page = self.uploads_page(prefix, &after).await?;
                for upload in page.upload {
                    let key = upload.key.strip_prefix(&self.prefix).unwrap_or(&upload.key).to_owned();
                    found.push((key, UploadId(upload.upload_id)));
                }
                let next = (page.next_key_marker, page.next_upload_id_marker);
                if !page.is_truncated || next == after {
                    return Ok(found);
                }
                after = next;
            }
        }
        .boxed()
    }

    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        async move {
            let aborted = self.store.abort_multipart(&self.path(key), &upload.0).await;
            ignore_not_found(aborted.map_err(|error| blob_error(key, error)))
        }
        .boxed()
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        requests::remove(&self.store, self.path(key), key)
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        requests::list(&self.store, &self.prefix, prefix, after, limit, |_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_listings_are_parsed() {
        let page = "<?xml version=\"1.0\"?><ListMultipartUploadsResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
            <Bucket>b</Bucket><KeyMarker/><NextKeyMarker>k2</NextKeyMarker><NextUploadIdMarker>u2</NextUploadIdMarker>\
            <IsTruncated>true</IsTruncated><Upload><Key>k1</Key><UploadId>u1</UploadId><Initiator><ID>i</ID></Initiator></Upload>\
            <Upload><Key>k2</Key><UploadId>u2</UploadId></Upload></ListMultipartUploadsResult>";
        let page: Uploads = parse_xml("k", page.as_bytes()).unwrap();
        let found: Vec<_> =
            page.upload.iter().map(|upload| (&upload.key[..], &upload.upload_id[..])).collect();
        assert_eq!(found, [("k1", "u1"), ("k2", "u2")]);
        assert_eq!((page.is_truncated, &page.next_key_marker[..]), (true, "k2"));
        let none: Uploads =
            parse_xml("k", b"<ListMultipartUploadsResult></ListMultipartUploadsResult>").unwrap();
        assert!(none.upload.is_empty() && !none.is_truncated);
    }
}
