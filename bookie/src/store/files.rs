//! Reads and atomically replaces small files.

use geminga_common::disk::{Disk, OpenMode, unreadable};
use std::io;
use std::path::Path;

/// Returns the content of a small file, or `None` if it does not exist. After a media error the content is
/// empty, which no decoder accepts.
pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut bytes = vec![0; file.len()?.min(1 << 20) as usize];
    match file.read_exact_at(&mut bytes, 0) {
        Err(error) if unreadable(&error) => bytes.clear(),
        other => other?,
    }
    Ok(Some(bytes))
}

/// Lists a directory. A missing directory counts as empty.
pub(crate) fn names(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other,
    }
}

/// Replaces a small file; durable when it returns.
pub(crate) fn replace_file(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let unfinished = dir.join(format!("{name}.new"));
    match disk.remove(&unfinished) {
        // Make the removal durable before reusing the name. Otherwise a crash could rename the stale file
        // instead of the new one.
        Ok(()) => disk.sync_dir(dir)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let file = disk.open(&unfinished, OpenMode::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    disk.rename(&unfinished, &dir.join(name))?;
    disk.sync_dir(dir)
}
