//! The files of one table in its object store.

use crate::error::{Result, failed};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_common::clock::Clock;
use geminga_offload::blob::{BlobStore, Part, UploadId};
use geminga_proto_tables::{BODY_BYTES_MAX, files};

const PAGE: usize = 1000;
const DELETIONS_MAX: usize = 8;
/// The store refuses a write that arrives later than this.
const WRITE_TIMEOUT_MS: u64 = 3_600_000;

/// A multipart upload in progress.
struct Upload {
    key: String,
    id: UploadId,
    parts: Vec<Part>,
}

pub(crate) struct TableFiles<'a> {
    blobs: &'a dyn BlobStore,
    clock: &'a dyn Clock,
    /// The start of all keys, without a final slash.
    prefix: String,
    upload: Option<Upload>,
}

impl<'a> TableFiles<'a> {
    pub(crate) fn new(blobs: &'a dyn BlobStore, clock: &'a dyn Clock, prefix: String) -> Self {
        Self { blobs, clock, prefix, upload: None }
    }

    fn key(&self, name: &str) -> Result<String> {
        if name.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(failed(format!("{name:?} is not a file of the table")));
        }
        Ok(format!("{}/{name}", self.prefix))
    }

    pub(crate) async fn read(&self, name: &str, size: Option<u64>) -> Result<Bytes> {
        let key = self.key(name)?;
        let size = match size {
            Some(size) => size,
            None => self.blobs.size(&key).await?,
        };
        if size > BODY_BYTES_MAX as u64 {
            return Err(failed(format!("{name} has more than {BODY_BYTES_MAX} bytes")));
        }
        Ok(self.blobs.range(&key, 0..size).await?)
    }

    /// Appends a part to a file.
    pub(crate) async fn write(&mut self, name: &str, bytes: Bytes, is_last: bool) -> Result<()> {
        let key = self.key(name)?;
        let until_ms = self.clock.wall_ms() + WRITE_TIMEOUT_MS;
        let upload = match &mut self.upload {
            Some(upload) => upload,
            None if is_last => return Ok(self.blobs.put(&key, vec![bytes], until_ms).await?),
            none => {
                none.insert(Upload { id: self.blobs.begin(&key, until_ms).await?, key, parts: Vec::new() })
            }
        };
        let part = self.blobs.part(&upload.key, &upload.id, upload.parts.len(), vec![bytes]).await?;
        upload.parts.push(part);
        if is_last {
            self.blobs.complete(&upload.key, &upload.id, upload.parts.clone()).await?;
            self.upload = None;
        }
        Ok(())
    }

    /// Tries to free the upload of a failed job. Otherwise a sweep does.
    pub(crate) async fn abandon_upload(&mut self) {
        if let Some(Upload { key, id, .. }) = self.upload.take() {
            _ = self.blobs.abort(&key, &id).await;
        }
    }

    /// Tries to delete files. Otherwise a sweep does.
    pub(crate) async fn discard(&self, names: &[String]) {
        let keys = names
            .iter()
            .filter(|name| files::created_ms(name).is_some())
            .filter_map(|name| self.key(name).ok());
        _ = self.remove(keys.collect()).await;
    }

    async fn remove(&self, keys: Vec<String>) -> Result<()> {
        let remove = |key: String| async move { self.blobs.remove(&key).await };
        Ok(stream::iter(keys).map(remove).buffer_unordered(DELETIONS_MAX).try_collect().await?)
    }

    /// Deletes the files and uploads whose names `is_garbage` selects.
    pub(crate) async fn sweep(&self, is_garbage: &(dyn Fn(&str) -> bool + Sync)) -> Result<()> {
        let below = format!("{}/", self.prefix);
        let is_selected = |key: &str| key.strip_prefix(&below).is_some_and(is_garbage);
        self.blobs.check_identity().await?;
        for (key, upload) in self.blobs.uploads(&below).await? {
            if is_selected(&key) {
                self.blobs.abort(&key, &upload).await?;
            }
        }
        let mut after = None::<String>;
        loop {
            let page = self.blobs.list(&self.prefix, after.as_deref(), PAGE).await?;
            let Some(last) = page.last() else { return Ok(self.blobs.check_identity().await?) };
            after = Some(last.key.clone());
            self.remove(page.into_iter().map(|it| it.key).filter(|key| is_selected(key)).collect()).await?;
        }
    }
}
