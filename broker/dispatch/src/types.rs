//! The inputs and outputs of a dispatcher.
//!
//! All types here are plain data. Payloads never pass through dispatch, so the hot path copies a few words
//! per entry and holds no reference to a buffer.

use std::fmt;

use geminga_common::ids::{Position, TransactionId};

/// Identifies a consumer within the broker. The caller assigns it and never reuses it in one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConsumerKey(pub u64);

impl fmt::Display for ConsumerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// Identifies a read that the dispatcher requested. A rewind, a seek, fencing or a change of consumers can
/// make the read stale. Offering the result of a stale read changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ReadId(pub(crate) u64);

/// Identifies an entry as one chunk of a chunked message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkRef {
    /// A 64-bit hash of the message's uuid.
    pub uuid_hash: u64,
    /// The index of the chunk, starting at 0.
    pub chunk_id: u32,
    /// How many chunks the message has.
    pub total: u32,
}

/// The metadata of an entry that dispatch needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryMeta {
    /// The entry's position in the log.
    pub position: Position,
    /// Messages still to deliver: the batch's size less the indexes already acknowledged. At least 1.
    pub messages: u32,
    /// Messages of the batch that are already acknowledged. The client receives them and skips them.
    pub acked_messages: u32,
    /// `hashing::sticky_hash` of the entry's key. Only Key_Shared and key-range readers use it.
    pub sticky_hash: u32,
    /// Earliest delivery time, in Unix milliseconds. Only Shared and Key_Shared honour it.
    pub deliver_at_ms: Option<u64>,
    /// Set for a chunk of a chunked message.
    pub chunk: Option<ChunkRef>,
    /// Stored size in bytes, for the byte counters.
    pub size_bytes: u32,
}

/// The state of the log and the cursor at the time of a decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogView {
    /// The first unacknowledged position (mark-delete + 1). A rewind returns to this position.
    pub floor: Position,
    /// The first position that cannot be read yet: one past the last readable entry.
    pub end: Position,
}

/// What the topic's task must do next for a subscription.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Read these positions again and pass the entries to `Dispatcher::offer`.
    Replay {
        /// The id of this read, to pass to `Dispatcher::offer` with the result.
        read: ReadId,
        /// The positions in ascending order, at most as many as one read may return.
        positions: Vec<Position>,
        /// Stop after this many bytes. The dispatcher requests the remaining positions again later.
        bytes: u32,
    },
    /// Read forward and pass the entries to `Dispatcher::offer`.
    Read {
        /// The id of this read, to pass to `Dispatcher::offer` with the result.
        read: ReadId,
        /// The position of the first entry to read.
        from: Position,
        /// Maximum number of entries.
        entries: u32,
        /// Stop when the entries contain this many messages.
        messages: u32,
        /// Stop after this many bytes, but always return the first entry.
        bytes: u32,
    },
    /// There is nothing to do until the given condition ends.
    Wait(WaitReason),
}

/// Why a subscription is not dispatching. Times are Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// No consumer is connected. Ends when one subscribes.
    NoConsumer,
    /// The subscription is fenced during a seek or an unload.
    Fenced,
    /// A read is in flight. Ends with `offer` or `read_failed`.
    ReadPending,
    /// All readable entries were delivered, though some may be unacknowledged. Ends with a new entry, a
    /// redelivery request or a disconnect.
    CaughtUp,
    /// All remaining entries are delayed, and the earliest is due at this time.
    DelayedUntil(u64),
    /// The delayed-message tracker is full, and its earliest entry is due at this time.
    DelayedTrackerFull(u64),
    /// There are entries, but no consumer that could receive them has permits. Ends with a FLOW command.
    NoPermits,
    /// Every consumer that could receive has a full send buffer. Ends with `set_writable`.
    ConsumersNotWritable,
    /// Every consumer that could receive has reached its limit of unacknowledged messages. Ends with
    /// acknowledgements or a redelivery request.
    ConsumerUnackedLimit,
    /// The subscription has reached its limit of unacknowledged messages. Ends with acknowledgements or a
    /// redelivery request.
    SubscriptionUnackedLimit,
    /// Some consumers can receive, but every entry that was read ahead, up to the limit, belongs to a key or
    /// chunked message that cannot go to them. Ends when the responsible consumers grant permits or
    /// acknowledge, or when consumers join or leave.
    KeysBlocked,
    /// The active consumer has changed, and reading resumes at this time.
    PausedForFailover(u64),
    /// The cursor has too many gaps between acknowledged entries. No new entries are read until
    /// acknowledgements close some gaps; entries before the last gap are still delivered.
    ///
    /// The dispatcher never returns this reason. The caller passes an earlier `LogView::end` and reports this
    /// reason in place of `CaughtUp`.
    AckStateFull,
    /// The next entry belongs to this open transaction. It is reported like `AckStateFull`.
    OpenTransaction(TransactionId),
}

