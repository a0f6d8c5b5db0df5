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
        /// The object.
        key: String,
        /// The error.
        what: String,
    },
    /// Written by a newer build.
    #[error("too new: {key}: {what}; rebuild with a build as new as the one that wrote it")]
    TooNew {
        /// The object.
        key: String,
        /// Which version.
        what: String,
    },
    /// No object holds the messages between two ledgers of a topic.
    #[error(
        "hole: {topic}: {messages} messages between ledgers {after} and {before} are in no object; readers \
         will skip them"
    )]
    Hole {
        /// The topic.
        topic: TopicName,
        /// The ledger before the hole.
        after: LedgerId,
        /// The ledger after it.
        before: LedgerId,
        /// The number of missing messages.
        messages: u64,
    },
    /// None of a topic's objects contains its name.
    #[error(
        "nameless: topic id {topic} has {ledgers} ledgers ({bytes} bytes) and none of its objects holds \
         its name (offload.hide_names); pass --name {topic}=persistent://tenant/namespace/topic"
    )]
    Nameless {
        /// The topic's id.
        topic: TopicId,
        /// Its ledgers.
        ledgers: usize,
        /// Their bytes.
        bytes: u64,
    },
    /// A topic was not rebuilt.
    #[error("not attached: {topic}: {why}")]
    NotAttached {
        /// The topic.
        topic: TopicName,
        /// The reason.
        why: String,
    },
    /// An earlier topic that was deleted and then created again under the same name.
    #[error(
        "older: topic id {id} is not restored, because the newer topic id {by} reused its name {topic}; its \
         {ledgers} ledgers ({bytes} bytes) remain in the bucket"
    )]
    Older {
        /// The name.
        topic: TopicName,
        /// The earlier topic's id.
        id: TopicId,
        /// The id of the topic that is rebuilt.
        by: TopicId,
        /// The number of ledgers of the earlier topic.
        ledgers: usize,
        /// Their bytes.
        bytes: u64,
    },
    /// An object that is not needed.
    #[error("spare: {key}, {size} bytes: {why}; it remains in the bucket")]
    Spare {
        /// The object.
        key: String,
        /// Its bytes.
        size: u64,
        /// Why it is not needed.
        why: &'static str,
    },
    /// An upload that was not finished.
    #[error("unfinished upload: {id} of {key}; it remains in the bucket")]
    Upload {
        /// The key of the object being uploaded.
        key: String,
        /// The upload id.
        id: String,
    },
}

impl Coded for Finding {
    fn code(&self) -> Code {
        match self {
            Finding::Damaged { .. } => Code::OBJECT_DAMAGED,
            Finding::TooNew { .. } => Code::FORMAT_TOO_NEW,
            Finding::Hole { .. } => Code::LEDGERS_MISSING,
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
