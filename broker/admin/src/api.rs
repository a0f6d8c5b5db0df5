//! [`BrokerApi`], the interface between the REST handlers and the broker. Handlers apply policies and fan out
//! over partitions, so every topic named here is a non-partitioned topic or a single partition.
//!
//! It is a trait so that routes, bodies and status codes can be tested with a fake broker, without ledgers.

use super::stats::{InternalStats, TopicStats};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::placement::PlacementStats;
use geminga_broker_core::auth::RefusalCounts;
use geminga_broker_core::namespace::ownership::Member;
use geminga_broker_core::quota::TenantUsage;
use geminga_broker_core::topic::BacklogRange;
use geminga_broker_core::topic::DelayedMessages;
use geminga_broker_core::topic::snapshot::CompactionStatus;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::{SubscriptionName, TenantName, TopicName};
use std::collections::BTreeMap;

/// Why a broker operation failed. The variant determines the HTTP status.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApiError {
    /// The request has an invalid value (400).
    #[error("{0}")]
    Invalid(String),
    /// No such topic (404).
    #[error("Topic {0} not found")]
    TopicNotFound(TopicName),
    /// No such subscription (404).
    #[error("Subscription {subscription} not found for topic {topic}")]
    SubscriptionNotFound {
        /// The topic that lacks the subscription.
        topic: TopicName,
        /// The name of the missing subscription.
        subscription: SubscriptionName,
    },
    /// No such message (404).
    #[error("{0}")]
    MessageNotFound(String),
    /// The resource already exists, or the request conflicts with the state of the topic (409).
    #[error("{0}")]
    Conflict(String),
    /// Connected producers or consumers, or another operation, prevent the request (412).
    #[error("{0}")]
    Busy(String),
    /// The request would have no effect, and Pulsar reports that as a conflict (409).
    #[error("{0}")]
    NothingToDo(String),
    /// The tenant has reached one of its quotas (409).
    #[error("{0}")]
    TenantLimit(String),
    /// The authorizer refused the operation (403).
    #[error("{0}")]
    Forbidden(String),
    /// The operation is not allowed on this kind of topic (405).
    #[error("{0}")]
    NotAllowed(String),
    /// The state of the topic does not allow the request (412).
    #[error("{0}")]
    Precondition(String),
    /// The feature is not implemented (501).
    #[error("{0}")]
    NotSupported(String),
    /// Another broker owns the topic. The client is redirected to it (307).
    #[error("the topic is served by {}; send the request to that broker", .0.http_url)]
    NotOwner(Box<Member>),
    /// The data exceeds a storage limit, so retrying does not help (413).
    #[error("{0}")]
    TooLarge(String),
    /// The topic is being unloaded or handed over. The request may have had its effect, and is retried (503).
    #[error("{0}")]
    Moving(String),
    /// A temporary failure; the client should retry (503).
    #[error("{0}")]
    Unavailable(String),
    /// Storage or metadata failed (500).
    #[error("{0}")]
    Internal(String),
}

/// The result of an asynchronous broker operation.
pub type ApiFuture<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// A position whose parts may be missing: `entry` is `None` in an empty ledger, and `ledger` is `None` in a
/// topic that never had a ledger. REST returns a missing part as -1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartialPosition {
    /// The ledger id; `None` if the topic never had a ledger.
    pub ledger: Option<LedgerId>,
    /// The entry id; `None` if the ledger is empty.
    pub entry: Option<EntryId>,
}

impl From<Position> for PartialPosition {
    fn from(at: Position) -> Self {
        Self { ledger: Some(at.ledger), entry: Some(at.entry) }
    }
}

/// The position at which a cursor is created or to which it is moved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// Before the oldest message.
    Earliest,
    /// After the newest message.
    Latest,
    /// At a message, or after it if `exclusive`. In a batch, messages before `batch_index` are skipped.
    At {
        /// The position of the message's entry, clamped to the range that the topic stores.
        position: Position,
        /// The index of the message within its batch, if given.
        batch_index: Option<u32>,
        /// Whether the cursor starts after the message instead of at it.
        exclusive: bool,
    },
    /// At the first message published at or after this time, in milliseconds since 1970.
    Time(u64),
}

/// A stored entry as consumers receive it: optional broker entry metadata, magic, checksum, metadata,
/// payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredEntry {
    /// The position of the entry.
    pub position: Position,
    /// The encoded entry.
    pub bytes: Bytes,
}

