//! The `file://` backend: a local directory, for single machines and tests. Files and directories are
//! fsynced.
//!
//! A multipart upload is a temporary file named `{key}#{n}`. No server enforces write deadlines here, so the
//! deadline is checked just before the file is created. A process that stalls right after that check, until
//! after the sweep, can leave a file behind. In a standalone the sweep stalls with it.
//!
//! The directory may be on a file system that gets unmounted. Only writing the identity object creates the
//! directory. After the identity is read, objects are written only to the same device and inode, so nothing
//! lands under an empty mount point.

use super::requests::{self, blob_error, expired, failed};
use super::staged_file::StagedFile;
use super::{BlobError, BlobStore, ListedObject, Part, StoreFuture, UploadId};
use bytes::Bytes;
use futures::FutureExt as _;
use geminga_common::clock::Clock;
use geminga_common::rng::Rng;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum directory depth when searching for temporary files.
const DEPTH_MAX: usize = 16;

type Staged = Arc<StagedFile>;

/// Device and inode of a directory.
type DirectoryId = (u64, u64);

/// The backend for a local directory.
pub(super) struct Directory {
    /// The `object_store` handle of the root directory. Set once the directory is known to exist.
    files: Mutex<Option<LocalFileSystem>>,
    root: PathBuf,
    /// The directory in which the identity object, which ties the store to this cluster, was last read.
    found: Mutex<Option<DirectoryId>>,
    clock: Arc<dyn Clock>,
    next: AtomicU64,
    /// This process's multipart uploads, by key and id. After a crash only their temporary files remain.
    uploads: Mutex<HashMap<(String, String), Staged>>,
}

impl Directory {
    pub(super) fn open(path: &str, clock: Arc<dyn Clock>) -> Self {
        let files = Mutex::default();
        let found = Mutex::default();
        let uploads = Mutex::default();
        Self { files, root: PathBuf::from(path), found, clock, next: AtomicU64::new(0), uploads }
    }

    /// Opens the directory. Fails with `Absent` if it does not exist.
    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    async fn files(&self, key: &str) -> Result<LocalFileSystem, BlobError> {
        if let Some(files) = &*self.files.lock() {
            return Ok(files.clone());
        }
        let root = self.root.clone();
        let there = Self::blocking(key, move || match std::fs::metadata(&root) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            there => there.map(|_| Some(LocalFileSystem::new_with_prefix(&root))),
        });
        let files = there.await?.ok_or_else(|| BlobError::NotFound(key.to_owned()))?;
        let files = files.map_err(|error| blob_error(key, error))?;
        let files = files.with_fsync(true).with_automatic_cleanup(true);
        Ok(self.files.lock().get_or_insert(files).clone())
    }

    /// Returns the device and inode of the directory now at the root path, if any.
    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    async fn directory_id(&self, key: &str) -> Result<Option<DirectoryId>, BlobError> {
        let root = self.root.clone();
        Self::blocking(key, move || match std::fs::metadata(&root) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            there => there.map(|there| Some((there.dev(), there.ino()))),
        })
        .await
    }

    /// Opens the root directory. Fails if it is no longer the directory that held the cluster's identity
    /// object, for example after an unmount.
    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    async fn verified_root(&self, key: &str) -> Result<std::fs::File, BlobError> {
        let path = self.root.clone();
        let found = *self.found.lock();
        Self::blocking(key, move || {
            let refused = |what| {
                std::io::Error::other(format!("{} {what}; is its file system mounted?", path.display()))
            };
            let root =
                std::fs::File::open(&path).map_err(|error| refused(format!("cannot be opened: {error}")))?;
            let now = root.metadata()?;
            if found.is_some_and(|found| found != (now.dev(), now.ino())) {
                return Err(refused("was replaced by another directory".to_owned()));
            }
            Ok(root)
        })
        .await
    }

    /// Creates the temporary file of an object, and returns it with its number.
    async fn stage(&self, key: &str, until_ms: u64) -> Result<(u64, StagedFile), BlobError> {
        let root = self.verified_root(key).await?;
        let name = key.to_owned();
        if self.clock.wall_ms() > until_ms {
            return Err(expired(key));
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Self::blocking(key, move || Ok((number, StagedFile::create(&root, &name, number)?))).await
    }

    fn staged(&self, key: &str, upload: &UploadId) -> Result<Staged, BlobError> {
        let staged = self.uploads.lock().get(&(key.to_owned(), upload.0.clone())).cloned();
        staged.ok_or_else(|| failed(key, "the upload was aborted"))
    }

    /// Runs file system calls on tokio's blocking pool, as `LocalFileSystem` does.
    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    async fn blocking<T: Send + 'static>(
        key: &str,
        operation: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, BlobError> {
        let done = tokio::task::spawn_blocking(operation).await;
        done.map_err(|error| failed(key, error.to_string()))?.map_err(|error| failed(key, error.to_string()))
    }
}