impl WaitReason {
    /// A stable snake-case name, for metrics and REST.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NoConsumer => "no_consumer",
            Self::Fenced => "fenced",
            Self::ReadPending => "read_pending",
            Self::CaughtUp => "caught_up",
            Self::DelayedUntil(_) => "delayed",
            Self::DelayedTrackerFull(_) => "delayed_tracker_full",
            Self::NoPermits => "no_permits",
            Self::ConsumersNotWritable => "consumers_not_writable",
            Self::ConsumerUnackedLimit => "consumer_unacked_limit",
            Self::SubscriptionUnackedLimit => "subscription_unacked_limit",
            Self::KeysBlocked => "keys_blocked",
            Self::PausedForFailover(_) => "paused_for_failover",
            Self::AckStateFull => "ack_state_full",
            Self::OpenTransaction(_) => "open_transaction",
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoConsumer => f.write_str("no consumer is connected"),
            Self::Fenced => f.write_str("the subscription is fenced during a seek or an unload"),
            Self::ReadPending => f.write_str("waiting for a read from storage"),
            Self::CaughtUp => f.write_str("caught up: all available messages were delivered"),
            Self::DelayedUntil(ms) => {
                write!(f, "all remaining messages are delayed; the next is due at Unix time {ms} ms")
            }
            Self::DelayedTrackerFull(ms) => {
                write!(f, "too many delayed messages; reading is paused until Unix time {ms} ms")
            }
            Self::NoPermits => {
                f.write_str("consumers have no permits left; their receiver queues may be full")
            }
            Self::ConsumersNotWritable => {
                f.write_str("send buffers are full: consumers do not read from their connections fast enough")
            }
            Self::ConsumerUnackedLimit => {
                f.write_str("consumers have reached their limit of unacknowledged messages")
            }
            Self::SubscriptionUnackedLimit => {
                f.write_str("the subscription has reached its limit of unacknowledged messages")
            }
            Self::KeysBlocked => {
                f.write_str("the next messages wait for the consumer responsible for their key or chunks")
            }
            Self::OpenTransaction(id) => write!(f, "waiting for the end of transaction {id}"),
            Self::AckStateFull => f.write_str(
                "too many gaps between acknowledged messages; acknowledge or redeliver the oldest messages",
            ),
            Self::PausedForFailover(ms) => {
                write!(f, "the active consumer changed; delivery resumes at Unix time {ms} ms")
            }
        }
    }
}

/// The assignment of one entry to one consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// The index of the entry in the slice that was passed to `Dispatcher::offer`.
    pub index: u32,
    /// The consumer that receives the entry.
    pub consumer: ConsumerKey,
    /// How often redelivery of the entry was requested. Always 0 on Exclusive and Failover.
    pub redelivery_count: u32,
}

/// A notification that the caller must send to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send ACTIVE_CONSUMER_CHANGE. If `add_consumer` returned it, send it before the SUCCESS response to
    /// SUBSCRIBE.
    ActiveConsumerChange {
        /// The consumer to notify.
        consumer: ConsumerKey,
        /// Whether the consumer is now the active consumer of its Failover subscription.
        active: bool,
    },
}

/// Messages that no longer count as unacknowledged for a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Released {
    /// The consumer that had received them. Another consumer may have sent the acknowledgement.
    pub consumer: ConsumerKey,
    /// The number of messages that left the consumer's unacknowledged count.
    pub messages: u32,
}

/// The result of `Dispatcher::offer`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offered {
    /// The entries were delivered or kept for later.
    Taken,
    /// A rewind, a seek or a disconnect invalidated the read. The entries were ignored; call `decide` again.
    Stale,
}

/// The type of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscriptionType {
    /// One consumer.
    Exclusive,
    /// Several consumers, of which one is active.
    Failover,
    /// Entries are distributed over all consumers.
    Shared,
    /// Entries are distributed by key.
    KeyShared,
}

