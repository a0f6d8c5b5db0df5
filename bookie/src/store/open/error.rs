//! Errors from opening a store, with advice for the operator.

use crate::ConfigError;
use crate::format::identity::Format;
use crate::store::loss_detection::Losses;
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
    /// The store has this format version, which is newer than this build supports; nothing was changed.
    #[error("the store has format version {0}, newer than this program; start the version that wrote it")]
    Newer(u32),
    /// The store belongs to the cluster with this name, not to the configured one; nothing was changed.
    #[error("the store belongs to cluster {0}; correct the cluster's name, or pass another data directory")]
    OtherCluster(String),
    /// One of the directories belongs to another store; nothing was changed.
    #[error(
        "{dir} belongs to another store than {first}. Nothing was changed; mount each bookie's own volumes, \
         and move away the remains of any store that was removed"
    )]
    OtherStore {
        /// The directory of the other store.
        dir: PathBuf,
        /// The first data directory.
        first: PathBuf,
    },
    /// The directories are in a different order than when the store was created; nothing was changed.
    #[error(
        "{found} holds the data expected in {belongs}. Nothing was changed; list data and journal \
         directories in their original order, and check that each volume is mounted where it was. Bookies \
         that share a volume need a subdirectory each"
    )]
    Misplaced {
        /// The directory in which the misplaced data was found.
        found: PathBuf,
        /// The directory in which the configuration expects that data.
        belongs: PathBuf,
    },
    /// `FORMAT` is corrupt, or is missing although data exists; nothing was changed.
    #[error(
        "the file FORMAT is corrupt, or missing although data exists. Nothing was changed; restore it from \
         a backup"
    )]
    Format,
    /// This directory holds a shard that `FORMAT` does not list; nothing was changed.
    #[error(
        "{0} holds a shard that the file FORMAT does not list. Nothing was changed; restore FORMAT from a backup \
         that was made after the shard was added"
    )]
    OldFormat(PathBuf),
    /// The store has a different number of shards or directories; nothing was changed.
    #[error(
        "the store was made with {shards} shards in {data_dirs} data and {journal_dirs} journal directories; \
         set shards, more_data_dirs and journal_dirs to match. Shards can be added from cluster level 8, but not removed"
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
        "{0}. Nothing was changed; restore the missing files from a backup as recent as the other files, \
         and start again"
    )]
    Lost(Losses),
    /// The store has lost nothing, so it needs no new incarnation.
    #[error("cannot give the store a new incarnation, because it has lost no data")]
    NotLost,
    /// The disk failed.
    #[error("{}", describe(.0))]
    Disk(#[from] io::Error),
}

impl OpenError {
    pub(super) fn layout(format: &Format) -> Self {
        Self::Layout {
            shards: format.shards.count(),
            data_dirs: format.data_dirs,
            journal_dirs: format.journal_dirs,
        }
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            format!("the file system is mounted read-only ({error}); mount it for writing and start again")
        }
        io::ErrorKind::StorageFull => {
            format!("the file system is full ({error}); free some space and start again")
        }
        io::ErrorKind::PermissionDenied => {
            format!("permission is denied ({error}); check owner, mode and attributes (lsattr)")
        }
        io::ErrorKind::IsADirectory => {
            format!(
                "expected a file but found a directory ({error}); move it away and restore the file from a \
                 backup"
            )
        }
        io::ErrorKind::NotADirectory => {
            format!(
                "expected a directory but found a file ({error}); move it away and restore the directory \
                 from a backup"
            )
        }
        _ => format!("the disk failed ({error}); check that file, its disk and the system log"),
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
            Self::Format | Self::OldFormat(_) | Self::Lost(_) => Code::DATA_LOSS,
            Self::Disk(error) if error.kind() == io::ErrorKind::StorageFull => Code::DISK_FULL,
            Self::Disk(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Code::READ_ONLY_DISK,
            Self::Disk(_) | Self::NotLost => Code::DATA_DIRECTORY_UNUSABLE,
        }
    }
}
