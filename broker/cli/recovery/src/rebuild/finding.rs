//! The problems that a rebuild reports.

use geminga_common::error::{Code, Coded};
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::names::TopicName;

/// An object or topic that is not restored, or only in part.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Finding {
    /// An object is corrupt, and its ledger has no intact copy.
    #[error(
        "damaged: {key}: {what}; its ledger has no other intact upload. Restore the object from a version \
         or backup of the bucket"
    )]
    Damaged {
        /// The object's key in the bucket.
        key: String,
        /// Describes the corruption.
        what: String,
    },
    /// An object was written by a newer build, in a format that this one cannot read.
    #[error("too new: {key}: {what}; rebuild with a build as new as the one that wrote it")]
    TooNew {
        /// The object's key in the bucket.
        key: String,
        /// Describes the object's format version, which this build cannot read.
        what: String,
    },
    /// No object holds the messages between two ledgers of a topic.
    #[error(
        "hole: {topic}: {messages} messages between ledgers {after} and {before} are in no object; readers \
         will skip them"
    )]
    Hole {
        /// The topic whose messages are missing.
        topic: TopicName,
        /// The last ledger before the missing messages.
        after: LedgerId,
        /// The first ledger after the missing messages.
        before: LedgerId,
        /// The number of missing messages.
        messages: u64,
    },
    /// None of a topic's objects contains the topic's name.
    #[error(
        "nameless: topic id {topic} has {ledgers} ledgers ({bytes} bytes) and none of its objects holds \
         its name (offload.hide_names); pass --name {topic}=persistent://tenant/namespace/topic"
    )]
    Nameless {
        /// The topic's id.
        topic: TopicId,
        /// Number of the nameless topic's ledgers in the bucket.
        ledgers: usize,
        /// Total size of the nameless topic's ledgers, in bytes.
        bytes: u64,
    },
    /// A topic was not rebuilt.
    #[error("not attached: {topic}: {why}")]
    NotAttached {
        /// The topic that was not rebuilt.
        topic: TopicName,
        /// Why the topic was not rebuilt.
        why: String,
    },
    /// A deleted topic that is not restored, because a newer topic reused its name.
    #[error(
        "older: topic id {id} is not restored, because the newer topic id {by} reused its name {topic}; its \
         {ledgers} ledgers ({bytes} bytes) remain in the bucket"
    )]
    Older {
        /// The name that the deleted topic and the newer one share.
        topic: TopicName,
        /// The earlier topic's id.
        id: TopicId,
        /// The id of the topic that is rebuilt.
        by: TopicId,
        /// The number of ledgers of the earlier topic.
        ledgers: usize,
        /// Total size of the earlier topic's ledgers, in bytes.
        bytes: u64,
    },
    /// The objects of write-ahead logs, which only the metadata assigns to topics.
    #[error(
        "not offloaded: the write-ahead logs under wal/ have {bytes} bytes, which may include the only copy of \
         acknowledged messages. Only a backup of the metadata restores them"
    )]
    Logs {
        /// Their total size.
        bytes: u64,
    },
    /// An object in the bucket that the rebuild does not use.
    #[error("spare: {key}, {size} bytes: {why}; it remains in the bucket")]
    Spare {
        /// The object's key in the bucket.
        key: String,
        /// The object's size in bytes.
        size: u64,
        /// Why the rebuild does not use the object.
        why: &'static str,
    },
    /// A multipart upload that was not finished.
    #[error("unfinished upload: {id} of {key}; it remains in the bucket")]
    Upload {
        /// The key of the object being uploaded.
        key: String,
        /// The id of the multipart upload.
        id: String,
    },
}

impl Coded for Finding {
    fn code(&self) -> Code {
        match self {
            Finding::Damaged { .. } => Code::OBJECT_DAMAGED,
            Finding::TooNew { .. } => Code::FORMAT_TOO_NEW,
            Finding::Hole { .. } | Finding::Logs { .. } => Code::LEDGERS_MISSING,
            Finding::Nameless { .. } | Finding::NotAttached { .. } => Code::TOPIC_NOT_REBUILT,
            Finding::Older { .. } | Finding::Spare { .. } => Code::OBJECT_UNKNOWN,
            Finding::Upload { .. } => Code::UPLOAD_UNKNOWN,
        }
    }
}

impl Finding {
    /// Whether the finding means that messages are not restored. Otherwise it only wastes space.
    #[must_use]
    pub fn affects_messages(&self) -> bool {
        !matches!(self, Finding::Older { .. } | Finding::Spare { .. } | Finding::Upload { .. })
    }
}
