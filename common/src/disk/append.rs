//! Sequential writer for a new file. Whole pages are written with direct I/O, and the final partial page goes
//! through the page cache.
//!
//! The caller appends to one buffer and may patch bytes until they are written. Every direct write starts at
//! a multiple of [`ALIGN`], both in the file and in memory. An index into the buffer stays valid until the
//! next write.

use super::{ALIGN, Disk, DiskFile, IoBuffer, OpenMode};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// A file being written. The first write creates it, and nothing is durable until the caller syncs.
pub struct DirectAppend<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    /// The unwritten data.
    buf: IoBuffer,
    written: u64,
}

impl std::fmt::Debug for DirectAppend<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirectAppend")
            .field("path", &self.path)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl<'a> DirectAppend<'a> {
    /// Creates a writer for a new file at `path`, which must not exist.
    #[must_use]
    pub fn new(disk: &'a dyn Disk, path: PathBuf) -> Self {
        Self { disk, path, file: None, buf: IoBuffer::default(), written: 0 }
    }

    /// The buffer to append to. The caller may patch its contents but must not shorten it.
    pub fn buf(&mut self) -> &mut IoBuffer {
        &mut self.buf
    }

    /// The file offset of the byte at `index` in the buffer.
    #[must_use]
    pub fn offset(&self, index: usize) -> u64 {
        self.written + index as u64
    }

    /// Length of the file, including unwritten bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.offset(self.buf.len())
    }

    /// Whether nothing was appended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of bytes that are in the buffer and not yet written to the file.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.buf.len()
    }

    /// Writes all whole pages of the buffer to the file. A final partial page stays in the buffer.
    ///
    /// # Errors
    /// On a disk error. The caller must then discard the file.
    pub fn write(&mut self) -> io::Result<()> {
        let whole = self.pending() / ALIGN * ALIGN;
        if whole == 0 {
            return Ok(());
        }
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.disk.open(&self.path, OpenMode::CreateDirect)?,
        };
        file.write_all_at(&self.buf[..whole], self.written)?;
        self.file = Some(file);
        self.written += whole as u64;
        self.buf.remove_front(whole);
        Ok(())
    }

    /// Writes the remaining bytes and returns the file. Syncing it makes all data durable; the name needs a
    /// directory sync.
    ///
    /// # Errors
    /// On a disk error.
    pub fn finish(mut self) -> io::Result<Arc<dyn DiskFile>> {
        self.write()?;
        let mode = if self.file.take().is_some() { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let tail = self.disk.open(&self.path, mode)?;
        if self.pending() > 0 {
            tail.write_all_at(&self.buf, self.written)?;
        }
        Ok(tail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{RealDisk, sim::SimDisk};
    use std::path::Path;

    /// Appends `count` pieces of `size` bytes, writes after every `every` pieces, and checks the file's
    /// contents.
    fn writes(disk: &dyn Disk, path: &Path, size: usize, count: usize, every: usize) {
        let mut file = DirectAppend::new(disk, path.to_path_buf());
        let mut expected = Vec::new();
        for n in 0..count {
            let piece: Vec<u8> = (0..size).map(|i| (n * 7 + i) as u8).collect();
            let at = file.buf().len();
            file.buf().extend_from_slice(&piece);
            assert_eq!(file.offset(at), expected.len() as u64);
            expected.extend_from_slice(&piece);
            if n % every == 0 {
                file.write().unwrap();
            }
        }
        assert_eq!(file.len(), expected.len() as u64);
        file.finish().unwrap().sync_data().unwrap();
        let stored = disk.open(path, OpenMode::Read).unwrap();
        assert_eq!(stored.len().unwrap(), expected.len() as u64);
        let mut bytes = vec![0; expected.len()];
        stored.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == expected, "file contents differ");
    }

    #[test]
    fn appends_of_any_length_are_read_back() {
        let sim = SimDisk::new();
        let dir = tempfile::tempdir().unwrap();
        sim.create_dir_all(Path::new("/d")).unwrap();
        for (n, (size, count, every)) in
            [(1, 1, 1), (100, 500, 7), (4096, 40, 3), (5000, 33, 1), (70_000, 9, 4), (4095, 100, 100)]
                .into_iter()
                .enumerate()
        {
            writes(&sim, &Path::new("/d").join(n.to_string()), size, count, every);
            writes(&RealDisk, &dir.path().join(n.to_string()), size, count, every);
        }
    }
}
