//! Combines the stored policies of a topic, its namespace and the broker into [`TopicPolicies`].

use super::{
    BacklogRules, DeduplicationRules, InactiveRule, Limits, Quota, Rates, SchemaRules, SubscriptionTypes,
    TableRule, TopicPolicies,
};
use crate::config::Config;
use crate::quota::Rate;
use geminga_bookie_client::ledgers::{StorageClass, Target};
use geminga_broker_catalog::{
    self as catalog, BacklogQuotaType, BrokerSettings, Cleanup, InactiveDeleteMode, Namespaces, Policies,
    QuotaPolicy, ReadPriority, SchemaAutoUpdate, SchemaCompatibility, SubscriptionTypeName, TableRecords,
    reserved,
};
use geminga_broker_dispatch::DispatchConfig;
use geminga_broker_storage::managed_ledger::Retention;
use geminga_broker_storage::managed_ledger::offload::Rules as OffloadRules;
use geminga_common::names::TopicName;
use geminga_offload::Tier;
use geminga_offload::config::CompoundPolicy;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The shortest time after which an inactive topic is deleted, so that the client that loads it can attach.
const INACTIVE_TIME_MIN: Duration = Duration::from_secs(1);
/// The longest that a low mark-delete rate delays a cursor write.
const CURSOR_WRITE_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Resolves [`TopicPolicies`] from the cached metadata. It never calls the metadata store.
pub struct PolicyResolver {
    namespaces: Namespaces,
    cluster: String,
    dispatch: DispatchConfig,
    cursor_write_interval: Duration,
    default_class: StorageClass,
    offload_lag_ms: u64,
    offload_together: CompoundPolicy,
}

impl PolicyResolver {
    /// A resolver with this broker's defaults.
    pub fn new(namespaces: Namespaces, config: &Config, tier: Option<&Tier>) -> Self {
        Self {
            namespaces,
            cluster: config.cluster.clone(),
            dispatch: config.dispatch(),
            cursor_write_interval: config.cursor_write_interval(),
            default_class: config.default_class(),
            offload_lag_ms: tier.map_or(0, |tier| tier.config.deletion_lag_s * 1000),
            offload_together: tier.map_or(CompoundPolicy::default(), |tier| tier.config.compound_policy()),
        }
    }

    /// The policies in effect on a topic, from the metadata cache.
    pub fn resolve(&self, name: &TopicName) -> TopicPolicies {
        self.resolve_records(name, &Records::of(&self.namespaces, name))
    }

    /// [`TopicPolicies::message_size_max`] alone, which costs far less.
    pub fn message_size_max(&self, name: &TopicName) -> Option<u64> {
        positive(self.namespaces.topic_record(&name.base())?.policies.max_message_size)
    }

    /// The policies that a topic would have with these records.
    pub fn preview(
        &self,
        name: &TopicName,
        topic: Option<Arc<catalog::TopicRecord>>,
        namespace: Arc<Policies>,
    ) -> TopicPolicies {
        let broker = self.namespaces.settings().get();
        self.resolve_records(name, &Records { topic, namespace: Some(namespace), broker })
    }

    fn resolve_records(&self, name: &TopicName, records: &Records) -> TopicPolicies {
        let policies = self.combine(name, records);
        if !reserved::holds_package(name) {
            return policies;
        }
        // Of its namespace's policies, a package follows only those that say where data is stored.
        let TopicPolicies { offload, target, storage_class, .. } = policies;
        let plain =
            self.combine(name, &Records { topic: None, namespace: None, broker: records.broker.clone() });
        let backlog = BacklogRules { ttl_ms: None, size: None, age: None, retention: Retention::FOREVER };
        TopicPolicies {
            offload,
            target,
            storage_class,
            backlog,
            inactive: None,
            compaction_threshold: None,
            ..plain
        }
    }

