//! Errors from opening a store, with advice for the operator.

use crate::ConfigError;
use crate::store::loss::Losses;
use geminga_common::error::{Code, Coded};
use std::io;
use std::path::PathBuf;

/// Why a store did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting is out of range.
    #[error("configuration: {0}")]
    Config(#[from] ConfigError),
    /// Another process has locked this directory.
    #[error(
        "{0} is in use by another process; stop that one first, or give each bookie directories of its own"
    )]
    InUse(PathBuf),
    /// A newer version wrote it; nothing was changed.
    #[error("the store has format version {0}, newer than this program; start the version that wrote it")]
    Newer(u32),
    /// It belongs to another cluster; nothing was changed.
    #[error("the store belongs to cluster {0}; correct the cluster's name, or pass another data directory")]
    OtherCluster(String),
    /// One of the directories belongs to another store; nothing was changed.
    #[error(
        "{dir} belongs to another store than {first}. Nothing was changed; give each bookie its own volumes back, and \
         move away what is left of a store that is gone for good"
    )]
    OtherStore {
        /// The directory of the other store.
        dir: PathBuf,
        /// The first data directory.
        first: PathBuf,
    },
    /// The directories are in a different order than when the store was created; nothing was changed.
    #[error(
        "{found} holds what is looked for in {belongs}. Nothing was changed; give data and journal directories in the order \
         that the store was made with, and see that each volume is mounted where it was. Bookies that share a volume need \
         a subdirectory each"
    )]
    Misplaced {
        /// Where the data is.
        found: PathBuf,
        /// Where the configuration expects it.
        belongs: PathBuf,
    },
    /// `FORMAT` is corrupt, or is missing although data exists; nothing was changed.
    #[error(
        "the file FORMAT is damaged, or missing beside data; put it back from a copy, nothing was changed"
    )]
    Format,
    /// The store was created with a different number of shards or directories; nothing was changed.
    #[error(
        "the store was made with {shards} shards in {data_dirs} data and {journal_dirs} journal directories; \
         set shards, more_data_dirs and journal_dirs to that"
    )]
    Layout {
        /// The store's number of shards.
        shards: u16,
        /// The store's number of data directories.
        data_dirs: u16,
        /// The store's number of separate journal directories.
        journal_dirs: u16,
    },
    /// Data is missing and `refuse_losses` is set; nothing was changed.
    #[error(
        "{0}. Nothing was changed; put back what is missing, from a copy as new as the rest, and start again"
    )]
    Lost(Losses),
    /// The store has lost nothing, so there is nothing to promote or accept.
    #[error("the store has lost nothing: its incarnation stays")]
    NotLost,
    /// The disk failed.
    #[error("{}", describe(.0))]
    Disk(#[from] io::Error),
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            format!("the file system is mounted read-only ({error}); mount it for writing and start again")
        }
        io::ErrorKind::StorageFull => {
            format!("the file system is full ({error}); make room and start again")
        }
        io::ErrorKind::PermissionDenied => {
            format!("permission is denied ({error}); look at owner, mode and attributes (lsattr)")
        }
        io::ErrorKind::IsADirectory => {
            format!(
                "a directory lies where a file belongs ({error}); move it away and put the file back from a copy"
            )
        }
        io::ErrorKind::NotADirectory => {
            format!(
                "a file lies where a directory belongs ({error}); move it away and put the directory back from a copy"
            )
        }
        _ => format!("the disk failed ({error}); look at that file and its disk, and at the system's log"),
    }
}

impl Coded for OpenError {
    fn code(&self) -> Code {
        match self {
            Self::Config(_) | Self::Layout { .. } => Code::CONFIG_INVALID,
            Self::InUse(_) => Code::DATA_DIRECTORY_LOCKED,
            Self::Newer(_) => Code::FORMAT_TOO_NEW,
            Self::OtherCluster(_) | Self::OtherStore { .. } | Self::Misplaced { .. } => {
                Code::DATA_DIRECTORY_FOREIGN
            }
            Self::Format | Self::Lost(_) => Code::DATA_LOSS,
            Self::Disk(error) if error.kind() == io::ErrorKind::StorageFull => Code::DISK_FULL,
            Self::Disk(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Code::READ_ONLY_DISK,
            Self::Disk(_) | Self::NotLost => Code::DATA_DIRECTORY_UNUSABLE,
        }
    }
}
