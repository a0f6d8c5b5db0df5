//! The arguments and results of operations on a topic.

use super::access_mode::AccessMode;
use super::sink::{Client, ConsumerSink, ProducerSink, SequenceIds};
use super::snapshot::{ConsumerStats, OffloadProgress, OffloadStatus, RulesSnapshot, Snapshot};
use geminga_bookie_client::entry::{Header, Payload};
use geminga_bookie_client::record::Fragment;
use geminga_broker_dispatch::{KeySharedMode, SubscriptionType};
use geminga_broker_rules::Reply;
use geminga_broker_storage::cursor::{AckState, Log, Span};
use geminga_broker_storage::managed_ledger::{LedgerStats, LedgerWindow, ReadEntry};
use geminga_common::ids::{LedgerId, Position, TransactionId};
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Identifies a producer within a loaded topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ProducerKey(pub(crate) u64);

/// The settings of a producer that a client wants to add to a topic.
#[derive(Clone)]
pub struct ProducerSpec {
    /// The client's connection.
    pub client: Arc<dyn Client>,
    /// Receives receipts and events.
    pub sink: Arc<dyn ProducerSink>,
    /// The client's id for this producer.
    pub id: u64,
    /// The producer name; generated if empty.
    pub name: String,
    /// The producer epoch, which the client raises at each reconnect.
    pub epoch: u64,
    /// The access mode.
    pub mode: AccessMode,
    /// The topic epoch under which the client last had exclusive access.
    pub topic_epoch: Option<u64>,
    /// The client's key-value metadata for this producer, shown in stats.
    pub metadata: BTreeMap<String, String>,
    /// A subscription to create before the first message.
    pub initial_subscription: Option<SubscriptionName>,
    /// The producer encrypts its messages.
    pub encrypted: bool,
    /// The client uses one name on all partitions and may connect to only some of them.
    pub supports_partial_producer: bool,
    /// It copies the records of a mirror's source.
    pub is_mirror: bool,
    /// Its messages are already stored elsewhere in the tenant, so the storage quota does not stop it.
    pub is_mover: bool,
}

impl ProducerSpec {
    /// A shared producer with a generated name.
    #[must_use]
    pub fn new(client: Arc<dyn Client>, sink: Arc<dyn ProducerSink>) -> Self {
        Self {
            client,
            sink,
            id: 0,
            name: String::new(),
            epoch: 0,
            mode: AccessMode::Shared,
            topic_epoch: None,
            metadata: BTreeMap::new(),
            initial_subscription: None,
            encrypted: false,
            supports_partial_producer: false,
            is_mirror: false,
            is_mover: false,
        }
    }
}

/// How long the placeholder subscription keeps messages, unless another subscription replaces it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keep {
    /// Until seven days after the last of them.
    ForAWeek,
    /// Until it expires like any subscription.
    UntilClaimed,
    /// It never expires.
    DeadLetters,
}

/// A producer that the topic has accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admitted {
    /// The producer's key in its topic.
    pub key: ProducerKey,
    /// Its name.
    pub name: String,
    /// The topic's epoch, for exclusive producers.
    pub topic_epoch: Option<u64>,
    /// The highest sequence id that deduplication knows.
    pub last_sequence_id: Option<i64>,
    /// Whether the producer may publish; `false` while it waits for exclusive access.
    pub ready: bool,
}

/// The result of adding a producer or consumer.
pub enum Attach<T> {
    /// The client is attached.
    Done(T),
    /// Another client, given here, holds the producer name or the exclusive subscription. The caller checks
    /// whether that client is alive, and retries if it is not.
    HeldBy(Arc<dyn Client>),
}

/// One entry to append.
pub struct NewEntry {
    /// The producer's sequence ids, which the receipt repeats.
    pub ids: SequenceIds,
    /// The number of messages in the entry.
    pub messages: u32,
    /// The publish time by the producer's clock, in milliseconds since 1970.
    pub publish_ms: u64,
    /// The bytes to store.
    pub payload: Payload,
    /// The entry is a chunk of a larger message.
    pub chunk: bool,
    /// The entry has a delivery time.
    pub is_delayed: bool,
    /// The producer has encrypted the payload.
    pub encrypted: bool,
}

/// A transaction, and the role that acts in it.
#[derive(Clone)]
pub struct InTransaction {
    /// The transaction.
    pub id: TransactionId,
    /// The client's role.
    pub owner: Arc<str>,
}

