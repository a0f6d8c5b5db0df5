//! Jobs, and the requests with which a worker carries them out.

use crate::schemas::{FoundSchema, SchemaName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What `geminga-tables --version` prints. A broker uses no other version.
pub const VERSION: &str = concat!("geminga-tables ", env!("CARGO_PKG_VERSION"));
/// The size of every part of a file but the last.
pub const PART_BYTES: usize = 8 << 20;

/// The broker's first frame.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// The broker's [`VERSION`].
    pub version: String,
    /// The URL below which the table's files are, without a final slash.
    pub location: String,
    /// Whether an external catalog writes the table's metadata.
    pub is_external: bool,
    /// How long a replaced snapshot and an unused file are kept.
    pub snapshot_age_ms: u64,
    /// What to do.
    pub task: Task,
}

/// The kinds of jobs.
#[derive(Debug, Serialize, Deserialize)]
pub enum Task {
    /// Creates the table unless it exists.
    Create,
    /// Writes messages into data files, and adds the columns that they need.
    Convert,
    /// Adds data files to the table in one snapshot.
    Append(Vec<Submission>),
    /// Does the compaction and the deletions that are due.
    Maintain {
        /// How long rows are kept after they were published.
        retention_ms: Option<u64>,
    },
    /// Lists the files of the current snapshot.
    ListFiles,
}

/// The results of one conversion. They are committed or refused together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Submission {
    /// The messages that the files cover.
    pub ranges: Vec<Range>,
    /// The descriptions of the files, which only a worker reads.
    pub files: Vec<String>,
}

/// Consecutive messages of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Range {
    /// The partition.
    pub partition: u32,
    /// The progress that the table must still have. Only a broker reads its text.
    pub from: Option<String>,
    /// The progress after these messages.
    pub to: String,
    /// How many of them were removed from the topic before they could be copied.
    pub missed: u64,
}

/// The state of a table after a commit. It is stored in the table's record. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The rows of the current snapshot.
    pub rows: u64,
    /// The number of its data files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The messages that were removed from the topic before they could be copied.
    pub missed: u64,
    /// The time of the current snapshot.
    pub committed_ms: Option<u64>,
    /// The time of this commit.
    pub updated_ms: u64,
    /// No data file has its newest row before this time.
    pub oldest_ms: Option<u64>,
    /// When the table needs maintenance, apart from its retention.
    pub due_ms: Option<u64>,
}

/// A worker's frame. Files are named relative to the table's location.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Asks for [`Answer::Table`].
    Load,
    /// Makes a metadata file the current one, unless the table has changed since it was loaded. For an external catalog, the body
    /// is that of its request to create the table or to commit.
    Commit {
        /// The file and its size. An external catalog writes its own.
        metadata: Option<(String, u64)>,
        /// The table's new state.
        summary: Summary,
    },
    /// Starts the messages after the table's progress in each partition.
    Resume(BTreeMap<u32, String>),
    /// Asks for a batch of messages. An empty body ends them.
    Batch,
    /// Asks for [`Answer::Schema`].
    Schema(SchemaName),
    /// Reads a whole file, whose size may be known.
    Read(String, Option<u64>),
    /// Appends the body to a file. One file is written at a time.
    Write {
        /// The file.
        name: String,
        /// Whether this part completes the file.
        is_last: bool,
    },
    /// Tries to delete files.
    Delete(Vec<String>),
    /// Deletes the files and uploads that workers began before a time, except for some.
    Sweep {
        /// The time.
        before_ms: u64,
        /// The files that the table refers to.
        keep: Vec<String>,
    },
    /// Ends the job.
    Done(Result<Outcome, String>),
}

/// A broker's later frames. If a request fails, the broker ends the worker instead.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The request has succeeded. Its data is in the body.
    Done,
    /// The body is the table's metadata, or empty if the table does not exist yet.
    Table {
        /// The metadata file, if the built-in catalog has the table.
        file: Option<String>,
    },
    /// A commit was refused, because the table has changed.
    Conflict,
    /// A schema.
    Schema(FoundSchema),
}

/// The result of a job.
#[derive(Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The job has no result.
    Done,
    /// The files for a [`Submission`].
    Converted(Vec<String>),
    /// Whether each submission was committed.
    Appended(Vec<bool>),
    /// The name of each file, with its size if that is known.
    Files(Vec<(String, Option<u64>)>),
}
