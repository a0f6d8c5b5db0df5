//! Finds the coordinator of a group, and carries requests to the coordinators on other brokers.

use super::coordinator::GroupCoordinator;
use super::state::group::Group;
use super::state::limits::ID_BYTES_MAX;
use super::state::rows::{NamedPartition, OffsetRow};
use super::state::step::{GroupResult, Step};
use super::{report, reset};
use crate::catalog::Catalog;
use crate::configs::Configs;
use crate::configs::groups::GroupSettings;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all, try_join_all};
use geminga_api::groups::{GroupStatus, OffsetChange, ResetTarget};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::groups::{Deletion, GroupQuery, GroupSource, ResetPlan, ResetRefusal};
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::state_table::{Coordinator, Idle, StateTable};
use geminga_broker_gateway::table::ShardRequest;
use geminga_broker_gateway::topology::Membership;
use geminga_broker_rpc::Encoding;
use geminga_broker_rules::transaction::Outcome;
use geminga_broker_rules::{Bounds, TopicError};
use geminga_broker_topic::table::ShardId;
use geminga_common::error::Coded as _;
use geminga_common::ids::TransactionId;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::rng::Rng;
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};
use uuid::Uuid;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    EndTransaction {
        group: String,
        id: TransactionId,
        outcome: Outcome,
    },
    Query(GroupQuery),
    Delete(String),
    /// Asks for a group's configs. With a topic, the answer is `None` unless members of a share group may read it.
    Configs {
        group: String,
        topic: Option<String>,
    },
    Configure {
        group: String,
        change: ConfigChange,
    },
    ListConfigured,
    CopyOffsets {
        group: String,
        offsets: Vec<CopiedOffset>,
    },
    PlanReset {
        group: String,
        only: Option<TopicName>,
        target: ResetTarget,
    },
    Reset {
        group: String,
        changes: Vec<OffsetChange>,
    },
}

impl ShardRequest for Request {}

/// A change of a group's configs, whose names and values have been checked.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfigChange {
    /// The new values, or `None` for the default.
    pub(crate) values: Vec<(String, Option<String>)>,
    pub(crate) resets_others: bool,
    pub(crate) validate_only: bool,
}

impl ConfigChange {
    fn apply(self, group: &mut Group, step: &mut Step<'_>) -> Result<(), String> {
        let mut configs = if self.resets_others { Configs::new() } else { group.configs.clone() };
        for (name, value) in self.values {
            configs.remove(&name);
            configs.extend(value.map(|value| (name, value)));
        }
        if self.validate_only { GroupSettings::of(&configs).check() } else { group.configure(configs, step) }
    }
}

/// An offset from a mirror's source, for a topic of this cluster.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopiedOffset {
    pub(crate) partition: NamedPartition,
    pub(crate) topic_id: [u8; 16],
    pub(crate) offset: i64,
    pub(crate) metadata: String,
}

impl CopiedOffset {
    /// The source's leader epochs mean nothing here.
    fn into_row(self) -> (NamedPartition, OffsetRow) {
        let topic_id = Bytes::copy_from_slice(&self.topic_id);
        let Self { partition, offset, metadata, .. } = self;
        (
            partition,
            OffsetRow {
                topic_id,
                offset,
                leader_epoch: -1,
                metadata,
                is_mirrored: true,
                ..OffsetRow::default()
            },
        )
    }
}

impl Coordinator for GroupCoordinator {
    /// The groups with their lag, if they were measured after their last change.
    type Summary = Option<Vec<GroupStatus>>;
    type Request = Request;

    const HOLDS_GROUPS: bool = true;

    fn idle(&self) -> Option<Idle<Self::Summary>> {
        self.idle_state()
    }

