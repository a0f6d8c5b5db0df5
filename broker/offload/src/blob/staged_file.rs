//! Writes an object of the `file://` backend through directory handles. Every step therefore stays in the
//! directory that was checked, even if its path leads elsewhere by then. The calls block.

use bytes::Bytes;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{ErrorKind, Result, Write as _};

/// The deletion of another object may remove an empty directory just before a file is created in it.
const ATTEMPTS: usize = 8;

/// A temporary file named `{key}#{n}`. It is deleted unless it is completed.
pub(super) struct StagedFile {
    /// From the root down to the directory of the file.
    directories: Vec<File>,
    name: String,
    temporary: String,
    file: File,
}

impl StagedFile {
    pub(super) fn create(root: &File, key: &str, number: u64) -> Result<Self> {
        for _ in 1..ATTEMPTS {
            match Self::try_create(root, key, number) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                created => return created,
            }
        }
        Self::try_create(root, key, number)
    }

    fn try_create(root: &File, key: &str, number: u64) -> Result<Self> {
        let mut directories = Vec::new();
        let mut parent = root.try_clone()?;
        let mut path = key.split('/');
        let name = path.next_back().unwrap_or_default().to_owned();
        for child in path {
            match mkdirat(&parent, child, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            let child = openat(&parent, child, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
            directories.push(std::mem::replace(&mut parent, child.into()));
        }
        let temporary = format!("{name}#{number}");
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        let file = openat(&parent, &temporary, flags, Mode::from_raw_mode(0o666))?.into();
        directories.push(parent);
        Ok(Self { directories, name, temporary, file })
    }

    fn parent(&self) -> &File {
        &self.directories[self.directories.len() - 1]
    }

    pub(super) fn append(&self, bytes: &[Bytes]) -> Result<()> {
        bytes.iter().try_for_each(|piece| (&self.file).write_all(piece))
    }

    /// Also writes the bytes to the disk. One sync of a whole large file would stall a journal on the same disk.
    pub(super) fn append_part(&self, bytes: &[Bytes]) -> Result<()> {
        self.append(bytes).and_then(|()| self.file.sync_data())
    }

    /// Gives the file its final name, durably.
    pub(super) fn complete(&self) -> Result<()> {
        self.file.sync_all()?;
        renameat(self.parent(), &self.temporary, self.parent(), &self.name)?;
        self.sync_directories()
    }

    /// Like [`Self::complete`], but leaves an existing file in place and then returns false.
    pub(super) fn complete_unless_present(&self) -> Result<bool> {
        self.file.sync_all()?;
        let is_new = match linkat(self.parent(), &self.temporary, self.parent(), &self.name, AtFlags::empty())
        {
            Err(Errno::EXIST) => false,
            linked => linked.map(|()| true)?,
        };
        self.sync_directories().map(|()| is_new)
    }

    fn sync_directories(&self) -> Result<()> {
        // A concurrent upload may have created any of them without having synced it yet.
        self.directories.iter().rev().try_for_each(File::sync_all)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        let _renamed_or_left_to_the_sweep = unlinkat(self.parent(), &self.temporary, AtFlags::empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)] // files of a test
    fn a_write_stays_in_the_directory_that_was_opened() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("store");
        let moved = top.path().join("moved");
        std::fs::create_dir(&path).unwrap();
        let root = File::open(&path).unwrap();
        std::fs::rename(&path, &moved).unwrap();
        let staged = StagedFile::create(&root, "a/b/c", 1).unwrap();
        staged.append(&["x".into(), "y".into()]).unwrap();
        staged.complete().unwrap();
        assert_eq!(std::fs::read(moved.join("a/b/c")).unwrap(), b"xy");
        assert!(!path.exists());
    }
}