impl BlobStore for Directory {
    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        async move {
            // Only the first claim of the store creates the directory. Later it would hide an unmounted file system.
            if self.found.lock().is_none() {
                let root = self.root.clone();
                Self::blocking(key, move || std::fs::create_dir_all(root)).await?;
            }
            let root = self.verified_root(key).await?;
            let name = key.to_owned();
            // Other processes may create the same key, so the temporary name is random.
            let number = Rng::from_system().next_u64();
            Self::blocking(key, move || {
                let staged = StagedFile::create(&root, &name, number)?;
                staged.append(&bytes).and_then(|()| staged.complete_unless_present())
            })
            .await
        }
        .boxed()
    }

    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        async move {
            let before = self.directory_id(key).await?;
            let small = requests::get_small(&self.files(key).await?, Path::from(key), key).await?;
            // Fail if the directory was swapped during the read; the caller retries.
            if before.is_none() || self.directory_id(key).await? != before {
                return Err(failed(key, "the directory was replaced during the read"));
            }
            *self.found.lock() = before;
            Ok(small)
        }
        .boxed()
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        async move {
            let (_, staged) = self.stage(key, until_ms).await?;
            Self::blocking(key, move || staged.append(&bytes).and_then(|()| staged.complete())).await
        }
        .boxed()
    }

    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        async move {
            let (number, staged) = self.stage(key, until_ms).await?;
            self.uploads.lock().insert((key.to_owned(), number.to_string()), Arc::new(staged));
            Ok(UploadId(number.to_string()))
        }
        .boxed()
    }

    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        _number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        async move {
            let staged = self.staged(key, upload)?;
            // Parts arrive in order, so each is appended to the temporary file.
            Self::blocking(key, move || staged.append_part(&bytes)).await.map(|()| Part(String::new()))
        }
        .boxed()
    }

    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, _parts: Vec<Part>) -> StoreFuture<'a, ()> {
        async move {
            let staged = self.staged(key, upload)?;
            self.uploads.lock().remove(&(key.to_owned(), upload.0.clone()));
            self.verified_root(key).await?;
            Self::blocking(key, move || staged.complete()).await
        }
        .boxed()
    }

    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        async move { requests::size(&self.files(key).await?, Path::from(key), key).await }.boxed()
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        async move {
            let path = self.files(key).await?.path_to_filesystem(&Path::from(key));
            let path = path.map_err(|error| blob_error(key, error))?;
            let wanted = range.end - range.start;
            match Self::blocking(key, move || read_range(&path, range)).await? {
                Some(bytes) if bytes.len() as u64 == wanted => Ok(bytes.into()),
                Some(_) => Err(BlobError::Truncated(key.to_owned())),
                None => Err(BlobError::NotFound(key.to_owned())),
            }
        }
        .boxed()
    }

    /// Lists incomplete multipart uploads, including this process's, by scanning for their temporary files.
    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        async move {
            let root = self.root.clone();
            let below = prefix.to_owned();
            Self::blocking(prefix, move || {
                // Only the directory that contains the prefix needs scanning.
                let from =
                    below.rsplit_once('/').map_or(String::new(), |(directory, _)| directory.to_owned());
                let mut found = Vec::new();
                unfinished(&root, &from, DEPTH_MAX, &mut found)?;
                found.retain(|(key, _)| key.starts_with(&below));
                found.sort_by(|(a, id), (b, other)| (a, &id.0).cmp(&(b, &other.0)));
                Ok(found)
            })
            .await
        }
        .boxed()
    }

    #[allow(clippy::disallowed_methods)] // this backend is the file system boundary
    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        async move {
            self.uploads.lock().retain(|(of, _), _| of != key);
            let Some(suffix) = upload.0.strip_prefix('#') else { return Ok(()) };
            let file = self.root.join(format!("{key}#{suffix}"));
            Self::blocking(key, move || match std::fs::remove_file(file) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            })
            .await
        }
        .boxed()
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        async move {
            match self.files(key).await {
                Ok(files) => requests::remove(&files, Path::from(key), key).await,
                Err(error) => requests::ignore_not_found(Err(error)),
            }
        }
        .boxed()
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        async move {
            // Directory listings are unordered, so list everything, sort, and truncate.
            let files = match self.files(prefix).await {
                Err(BlobError::NotFound(_)) => return Ok(Vec::new()),
                files => files?,
            };
            let mut found = requests::list(&files, "", prefix, after, usize::MAX, |_| true).await?;
            found.truncate(limit);
            Ok(found)
        }
        .boxed()
    }
}

/// Reads as much of a range as a file has, or returns `None` without a file. `LocalFileSystem` would first fill its buffer
/// with zeros.
#[allow(clippy::disallowed_methods)] // this backend is the file system boundary
fn read_range(path: &std::path::Path, range: Range<u64>) -> std::io::Result<Option<Vec<u8>>> {
    let mut file = match std::fs::File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let size = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
    let mut bytes = Vec::with_capacity(size as usize);
    file.seek(SeekFrom::Start(range.start))?;
    file.take(size).read_to_end(&mut bytes).map(|_| Some(bytes))
}

/// Collects the temporary files under `directory`. The `#n` suffix becomes the upload id.
fn unfinished(
    root: &std::path::Path,
    directory: &str,
    depth: usize,
    found: &mut Vec<(String, UploadId)>,
) -> std::io::Result<()> {
    let entries = match std::fs::read_dir(root.join(directory)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if directory.is_empty() { name } else { format!("{directory}/{name}") };
        if entry.file_type()?.is_dir() {
            if depth > 0 {
                unfinished(root, &path, depth - 1, found)?;
            }
        } else if let Some((key, number)) = path.rsplit_once('#') {
            found.push((key.to_owned(), UploadId(format!("#{number}"))));
        }
    }
    Ok(())
}