/// Where a new subscription starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InitialPosition {
    /// After the last message.
    Latest,
    /// At the first message.
    Earliest,
}

/// The position to which a subscription moves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SeekTarget {
    /// The first message.
    Earliest,
    /// After the last message.
    Latest,
    /// The entry at this position. For a batch, a non-empty bit set selects the messages to deliver.
    Entry(Position, Vec<u64>),
    /// The first message published at or after this time, in milliseconds since 1970.
    Time(u64),
}

/// The settings of a consumer that a client wants to add to a subscription.
#[derive(Clone)]
pub struct ConsumerSpec {
    /// The client's connection.
    pub client: Arc<dyn Client>,
    /// Receives entries and events. `None` for a work queue, which takes them on the topic's task.
    pub sink: Option<Arc<dyn ConsumerSink>>,
    /// The client's id for this consumer.
    pub id: u64,
    /// The consumer name.
    pub name: String,
    /// The name of the subscription to consume from.
    pub subscription: SubscriptionName,
    /// The subscription type.
    pub kind: SubscriptionType,
    /// The consumer's priority level; lower values are served first.
    pub priority: i32,
    /// The subscription is stored and outlives its consumers.
    pub durable: bool,
    /// Where a non-durable subscription starts.
    pub start: Option<SeekTarget>,
    /// Where a new subscription starts if `start` does not apply.
    pub initial: InitialPosition,
    /// If positive, a new subscription starts this many seconds in the past instead.
    pub rollback_secs: u64,
    /// The client's key-value metadata for this consumer, shown in stats.
    pub metadata: BTreeMap<String, String>,
    /// The properties of a new subscription.
    pub properties: BTreeMap<String, String>,
    /// How keys are assigned to consumers.
    pub key_shared: KeySharedMode,
    /// Key_Shared: a key may move to another consumer while it has unacknowledged messages.
    pub allow_out_of_order: bool,
    /// The consumer's epoch, repeated in deliveries.
    pub epoch: Option<u64>,
    /// Marks the subscription as replicated.
    pub replicated: bool,
    /// Read the compacted view of the topic.
    pub reads_compacted: bool,
    /// The client returns a permit for each already acknowledged message of a redelivered batch.
    pub returns_permits_for_acked: bool,
}

impl ConsumerSpec {
    /// A consumer of a durable Exclusive subscription that starts at the latest message.
    #[must_use]
    pub fn new(client: Arc<dyn Client>, sink: Arc<dyn ConsumerSink>, subscription: SubscriptionName) -> Self {
        Self { sink: Some(sink), ..Self::without_sink(client, subscription) }
    }

    pub(crate) fn without_sink(client: Arc<dyn Client>, subscription: SubscriptionName) -> Self {
        Self {
            client,
            sink: None,
            id: 0,
            name: String::new(),
            subscription,
            kind: SubscriptionType::Exclusive,
            priority: 0,
            durable: true,
            start: None,
            initial: InitialPosition::Latest,
            rollback_secs: 0,
            metadata: BTreeMap::new(),
            properties: BTreeMap::new(),
            key_shared: KeySharedMode::AutoSplit,
            allow_out_of_order: false,
            epoch: None,
            replicated: false,
            reads_compacted: false,
            returns_permits_for_acked: false,
        }
    }

    /// Whether the consumer receives only certain key hash ranges.
    pub(crate) fn has_ranges(&self) -> bool {
        matches!(self.key_shared, KeySharedMode::Sticky(_))
    }
}

/// An acknowledged entry, or part of one.
pub struct AckedId {
    /// The position of the acknowledged entry.
    pub position: Position,
    /// The number of messages in the batch; 0 if the client does not say.
    pub batch_size: u32,
    /// A bit for each message of the batch that is still unacknowledged; empty for the whole entry.
    pub ack_set: Vec<u64>,
}

/// Acknowledgements from one consumer.
pub struct Ack {
    /// Acknowledge everything up to and including the first id.
    pub cumulative: bool,
    /// The acknowledged entries or parts of batches.
    pub ids: Vec<AckedId>,
    /// Properties to store with the mark-delete position of a cumulative acknowledgement.
    pub properties: Vec<(String, u64)>,
    /// Called when the acknowledgements are durable. Without a receipt, a crash can undo them.
    pub receipt: Option<Reply<()>>,
}