/// What to include in a topic's stats. Backlogs are always counted exactly, so Pulsar's `getPreciseBacklog`
/// query parameter needs no option.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatsOptions {
    /// Leave the list of publishers empty.
    pub exclude_publishers: bool,
    /// Leave the lists of consumers empty.
    pub exclude_consumers: bool,
    /// Fill `backlogSize` per subscription.
    pub subscription_backlog_size: bool,
    /// Fill `earliestMsgPublishTimeInBacklog`, which reads an entry per subscription.
    pub earliest_time_in_backlog: bool,
}

/// The state of a manual offload.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum OffloadState {
    /// No offload was requested.
    #[default]
    NotRun,
    /// The manual offload is in progress.
    Running,
    /// The manual offload finished. Holds the first ledger that is not offloaded, if there is one.
    Success(Option<LedgerId>),
    /// The manual offload failed. Holds the error message.
    Error(String),
}

/// The state and progress of a manual offload.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OffloadStatus {
    /// Whether the manual offload was requested, is running, finished or failed.
    pub state: OffloadState,
    /// The number of ledgers that needed offloading when the manual offload was requested.
    pub ledgers: u64,
    /// The size of the ledgers that needed offloading when the manual offload was requested.
    pub bytes: u64,
    /// How many of the requested ledgers have been offloaded so far.
    pub ledgers_done: u64,
    /// The size of the requested ledgers that have been offloaded so far.
    pub bytes_done: u64,
    /// Why uploads are delayed or failing.
    pub wait: Option<String>,
}

/// The result of scanning a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BacklogAnalysis {
    /// The number of scanned entries that are not fully acknowledged.
    pub entries: u64,
    /// The number of messages in the backlog entries that were scanned.
    pub messages: u64,
    /// The number of Pulsar marker messages (internal control messages) in the scanned backlog.
    pub markers: u64,
    /// Whether the backlog scan stopped at its entry limit, so that the counts are incomplete.
    pub aborted: bool,
    /// First and last entry of the backlog.
    pub span: Option<(Position, Position)>,
}

/// A number of messages. Each chunk of a chunked message counts as one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, schemars::JsonSchema)]
pub struct MessageCount {
    /// The number of messages.
    pub messages: u64,
    /// The number of entries that hold them.
    pub entries: u64,
    /// If false, both numbers are lower bounds: the backlog has more than 1000 gaps or partly acknowledged
    /// batches.
    pub exact: bool,
}

/// The id and service URLs of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerAddresses {
    /// The broker's id, `host:port` of its HTTP address.
    pub broker_id: String,
    /// The broker's URL for the binary protocol, `pulsar://…`.
    pub broker_url: String,
    /// The broker's URL for the binary protocol over TLS, `pulsar+ssl://…`, if it has one.
    pub broker_url_tls: Option<String>,
    /// The broker's URL for the admin API, `http://…`.
    pub http_url: String,
    /// The broker's URL for the admin API over TLS, `https://…`, if it has one.
    pub http_url_tls: Option<String>,
}

/// The object store that ledgers are offloaded to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OffloadStore {
    /// Pulsar's name of the driver: `aws-s3`, `google-cloud-storage`, `azureblob` or `filesystem`.
    pub driver: &'static str,
    /// The name of the bucket or container; empty if the object store is a local directory.
    pub bucket: String,
    /// The service endpoint; empty if none is configured.
    pub endpoint: String,
}

