//! A fixture: the data directory of a killed server, with a copy for restoring it after damage.

use super::copy;
use anyhow::{Context as _, Result};
use std::path::PathBuf;

/// Store settings with which everything is flushed to segments soon.
pub(crate) const FLUSHED: &str =
    "journal_file_size = '1 MiB'\nwrite_cache = '1 MiB'\nflush_ms = 100\nbulk_files = false\n";
/// Store settings with which nothing is flushed, so all data is in journal files.
pub(crate) const UNFLUSHED: &str = "journal_file_size = '1 MiB'\nwrite_cache = '64 MiB'\nflush_ms = 600000\n";
/// Store settings with which nothing is flushed, and all data is in one journal file.
pub(crate) const ONE_JOURNAL: &str =
    "journal_file_size = '8 MiB'\nwrite_cache = '64 MiB'\nflush_ms = 600000\n";

/// The data directory of a killed server, a copy for restoring it, and the server's settings.
pub(crate) struct Killed {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) config: String,
}

impl Killed {
    /// Writes a configuration with these additional store and broker settings.
    pub(crate) fn with(store: &str, broker: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("small.toml");
        std::fs::write(
            &file,
            format!(
                "[standalone.bookie]\ndisk_reserve = '1 MiB'\n{store}\
                 [standalone.broker]\nmax_message_size = '64 KiB'\n{broker}"
            ),
        )?;
        let config = file.to_str().context("a path of text")?.to_owned();
        Ok(Self { dir, config })
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn kept(&self) -> PathBuf {
        self.dir.path().join("kept")
    }

    pub(crate) fn args(&self) -> [&str; 2] {
        ["--config", &self.config]
    }

    /// Keeps a copy of the data directory as it is.
    pub(crate) fn keep(&self) -> Result<()> {
        copy(&self.data(), &self.kept())
    }

    /// Restores the data directory from the copy.
    pub(crate) fn reset(&self) -> Result<()> {
        std::fs::remove_dir_all(self.data())?;
        copy(&self.kept(), &self.data())
    }

    /// Lists the files with this extension in `dir` of the saved copy of the data directory. The paths are
    /// sorted and relative to the data directory.
    pub(crate) fn files(&self, dir: &str, extension: &str) -> Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for file in std::fs::read_dir(self.kept().join(dir))? {
            let path = file?.path();
            if path.extension().is_some_and(|is| is == extension) {
                found.push(path.strip_prefix(self.kept())?.to_owned());
            }
        }
        found.sort();
        Ok(found)
    }
}