    fn combine(&self, name: &TopicName, records: &Records) -> TopicPolicies {
        let levels = records.levels();
        let auto_create = levels.first(
            |t| t.auto_subscription_creation,
            |n| n.auto_subscription_creation.as_ref().map(|own| own.allow_auto_subscription_creation),
        );
        let replication_targets = self.namespaces.clusters().targets(name);
        let compaction_threshold =
            positive(levels.first(|t| t.compaction_threshold, |n| n.compaction_threshold));
        let mirror = records.topic.as_ref().and_then(|it| it.mirror.as_ref());
        let target_of = |policy: &Option<catalog::Persistence>| policy.as_ref()?.target(self.default_class);
        let target = levels.first(|t| target_of(&t.persistence), |n| target_of(&n.persistence));
        let tables = TableRecords(&self.namespaces);
        let table_id = tables.get(name).map(|it| it.id);
        let table_policy = levels.first(|t| t.table, |n| n.table).and_then(|_| tables.policy(name));
        let table = table_policy.filter(|it| it.enabled).map(|it| TableRule {
            id: table_id,
            commit_interval_ms: u64::from(it.commit_interval_seconds) * 1000,
        });
        // Deleting a topic drops its table.
        let may_delete = name.is_persistent() && replication_targets.is_empty() && table_id.is_none();
        let mut policies = TopicPolicies {
            table,
            is_mirror: mirror.is_some_and(|it| !it.is_promoted()),
            promoted_at: mirror.and_then(|it| it.end_of(name.partition_index()?)).unwrap_or(0),
            promoted_from: mirror
                .and_then(|it| it.firsts.get(name.partition_index()? as usize).copied())
                .unwrap_or(0),
            limits: levels.limits(),
            encryption_required: levels.namespace.is_some_and(|n| n.encryption_required),
            message_size_max: positive(levels.topic.and_then(|t| t.max_message_size)),
            delay_max_ms: positive(
                levels.delayed_delivery().filter(|it| it.active).map(|it| it.delay_max_ms),
            ),
            auto_create_subscriptions: auto_create.unwrap_or(true),
            subscription_types: levels.subscription_types(),
            subscription_expiry_ms: levels.subscription_expiry_ms(),
            inactive: levels.inactive().filter(|_| may_delete),
            replication_targets,
            cursor_write_interval: levels.mark_delete_interval().max(self.cursor_write_interval),
            reads_object_store_first: levels.read_priority() == Some(ReadPriority::TieredStorageFirst),
            rates: levels.rates(&self.cluster),
            dispatch: levels.dispatch(self.dispatch.clone()),
            backlog: match levels.backlog() {
                rules if reserved::holds_waiting_messages(name) => {
                    BacklogRules { ttl_ms: None, size: None, age: None, ..rules }
                }
                rules => rules,
            },
            offload: levels.offload(self.offload_lag_ms, self.offload_together),
            schema: levels.schema(),
            deduplication: levels.deduplication().filter(|_| name.is_persistent()),
            compaction_threshold,
            cleanup: None,
            target,
            storage_class: target.map_or(self.default_class, Target::class),
        };
        if name.base_local().starts_with(reserved::MQTT_QUEUES_PREFIX) {
            // Only the rows of one MQTT shard know what is in it.
            policies.auto_create_subscriptions = true;
            policies.subscription_expiry_ms = None;
            policies.replication_targets = Default::default();
            policies.compaction_threshold = None;
            policies.backlog.retention = Retention::NONE;
        }
        let inherited = levels.namespace.and_then(|n| n.retention_policies);
        if let Some(cleanup) =
            records.topic.as_ref().and_then(|it| Cleanup::of(it, inherited, compaction_threshold))
        {
            policies.backlog.retention = cleanup.retention;
            policies.compaction_threshold = cleanup.compaction_threshold;
            policies.cleanup = Some(Box::new(cleanup));
        }
        policies
    }
}

/// The schema compatibility strategy in effect on a topic.
#[must_use]
pub fn schema_compatibility(namespaces: &Namespaces, topic: &TopicName) -> SchemaCompatibility {
    Records::of(namespaces, topic).levels().schema().compatibility
}

/// The records that hold the policies of one topic.
struct Records {
    topic: Option<Arc<catalog::TopicRecord>>,
    namespace: Option<Arc<Policies>>,
    broker: Arc<BrokerSettings>,
}

impl Records {
    fn of(namespaces: &Namespaces, name: &TopicName) -> Self {
        Self {
            // Policies are set on a partitioned topic, not on its partitions.
            topic: namespaces.topic_record(&name.base()),
            namespace: namespaces.policies(name.namespace()),
            broker: namespaces.settings().get(),
        }
    }

    fn levels(&self) -> Levels<'_> {
        let topic = self.topic.as_ref().map(|record| &record.policies);
        Levels { topic, namespace: self.namespace.as_deref(), broker: &self.broker }
    }
}

/// The stored policies that apply to one topic.
struct Levels<'a> {
    topic: Option<&'a catalog::TopicPolicies>,
    namespace: Option<&'a Policies>,
    broker: &'a BrokerSettings,
}

