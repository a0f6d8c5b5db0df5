//! The arguments and results of appends and reads by message index.

use geminga_bookie_client::entry::{Kind, Payload};
pub(crate) use geminga_broker_rules::format::BatchSequence;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;

/// A batch to append as one entry.
pub struct NewBatch {
    /// The payload's format, which must find the same sequence and time in it.
    pub kind: Kind,
    /// The bytes to store.
    pub payload: Payload,
    /// The number of messages, at least 1.
    pub messages: u32,
    /// The highest time of a message, in milliseconds since 1970.
    pub max_time_ms: u64,
    /// Set if the producer is idempotent.
    pub sequence: Option<BatchSequence>,
    /// The batch belongs to its producer's open transaction.
    pub is_transactional: bool,
}

/// The place of a batch that a mirror has copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopiedAt {
    /// The end that the topic must have, so that no batch is skipped or repeated.
    pub after: u64,
    /// The index of the first message, which is at least `after`.
    pub index: u64,
}

/// The most idempotent producers that a topic remembers. It refuses further ones.
pub(crate) const PRODUCERS_MAX: usize = 250_000;

/// Why a batch was not stored. Repeating it at once cannot succeed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchRefusal {
    /// The batch neither follows the producer's last one nor repeats one of the last five.
    #[error("expected sequence number {0}")]
    OutOfOrder(u32),
    /// The topic has seen a higher epoch of the producer.
    #[error("the producer has a newer epoch")]
    StaleEpoch,
    /// The producer has no open transaction on the topic under this epoch and role.
    #[error("the transaction has ended, has timed out or has not added this partition")]
    NoTransaction,
    /// The batch exceeds the topic's limit, which is given in bytes.
    #[error("the batch exceeds the topic's limit of {0} bytes")]
    TooLarge(u64),
    /// The delivery delay exceeds the topic's limit, which is given in milliseconds.
    #[error("the delivery delay exceeds the topic's limit of {0} ms")]
    DelayTooLong(u64),
    /// The topic could not remember another idempotent producer.
    #[error(
        "the partition has had {PRODUCERS_MAX} idempotent producers within a day. Reuse producers, or turn idempotence off"
    )]
    TooManyProducers,
}

/// Where a batch is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The index of its first message. For a duplicate, that of the original.
    pub index: u64,
    /// Its entry; `None` for a duplicate.
    pub position: Option<Position>,
    /// The topic's first index.
    pub first: u64,
}

/// The arguments of [`crate::handles::log_reader::LogReader::read`].
#[derive(Clone, Copy, Debug)]
pub struct LogQuery {
    /// The first index that is wanted. The first entry may start before it.
    pub from: u64,
    /// The most bytes of stored entries. Only the first entry may exceed it.
    pub bytes_max: usize,
    /// Stop at the first open transaction, and leave out aborted ones.
    pub committed_only: bool,
    /// Read the compacted view even where the log still has the original entries.
    pub prefers_compacted: bool,
}

/// The result of [`crate::handles::log_reader::LogReader::read`].
#[derive(Debug)]
pub struct LogEntries {
    /// Entries in the reader's format. Aborted and compacted messages leave gaps.
    pub entries: Vec<ReadEntry>,
    /// The index at which to continue. A gap may lie between the last entry and it.
    pub next: u64,
}

/// A message that was found by its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimedIndex {
    /// The message's index.
    pub index: u64,
    /// The message's time, in milliseconds since 1970.
    pub time_ms: u64,
}

/// An idempotent producer as a topic knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerProgress {
    /// The sequence of its next batch.
    pub next: BatchSequence,
    /// When its last batch was stored, in milliseconds since 1970.
    pub used_ms: u64,
    /// The index at which its open transaction stops readers.
    pub transaction_from: Option<u64>,
}
