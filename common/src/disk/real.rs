//! The [`Disk`] implementation for real file systems. Linux only: `build.rs` rejects other systems.
//!
//! Journal writes use `O_DIRECT | O_DSYNC`. A file system without direct I/O (tmpfs) gets `O_DSYNC` alone,
//! which is equally durable but uses the page cache. Alignment is checked in both cases, so that code tested
//! on tmpfs does not fail later on a real disk.

use super::{ALIGN, Disk, DiskFile, OpenMode, Space};
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, statvfs};
use rustix::io::Errno;
use std::any::Any;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The `O_DSYNC` open flag. rustix's constant of that name is `O_SYNC` on Linux, which would also make every
/// write wait for the file's timestamps.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64", target_arch = "riscv64"))]
const DSYNC: u32 = 0o10000;
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64", target_arch = "riscv64")))]
const DSYNC: u32 = rustix::fs::OFlags::DSYNC.bits();

const DIRECT: u32 = rustix::fs::OFlags::DIRECT.bits();

/// The `Disk` that uses the operating system's file systems.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl RealDisk {
    /// Returns the disk as a shared trait object.
    #[must_use]
    pub fn shared() -> Arc<dyn Disk> {
        Arc::new(Self)
    }
}

/// An I/O error with the path of its file, which the operating system's errors lack.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub(super) struct PathError {
    path: Box<Path>,
    pub(super) error: io::Error,
}

fn named<T>(path: &Path, outcome: io::Result<T>) -> io::Result<T> {
    outcome.map_err(|error| io::Error::new(error.kind(), PathError { path: path.into(), error }))
}

struct RealFile {
    file: File,
    path: Box<Path>,
    aligned: bool,
}

fn open_flagged(path: &Path, write: bool, flags: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(write).custom_flags(flags.cast_signed()).open(path)
}

/// Stored data has messages and secrets, so only its owner may read it.
fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Checks that `path`, if it exists, is a regular file. Opening a directory for reading succeeds and the
/// first read then fails in a way that depends on the file system. Opening a pipe blocks until it has a
/// writer.
fn is_file(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(io::Error::new(io::ErrorKind::IsADirectory, "it is a directory")),
        Ok(found) if !found.is_file() => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is a device, pipe or socket, not a regular file",
        )),
        // Accept a regular file. If the path cannot be inspected, the `open` that follows reports why.
        _ => Ok(()),
    }
}

/// Opens with `O_DIRECT`, or without it if the file system does not support it.
fn open_direct(path: &Path, write: bool, flags: u32) -> io::Result<File> {
    match open_flagged(path, write, flags | DIRECT) {
        Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => {
            open_flagged(path, write, flags)
        }
        other => other,
    }
}

impl Disk for RealDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        named(path, DirBuilder::new().recursive(true).mode(0o700).create(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in named(dir, std::fs::read_dir(dir))? {
            let name = named(dir, entry)?.file_name().into_string();
            let foreign =
                |name| io::Error::new(io::ErrorKind::InvalidData, format!("file name {name:?} is not UTF-8"));
            names.push(name.map_err(foreign)?);
        }
        names.sort_unstable();
        Ok(names)
    }

    #[allow(clippy::disallowed_methods)] // `RealDisk` wraps the file system
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        named(path, is_file(path))?;
        let file = match mode {
            OpenMode::Read => open_flagged(path, false, 0),
            OpenMode::ReadWrite => open_flagged(path, true, 0),
            OpenMode::CreateNew => create_private(path),
            OpenMode::CreateDirect => create_private(path).and_then(|_| open_direct(path, true, 0)),
            OpenMode::JournalDirect => open_direct(path, true, DSYNC),
            OpenMode::ReadDirect => open_direct(path, false, 0),
        };
        let file = named(path, file)?;
        let aligned = matches!(mode, OpenMode::CreateDirect | OpenMode::JournalDirect | OpenMode::ReadDirect);
        Ok(Arc::new(RealFile { file, path: path.into(), aligned }))
    }

    #[allow(clippy::disallowed_methods)] // `RealDisk` wraps the file system
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        named(to, std::fs::rename(from, to))
    }

    #[allow(clippy::disallowed_methods)] // `RealDisk` wraps the file system
    fn remove(&self, path: &Path) -> io::Result<()> {
        named(path, std::fs::remove_file(path))
    }

    #[allow(clippy::disallowed_methods)] // `RealDisk` wraps the file system
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        named(dir, File::open(dir).and_then(|file| file.sync_all()))
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let found = statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        // Like `df`, count the blocks reserved for root as neither used nor available.
        let used = found.f_blocks.saturating_sub(found.f_bfree);
        let available = found.f_bavail.min(found.f_bfree);
        Ok(Space { total: bytes(used.saturating_add(available)), available: bytes(available) })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let file = named(path, file)?;
        named(path, flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from))?;
        Ok(Box::new(file))
    }
}