impl fmt::Display for SubscriptionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exclusive => "Exclusive",
            Self::Failover => "Failover",
            Self::Shared => "Shared",
            Self::KeyShared => "Key_Shared",
        })
    }
}

/// An inclusive range of key hashes, for Key_Shared and key-range readers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashRange {
    /// The first key hash in the range.
    pub start: u16,
    /// The last key hash in the range.
    pub end: u16,
}

impl HashRange {
    /// Whether `hash` is in the range.
    #[must_use]
    pub fn contains(&self, hash: u16) -> bool {
        self.start <= hash && hash <= self.end
    }
}

/// How hashes are assigned to a Key_Shared consumer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum KeySharedMode {
    /// The broker assigns the hashes.
    #[default]
    AutoSplit,
    /// The consumer declares its hash ranges.
    Sticky(Vec<HashRange>),
}

/// The settings of a consumer that subscribes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerSpec {
    /// The consumer's id.
    pub key: ConsumerKey,
    /// The consumer's name, which need not be unique. It determines the Failover order and the Key_Shared
    /// hash assignment.
    pub name: String,
    /// Priority level; lower values are served first.
    pub priority: i32,
    /// The mode from KeySharedMeta. On Exclusive, `Sticky` ranges filter the entries that the consumer
    /// receives (a key-range reader).
    pub key_shared: KeySharedMode,
    /// Key_Shared only: allows two consumers to have unacknowledged entries of one key after consumers join
    /// or leave.
    pub allow_out_of_order: bool,
    /// Whether the client returns permits for the already acknowledged messages of a redelivered batch.
    pub returns_permits_for_acked: bool,
}

impl ConsumerSpec {
    /// The permits that an entry costs this consumer: as many as its client library will grant again for it.
    pub(crate) fn permits_for(&self, entry: &EntryMeta) -> i64 {
        let acked = if self.returns_permits_for_acked { entry.acked_messages } else { 0 };
        i64::from(entry.messages) + i64::from(acked)
    }
}

/// Why a consumer cannot be added.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AddError {
    /// The Exclusive subscription already has a consumer. Probe that consumer's connection, then retry or
    /// respond with ConsumerBusy.
    #[error("exclusive consumer {holder} is already connected")]
    ExclusiveTaken {
        /// The connected consumer.
        holder: ConsumerKey,
    },
    /// Auto-split and sticky consumers cannot be mixed. Maps to ConsumerBusy.
    #[error("the subscription uses a different Key_Shared mode")]
    KeySharedModeMismatch,
    /// The consumers disagree on `allow_out_of_order`. Maps to ConsumerBusy.
    #[error("the subscription uses a different out-of-order delivery setting")]
    OutOfOrderMismatch,
    /// A sticky consumer declared no range. Maps to ConsumerAssign.
    #[error("a sticky consumer must declare at least one hash range")]
    NoRanges,
    /// A range ends before it starts, or overlaps another range of the same consumer. Maps to ConsumerAssign.
    #[error("hash range {start}..={end} is not valid", start = .range.start, end = .range.end)]
    BadRange {
        /// The invalid hash range.
        range: HashRange,
    },
    /// A range overlaps a range of another consumer. Maps to ConsumerAssign.
    #[error(
        "hash range {start}..={end} overlaps a range of consumer {holder}",
        start = .range.start,
        end = .range.end
    )]
    RangeTaken {
        /// The requested range.
        range: HashRange,
        /// The consumer with the overlapping range.
        holder: ConsumerKey,
    },
    /// A consumer with the same `ConsumerKey` was already added.
    #[error("consumer {key} is already attached")]
    AlreadyAttached {
        /// The duplicate consumer id.
        key: ConsumerKey,
    },
}

