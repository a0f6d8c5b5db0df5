//! Value types that namespace and topic policies share, with the field names of Pulsar's JSON.
//!
//! Numbers keep Pulsar's meaning, where −1 or 0 often means "no limit". The code that reads a policy
//! interprets these values.

use crate::lenient_json;
use geminga_bookie_client::ledgers::{StorageClass, Target};
use geminga_bookie_client::quorum::QuorumSpec;
use serde::{Deserialize, Serialize};

/// Bundle boundaries as hexadecimal text, first `0x00000000`, last `0xffffffff`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BundlesData {
    /// Boundaries, one more than there are bundles.
    #[serde(default, deserialize_with = "lenient_json::or_default")]
    pub boundaries: Vec<String>,
    /// Number of bundles.
    #[serde(rename = "numBundles", default, deserialize_with = "lenient_json::int")]
    pub num_bundles: i32,
}

impl BundlesData {
    /// Divides the 32-bit hash space into `count` equal bundles, as Pulsar does.
    #[must_use]
    pub fn equal(count: u32) -> Self {
        let count = count.max(1);
        let segment = 0xffff_ffffu64 / u64::from(count);
        let text = |at: u64| format!("0x{at:08x}");
        let mut boundaries = vec![text(0)];
        // If the count divides 2^32, Pulsar uses the exact quotient. With four bundles, the second then
        // starts at 0x40000000.
        let step = if 0x1_0000_0000u64.is_multiple_of(u64::from(count)) {
            0x1_0000_0000u64 / u64::from(count)
        } else {
            segment
        };
        boundaries.extend((1..u64::from(count)).map(|i| text(i * step)));
        boundaries.push(text(0xffff_ffff));
        Self { boundaries, num_bundles: count as i32 }
    }

    /// Parses the boundaries. Returns `None` unless they ascend strictly from 0 to `u32::MAX`.
    #[must_use]
    pub fn bounds(&self) -> Option<Vec<u32>> {
        let number = |text: &String| u32::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16).ok();
        let bounds: Option<Vec<u32>> = self.boundaries.iter().map(number).collect();
        bounds.filter(|b| {
            b.len() >= 2 && b[0] == 0 && b[b.len() - 1] == u32::MAX && b.windows(2).all(|w| w[0] < w[1])
        })
    }
}

impl Default for BundlesData {
    fn default() -> Self {
        Self::equal(4)
    }
}

/// What a backlog quota limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BacklogQuotaType {
    /// Bytes of the slowest subscription's backlog.
    DestinationStorage,
    /// Age of the oldest unacknowledged message.
    MessageAge,
}

/// What happens when a quota is exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaPolicy {
    /// New producers wait, connected ones are disconnected.
    ProducerRequestHold,
    /// Producers get an error.
    ProducerException,
    /// The oldest backlog is dropped.
    ConsumerBacklogEviction,
}

/// A backlog quota.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "BacklogQuotaIn", into = "BacklogQuotaOut")]
pub struct BacklogQuota {
    /// Limit in bytes; negative means unlimited.
    pub limit_size: i64,
    /// Limit in seconds; 0 or less means unlimited.
    pub limit_time: i32,
    /// What happens when the limit is exceeded.
    pub policy: Option<QuotaPolicy>,
}

#[derive(Deserialize)]
struct BacklogQuotaIn {
    // The deprecated name of `limitSize`. The Go client's tests still send it, as a string.
    #[serde(default, deserialize_with = "lenient_json::opt_int")]
    limit: Option<i64>,
    #[serde(rename = "limitSize", default, deserialize_with = "lenient_json::opt_int")]
    limit_size: Option<i64>,
    #[serde(rename = "limitTime", default, deserialize_with = "lenient_json::opt_int")]
    limit_time: Option<i32>,
    #[serde(default)]
    policy: Option<QuotaPolicy>,
}

#[derive(Serialize)]
struct BacklogQuotaOut {
    limit: i64,
    #[serde(rename = "limitSize")]
    limit_size: i64,
    #[serde(rename = "limitTime")]
    limit_time: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<QuotaPolicy>,
}

impl From<BacklogQuotaIn> for BacklogQuota {
    fn from(q: BacklogQuotaIn) -> Self {
        Self {
            limit_size: q.limit_size.or(q.limit).unwrap_or(-1),
            limit_time: q.limit_time.unwrap_or(-1),
            policy: q.policy,
        }
    }
}

impl From<BacklogQuota> for BacklogQuotaOut {
    fn from(q: BacklogQuota) -> Self {
        Self { limit: q.limit_size, limit_size: q.limit_size, limit_time: q.limit_time, policy: q.policy }
    }
}

/// How long acknowledged messages are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Retention {
    /// Minutes; 0 disables retention and −1 means unlimited.
    #[serde(rename = "retentionTimeInMinutes", default, deserialize_with = "lenient_json::int")]
    pub time_minutes: i32,
    /// Megabytes; 0 disables retention and −1 means unlimited.
    #[serde(rename = "retentionSizeInMB", default, deserialize_with = "lenient_json::int")]
    pub size_mb: i64,
}

