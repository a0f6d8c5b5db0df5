//! The findings and errors of `storage fsck`.

use geminga_broker_wal::{Checked, WalError};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::MetaError;
use geminga_offload::blob::BlobError;
use geminga_offload::identity::{IdentityDecodeError, StoreMismatch};
use geminga_offload::key;
use std::fmt;

/// Why `storage fsck` could not compare the object store with the metadata.
#[derive(Debug, thiserror::Error)]
pub enum FsckError {
    /// The metadata cannot be read.
    #[error("cannot read the metadata: {0}. Check that the metadata store is running and reachable")]
    Meta(#[from] MetaError),
    /// The bucket does not belong to this cluster.
    #[error(transparent)]
    Wrong(StoreMismatch),
    /// The object store is unreachable or refuses the request.
    #[error("{_0}{}", next_step(.0))]
    Blob(#[from] BlobError),
    /// The write-ahead logs cannot be read.
    #[error("cannot check the write-ahead logs: {0}")]
    Wal(#[from] WalError),
    /// The metadata record with the bucket's identity cannot be decoded.
    #[error("cannot decode the object store's identity record {0}: {1}. Use a build as new as the brokers'")]
    Identity(String, IdentityDecodeError),
}

impl Coded for FsckError {
    fn code(&self) -> Code {
        match self {
            FsckError::Meta(error) => error.code(),
            FsckError::Wrong(refusal) => refusal.code(),
            FsckError::Blob(error) => error.code(),
            FsckError::Wal(error) => error.code(),
            FsckError::Identity(..) => Code::RECORD_UNREADABLE,
        }
    }
}

fn next_step(error: &BlobError) -> &'static str {
    match error {
        BlobError::Refused { .. } => {
            ". Check the bucket in offload.url, and that the credentials (AWS_ACCESS_KEY_ID, \
             GOOGLE_APPLICATION_CREDENTIALS, AZURE_STORAGE_ACCOUNT_KEY, a web identity or a role) may list \
             and read it"
        }
        BlobError::Failed { .. } => {
            ". Check offload.url, offload.endpoint, the network, and that the object store is running"
        }
        // The texts of these errors need no added advice.
        BlobError::WrongStore(_)
        | BlobError::NotConfigured(_)
        | BlobError::NotFound(_)
        | BlobError::Truncated(_) => "",
    }
}

/// A discrepancy between the bucket and the metadata.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Finding {
    /// The object of an offloaded ledger does not exist.
    #[error("missing: {key} of {owner}; {}", consequence(.on_bookies))]
    Missing {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// Whether bookies still hold the ledger whose object is missing.
        on_bookies: bool,
    },
    /// The copy of a topic's schemas, compacted view or aborted entries does not exist.
    #[error("missing: {key} of {owner}; a rebuild would need it. Offload the topic to write it again")]
    MissingCopy {
        /// The object's key in the bucket.
        key: String,
        /// The topic that refers to the object.
        owner: Owner,
    },
    /// An object does not match the topic record.
    #[error("damaged: {key} of {owner}: {what}")]
    Damaged {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// How the object differs from the topic's metadata record.
        what: String,
    },
    /// An object is both referenced by a topic and scheduled for deletion.
    #[error(
        "condemned: {key} of {owner} is scheduled for deletion but still referenced. Stop the brokers \
         before it is deleted"
    )]
    Condemned {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
    },
    /// An object was written by a newer build.
    #[error("too new: {key} of {owner}: {what}; check it with a build as new as the brokers'")]
    TooNew {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// Describes the object's format version, which this build cannot read.
        what: String,
    },
    /// An object that no metadata refers to.
    #[error(
        "unknown: {key}, {size} bytes, is not referenced by this cluster's metadata and will not be \
         deleted automatically"
    )]
    Unknown {
        /// The object's key in the bucket.
        key: String,
        /// The object's size in bytes.
        size: u64,
    },
    /// An unfinished multipart upload that no metadata refers to.
    #[error(
        "unknown upload: {id} of {key} is not referenced by this cluster's metadata and will not be \
         aborted automatically"
    )]
    UnknownUpload {
        /// The key of the object being uploaded.
        key: String,
        /// The id of the multipart upload.
        id: String,
    },
    /// An object or record of a write-ahead log is missing or corrupt.
    #[error("damaged: {0}")]
    Wal(WalError),
    /// A file of an Iceberg table is missing or has the wrong size, or its manifests cannot be read.
    #[error("table of {topic}: {what}")]
    Table {
        /// The table's topic.
        topic: String,
        /// The problem.
        what: String,
    },
    /// A metadata record cannot be decoded. Its objects are reported as unknown.
    #[error("unreadable record: {record}: {why}; its objects are reported as unknown")]
    Unreadable {
        /// The key of the metadata record that cannot be decoded.
        record: String,
        /// The decoding error.
        why: String,
    },
}