    fn call(
        self: Arc<Self>,
        request: Request,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<Bytes, TopicError>> {
        Box::pin(async move {
            let answer = match request {
                // Such a group cannot exist, and its id may not fit in a key.
                Request::EndTransaction { group, .. } if group.len() > ID_BYTES_MAX => {
                    Ok(encoding.encode(&()))
                }
                Request::EndTransaction { group, id, outcome } => {
                    let end = self.run(&group, |group, step| {
                        group.offsets.end_transaction(id, outcome, step);
                        Ok(encoding.encode(&()))
                    });
                    end.await
                }
                Request::Query(query) => {
                    report::query(&self, &query).await.map(|groups| encoding.encode(&groups))
                }
                Request::Delete(group) => {
                    self.delete(&group, |_| Ok(())).await.map(|it| encoding.encode(&it))
                }
                Request::Configs { group, topic } => {
                    let may_read = |it: &Group| {
                        topic.is_none_or(|topic| it.has_members() && it.shared_topics.contains(&topic))
                    };
                    self.run(&group, |group, _| {
                        Ok(encoding.encode(&may_read(group).then_some(&group.configs)))
                    })
                    .await
                }
                Request::Configure { group, change } => {
                    self.run(&group, |group, step| Ok(encoding.encode(&change.apply(group, step)))).await
                }
                Request::PlanReset { group, only, target } => {
                    Box::pin(reset::plan(&self, &group, only, target)).await.map(|it| encoding.encode(&it))
                }
                Request::Reset { group, changes } => {
                    Box::pin(reset::store(&self, &group, changes)).await.map(|it| encoding.encode(&it))
                }
                Request::ListConfigured => Ok(encoding.encode(&self.configured())),
                Request::CopyOffsets { group, offsets } => {
                    let offsets = offsets.into_iter().map(CopiedOffset::into_row).collect();
                    self.run(&group, |group, step| {
                        group.copy_offsets(offsets, step).map(|()| encoding.encode(&()))
                    })
                    .await
                }
            };
            answer.map_err(|_| TopicError::NotReady)
        })
    }
}

/// The consumer groups of all namespaces.
pub(crate) struct Groups {
    table: Arc<StateTable<GroupCoordinator>>,
    rng: Mutex<Rng>,
    has_port: bool,
    membership: Membership,
}

fn shard_of(namespace: &NamespaceName, group: &str) -> ShardId {
    ShardId::of(namespace, Table::KafkaGroups, group)
}

impl Groups {
    /// Lets this broker coordinate groups. Nothing runs until a shard is used.
    pub(crate) fn start(core: &Arc<Core>, catalog: Arc<Catalog>) -> Arc<Self> {
        let clock = core.clock().clone();
        let tasks = core.tasks().clone();
        let table = StateTable::register(core, Table::KafkaGroups, move |shard, rows| {
            GroupCoordinator::start(shard, &rows, catalog.clone(), clock.clone(), &tasks)
        });
        let this = Arc::new(Self {
            table,
            has_port: !core.addresses().kafka.is_empty(),
            membership: Membership::of(core),
            rng: Mutex::new(Rng::from_system()),
        });
        core.rpc().describe::<(GroupStatus, Deletion, Result<ResetPlan, ResetRefusal>)>();
        core.register_groups(Arc::downgrade(&this) as Weak<dyn GroupSource>);
        this
    }

    /// The broker that coordinates a group.
    pub(crate) async fn coordinator(
        &self,
        namespace: &NamespaceName,
        group: &str,
    ) -> Result<Member, TopicError> {
        self.table.owner(&shard_of(namespace, group)).await
    }

    /// Commits or discards the offsets of a transaction, durably. It works on any broker and may be repeated.
    pub(crate) async fn end_transaction(
        &self,
        namespace: &NamespaceName,
        group: &str,
        id: TransactionId,
        outcome: Outcome,
    ) -> Result<(), TopicError> {
        self.call(
            shard_of(namespace, group),
            &Request::EndTransaction { group: group.to_owned(), id, outcome },
        )
        .await
    }

    /// A group's configs, from any broker. With a topic, `None` unless members of a share group may read it.
    pub(crate) async fn configs(
        &self,
        namespace: &NamespaceName,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Option<Configs>, TopicError> {
        let request = Request::Configs { group: group.to_owned(), topic: topic.map(str::to_owned) };
        self.call(shard_of(namespace, group), &request).await
    }

    /// Changes a group's configs, from any broker. The inner error says why they are invalid.
    pub(crate) async fn configure(
        &self,
        namespace: &NamespaceName,
        group: &str,
        change: ConfigChange,
    ) -> Result<Result<(), String>, TopicError> {
        self.call(shard_of(namespace, group), &Request::Configure { group: group.to_owned(), change }).await
    }

    /// The groups of a namespace that have configs.
    pub(crate) async fn configured(&self, namespace: &NamespaceName) -> Result<Vec<String>, TopicError> {
        let shards = ShardId::all(namespace, Table::KafkaGroups);
        Ok(try_join_all(shards.map(|it| self.call::<Vec<String>>(it, &Request::ListConfigured)))
            .await?
            .concat())
    }

    /// See [`Group::copy_offsets`].
    pub(crate) async fn copy_offsets(
        &self,
        namespace: &NamespaceName,
        group: &str,
        offsets: Vec<CopiedOffset>,
    ) -> Result<(), TopicError> {
        self.call(shard_of(namespace, group), &Request::CopyOffsets { group: group.to_owned(), offsets })
            .await
    }

    /// The bounds of a partition on any broker.
    pub(crate) async fn bounds(&self, partition: &TopicName) -> Result<Bounds, TopicError> {
        self.table.bounds(partition).await
    }

    async fn call<T: DeserializeOwned>(&self, shard: ShardId, request: &Request) -> Result<T, TopicError> {
        self.table.call(&shard, request).await
    }

    pub(crate) async fn load(&self, shard: &ShardId) -> GroupResult<Held<GroupCoordinator>> {
        self.table.local(shard).await.map_err(|error| match error {
            TopicError::NotOwner(_) => ResponseError::NotCoordinator,
            error => {
                tracing::debug!(?shard, %error, "cannot load consumer groups");
                ResponseError::CoordinatorNotAvailable
            }
        })
    }

    /// The coordinator of a group, if it is on this broker.
    pub(crate) async fn local_coordinator(
        &self,
        namespace: &NamespaceName,
        group: &str,
    ) -> GroupResult<Held<GroupCoordinator>> {
        self.load(&shard_of(namespace, group)).await
    }

    /// The answer of each shard of a namespace that does not belong to another broker.
    pub(crate) async fn query_local(
        &self,
        namespace: &NamespaceName,
        query: &GroupQuery,
    ) -> Vec<GroupResult<Vec<GroupStatus>>> {
        let answers = ShardId::all(namespace, Table::KafkaGroups).map(|shard| async move {
            match self.load(&shard).await {
                Ok(coordinator) => report::query(&coordinator, query).await,
                Err(ResponseError::NotCoordinator) => Ok(Vec::new()),
                Err(error) => Err(error),
            }
        });
        join_all(answers).await
    }

    /// The groups of a local shard, for metrics. A released shard is loaded only if one of their topics has changed.
    async fn measure(&self, shard: ShardId) -> Option<Vec<GroupStatus>> {
        if let Some(groups) = self.table.summary(&shard).flatten()
            && tokio::time::timeout(report::BOUNDS_TIMEOUT, self.is_current(&groups)).await == Ok(true)
        {
            return Some(groups);
        }
        let coordinator = match self.table.peek(&shard) {
            Some(coordinator) => coordinator,
            None => Arc::clone(&*self.load(&shard).await.ok()?),
        };
        let version = coordinator.version();
        let groups = report::query(&coordinator, &GroupQuery::default()).await.ok()?;
        coordinator.remember(version, &groups);
        Some(groups)
    }

    async fn is_current(&self, groups: &[GroupStatus]) -> bool {
        for group in groups {
            for it in &group.partitions {
                let bounds = self.table.bounds(&it.topic).await;
                if !bounds.is_ok_and(|now| it.start_offset.zip(it.end_offset) == Some((now.first, now.end))) {
                    return false;
                }
            }
        }
        true
    }

    pub(crate) fn random_id(&self) -> Uuid {
        let mut rng = self.rng.lock();
        Uuid::from_u64_pair(rng.next_u64(), rng.next_u64())
    }
}

impl GroupSource for Groups {
    fn is_active(&self) -> bool {
        !self.table.is_empty()
    }