/// The id of a topic's last message, and a subscription's mark-delete position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastMessage {
    /// The last entry, if there is one.
    pub position: Option<Position>,
    /// The index of the last message within the last entry, if that entry is a batch.
    pub batch_index: Option<i32>,
    /// The subscription's mark-delete position as ledger and entry id. The entry id is -1 before the first entry.
    pub mark_delete: Option<(u64, i64)>,
}

/// How far an administrator's request to expire messages by position reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpireLimit {
    /// The start of the topic, so nothing expires.
    Earliest,
    /// The end of the topic. Always refused, because it lies after the last entry.
    Latest,
    /// Entries before this position expire.
    Before(Position),
    /// Entries up to and including this position expire.
    Through(Position),
}

/// The entries of a subscription whose delivery time has not come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DelayedMessages {
    /// How many there are.
    pub total: u64,
    /// The first of them, with their delivery times in milliseconds since 1970.
    pub first: Vec<(u64, Position)>,
}

/// The entries that [`AdminRequest::Browse`] reads from.
pub struct BrowseRange {
    /// Leaves out the entries that this subscription has acknowledged.
    pub subscription: Option<SubscriptionName>,
    /// The first position. It need not be stored.
    pub from: Position,
    /// The position after the range; the end of the topic by default.
    pub until: Option<Position>,
    /// The most entries to read at once.
    pub entries_max: usize,
}

/// The next entries of a [`BrowseRange`]. There may be none although the range continues.
pub struct BrowsedEntries {
    /// Each entry with a bit for each unacknowledged message; no bits if none is acknowledged.
    pub entries: Vec<(ReadEntry, Vec<u64>)>,
    /// The position at which the range continues.
    pub next: Position,
    /// Whether the range has no further entry.
    pub is_at_end: bool,
    /// Kafka clients have deleted the messages below this index. It is 0 for the reader of a subscription.
    pub deleted_below: u64,
}

/// A subscription with this property records redrives, and never expires.
pub const REDRIVE_PROPERTY: &str = "geminga.redrive";

/// An entry of a subscription's backlog.
pub struct BacklogEntry {
    /// Its position.
    pub position: Position,
    /// The number of its messages.
    pub messages: u32,
    /// How many of them pass the subscription's filter.
    pub accepted: u32,
    /// How many of those are unacknowledged.
    pub unacked: u32,
}

