//! Small files, replaced as a whole.

use geminga_common::disk::{Disk, OpenMode, unreadable};
use std::io;
use std::path::Path;

/// The bytes of a small file, `None` when there is none. One that the disk does not give back is there and empty, which none that is sound
/// ever is.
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

/// What lies in a directory; nothing in one that is not there.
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
        // Gone for good before its name serves again: else a crash may rename what was left behind instead of what is written now.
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