/// The broker operations that REST handlers use. A method on a topic loads the topic if necessary, and fails
/// with [`ApiError::TopicNotFound`] if the topic does not exist.
pub trait BrokerApi: Send + Sync + 'static {
    // --- cluster
    /// This broker's addresses.
    fn this_broker(&self) -> BrokerAddresses;
    /// The addresses of a broker, including those of its TLS ports.
    fn addresses<'a>(&'a self, member: &'a Member) -> ApiFuture<'a, BrokerAddresses>;
    /// How many requests were refused; `None` if authentication is off.
    fn refusals(&self) -> Option<RefusalCounts>;
    /// Ids of the live brokers.
    fn brokers(&self) -> ApiFuture<'_, Vec<String>>;
    /// The leader, which runs repair and balancing.
    fn leader(&self) -> ApiFuture<'_, BrokerAddresses>;
    /// Ids of the registered bookies that have not been removed.
    fn bookies(&self) -> ApiFuture<'_, Vec<String>>;
    /// Drains, racks and affinity groups; `None` on a standalone server.
    fn bookie_admin(&self) -> Option<&geminga_broker_core::bookies::BookieAdmin> {
        None
    }
    /// Reads metadata, writes a message to the bookies and reads it back.
    fn health(&self) -> ApiFuture<'_, ()>;
    /// This broker's `max_message_size`, in bytes.
    fn max_message_size(&self) -> usize;
    /// Asks the process to shut down, and returns at once.
    fn request_shutdown(&self);
    /// Loads this broker's unloaded topics on which a policy has work due.
    fn scan_unloaded_topics(&self) -> ApiFuture<'_, ()>;
    /// Finds the owner of a topic. `listener` selects an advertised listener by name.
    fn lookup<'a>(
        &'a self,
        topic: &'a TopicName,
        listener: Option<&'a str>,
    ) -> ApiFuture<'a, BrokerAddresses>;

    // --- tenants
    /// A tenant's usage in the whole cluster.
    fn tenant_usage<'a>(&'a self, tenant: &'a TenantName) -> ApiFuture<'a, TenantUsage>;
    /// Each tenant's traffic and connections on this broker, with its storage and topics in the whole
    /// cluster.
    fn tenant_usage_on_broker(&self) -> BTreeMap<TenantName, TenantUsage>;

    // --- topics
    /// The stats of all loaded topics. Reads no entries, and omits topics that do not respond in time.
    fn snapshot(&self) -> BoxFuture<'_, Vec<(TopicName, TopicStats)>>;
    /// This broker's ledger repair stats; `None` on a standalone server.
    fn repair_stats(&self) -> Option<geminga_broker_storage::repair::RepairStats> {
        None
    }
    /// The ledger repair stats, confirmed by querying the bookies and the metadata store now. Costs one
    /// bookie RPC per replica of each open ledger.
    fn audit_repairs(&self) -> BoxFuture<'_, Option<geminga_broker_storage::repair::RepairStats>> {
        Box::pin(std::future::ready(None))
    }
    /// Publish latency: the time from when a topic receives a group of sends until it confirms the last of
    /// them.
    fn publish_latency(&self) -> Option<geminga_common::metrics::HistogramSnapshot> {
        None
    }
    /// Adds the metrics that the core records itself.
    fn add_metrics(&self, _: &mut geminga_common::metrics::Page, _: &geminga_common::metrics::Labels) {}
    /// Ledger placement stats; `None` on a standalone server.
    fn placement(&self) -> Option<PlacementStats> {
        None
    }
    /// Offload stats of topics that this broker has not loaded, such as object deletions for deleted topics.
    fn offload_stats_of_unloaded_topics(&self) -> Option<geminga_offload::meters::OffloadStats> {
        None
    }
    /// Stats of throttling by the object store; `None` without an object store.
    fn offload_throttle_stats(&self) -> Option<geminga_offload::blob::ThrottleStats> {
        None
    }
    /// Stats of reads of offloaded ledgers; `None` without an object store.
    fn offload_read_stats(&self) -> Option<geminga_offload::reader::ReaderStats> {
        None
    }
    /// Object store requests and traffic of each tenant, sorted by tenant name.
    fn offload_usage_by_tenant(&self) -> Vec<(String, geminga_offload::cost::Usage)> {
        Vec::new()
    }
    /// Creates a topic. Fails with [`ApiError::Conflict`] if it exists.
    fn create_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()>;
    /// Deletes a topic and its ledgers. Without `force`, [`ApiError::Busy`] while clients are connected.
    fn delete_topic<'a>(&'a self, topic: &'a TopicName, force: bool) -> ApiFuture<'a, ()>;
    /// Unloads a topic, so that its clients look it up again. For a topic that is not loaded, only checks
    /// that it can be loaded.
    fn unload_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()>;
    /// Terminates a topic and returns the position of its last message. Idempotent.
    fn terminate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition>;
    /// Drops all messages: every subscription is moved to the end and full ledgers are deleted.
    fn truncate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()>;
    /// Immediately deletes the ledgers that no subscription or retention policy needs.
    fn trim_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()>;
    /// Fails unless the cluster level allows topics to store the state that `feature` needs.
    fn require_topic_state<'a>(&'a self, feature: &'a str) -> ApiFuture<'a, ()>;
    /// Starts a compaction. Fails with [`ApiError::Conflict`] if one is running.
    fn compact_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()>;
    /// The status of the latest compaction.
    fn compaction_status<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, CompactionStatus>;
    /// The configured object store; `None` without one.
    fn offload_store(&self) -> Option<OffloadStore>;
    /// Starts to offload all closed ledgers before a position. Fails with [`ApiError::Conflict`] if a manual
    /// offload is already running.
    fn offload_topic<'a>(&'a self, topic: &'a TopicName, before: Position) -> ApiFuture<'a, ()>;
    /// The status of the last manual offload.
    fn offload_status<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, OffloadStatus>;
    /// Stats of a topic.
    fn topic_stats<'a>(&'a self, topic: &'a TopicName, options: StatsOptions) -> ApiFuture<'a, TopicStats>;
    /// Ledgers and cursors of a topic.
    fn internal_stats<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, InternalStats>;

    // --- messages
    /// The position of the last message.
    fn last_message_id<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition>;
    /// The position of the first message published at or after a time, or the end of the topic.
    fn find_by_time<'a>(&'a self, topic: &'a TopicName, since_ms: u64) -> ApiFuture<'a, PartialPosition>;
    /// The position of the entry that holds a message index, or of the first entry if that one was trimmed.
    /// Fails with [`ApiError::MessageNotFound`] if no later entry exists.
    fn find_by_index<'a>(&'a self, topic: &'a TopicName, index: u64) -> ApiFuture<'a, Position>;
    /// Reads an entry. Fails with [`ApiError::MessageNotFound`] past the end or in an unknown ledger.
    fn read_entry<'a>(&'a self, topic: &'a TopicName, at: Position) -> ApiFuture<'a, StoredEntry>;
    /// Reads the topic's n-th entry (from 1) from the start or the end, clamped to the stored range. Returns
    /// `None` for an empty topic.
    fn examine<'a>(
        &'a self,
        topic: &'a TopicName,
        from_start: bool,
        nth: u64,
    ) -> ApiFuture<'a, Option<StoredEntry>>;
    /// The estimated size in bytes of the entries after `from`.
    fn backlog_bytes_from<'a>(&'a self, topic: &'a TopicName, from: PartialPosition) -> ApiFuture<'a, u64>;

    // --- subscriptions
    /// Names of the durable subscriptions, or of all on a non-persistent topic, sorted.
    fn subscriptions<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, Vec<String>>;
    /// Creates a durable subscription. Fails with [`ApiError::Conflict`] if it exists.
    fn create_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        at: Target,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()>;
    /// Deletes a subscription. Without `force`, [`ApiError::Busy`] while consumers are connected.
    fn delete_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        force: bool,
    ) -> ApiFuture<'a, ()>;
    /// Acknowledges the whole backlog.
    fn skip_all<'a>(&'a self, topic: &'a TopicName, subscription: &'a SubscriptionName) -> ApiFuture<'a, ()>;
    /// Acknowledges the next `count` entries, or the whole backlog if it is shorter.
    fn skip<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        count: u64,
    ) -> ApiFuture<'a, ()>;
    /// Acknowledges entries older than `seconds`, or all entries for 0. Fails with [`ApiError::NothingToDo`]
    /// if `seconds` is positive and no entry is that old.
    fn expire_by_age<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        seconds: u64,
    ) -> ApiFuture<'a, ()>;
    /// Acknowledges every entry up to and including `end`, or up to the one before it when `end` is
    /// exclusive. Fails with a conflict, and changes nothing, when `end` lies after the last entry.
    fn expire_to<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        end: Target,
    ) -> ApiFuture<'a, ()>;
    /// Moves a subscription's cursor. Its consumers reconnect.
    fn reset_cursor<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        to: Target,
    ) -> ApiFuture<'a, ()>;
    /// Reads the n-th entry (from 1) of the backlog without acknowledging it. Fails with
    /// [`ApiError::MessageNotFound`] if the backlog is shorter.
    fn peek<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        nth: u64,
    ) -> ApiFuture<'a, StoredEntry>;
    /// Counts the entries and messages in a subscription's backlog by reading them, starting at `from`.
    fn analyze_backlog<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        from: Option<Position>,
    ) -> ApiFuture<'a, BacklogAnalysis>;
    /// Counts the stored messages, or those in a part of a subscription's backlog.
    fn count_messages<'a>(
        &'a self,
        topic: &'a TopicName,
        backlog: Option<(&'a SubscriptionName, BacklogRange)>,
    ) -> ApiFuture<'a, MessageCount>;
    /// Counts a subscription's delayed entries, and returns the first `limit` of them.
    fn delayed_messages<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        limit: usize,
    ) -> ApiFuture<'a, DelayedMessages>;
    /// Acknowledges an entry if it is still delayed, and returns whether it was.
    fn cancel_delayed<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        at: Position,
    ) -> ApiFuture<'a, bool>;
    /// The user-defined properties of a subscription.
    fn subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
    ) -> ApiFuture<'a, BTreeMap<String, String>>;
    /// Replaces the user-defined properties of a subscription.
    fn set_subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()>;
}
