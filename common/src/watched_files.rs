//! A value that is built from files, such as a certificate or a key, and rebuilt when they change.
//!
//! The files are read again when the value is used, at most once per second. Their contents are compared, not
//! their timestamps, so replacing a symbolic link (as Kubernetes does for secrets) is noticed too.
#![allow(clippy::disallowed_methods)] // operator-supplied files, never simulated

use crate::error::{Code, Coded};
use crate::text;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest time between two reads of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum size of a file.
const FILE_MAX: u64 = 4 << 20;

/// A file that cannot be read or has invalid contents. The message never quotes the contents.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot use {}: {reason}", path.display())]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

impl Coded for FileError {
    fn code(&self) -> Code {
        Code::CONFIG_UNREADABLE
    }
}

/// A file's path and contents.
#[derive(PartialEq, Eq)]
pub struct File {
    path: PathBuf,
    /// The file's contents.
    pub bytes: Vec<u8>,
}

impl File {
    /// Reads a file of at most 4 MiB.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let mut file = Self { path: path.to_owned(), bytes: Vec::new() };
        let read =
            std::fs::File::open(path).and_then(|open| open.take(FILE_MAX + 1).read_to_end(&mut file.bytes));
        match read {
            Ok(length) if length as u64 > FILE_MAX => Err(file.invalid("it is larger than 4 MiB")),
            Ok(_) => Ok(file),
            Err(error) => Err(file.invalid(error)),
        }
    }

    /// Contents that are only in memory. `name` replaces the path in errors.
    pub(crate) fn generated(name: &str, text: String) -> Self {
        Self { path: name.into(), bytes: text.into_bytes() }
    }

    /// The contents of a text file, as [`text::to_utf8`] returns them. Bytes that only look like UTF-16 stay.
    #[must_use]
    pub fn utf8(&self) -> Cow<'_, [u8]> {
        text::to_utf8(&self.bytes).unwrap_or(Cow::Borrowed(&self.bytes))
    }

    /// See [`text::lines`].
    pub fn lines(&self) -> Result<Vec<(usize, String)>, FileError> {
        text::lines(&self.bytes).map_err(|error| self.invalid(error))
    }

    /// An error about this file.
    pub fn invalid(&self, reason: impl ToString) -> FileError {
        FileError { path: self.path.clone(), reason: reason.to_string() }
    }
}

type Build<T> = Box<dyn Fn(&[File]) -> Result<T, FileError> + Send + Sync>;

/// A value that follows its files. If changed files are invalid, the last valid value stays in use.
pub struct Watched<T> {
    paths: Vec<PathBuf>,
    build: Build<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    checked: Instant,
    /// The result of the last read. It is kept so that an invalid change is logged only once.
    files: Result<Vec<File>, FileError>,
    value: Arc<T>,
    version: u64,
}

impl<T> Watched<T> {
    /// Reads the files and builds the value. `build` gets the files in the order of `paths`.
    pub fn load(
        paths: Vec<PathBuf>,
        build: impl Fn(&[File]) -> Result<T, FileError> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let files = read_all(&paths)?;
        let value = Arc::new(build(&files)?);
        let state = State { checked: Instant::now(), files: Ok(files), value, version: 0 };
        Ok(Self { paths, build: Box::new(build), state: Mutex::new(state) })
    }

    /// The current value.
    pub fn get(&self) -> Arc<T> {
        self.state_at(Instant::now()).value.clone()
    }

    /// A number that rises whenever the value is rebuilt.
    pub fn version(&self) -> u64 {
        self.state_at(Instant::now()).version
    }

    fn state_at(&self, now: Instant) -> parking_lot::MutexGuard<'_, State<T>> {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.checked) < CHECK_INTERVAL {
            return state;
        }
        state.checked = now;
        let files = read_all(&self.paths);
        if files == state.files {
            return state;
        }
        match files.as_ref().map_err(Clone::clone).and_then(|files| (self.build)(files)) {
            Ok(value) => {
                tracing::info!(files = ?self.paths, "reloaded changed files");
                state.value = Arc::new(value);
                state.version += 1;
            }
            Err(error) => tracing::warn!("{}: {error}. The previous contents stay in use", error.code()),
        }
        state.files = files;
        state
    }
}

fn read_all(paths: &[PathBuf]) -> Result<Vec<File>, FileError> {
    paths.iter().map(|path| File::read(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_changes_are_loaded_and_invalid_ones_keep_the_last_value() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        let parse = |files: &[File]| {
            String::from_utf8_lossy(&files[0].bytes).parse::<u32>().map_err(|error| files[0].invalid(error))
        };
        assert!(Watched::load(vec![path.clone()], parse).is_err());
        std::fs::write(&path, "1").unwrap();
        let watched = Watched::load(vec![path.clone()], parse).unwrap();
        let mut now = Instant::now();
        for (contents, value, version) in [("1", 1, 0), ("2", 2, 1), ("half", 2, 1), ("3", 3, 2)] {
            std::fs::write(&path, contents).unwrap();
            now += CHECK_INTERVAL;
            let state = watched.state_at(now);
            assert_eq!((*state.value, state.version), (value, version), "{contents}");
        }
        std::fs::remove_file(&path).unwrap();
        assert_eq!(*watched.state_at(now + CHECK_INTERVAL).value, 3);
    }
}
