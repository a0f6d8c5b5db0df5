//! Where the records of a partition come from: a topic's log, or a group coordinator for `__consumer_offsets`.

use crate::catalog::TopicInfo;
use crate::context::Context;
use crate::groups::coordinator::GroupCoordinator;
use crate::partition_error;
use bytes::Bytes;
use geminga_api::acls::Operation;
use geminga_bookie_client::entry::Kind;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::session::Logs;
use geminga_broker_rules::format::ReadEntry;
use geminga_broker_rules::{Bounds, TopicError};
use geminga_broker_topic::table::{SHARDS, ShardId};
use geminga_broker_topic::{LogEntries, LogQuery, LogReader, TimedIndex};
use geminga_common::clock::Mono;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use std::cmp::Ordering;
use std::ops::Range;
use tokio::sync::watch;

pub(crate) enum Source {
    Log(Box<LogReader>),
    Offsets(Box<OffsetsReader>),
}

pub(crate) struct OffsetsReader {
    topic: TopicName,
    coordinator: Held<GroupCoordinator>,
    end: watch::Receiver<u64>,
}

/// The result of one read.
pub(super) struct Batches {
    stored: Vec<ReadEntry>,
    built: Option<(Range<u64>, Bytes)>,
    /// The offset at which to continue.
    pub(super) next: u64,
}

impl Batches {
    /// Each batch with its offsets.
    pub(super) fn into_batches(self) -> impl Iterator<Item = (Range<u64>, Bytes)> {
        self.stored.into_iter().map(|it| (it.indexes(), it.entry.payload)).chain(self.built)
    }
}

fn not_leader<E>(_: E) -> ResponseError {
    ResponseError::NotLeaderOrFollower
}

impl Source {
    /// Without `reads`, a log only tells its offsets.
    pub(crate) async fn open(
        cx: &Context,
        topic: &TopicInfo,
        index: i32,
        reads: bool,
    ) -> Result<Self, ResponseError> {
        if topic.is_internal {
            let index = u32::try_from(index)
                .ok()
                .filter(|it| *it < SHARDS)
                .ok_or(ResponseError::UnknownTopicOrPartition)?;
            let shard = ShardId { namespace: cx.namespace.clone(), table: Table::KafkaGroups, index };
            let coordinator = cx.shared.groups.load(&shard).await.map_err(not_leader)?;
            let end = coordinator.follow_feed().await.map_err(not_leader)?;
            return Ok(Self::Offsets(Box::new(OffsetsReader {
                topic: topic.topic.clone(),
                coordinator,
                end,
            })));
        }
        let name = topic.partition(index)?;
        let logs = Logs(&cx.session);
        let reader = async {
            if !reads {
                return logs.describe(&name).await;
            }
            topic.adopt(&cx.session).await?;
            logs.reader(&name, &cx.client).await
        };
        reader
            .await
            .map(|it| Self::Log(Box::new(it)))
            .map_err(|error| partition_error::of_read(cx, &name, &error))
    }

    fn failure(&self, cx: &Context, error: &TopicError) -> ResponseError {
        let topic = match self {
            Self::Log(reader) => reader.topic(),
            Self::Offsets(it) => &it.topic,
        };
        partition_error::of_read(cx, topic, error)
    }

    pub(crate) fn leader_epoch(&self) -> i32 {
        let epoch = match self {
            Self::Log(reader) => reader.owner_epoch(),
            Self::Offsets(it) => it.coordinator.shard.epoch(),
        };
        epoch.try_into().unwrap_or(i32::MAX)
    }

    /// Keeps a replaced owner from answering a client that knows its successor.
    pub(crate) fn check_leader_epoch(&self, known: i32) -> Result<(), ResponseError> {
        match known.cmp(&self.leader_epoch()) {
            Ordering::Less if known >= 0 => Err(ResponseError::FencedLeaderEpoch),
            Ordering::Greater => Err(ResponseError::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// See [`LogReader::peek_bounds`].
    pub(super) fn peek_bounds(&self) -> Bounds {
        match self {
            Self::Log(reader) => reader.peek_bounds(),
            Self::Offsets(it) => {
                let end = *it.end.borrow();
                Bounds { first: 0, stable: end, end }
            }
        }
    }

    /// See [`LogReader::recent_bounds`].
    pub(super) fn recent_bounds(&mut self) -> Option<Bounds> {
        match self {
            Self::Log(reader) => reader.recent_bounds(),
            Self::Offsets(it) => {
                it.end.mark_unchanged();
                it.coordinator.shard.is_live().then(|| self.peek_bounds())
            }
        }
    }

    /// See [`LogReader::bounds`].
    pub(crate) async fn bounds(&self, cx: &Context) -> Result<Bounds, ResponseError> {
        let Self::Log(reader) = self else { return Ok(self.peek_bounds()) };
        reader.bounds().await.map_err(|error| self.failure(cx, &error))
    }

    /// See [`LogReader::first_index`].
    pub(crate) async fn first_offset(&self, cx: &Context) -> Result<u64, ResponseError> {
        let Self::Log(reader) = self else { return Ok(0) };
        reader.first_index().await.map_err(|error| self.failure(cx, &error))
    }

    /// See [`LogReader::index_at`].
    pub(crate) async fn offset_at(
        &self,
        cx: &Context,
        time_ms: Option<u64>,
    ) -> Result<Option<TimedIndex>, ResponseError> {
        match self {
            Self::Log(reader) => reader.index_at(time_ms).await.map_err(|error| self.failure(cx, &error)),
            Self::Offsets(it) => Ok(it
                .coordinator
                .feed_offset_at(time_ms)
                .map(|(index, time_ms)| TimedIndex { index, time_ms })),
        }
    }

    /// See [`LogReader::paused_until`].
    pub(super) fn paused_until(&self) -> Option<Mono> {
        let Self::Log(reader) = self else { return None };
        reader.paused_until()
    }

    /// See [`LogReader::changed`].
    pub(super) async fn changed(&mut self) {
        match self {
            Self::Log(reader) => reader.changed().await,
            Self::Offsets(it) => tokio::select! {
                _ = it.end.changed() => {}
                () = it.coordinator.shard.ended() => {}
            },
        }
    }

    pub(super) async fn read(&mut self, cx: &Context, query: LogQuery) -> Result<Batches, ResponseError> {
        match self {
            Self::Log(reader) => match reader.read(query, Kind::KafkaBatch).await {
                Ok(LogEntries { entries, next }) => Ok(Batches { stored: entries, built: None, next }),
                Err(error) => Err(self.failure(cx, &error)),
            },
            Self::Offsets(it) => {
                // A grant on all topics must not reveal the groups that ACLs protect.
                let sees_all = cx
                    .session
                    .allows(Permission::ExplicitAcl(Operation::Read), &Resource::Topic(it.topic.clone()));
                let is_visible = |group: &str| sees_all || cx.allows_group(group);
                let read = it.coordinator.read_feed((query.from, query.bytes_max), &is_visible).await;
                read.map(|(built, next)| Batches { stored: Vec::new(), built, next }).map_err(not_leader)
            }
        }
    }
}