/// When closed ledgers are offloaded. A field that is `None` is inherited from the namespace or the broker.
/// The object store itself is set in the broker's configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OffloadPolicies {
    /// Pulsar's driver name for the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub managed_ledger_offload_driver: Option<String>,
    /// The oldest ledgers are offloaded when the topic exceeds this many bytes. Negative disables it.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "lenient_json::opt_int")]
    pub managed_ledger_offload_threshold_in_bytes: Option<i64>,
    /// Ledgers are offloaded this many seconds after they close. Negative disables it.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "lenient_json::opt_int")]
    pub managed_ledger_offload_threshold_in_seconds: Option<i64>,
    /// How long offloaded ledgers remain on bookies, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "lenient_json::opt_int")]
    pub managed_ledger_offload_deletion_lag_in_millis: Option<i64>,
    /// Where a ledger is read from while it is both on bookies and in the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub managed_ledger_offloaded_read_priority: Option<ReadPriority>,
}

/// Where an offloaded ledger is read from first. The other copy is used if that read fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ReadPriority {
    /// From bookies.
    #[serde(alias = "bookkeeper-first")]
    BookkeeperFirst,
    /// From the object store.
    #[serde(alias = "tiered-storage-first")]
    TieredStorageFirst,
}

/// Ledger replication settings and the mark-delete rate limit.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Persistence {
    /// Ensemble size.
    #[serde(rename = "bookkeeperEnsemble", default, deserialize_with = "lenient_json::int")]
    pub ensemble: i32,
    /// Write quorum.
    #[serde(rename = "bookkeeperWriteQuorum", default, deserialize_with = "lenient_json::int")]
    pub write_quorum: i32,
    /// Ack quorum.
    #[serde(rename = "bookkeeperAckQuorum", default, deserialize_with = "lenient_json::int")]
    pub ack_quorum: i32,
    /// Maximum mark-delete updates per second.
    #[serde(rename = "managedLedgerMaxMarkDeleteRate", default)]
    pub mark_delete_rate_max: f64,
    /// Storage class, if named.
    #[serde(rename = "managedLedgerStorageClassName", default, skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

impl Persistence {
    /// The storage class that the policy names, if it is a known one.
    #[must_use]
    pub fn class(&self) -> Option<StorageClass> {
        StorageClass::parse(self.storage_class.as_deref()?)
    }

    /// How the policy stores ledgers on a broker with this default class. `None` if its numbers form no quorum.
    #[must_use]
    pub fn target(&self, default_class: StorageClass) -> Option<Target> {
        match self.class().unwrap_or(default_class) {
            StorageClass::Bookkeeper => self.quorum().map(Target::Bookies),
            StorageClass::Object => Some(Target::ObjectStore),
        }
    }

    /// The quorum that the policy sets. `None` if its numbers do not form one, or it names the class `object`.
    #[must_use]
    pub fn quorum(&self) -> Option<QuorumSpec> {
        if self.class() == Some(StorageClass::Object) {
            return None;
        }
        let [ensemble, write, ack] = [self.ensemble, self.write_quorum, self.ack_quorum].map(u32::try_from);
        QuorumSpec::new(ensemble.ok()?, write.ok()?, ack.ok()?).ok()
    }
}

/// Whether topics are partitioned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicType {
    /// Several partitions.
    Partitioned,
    /// A non-partitioned topic.
    NonPartitioned,
}

/// A namespace's override for automatic topic creation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoTopicCreation {
    /// Whether topics are created on first use.
    #[serde(default)]
    pub allow_auto_topic_creation: bool,
    /// The type of new topics. Required if creation is allowed.
    #[serde(
        default,
        deserialize_with = "lenient_json::opt_variant",
        skip_serializing_if = "Option::is_none"
    )]
    pub topic_type: Option<TopicType>,
    /// The partition count of new partitioned topics.
    #[serde(default, deserialize_with = "lenient_json::opt_int", skip_serializing_if = "Option::is_none")]
    pub default_num_partitions: Option<i32>,
}

/// A namespace's override for automatic subscription creation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoSubscriptionCreation {
    /// Whether subscriptions are created on first use.
    #[serde(default)]
    pub allow_auto_subscription_creation: bool,
}

fn unlimited32() -> i32 {
    -1
}
fn unlimited64() -> i64 {
    -1
}
fn one() -> i32 {
    1
}
fn thirty() -> i32 {
    30
}

/// A publish rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublishRate {
    /// Messages per second; 0 or less means unlimited.
    #[serde(
        rename = "publishThrottlingRateInMsg",
        default = "unlimited32",
        deserialize_with = "lenient_json::int"
    )]
    pub messages: i32,
    /// Bytes per second; 0 or less means unlimited.
    #[serde(
        rename = "publishThrottlingRateInByte",
        default = "unlimited64",
        deserialize_with = "lenient_json::int"
    )]
    pub bytes: i64,
}