/// The limits and delays of a dispatcher; every default is Pulsar's.
#[derive(Clone, Debug)]
pub struct DispatchConfig {
    /// Maximum entries per read.
    pub read_entries_max: u32,
    /// Maximum bytes per read.
    pub read_bytes_max: u32,
    /// Maximum consecutive entries for one consumer in the round robin.
    pub round_robin_entries_max: u32,
    /// A consumer with this many unacknowledged messages is blocked until the count falls to half. 0 means no
    /// limit.
    pub unacked_messages_per_consumer_max: u32,
    /// A subscription with this many unacknowledged messages is blocked. 0 means no limit.
    pub unacked_messages_per_subscription_max: u32,
    /// Milliseconds between the choice of a new active Failover consumer and its first read.
    pub failover_delay_ms: u64,
    /// Whether Key_Shared's AUTO_SPLIT mode uses a hash ring, or halves the largest range for a new consumer.
    pub consistent_hashing: bool,
    /// Number of points that each consumer gets on the Key_Shared consistent-hashing ring.
    pub key_shared_points: u32,
    /// Maximum entries that may wait for blocked keys, per connected consumer. With 0, only
    /// `look_ahead_total` applies.
    pub look_ahead_per_consumer: u32,
    /// Maximum entries that may wait for blocked keys or chunks in total. 0 means no total limit.
    pub look_ahead_total: u32,
    /// Whether `deliver_at_ms` is honoured.
    pub delayed_delivery: bool,
    /// Forward reads pause when the delayed-message tracker holds this many entries (32 bytes each).
    pub delayed_entries_max: usize,
}

impl Default for DispatchConfig {
    fn default() -> Self {
        Self {
            read_entries_max: 100,
            read_bytes_max: 5 << 20,
            round_robin_entries_max: 20,
            unacked_messages_per_consumer_max: 50_000,
            unacked_messages_per_subscription_max: 200_000,
            failover_delay_ms: 1000,
            consistent_hashing: true,
            key_shared_points: 100,
            look_ahead_per_consumer: 2000,
            look_ahead_total: 20_000,
            delayed_delivery: true,
            delayed_entries_max: 4_000_000,
        }
    }
}

/// The topic properties that determine the active Failover consumer.
#[derive(Clone, Debug)]
pub struct TopicInfo {
    /// The full topic name. On a non-partitioned topic, its hash selects the active consumer.
    pub name: String,
    /// The partition index, or `None` for a non-partitioned topic.
    pub partition: Option<u32>,
}

/// Statistics of one consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerStats {
    /// The consumer's id.
    pub key: ConsumerKey,
    /// The consumer's name.
    pub name: String,
    /// Available permits. Negative after a batch that was larger than the remaining permits.
    pub permits: i64,
    /// Permits received while the consumer was blocked. They become available when it is unblocked.
    pub parked_permits: u64,
    /// Messages sent and not acknowledged; always 0 on Exclusive and Failover.
    pub unacked_messages: u64,
    /// Whether the consumer is blocked by its limit of unacknowledged messages.
    pub blocked_on_unacked: bool,
    /// Whether the consumer's connection can accept more data.
    pub writable: bool,
    /// Whether this is the active consumer. Only standby Failover consumers are inactive.
    pub active: bool,
    /// Entries sent to the consumer since it joined.
    pub sent_entries: u64,
    /// Messages sent to the consumer since it joined.
    pub sent_messages: u64,
    /// Bytes sent to the consumer since it joined.
    pub sent_bytes: u64,
    /// Messages sent with a redelivery count above 0.
    pub redelivered_messages: u64,
    /// The consumer's hash ranges, for Key_Shared and key-range readers.
    pub hash_ranges: Vec<HashRange>,
}

/// A Key_Shared key hash that has moved to another consumer while its previous consumer still has
/// unacknowledged messages with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DrainingHash {
    /// The key hash that is draining.
    pub hash: u16,
    /// The consumer that the hash was assigned to before.
    pub holder: ConsumerKey,
    /// Number of the previous consumer's unacknowledged entries with this hash.
    pub unacked_entries: u32,
    /// How often an entry with this hash had to wait for the previous owner's acknowledgements.
    pub blocked_attempts: u32,
}

/// Statistics of a subscription's dispatcher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DispatcherStats {
    /// The position at which the next read of new entries starts.
    pub read_position: Position,
    /// Entries that wait for redelivery, or for the consumer of their key or chunked message.
    pub replay_entries: u64,
    /// Entries in the delayed-message tracker.
    pub delayed_entries: u64,
    /// Messages sent and not acknowledged.
    pub unacked_messages: u64,
    /// Whether the subscription is blocked by its limit of unacknowledged messages.
    pub blocked_on_unacked: bool,
    /// Why nothing is being dispatched, if the dispatcher's last decision was to wait.
    pub wait: Option<WaitReason>,
    /// Key_Shared: hashes whose previous owner still has unacknowledged messages (draining hashes).
    pub draining: Vec<DrainingHash>,
    /// Key_Shared: how many hashes have finished draining since the dispatcher was created.
    pub draining_cleared_total: u64,
    /// All consumers, in serving order.
    pub consumers: Vec<ConsumerStats>,
}
