//! The objects of one write-ahead log: `PREFIX/wal/ID/log/NUMBER` and `PREFIX/wal/ID/UPLOADER/NUMBER`.

use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, Kind};
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Manifest;
use crate::record::{Name, WalId, WalRecord};
use bytes::Bytes;
use geminga_common::retry::Backoff;
use geminga_offload::blob::{BlobError, StoreFuture};
use std::ops::Range;
use std::time::Duration;

/// A request is repeated when it takes this long, plus a second for every [`SLOW_BYTES_PER_SECOND`].
const TIMEOUT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));
const SLOW_BYTES_PER_SECOND: u64 = 8 << 20;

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

    /// Repeats a request until the store answers it. Fails only if the object is missing or too short.
    async fn persist<'a, T>(
        self,
        bytes: u64,
        request: impl Fn() -> StoreFuture<'a, T>,
    ) -> Result<T, WalError> {
        let (mut failures, mut timeouts) = (0, TIMEOUT.start());
        let mut limit = timeouts.next_delay();
        loop {
            let allowed = limit + limit * (bytes / SLOW_BYTES_PER_SECOND) as u32;
            match tokio::time::timeout(allowed, request()).await.map(|it| it.map_err(WalError::from)) {
                Ok(Err(error @ WalError::Unavailable(_))) => {
                    self.deps.store_failed(error.to_string());
                    self.deps.back_off(failures, error).await
                }
                Ok(result) => {
                    *self.deps.outage.lock() = None;
                    return result;
                }
                Err(_) => {
                    self.deps.store_failed(format!("the object store did not answer within {allowed:?}"));
                    limit = timeouts.next_delay();
                }
            }
            failures += 1;
        }
    }

    /// Returns whether this call is known to have created the log object. `false` does not prove that it exists.
    pub(crate) async fn create(self, number: u64, object: &Bytes) -> bool {
        let key = self.log_key(number);
        self.persist(object.len() as u64, || self.deps.blobs.create(&key, vec![object.clone()])).await
            == Ok(true)
    }

    pub(crate) async fn read_log(self, number: u64) -> Result<LogObject, WalError> {
        let key = self.log_key(number);
        let read = async { self.read(&key, 0..self.persist(0, || self.deps.blobs.size(&key)).await?).await };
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
        self.persist(range.end - range.start, || self.deps.blobs.range(key, range.clone())).await
    }

    /// Returns the object's size.
    pub(crate) async fn put(self, name: Name, object: &[Bytes]) -> u64 {
        let (key, size) = (self.key(name), object.iter().map(|it| it.len() as u64).sum());
        let until_ms = || self.deps.wall_ms_after(self.deps.config.request_lifetime);
        // A store answers "not found" if its bucket is missing.
        while let Err(error) =
            self.persist(size, || self.deps.blobs.put(&key, object.to_vec(), until_ms())).await
        {
            self.deps.back_off(u32::MAX, error).await;
        }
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