/// A dispatch rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DispatchRate {
    /// Messages per period; 0 or less means unlimited.
    #[serde(
        rename = "dispatchThrottlingRateInMsg",
        default = "unlimited32",
        deserialize_with = "lenient_json::int"
    )]
    pub messages: i32,
    /// Bytes per period; 0 or less means unlimited.
    #[serde(
        rename = "dispatchThrottlingRateInByte",
        default = "unlimited64",
        deserialize_with = "lenient_json::int"
    )]
    pub bytes: i64,
    /// Whether the limit is added to the current publish rate.
    #[serde(rename = "relativeToPublishRate", default)]
    pub relative_to_publish_rate: bool,
    /// The period in seconds.
    #[serde(rename = "ratePeriodInSecond", default = "one", deserialize_with = "lenient_json::int")]
    pub period_seconds: i32,
}

impl DispatchRate {
    /// The rate in effect where none is set.
    pub const UNLIMITED: Self =
        Self { messages: -1, bytes: -1, relative_to_publish_rate: false, period_seconds: 1 };
}

/// A subscribe rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubscribeRate {
    /// Subscribe requests per consumer and period; 0 or less means unlimited.
    #[serde(
        rename = "subscribeThrottlingRatePerConsumer",
        default = "unlimited32",
        deserialize_with = "lenient_json::int"
    )]
    pub per_consumer: i32,
    /// The period in seconds.
    #[serde(rename = "ratePeriodInSecond", default = "thirty", deserialize_with = "lenient_json::int")]
    pub period_seconds: i32,
}

impl SubscribeRate {
    /// The rate in effect where none is set.
    pub const UNLIMITED: Self = Self { per_consumer: -1, period_seconds: 30 };
}

/// Delayed delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DelayedDelivery {
    /// Granularity in milliseconds.
    #[serde(rename = "tickTime", default, deserialize_with = "lenient_json::int")]
    pub tick_time_ms: i64,
    /// Whether delayed delivery is enabled.
    #[serde(default)]
    pub active: bool,
    /// Maximum delay in milliseconds; 0 means unlimited.
    #[serde(rename = "maxDeliveryDelayInMillis", default, deserialize_with = "lenient_json::int")]
    pub delay_max_ms: i64,
}

/// When an inactive topic is deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InactiveTopicPolicies {
    /// `delete_when_no_subscriptions` or `delete_when_subscriptions_caught_up`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inactive_topic_delete_mode: Option<InactiveDeleteMode>,
    /// How long the topic must be inactive, in seconds.
    #[serde(default, deserialize_with = "lenient_json::int")]
    pub max_inactive_duration_seconds: i32,
    /// Whether inactive topics are deleted.
    #[serde(default)]
    pub delete_while_inactive: bool,
}

/// The condition under which a topic counts as inactive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InactiveDeleteMode {
    /// The topic has no subscriptions.
    DeleteWhenNoSubscriptions,
    /// All subscriptions have caught up.
    DeleteWhenSubscriptionsCaughtUp,
}

/// Which schema changes a topic accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum SchemaCompatibility {
    /// Inherit the strategy from the namespace or the broker.
    #[default]
    Undefined,
    /// No change is accepted.
    AlwaysIncompatible,
    /// Every change is accepted.
    AlwaysCompatible,
    /// Consumers with the new schema can read data written with the latest stored schema.
    Backward,
    /// Consumers with the latest stored schema can read data written with the new schema.
    Forward,
    /// Both backward and forward compatible.
    Full,
    /// Backward compatible with every stored version.
    BackwardTransitive,
    /// Forward compatible with every stored version.
    ForwardTransitive,
    /// Backward and forward compatible with every stored version.
    FullTransitive,
}

/// The deprecated names of the [`SchemaCompatibility`] strategies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs)] // see `strategy`
pub enum SchemaAutoUpdate {
    AutoUpdateDisabled,
    AlwaysCompatible,
    Backward,
    Forward,
    Full,
    BackwardTransitive,
    ForwardTransitive,
    FullTransitive,
}

impl SchemaAutoUpdate {
    /// The strategy that this name stands for.
    #[must_use]
    pub fn strategy(self) -> SchemaCompatibility {
        match self {
            Self::AutoUpdateDisabled => SchemaCompatibility::AlwaysIncompatible,
            Self::AlwaysCompatible => SchemaCompatibility::AlwaysCompatible,
            Self::Backward => SchemaCompatibility::Backward,
            Self::Forward => SchemaCompatibility::Forward,
            Self::Full => SchemaCompatibility::Full,
            Self::BackwardTransitive => SchemaCompatibility::BackwardTransitive,
            Self::ForwardTransitive => SchemaCompatibility::ForwardTransitive,
            Self::FullTransitive => SchemaCompatibility::FullTransitive,
        }
    }
}