impl RealFile {
    fn check(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let good = offset.is_multiple_of(ALIGN as u64)
            && buf.len().is_multiple_of(ALIGN)
            && buf.as_ptr().addr().is_multiple_of(ALIGN);
        if self.aligned && !good {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "direct I/O is not page-aligned"));
        }
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.check(buf, offset)?;
        named(&self.path, self.file.read_exact_at(buf, offset))
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.check(buf, offset)?;
        named(&self.path, self.file.write_all_at(buf, offset))
    }

    fn write_pieces_at(&self, pieces: &[&[u8]], mut offset: u64) -> io::Result<()> {
        pieces.iter().try_for_each(|piece| self.check(piece, offset))?;
        let mut slices: Vec<_> =
            pieces.iter().filter(|it| !it.is_empty()).map(|it| IoSlice::new(it)).collect();
        let mut left = &mut slices[..];
        while !left.is_empty() {
            let written = match rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.file, left, offset)) {
                Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                other => other.map_err(io::Error::from),
            };
            let written = named(&self.path, written)?;
            IoSlice::advance_slices(&mut left, written);
            offset += written as u64;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        named(&self.path, self.file.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(named(&self.path, self.file.metadata())?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        named(&self.path, self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        // Unlike `posix_fallocate`, this call never falls back to writing zeros.
        named(&self.path, fallocate(&self.file, FallocateFlags::empty(), 0, len).map_err(io::Error::from))
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        named(&self.path, fallocate(&self.file, hole, offset, len).map_err(io::Error::from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_the_conformance_suite() {
        let dir = tempfile::tempdir().unwrap();
        super::super::conformance::run(&RealDisk, dir.path());
    }

    #[test]
    fn an_error_names_its_file_and_keeps_its_kind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gone");
        let error = RealDisk.open(&path, OpenMode::Read).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
        let error = RealDisk.create_dir_all(Path::new("/proc/geminga")).unwrap_err();
        assert!(error.to_string().contains("/proc/geminga"), "{error}");
        for mode in [OpenMode::Read, OpenMode::ReadDirect, OpenMode::JournalDirect] {
            let error = RealDisk.open(dir.path(), mode).err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
            assert!(error.to_string().contains(dir.path().to_str().unwrap()), "{error}");
        }
        let pipe = dir.path().join("pipe");
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
        let error = RealDisk.open(&pipe, OpenMode::Read).err().unwrap();
        assert!(error.to_string().contains("not a regular file"), "{error}");
        let opened = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
        let error = opened.read_exact_at(&mut [0; 8], 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
    }

    #[test]
    fn media_errors_are_recognised_with_and_without_a_path() {
        for (errno, bad) in [
            (Errno::IO, true),
            (Errno::NODATA, true),
            (Errno::ILSEQ, true),
            (Errno::ACCESS, false),
            (Errno::MFILE, false),
            (Errno::NOMEM, false),
            (Errno::NOENT, false),
        ] {
            let error = || io::Error::from(errno);
            let with_name = named::<()>(Path::new("/d/x"), Err(error())).unwrap_err();
            let detected = [error(), with_name].map(|error| super::super::unreadable(&error));
            assert_eq!(detected, [bad, bad], "{errno}");
        }
    }

    #[test]
    fn passes_the_conformance_suite_without_direct_io() {
        let shm = Path::new("/dev/shm");
        if !shm.is_dir() {
            return; // skip the test: this machine has no tmpfs
        }
        let dir = tempfile::tempdir_in(shm).unwrap();
        super::super::conformance::run(&RealDisk, dir.path());
    }

    #[test]
    fn the_build_is_refused_for_other_systems() {
        use std::process::Command;
        let dir = tempfile::tempdir().unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/build.rs");
        let script = dir.path().join("build");
        let built = Command::new("rustc").args(["--edition", "2024", source, "-o"]).arg(&script).status();
        assert!(built.unwrap().success());
        let run = |system| Command::new(&script).env("CARGO_CFG_TARGET_OS", system).output().unwrap();
        assert!(run("linux").status.success());
        let macos = run("macos");
        assert!(!macos.status.success() && String::from_utf8_lossy(&macos.stderr).contains("Linux only"));
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn journal_files_are_dsync_and_not_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        RealDisk.open(&path, OpenMode::CreateNew).unwrap();
        let file = open_direct(&path, true, DSYNC).unwrap();
        let flags = rustix::fs::fcntl_getfl(&file).unwrap().bits();
        assert_eq!(flags & 0o4_010_000, 0o10000, "{flags:o}");
    }
}
