//! The objects of one write-ahead log: `PREFIX/wal/ID/log/NUMBER` and `PREFIX/wal/ID/UPLOADER/NUMBER`.

use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, Kind};
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Manifest;
use crate::record::{Name, WalId, WalRecord};
use bytes::Bytes;
use geminga_offload::blob::{BlobError, StoreFuture};
use std::ops::Range;

pub(crate) enum LogObject {
    Absent,
    Seal,
    /// The whole object.
    Data(Bytes),
}

#[derive(Clone, Copy)]
pub(crate) struct Objects<'a> {
    pub(crate) deps: &'a Deps,
    pub(crate) wal: WalId,
}

impl From<BlobError> for WalError {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::NotFound(key) => Self::Missing(key),
            BlobError::Truncated(key) => Self::Corrupt(key),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

/// The key of an object under the cluster's prefix. Log objects have the uploader 0.
pub(crate) fn key(prefix: &str, wal: WalId, Name { uploader, number }: Name) -> String {
    match uploader {
        0 => format!("{prefix}/wal/{:016x}/log/{number:020}", wal.0),
        _ => format!("{prefix}/wal/{:016x}/{uploader:016x}/{number:020}", wal.0),
    }
}

/// The inverse of [`key`].
pub(crate) fn parse_key(prefix: &str, text: &str) -> Option<(WalId, Name)> {
    let (wal, name) = text.strip_prefix(prefix)?.strip_prefix("/wal/")?.split_once('/')?;
    let (uploader, number) = name.split_once('/')?;
    let name =
        Name { uploader: u64::from_str_radix(uploader, 16).unwrap_or(0), number: number.parse().ok()? };
    Some((WalId(u64::from_str_radix(wal, 16).ok()?), name)).filter(|it| key(prefix, it.0, it.1) == text)
}

impl Objects<'_> {
    pub(crate) fn log_key(self, number: u64) -> String {
        self.key(Name { uploader: 0, number })
    }

    pub(crate) fn key(self, name: Name) -> String {
        key(&self.deps.prefix, self.wal, name)
    }

    /// Repeats a request until the store answers it. Fails only if the object is missing or too short. The store's
    /// congestion controller sets the timeouts.
    async fn persist<'a, T>(self, request: impl Fn() -> StoreFuture<'a, T>) -> Result<T, WalError> {
        let mut failures = 0;
        loop {
            match request().await.map_err(WalError::from) {
                Err(error @ WalError::Unavailable(_)) => {
                    self.deps.store_failed(error.to_string());
                    self.deps.back_off(failures, error).await
                }
                result => {
                    *self.deps.outage.lock() = None;
                    self.deps.progress.advanced();
                    return result;
                }
            }
            failures += 1;
        }
    }

    /// Returns whether this call is known to have created the log object. `false` does not prove that it exists.
    pub(crate) async fn create(self, number: u64, object: &Bytes) -> bool {
        let key = self.log_key(number);
        let is_created =
            self.persist(|| self.deps.blobs.create(&key, vec![object.clone()])).await == Ok(true);
        if is_created {
            self.deps.progress.uploaded();
        }
        is_created
    }

    pub(crate) async fn read_log(self, number: u64) -> Result<LogObject, WalError> {
        let key = self.log_key(number);
        let read = async { self.read(&key, 0..self.persist(|| self.deps.blobs.size(&key)).await?).await };
        match read.await {
            Err(WalError::Missing(_)) => Ok(LogObject::Absent),
            Ok(object) if object == format::seal(self.wal, number) => Ok(LogObject::Seal),
            Ok(object) if format::body(&object, Kind::Log, self.wal, number).is_some() => {
                Ok(LogObject::Data(object))
            }
            _ => Err(WalError::Corrupt(key)),
        }
    }

    pub(crate) async fn read(self, key: &str, range: Range<u64>) -> Result<Bytes, WalError> {
        self.persist(|| self.deps.blobs.range(key, range.clone())).await
    }

    /// Returns the object's size.
    pub(crate) async fn put(self, name: Name, object: &[Bytes]) -> u64 {
        let key = self.key(name);
        let size = object.iter().map(|it| it.len() as u64).sum();
        let until_ms = || self.deps.wall_ms_after(self.deps.config.request_lifetime);
        // A store answers "not found" if its bucket is missing.
        while let Err(error) = self.persist(|| self.deps.blobs.put(&key, object.to_vec(), until_ms())).await {
            self.deps.back_off(u32::MAX, error).await;
        }
        self.deps.progress.uploaded();
        size
    }

    pub(crate) async fn manifest(self, record: &WalRecord) -> Result<Manifest, WalError> {
        if active(InjectedBug::NoFirstManifest) && record.version == 0 {
            return Ok(Manifest::default());
        }
        let key = self.key(record.manifest);
        let object = self.read(&key, 0..record.manifest_bytes).await?;
        Manifest::from_object(&object, self.wal, record.manifest).ok_or(WalError::Corrupt(key))
    }
}