/// An administrative operation on a topic.
pub enum AdminRequest {
    /// Returns the state from which stats are rendered.
    Snapshot(Reply<Snapshot>),
    /// Returns the limits and retention rules in effect.
    Rules(Reply<RulesSnapshot>),
    /// Returns where a ledger is stored; `None` if it is not one of the closed ledgers.
    Fragments(LedgerId, Reply<Option<Vec<Fragment>>>),
    /// Reads some entries, without any effect on subscriptions.
    Browse(BrowseRange, Reply<BrowsedEntries>),
    /// Acknowledges messages on a subscription, and answers once that is durable.
    Ack(SubscriptionName, Vec<AckedId>, Reply<()>),
    /// Creates a durable subscription with the given properties.
    CreateSubscription(SubscriptionName, SeekTarget, BTreeMap<String, String>, Reply<()>),
    /// Deletes a subscription; with `true` even if consumers are connected.
    DeleteSubscription(SubscriptionName, bool, Reply<()>),
    /// Moves a subscription and closes its consumers.
    Seek(SubscriptionName, SeekTarget, Reply<()>),
    /// Lists the runs of unacknowledged entries in a part of a subscription's backlog.
    UnackedRuns(SubscriptionName, super::BacklogRange, Reply<super::UnackedRuns>),
    /// Acknowledges this many entries; `None` acknowledges all.
    Skip(SubscriptionName, Option<u64>, Reply<()>),
    /// Acknowledges entries older than this many seconds, and returns their number.
    Expire(SubscriptionName, u64, Reply<u64>),
    /// Acknowledges entries up to a position. Fails if the position lies after the last entry.
    ExpireTo(SubscriptionName, ExpireLimit, Reply<u64>),
    /// Replaces a subscription's properties.
    SetSubscriptionProperties(SubscriptionName, BTreeMap<String, String>, Reply<()>),
    /// Turns the replication of a subscription on or off.
    SetReplicated(SubscriptionName, bool, Reply<()>),
    /// Stops accepting messages permanently, and returns the last position.
    Terminate(Reply<Option<Position>>),
    /// Acknowledges all entries on all subscriptions and deletes them, regardless of retention.
    Truncate(Reply<()>),
    /// Deletes the ledgers that neither a subscription nor retention needs.
    Trim(Reply<()>),
    /// Starts offloading every closed ledger before a position.
    Offload(Position, Reply<()>),
    /// Returns the state of the latest `Offload` request.
    OffloadStatus(Reply<(OffloadStatus, OffloadProgress)>),
    /// Starts a compaction. The snapshot shows its progress.
    Compact(Reply<()>),
    /// Lists at most this many of a subscription's delayed entries.
    ListDelayed(SubscriptionName, usize, Reply<DelayedMessages>),
    /// Acknowledges an entry on a subscription if it is still delayed, and returns whether it was.
    CancelDelayed(SubscriptionName, Position, Reply<bool>),
    /// Reads the entry at a position.
    Entry(Position, Reply<Option<ReadEntry>>),
    /// Whether an entry is neither aborted nor held back by an open transaction.
    IsCommitted(Position, Reply<bool>),
    /// Reads the n-th unacknowledged entry of a subscription, counted from 1.
    Peek(SubscriptionName, u64, Reply<Option<ReadEntry>>),
    /// Reads some consecutive unacknowledged entries of a subscription, starting at or after a position. The
    /// result is empty if there are none.
    ReadBacklog(SubscriptionName, Option<Position>, Reply<Vec<BacklogEntry>>),
    /// Finds the entry that holds a message index, or else the next entry.
    FindIndex(u64, Reply<Option<Position>>),
    /// Finds the first entry published at or after a time, in milliseconds since 1970.
    FindTime(u64, Reply<Position>),
    /// Returns the n-th entry (from 1) that retention keeps, from the start (`true`) or the end, or else the nearest
    /// one. Also returns the number of such entries.
    NthEntry(bool, u64, Reply<(Option<Position>, u64)>),
    /// Returns the stats of some ledgers, oldest first.
    Ledgers(LedgerWindow, Reply<Vec<LedgerStats>>),
    /// Returns the trimmed ledgers of which the compacted view still has entries.
    OnlyCompacted(Reply<Vec<Span>>),
    /// Estimates the bytes from a position to the end.
    SizeFrom(Position, Reply<u64>),
    /// Like `FindTime`, among the entries that `Browse` reads.
    FindBrowsed(u64, Reply<Position>),
    /// Returns the id of the last message.
    LastMessage(Reply<LastMessage>),
    /// Closes the topic on this broker: answers pending sends, stores acknowledgements and closes the ledger.
    Unload(Reply<()>),
    /// Deletes the topic; with `true` even if clients are connected.
    Delete(bool, Reply<()>),
    /// Fails if [`Self::Delete`] would be refused now.
    CheckDeletion(bool, Reply<()>),
    /// What these policies would drop at once.
    PolicyEffect(Box<geminga_broker_rules::policies::TopicPolicies>, Reply<PolicyEffect>),
}

/// An operation of one consumer.
pub enum ConsumerRequest {
    /// Adds permits.
    Flow(u32),
    /// Acknowledges messages.
    Ack(Ack),
    /// Acknowledges messages in a transaction.
    AckIn(Box<(InTransaction, Ack)>),
    /// Redelivers these entries, or all unacknowledged ones, and sets the consumer's epoch.
    Redeliver {
        /// The entries, or with `None` all.
        positions: Option<Vec<Position>>,
        /// The consumer's new epoch.
        epoch: Option<u64>,
    },
    /// Moves the subscription.
    Seek(SubscriptionName, SeekTarget, Reply<()>),
    /// Asks for the id of the last message.
    LastMessage(SubscriptionName, Reply<LastMessage>),
    /// Asks for the consumer's stats.
    Stats(Reply<ConsumerStats>),
    /// Deletes the subscription.
    Unsubscribe {
        /// Whether other consumers are closed.
        force: bool,
        /// Called when that is durable.
        reply: Reply<()>,
    },
    /// Removes the consumer.
    Close(Option<Reply<()>>),
}

/// What other policies would drop at once.
#[derive(Clone, Debug)]
pub struct PolicyEffect {
    /// The number of messages that the topic would no longer keep.
    pub removed: u64,
    /// The first entry that it would keep.
    pub start: Position,
    /// A TTL or an evicting quota would take the entries below this position from every subscription.
    pub expired_below: Option<Position>,
    /// The replicators and idle subscriptions that would be deleted with their backlogs.
    pub deleted: Vec<SubscriptionName>,
}