    /// In a cluster, a broker with a Kafka port takes a node id, and that record is never deleted.
    fn is_offered(&self) -> BoxFuture<'_, Result<bool, TopicError>> {
        Box::pin(async {
            let node_ids = self.membership.metadata.get(&self.membership.keys.kafka_node_ids()).await;
            let node_ids = node_ids.map_err(|error| TopicError::Metadata(error.code(), error.to_string()))?;
            Ok(self.has_port || node_ids.is_some())
        })
    }

    fn namespaces(&self) -> Vec<NamespaceName> {
        let loaded = self.table.loaded().into_iter().filter(|it| it.has_groups());
        let released = self.table.summaries(|id, groups| {
            groups.as_ref().is_none_or(|it| !it.is_empty()).then(|| id.namespace.clone())
        });
        loaded.map(|it| it.shard.id().namespace.clone()).chain(released).collect()
    }

    fn query<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        query: GroupQuery,
    ) -> BoxFuture<'a, Result<Vec<GroupStatus>, TopicError>> {
        Box::pin(async move {
            let shards = match &query.group {
                Some(group) => vec![shard_of(namespace, group)],
                None => ShardId::all(namespace, Table::KafkaGroups).collect(),
            };
            let request = Request::Query(query);
            let calls = shards.into_iter().map(|shard| self.call::<Vec<GroupStatus>>(shard, &request));
            let mut groups: Vec<_> = try_join_all(calls).await?.into_iter().flatten().collect();
            groups.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(groups)
        })
    }

    fn local<'a>(&'a self, namespace: &'a NamespaceName) -> BoxFuture<'a, Vec<GroupStatus>> {
        Box::pin(async move {
            join_all(ShardId::all(namespace, Table::KafkaGroups).map(|shard| self.measure(shard)))
                .await
                .into_iter()
                .flatten()
                .flatten()
                .collect()
        })
    }

    fn delete<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Deletion, TopicError>> {
        Box::pin(
            async move { self.call(shard_of(namespace, group), &Request::Delete(group.to_owned())).await },
        )
    }

    fn plan_reset<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
        only: Option<TopicName>,
        target: ResetTarget,
    ) -> BoxFuture<'a, Result<Result<ResetPlan, ResetRefusal>, TopicError>> {
        let request = Request::PlanReset { group: group.to_owned(), only, target };
        Box::pin(async move { self.call(shard_of(namespace, group), &request).await })
    }

    fn reset<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        group: &'a str,
        changes: Vec<OffsetChange>,
    ) -> BoxFuture<'a, Result<Result<(), ResetRefusal>, TopicError>> {
        let request = Request::Reset { group: group.to_owned(), changes };
        Box::pin(async move { self.call(shard_of(namespace, group), &request).await })
    }
}
