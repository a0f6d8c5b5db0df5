//! The policies in effect on a topic. A topic's own value overrides its namespace's, which overrides the broker's
//! default.

mod resolver;

pub use resolver::{PolicyResolver, schema_compatibility};

use crate::quota::Rate;
use geminga_bookie_client::ledgers::{StorageClass, Target};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::{
    Cleanup, DispatchRate, InactiveDeleteMode, QuotaPolicy, SchemaCompatibility, SubscribeRate,
    SubscriptionTypeName,
};
use geminga_broker_dispatch::{DispatchConfig, SubscriptionType};
use geminga_broker_storage::managed_ledger::Retention;
use geminga_broker_storage::managed_ledger::offload::Rules as OffloadRules;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

/// A backlog limit and the action to take when it is exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    /// Bytes in the largest backlog, or age in milliseconds of the oldest unacknowledged entry.
    pub limit: u64,
    pub(crate) policy: QuotaPolicy,
}

/// TTL, backlog quotas and retention. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BacklogRules {
    /// The broker acknowledges entries older than this.
    pub ttl_ms: Option<u64>,
    /// The backlog quota in bytes.
    pub size: Option<Quota>,
    /// The backlog quota in milliseconds.
    pub age: Option<Quota>,
    /// How long fully acknowledged ledgers are kept.
    pub retention: Retention,
}

impl BacklogRules {
    /// Whether any rule depends on the age of the backlog.
    pub fn depend_on_age(&self) -> bool {
        self.ttl_ms.is_some() || self.age.is_some()
    }

    /// The age at which entries expire, by TTL or by an evicting quota.
    pub fn expire_after_ms(&self) -> Option<u64> {
        let evicts = self.age.filter(|q| q.policy == QuotaPolicy::ConsumerBacklogEviction);
        [self.ttl_ms, evicts.map(|q| q.limit)].into_iter().flatten().min()
    }

    /// The backlog size above which the oldest entries are dropped.
    pub fn evict_above_bytes(&self) -> Option<u64> {
        self.size.filter(|q| q.policy == QuotaPolicy::ConsumerBacklogEviction).map(|q| q.limit)
    }

    /// Whether the size quota and the age quota block producers.
    pub fn blocks_producers(&self) -> [bool; 2] {
        [self.size, self.age].map(|quota| Self::blocking(quota).is_some())
    }

    /// Returns `quota` if it blocks producers instead of dropping the oldest backlog.
    pub(crate) fn blocking(quota: Option<Quota>) -> Option<Quota> {
        quota.filter(|q| q.policy != QuotaPolicy::ConsumerBacklogEviction)
    }
}

/// The backlog quota that blocks producers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exceeded {
    /// The backlog is too large.
    Size(QuotaPolicy),
    /// The backlog is too old.
    Age(QuotaPolicy),
}

impl Exceeded {
    /// The quota's policy, which decides the error that producers get.
    #[must_use]
    pub fn policy(self) -> QuotaPolicy {
        match self {
            Self::Size(policy) | Self::Age(policy) => policy,
        }
    }

    /// The stable name of the exceeded quota, as stats show it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Size(_) => "backlog_quota_size",
            Self::Age(_) => "backlog_quota_age",
        }
    }
}

/// Limits on clients and subscriptions. `None` means unlimited.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most producers.
    pub producers: Option<u64>,
    /// The most consumers.
    pub consumers: Option<u64>,
    /// The most consumers of one subscription.
    pub consumers_per_subscription: Option<u64>,
    /// The most subscriptions.
    pub subscriptions: Option<u64>,
}

/// The rate limits of a topic and its subscriptions. `None` means unlimited.
#[derive(Clone, Debug)]
pub struct Rates {
    /// The topic's publish rate.
    pub publish: Option<Rate>,
    /// The topic's dispatch rate.
    pub dispatch: Option<Rate>,
    /// The rate of subscribe requests.
    pub subscribe: Option<SubscribeRate>,
    each_subscription: Option<DispatchRate>,
    each_replicator: Option<DispatchRate>,
    by_subscription: BTreeMap<String, DispatchRate>,
}

impl Rates {
    /// The dispatch rate limit of one subscription.
    pub fn of_subscription(&self, name: &SubscriptionName) -> Option<Rate> {
        let each = if is_replicator(name.as_str()) { self.each_replicator } else { self.each_subscription };
        Rate::of_dispatch(self.by_subscription.get(name.as_str()).copied().or(each)?)
    }
}

/// Rules for the schemas of producers and consumers.
#[derive(Clone, Copy, Debug)]
pub struct SchemaRules {
    /// The strategy for new versions.
    pub compatibility: SchemaCompatibility,
    /// Producers may register new versions.
    pub auto_update: bool,
    /// Producers need a schema if the topic has one.
    pub validation_enforced: bool,
}

/// The settings of deduplication.
#[derive(Clone, Copy, Debug)]
pub struct DeduplicationRules {
    /// The longest time between a stored entry and the next snapshot.
    pub snapshot_interval_ms: u64,
}

/// When an inactive topic is deleted.
#[derive(Clone, Copy, Debug)]
pub struct InactiveRule {
    /// When the topic counts as inactive.
    pub mode: InactiveDeleteMode,
    /// How long it may stay so.
    pub after: Duration,
}

