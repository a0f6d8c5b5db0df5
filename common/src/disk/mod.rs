//! The file system abstraction. All storage goes through [`Disk`], so that crash tests can delay, tear or
//! lose any write and fail any sync, and so that Linux-specific calls stay in one file.
//!
//! Every implementation follows these rules, which the conformance suite checks:
//! - A write to an [`OpenMode::JournalDirect`] file is durable when it returns. Other writes are durable only
//!   after `sync_data`.
//! - A create, rename or remove is durable only after `sync_dir` on its directory.
//! - A failed sync must not simply be retried: the kernel may have dropped the dirty pages, so a later
//!   success proves nothing. A caller that continues must first rewrite the data, as [`RedbFile::reopen`]
//!   does.

use std::any::Any;
use std::io;
use std::path::Path;
use std::sync::Arc;

mod append;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
mod io_buffer;
mod real;
mod redb_backend;
#[cfg(any(test, feature = "test-util"))]
pub mod sim;

pub use append::DirectAppend;
pub use io_buffer::IoBuffer;
pub use real::RealDisk;
pub use redb_backend::{RedbFile, WriteTracker};
use rustix::io::Errno;

/// Alignment of offsets, lengths and buffers on a [`OpenMode::JournalDirect`] file, in bytes.
pub const ALIGN: usize = 4096;

/// Whether a read failed with a media error, such as a bad sector. Treat this as local corruption: the
/// surrounding data may still be good. Other errors say nothing about the stored data.
#[must_use]
pub fn unreadable(error: &io::Error) -> bool {
    // With direct I/O, Linux reports a bad sector as `ENODATA` and a device checksum mismatch as `EILSEQ`.
    is_one_of(error, &[Errno::IO, Errno::NODATA, Errno::ILSEQ])
}

/// Whether a call failed for a transient reason, such as a lack of file descriptors or memory. The stored
/// data is intact and a retry may succeed.
#[must_use]
pub fn exhausted(error: &io::Error) -> bool {
    is_one_of(error, &[Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::INTR])
}

fn is_one_of(error: &io::Error, codes: &[Errno]) -> bool {
    let named = error.get_ref().and_then(|inner| inner.downcast_ref::<real::PathError>());
    let code = named.map_or(error, |named| &named.error).raw_os_error();
    codes.iter().any(|errno| Some(errno.raw_os_error()) == code)
}

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Existing file, reading only.
    Read,
    /// Existing file, reading and writing; durable after `sync_data`.
    ReadWrite,
    /// A new file, reading and writing; fails with `AlreadyExists` if the name is taken.
    CreateNew,
    /// A new file for aligned direct writes; durable after `sync_data`. For data that is read much later,
    /// bypassing the page cache saves memory and a copy, and avoids write-back bursts that compete with the
    /// journal.
    CreateDirect,
    /// Existing, fully written file: aligned direct writes that are durable when they return (`O_DIRECT |
    /// O_DSYNC`).
    JournalDirect,
    /// Existing file, aligned direct reads. They bypass the page cache, which after a failed sync may hold
    /// pages that never reached the disk.
    ReadDirect,
}

/// Size and free space of a file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Used plus available bytes. Excludes the blocks reserved for root.
    pub total: u64,
    /// Bytes available to an unprivileged process.
    pub available: u64,
}

/// A file system. Calls block, so make them only on disk threads and never on an async worker.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents, for their owner only. Existing ones stay as they are.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes names created, renamed or removed in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// The total and available space of the file system that holds `dir`.
    fn space(&self, dir: &Path) -> io::Result<Space>;
    /// Takes an exclusive lock on `path` until the returned guard is dropped. Fails with `WouldBlock` if
    /// another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>>;
}

/// An open file.
pub trait DiskFile: Send + Sync + 'static {
    /// Fills `buf` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `buf` at `offset`.
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Like [`Self::write_all_at`], for consecutive pieces. On a direct file, each of them must be aligned.
    fn write_pieces_at(&self, pieces: &[&[u8]], offset: u64) -> io::Result<()> {
        let mut joined = IoBuffer::default();
        pieces.iter().for_each(|piece| joined.extend_from_slice(piece));
        self.write_all_at(&joined, offset)
    }
    /// Makes written data, and the size needed to read it back, durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Sets the length; new bytes read as zero.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Preallocates disk space so that the file is at least `len` bytes long; new bytes read as zero. Fails
    /// with `Unsupported` if the file system cannot do this.
    fn allocate(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Punches a hole: frees the range, which then reads as zero, and keeps the file length. Needs no free
    /// space and is durable after `sync_data`. Fails with `Unsupported` if the file system cannot do this.
    fn punch(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// A zeroed buffer whose address and length are multiples of [`ALIGN`], as direct I/O requires.
#[derive(Debug)]
pub struct AlignedBuf {
    raw: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuf {
    /// A zeroed buffer of `len` bytes, rounded up to [`ALIGN`].
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let len = len.next_multiple_of(ALIGN);
        let raw = vec![0_u8; len + ALIGN];
        let start = raw.as_ptr().align_offset(ALIGN);
        assert!(start < ALIGN, "a byte pointer can always be aligned");
        Self { raw, start, len }
    }

    /// The contents of the aligned buffer.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.raw[self.start..self.start + self.len]
    }

    /// The contents of the aligned buffer, for writing.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.raw[self.start..self.start + self.len]
    }

    /// Length in bytes, a multiple of [`ALIGN`].
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the buffer's length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}