impl Coded for Finding {
    fn code(&self) -> Code {
        match self {
            Finding::Missing { .. } | Finding::MissingCopy { .. } => Code::OBJECT_MISSING,
            Finding::Damaged { .. } | Finding::Table { .. } => Code::OBJECT_DAMAGED,
            Finding::Condemned { .. } => Code::OBJECT_CONDEMNED,
            Finding::TooNew { .. } => Code::FORMAT_TOO_NEW,
            Finding::Unknown { .. } => Code::OBJECT_UNKNOWN,
            Finding::UnknownUpload { .. } => Code::UPLOAD_UNKNOWN,
            Finding::Wal(error) => error.code(),
            Finding::Unreadable { .. } => Code::RECORD_UNREADABLE,
        }
    }
}

impl Finding {
    /// Whether the finding puts messages at risk. Otherwise it only wastes space.
    #[must_use]
    pub fn affects_messages(&self) -> bool {
        !matches!(self, Finding::Unknown { .. } | Finding::UnknownUpload { .. })
    }
}

fn consequence(on_bookies: &bool) -> &'static str {
    if *on_bookies { "bookies still have the ledger" } else { "its messages cannot be read" }
}

/// The topic and ledger that an object belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The topic's name, or its record's key if that is not a valid name.
    pub topic: String,
    /// The id of the offloaded ledger.
    pub ledger: LedgerId,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ledger {
            key::SCHEMAS => write!(f, "{}, schemas", self.topic),
            key::ARCHIVE_NODE => write!(f, "{}, list of ledgers", self.topic),
            ledger if key::is_ledger(ledger) => write!(f, "{}, ledger {ledger}", self.topic),
            _ => write!(f, "{}, state", self.topic),
        }
    }
}

/// The result of `storage fsck`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// Number of objects that the metadata refers to and that passed the check.
    pub referenced: usize,
    /// Total size in bytes of the referenced objects that passed the check.
    pub bytes: u64,
    /// Uploads in progress, or left by a stopped broker. The topic's next owner finishes or abandons them.
    pub under_way: usize,
    /// Objects that are scheduled for deletion.
    pub to_be_removed: usize,
    /// The discrepancies between the bucket and the metadata.
    pub findings: Vec<Finding>,
}

impl Report {
    pub(super) fn add_logs(&mut self, logs: Checked) {
        self.referenced += logs.referenced;
        self.bytes += logs.bytes;
        self.under_way += logs.under_way;
        self.to_be_removed += logs.to_be_removed;
        self.findings.extend(logs.problems.into_iter().map(Finding::Wal));
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "! {} {finding}", finding.code())?;
        }
        let Report { referenced, bytes, under_way, to_be_removed, findings } = self;
        write!(
            f,
            "{referenced} objects of topics ({bytes} bytes) are consistent, {under_way} uploads in \
             progress, {to_be_removed} deletions pending, {} findings",
            findings.len()
        )
    }
}