impl Levels<'_> {
    /// The topic's value if it is set, else the namespace's, else the broker's default.
    fn first<T>(
        &self,
        topic: impl Fn(&catalog::TopicPolicies) -> Option<T>,
        namespace: impl FnOnce(&Policies) -> Option<T>,
    ) -> Option<T> {
        let own = self.topic.and_then(&topic).or_else(|| self.namespace.and_then(namespace));
        own.or_else(|| topic(&self.broker.topic_defaults))
    }

    /// An empty list counts as unset.
    fn subscription_types(&self) -> SubscriptionTypes {
        let bits = |names: &BTreeSet<SubscriptionTypeName>| {
            names.iter().map(|name| 1 << *name as u8).reduce(|all: u8, bit| all | bit)
        };
        let set =
            self.first(|t| bits(t.subscription_types.as_ref()?), |n| bits(&n.subscription_types_enabled));
        SubscriptionTypes(set.unwrap_or(u8::MAX))
    }

    fn subscription_expiry_ms(&self) -> Option<u64> {
        let minutes =
            self.first(|t| t.subscription_expiration_minutes, |n| n.subscription_expiration_time_minutes);
        positive(minutes).map(|minutes| minutes * 60_000)
    }

    fn inactive(&self) -> Option<InactiveRule> {
        let policy = self.first(|t| t.inactive.clone(), |n| n.inactive_topic_policies.clone())?;
        let seconds = positive(Some(policy.max_inactive_duration_seconds)).unwrap_or(0);
        policy.delete_while_inactive.then(|| InactiveRule {
            mode: policy.inactive_topic_delete_mode.unwrap_or(InactiveDeleteMode::DeleteWhenNoSubscriptions),
            after: Duration::from_secs(seconds).max(INACTIVE_TIME_MIN),
        })
    }

    /// The time between cursor writes that the mark-delete rate of the persistence policy asks for.
    fn mark_delete_interval(&self) -> Duration {
        let rate = |policy: &Option<catalog::Persistence>| Some(policy.as_ref()?.mark_delete_rate_max);
        let rate = self.first(|t| rate(&t.persistence), |n| rate(&n.persistence)).filter(|rate| *rate > 0.0);
        let seconds = rate.map_or(0.0, |rate| rate.recip().min(CURSOR_WRITE_INTERVAL_MAX.as_secs_f64()));
        Duration::from_secs_f64(seconds)
    }

    fn read_priority(&self) -> Option<ReadPriority> {
        self.first(
            |t| t.offload.as_ref()?.managed_ledger_offloaded_read_priority,
            |n| n.offload_policies.as_ref()?.managed_ledger_offloaded_read_priority,
        )
    }

    fn limits(&self) -> Limits {
        Limits {
            producers: positive(self.first(|t| t.max_producers, |n| n.max_producers_per_topic)),
            consumers: positive(self.first(|t| t.max_consumers, |n| n.max_consumers_per_topic)),
            consumers_per_subscription: positive(
                self.first(|t| t.max_consumers_per_subscription, |n| n.max_consumers_per_subscription),
            ),
            subscriptions: positive(self.first(|t| t.max_subscriptions, |n| n.max_subscriptions_per_topic)),
        }
    }

    fn rates(&self, cluster: &str) -> Rates {
        let publish = self.first(|t| t.publish_rate, |n| n.publish_max_message_rate.get(cluster).copied());
        let dispatch = self.first(|t| t.dispatch_rate, |n| n.topic_dispatch_rate.get(cluster).copied());
        let subscribe = self.first(|t| t.subscribe_rate, |n| n.cluster_subscribe_rate.get(cluster).copied());
        Rates {
            publish: publish.and_then(|rate| Rate::from_signed(rate.messages, rate.bytes)),
            dispatch: dispatch.and_then(Rate::of_dispatch),
            subscribe: subscribe.filter(|rate| rate.per_consumer > 0),
            each_subscription: self.first(
                |t| t.subscription_dispatch_rate,
                |n| n.subscription_dispatch_rate.get(cluster).copied(),
            ),
            each_replicator: self
                .first(|t| t.replicator_dispatch_rate, |n| n.replicator_dispatch_rate.get(cluster).copied()),
            by_subscription: self.topic.map(|t| t.dispatch_rate_by_subscription.clone()).unwrap_or_default(),
        }
    }

    fn dispatch(&self, defaults: DispatchConfig) -> DispatchConfig {
        let limit = |set: Option<i32>, default: u32| set.map_or(default, |n| u32::try_from(n).unwrap_or(0));
        DispatchConfig {
            unacked_messages_per_consumer_max: limit(
                self.first(|t| t.max_unacked_on_consumer, |n| n.max_unacked_messages_per_consumer),
                defaults.unacked_messages_per_consumer_max,
            ),
            unacked_messages_per_subscription_max: limit(
                self.first(|t| t.max_unacked_on_subscription, |n| n.max_unacked_messages_per_subscription),
                defaults.unacked_messages_per_subscription_max,
            ),
            delayed_delivery: self.delayed_delivery().is_none_or(|policy| policy.active),
            ..defaults
        }
    }

    fn delayed_delivery(&self) -> Option<catalog::DelayedDelivery> {
        self.first(|t| t.delayed_delivery, |n| n.delayed_delivery_policies)
    }

    fn deduplication(&self) -> Option<DeduplicationRules> {
        let seconds =
            self.first(|t| t.deduplication_snapshot_seconds, |n| n.deduplication_snapshot_interval_seconds);
        let rules = DeduplicationRules { snapshot_interval_ms: positive(seconds).unwrap_or(120) * 1000 };
        self.first(|t| t.deduplication, |n| n.deduplication_enabled)?.then_some(rules)
    }

    fn backlog(&self) -> BacklogRules {
        let stored = |kind: BacklogQuotaType| {
            self.first(|t| t.backlog_quotas.get(&kind).cloned(), |n| n.backlog_quota_map.get(&kind).cloned())
        };
        // A quota that names no action makes producers wait, as in Pulsar.
        let quota = |limit: Option<u64>, policy: Option<QuotaPolicy>| {
            limit.map(|limit| Quota { limit, policy: policy.unwrap_or(QuotaPolicy::ProducerRequestHold) })
        };
        // A negative retention time, retention size or quota means unlimited.
        let retention = self.first(|t| t.retention, |n| n.retention_policies).map(|kept| Retention {
            time_ms: u64::try_from(kept.time_minutes).ok().map(|minutes| minutes * 60_000),
            size_bytes: u64::try_from(kept.size_mb).ok().map(|mb| mb << 20),
        });
        let ttl_seconds = positive(self.first(|t| t.message_ttl_seconds, |n| n.message_ttl_in_seconds));
        BacklogRules {
            ttl_ms: ttl_seconds.map(|seconds| seconds * 1000),
            size: stored(BacklogQuotaType::DestinationStorage)
                .and_then(|q| quota(u64::try_from(q.limit_size).ok(), q.policy)),
            age: stored(BacklogQuotaType::MessageAge)
                .and_then(|q| quota(positive(Some(q.limit_time)).map(|seconds| seconds * 1000), q.policy)),
            retention: retention.unwrap_or(Retention::NONE),
        }
    }

    /// Resolves each offload setting from the first source that has it: the topic, the namespace's
    /// `offload_policies`, then the namespace's separate fields such as `offload_threshold`. A negative
    /// threshold is disabled.
    fn offload(&self, default_lag_ms: u64, compound_policy: CompoundPolicy) -> OffloadRules {
        let bytes = self.first(
            |t| t.offload.as_ref()?.managed_ledger_offload_threshold_in_bytes,
            |n| {
                let set = n.offload_policies.as_ref();
                set.and_then(|p| p.managed_ledger_offload_threshold_in_bytes).or(Some(n.offload_threshold))
            },
        );
        let seconds = self.first(
            |t| t.offload.as_ref()?.managed_ledger_offload_threshold_in_seconds,
            |n| {
                let set = n.offload_policies.as_ref();
                set.and_then(|p| p.managed_ledger_offload_threshold_in_seconds)
                    .or(Some(n.offload_threshold_in_seconds))
            },
        );
        let lag_ms = self.first(
            |t| t.offload.as_ref()?.managed_ledger_offload_deletion_lag_in_millis,
            |n| {
                let set = n.offload_policies.as_ref();
                set.and_then(|p| p.managed_ledger_offload_deletion_lag_in_millis)
                    .or(n.offload_deletion_lag_ms)
            },
        );
        let enabled = |n: Option<i64>| n.and_then(|n| u64::try_from(n).ok());
        OffloadRules {
            bytes_max: enabled(bytes),
            age_max_ms: enabled(seconds).map(|seconds| seconds.saturating_mul(1000)),
            lag_ms: enabled(lag_ms).unwrap_or(default_lag_ms),
            before: None,
            again: None,
            through: None,
            uploading: None,
            compound_policy,
        }
    }

    fn schema(&self) -> SchemaRules {
        let defined =
            |set: SchemaCompatibility| Some(set).filter(|set| *set != SchemaCompatibility::Undefined);
        let compatibility = self.first(
            |t| defined(t.schema_compatibility?),
            |n| {
                let deprecated = n.schema_auto_update_compatibility_strategy.map(SchemaAutoUpdate::strategy);
                defined(n.schema_compatibility_strategy).or(deprecated)
            },
        );
        let auto_update = self.namespace.and_then(|n| n.is_allow_auto_update_schema);
        SchemaRules {
            compatibility: compatibility.unwrap_or(SchemaCompatibility::Full),
            auto_update: auto_update.unwrap_or(self.broker.schema_auto_update),
            validation_enforced: self
                .first(|t| t.schema_validation_enforced, |n| n.schema_validation_enforced.then_some(true))
                .unwrap_or(false),
        }
    }
}

/// Zero and negative values mean unlimited.
fn positive(value: Option<impl TryInto<u64>>) -> Option<u64> {
    value?.try_into().ok().filter(|n| *n > 0)
}