/// The copy of a topic into an Iceberg table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableRule {
    /// The id of the table, once it has a record.
    pub id: Option<u64>,
    /// The time between commits.
    pub commit_interval_ms: u64,
}

/// A set of subscription types.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionTypes(u8);

impl SubscriptionTypes {
    /// Checks that the set has this type. The error is the type's name.
    pub fn check(self, kind: SubscriptionType) -> Result<(), &'static str> {
        let (member, name) = match kind {
            SubscriptionType::Exclusive => (SubscriptionTypeName::Exclusive, "Exclusive"),
            SubscriptionType::Failover => (SubscriptionTypeName::Failover, "Failover"),
            SubscriptionType::Shared => (SubscriptionTypeName::Shared, "Shared"),
            SubscriptionType::KeyShared => (SubscriptionTypeName::KeyShared, "Key_Shared"),
        };
        if self.0 & (1 << member as u8) == 0 { Err(name) } else { Ok(()) }
    }
}

/// The policies in effect on one topic, combined from the topic, its namespace and the broker's defaults.
#[derive(Clone, Debug)]
pub struct TopicPolicies {
    /// Limits on clients and subscriptions.
    pub limits: Limits,
    /// Whether producers must encrypt.
    pub encryption_required: bool,
    /// Only a mirror may write.
    pub is_mirror: bool,
    /// The lowest index of a new message: where the source of a promoted mirror has ended.
    pub promoted_at: u64,
    /// The lowest first index: where that source has started.
    pub promoted_from: u64,
    /// The maximum size of an entry, in bytes.
    pub message_size_max: Option<u64>,
    /// The longest time from a message's publish time to its delivery time.
    pub delay_max_ms: Option<u64>,
    /// Whether a consumer may create its subscription.
    pub auto_create_subscriptions: bool,
    /// The allowed subscription types.
    pub subscription_types: SubscriptionTypes,
    /// A durable subscription is deleted when it has had no consumer for this long.
    pub subscription_expiry_ms: Option<u64>,
    /// When an inactive topic is deleted.
    pub inactive: Option<InactiveRule>,
    /// The longest that an acknowledgement without a receipt waits to be stored.
    pub cursor_write_interval: Duration,
    /// Offloaded ledgers are read from the object store even while bookies hold them.
    pub reads_object_store_first: bool,
    /// Rate limits.
    pub rates: Rates,
    /// The other clusters that the topic is replicated to.
    pub replication_targets: Vec<String>,
    /// Set while the topic is copied into a table.
    pub table: Option<TableRule>,
    /// The settings of dispatchers.
    pub dispatch: DispatchConfig,
    /// TTL, backlog quotas and retention.
    pub backlog: BacklogRules,
    /// When ledgers move to the object store.
    pub offload: OffloadRules,
    /// The rules for schemas.
    pub schema: SchemaRules,
    /// `None` if deduplication is off.
    pub deduplication: Option<DeduplicationRules>,
    /// The size in bytes of the entries after the compacted view at which a compaction starts.
    pub compaction_threshold: Option<u64>,
    /// Set if the topic has configs that refine its policies.
    pub cleanup: Option<Box<Cleanup>>,
    /// How new ledgers are stored, unless the broker's default applies.
    pub target: Option<Target>,
    /// The class of new ledgers, also if it is the broker's default.
    pub storage_class: StorageClass,
}

impl TopicPolicies {
    /// A hash of the policies that decide when a topic without clients has work. It is never stored.
    pub fn timing_hash(&self) -> u64 {
        let Self {
            backlog,
            offload,
            compaction_threshold,
            cleanup,
            subscription_expiry_ms,
            inactive,
            table,
            ..
        } = self;
        let rules =
            (backlog, offload, compaction_threshold, cleanup, subscription_expiry_ms, inactive, table);
        BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{rules:?}"))
    }

    /// The retention of a compacted view and the entries after it. Without one, they are kept.
    pub fn view_retention(&self) -> Option<Retention> {
        self.cleanup.as_ref()?.view_retention
    }

    /// Set if the topic's configs decide when the topic is compacted.
    pub fn timed_compaction(&self) -> Option<&Cleanup> {
        self.cleanup.as_deref().filter(|it| it.compacts)
    }

    /// Whether some message that `old` keeps could be dropped under these policies.
    pub fn keeps_less_than(&self, old: &Self) -> bool {
        let limits = |policies: &Self| {
            let rules = policies.backlog;
            let retention = policies.view_retention().unwrap_or(rules.retention);
            [
                retention.time_ms,
                retention.size_bytes,
                rules.expire_after_ms(),
                rules.evict_above_bytes(),
                policies.subscription_expiry_ms,
            ]
            .map(|limit| limit.unwrap_or(u64::MAX))
        };
        limits(self).into_iter().zip(limits(old)).any(|(new, old)| new < old)
            || old.replication_targets.iter().any(|target| !self.replication_targets.contains(target))
    }

    /// Whether retention or compaction keeps entries that no subscription needs.
    pub fn keeps_entries(&self) -> bool {
        self.backlog.retention != Retention::NONE || self.compaction_threshold.is_some()
    }
}