/// Selects the oldest part of a backlog. The default selects all of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogRange {
    /// The first message that is not selected: its entry, and its index in the batch.
    pub before: Option<(Position, u32)>,
    /// The most entries to select.
    pub entries: Option<u64>,
}

/// The unacknowledged entries in a [`BacklogRange`].
#[derive(Clone, Debug, Default)]
pub struct UnackedRuns {
    /// The first and last entry of each run of consecutive entries, ascending.
    pub runs: Vec<(Position, Position)>,
    /// The number of entries in the runs.
    pub entries: u64,
    /// The partly acknowledged batches in the runs, each with its number of unacknowledged messages.
    pub partly_acked: Vec<(Position, u32)>,
    /// The unacknowledged messages that precede the end of the range within its batch. No run includes them.
    pub in_last_batch: u32,
    /// Whether the list stops before the end of the range, because the backlog is too fragmented.
    pub is_cut: bool,
    /// Whether the subscription has a filter, which may reject some of the messages.
    pub is_filtered: bool,
}

impl UnackedRuns {
    /// The entries whose headers [`Self::messages`] needs.
    #[must_use]
    pub fn entries_to_read(&self) -> BTreeSet<Position> {
        let ends = self.runs.iter().flat_map(|(first, last)| [*first, *last]);
        ends.chain(self.partly_acked.iter().map(|(at, _)| *at)).collect()
    }

    /// The number of unacknowledged messages, without regard to a filter.
    #[must_use]
    pub fn messages(&self, headers: &BTreeMap<Position, Header>) -> u64 {
        let between = |first: &Position, last: &Position| {
            let end = headers[last].first_index.0 + u64::from(headers[last].messages);
            end.saturating_sub(headers[first].first_index.0)
        };
        let acked = self.partly_acked.iter().map(|(at, left)| between(at, at).saturating_sub((*left).into()));
        let in_runs: u64 = self.runs.iter().map(|(first, last)| between(first, last)).sum();
        in_runs.saturating_sub(acked.sum()) + u64::from(self.in_last_batch)
    }

    pub(crate) fn of(
        acks: &AckState,
        log: &impl Log,
        previous: impl Fn(Position) -> Option<Position>,
        range: BacklogRange,
    ) -> Self {
        let (end, index) = range.before.unwrap_or((log.end(), 0));
        let mut found = UnackedRuns::default();
        let mut from = acks.floor();
        let limit = range.entries.unwrap_or(u64::MAX);
        while let Some(run) = acks.next_unacked_run(from, end, limit - found.entries, log) {
            let mut run_last = run.last();
            let mut entries = run.entries;
            // The rest is one run, and the ledgers within it need not be in memory.
            if range.entries.is_none()
                && acks.last_touched() < Some(run.first)
                && let Some(last) = previous(end)
            {
                run_last = last;
                entries = log.entries_between(run.first, end);
            } else if !log.is_listed(run.first) {
                return Self { is_cut: true, ..found };
            }
            let batches = acks.acked().batches.range(run.first..=run.last());
            let batches: Vec<_> = batches
                .take(RUNS_MAX + 1)
                .filter_map(|(at, _)| Some((*at, acks.unacked_in_batch(*at)?)))
                .collect();
            if found.runs.len() == RUNS_MAX || found.partly_acked.len() + batches.len() > RUNS_MAX {
                return Self { is_cut: true, ..found };
            }
            match found.runs.last_mut() {
                // Message indexes continue across ledgers, so a run can too.
                Some((_, last)) if acks.acked_entries_between(*last, run.first, log) == 0 => *last = run_last,
                _ => found.runs.push((run.first, run_last)),
            }
            found.partly_acked.extend(batches);
            found.entries += entries;
            from = log.next(run_last);
        }
        if found.entries < limit && acks.next_unacked(end, log) == Some(end) {
            let unacked = |word: (usize, &u64)| {
                let bits = index.saturating_sub(word.0 as u32 * 64);
                (word.1 & 1_u64.checked_shl(bits).map_or(u64::MAX, |bit| bit - 1)).count_ones()
            };
            found.in_last_batch =
                acks.remaining(end).map_or(index, |set| set.iter().enumerate().map(unacked).sum());
        }
        found
    }
}

/// The most runs, and the most partly acknowledged batches, in one answer.
const RUNS_MAX: usize = 1000;
