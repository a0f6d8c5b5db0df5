//! The brokers of a mirror's source, its topics and their offsets.

use super::connection::{Connection, check};
use super::link::Link;
use anyhow::{Context as _, Result, anyhow};
use geminga_broker_gateway::topology::Endpoint;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest, MetadataRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use uuid::Uuid;

/// The timestamps with which ListOffsets asks for the high watermark and for the first offset.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
const RESPONSE_BYTES_MAX: i32 = 16 << 20;
/// The last version of Fetch that names topics, and the first with their ids.
const FETCH_BY_NAME: i16 = 12;
const FETCH_BY_ID: i16 = 13;

/// A partition of the source.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Remote {
    pub(super) topic: StrBytes,
    /// Nil if the source has no ids.
    pub(super) topic_id: Uuid,
    pub(super) index: i32,
}

/// Each of a topic's partitions with its leader, in order.
pub(super) fn partitions_of(topic: &MetadataResponseTopic) -> Vec<(Remote, BrokerId)> {
    let name = topic.name.clone().unwrap_or_default().0;
    let topic_id = topic.topic_id;
    let remote = |index| Remote { topic: name.clone(), topic_id, index };
    let mut all: Vec<_> =
        topic.partitions.iter().map(|it| (remote(it.partition_index), it.leader_id)).collect();
    all.sort();
    all
}

/// Asks a leader for one kind of offset of its partitions. The results are in their order.
pub(super) async fn list_offsets(
    leader: &mut Connection,
    partitions: &[&Remote],
    timestamp: i64,
) -> Result<Vec<Result<u64>>> {
    let partition = |it: &&Remote| {
        ListOffsetsPartition::default().with_partition_index(it.index).with_timestamp(timestamp)
    };
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|same| {
        ListOffsetsTopic::default()
            .with_name(same[0].topic.clone().into())
            .with_partitions(same.iter().map(partition).collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(topics.collect());
    let response = leader.call(&request, 2..=7).await?;
    let found = response
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| ((&topic.name.0, it.partition_index), it)));
    let found: HashMap<_, _> = found.collect();
    let offset = |it: &&Remote| -> Result<u64> {
        let answer = found.get(&(&it.topic, it.index)).context("the source has left out a partition")?;
        check(answer.error_code).with_context(|| format!("partition {} of {}", it.index, it.topic))?;
        Ok(answer.offset.try_into()?)
    };
    Ok(partitions.iter().map(offset).collect())
}

/// Reads committed records from a leader's partitions, each from an offset. The results are in their order.
pub(super) async fn fetch(
    leader: &mut Connection,
    partitions: &[(&Remote, u64)],
    partition_max_bytes: i32,
    max_wait_ms: i32,
) -> Result<Vec<Option<PartitionData>>> {
    let partition = |&(remote, offset): &(&Remote, u64)| {
        let partition =
            FetchPartition::default().with_partition(remote.index).with_fetch_offset(offset as i64);
        partition.with_partition_max_bytes(partition_max_bytes)
    };
    let topics = partitions.chunk_by(|a, b| a.0.topic == b.0.topic).map(|same| {
        let topic = FetchTopic::default()
            .with_topic(same[0].0.topic.clone().into())
            .with_topic_id(same[0].0.topic_id);
        topic.with_partitions(same.iter().map(partition).collect())
    });
    let request =
        FetchRequest::default().with_isolation_level(1).with_min_bytes(1).with_max_bytes(RESPONSE_BYTES_MAX);
    let version =
        if partitions.iter().any(|it| it.0.topic_id.is_nil()) { FETCH_BY_NAME } else { FETCH_BY_ID };
    let response = leader
        .call(&request.with_max_wait_ms(max_wait_ms).with_topics(topics.collect()), 4..=version)
        .await?;
    check(response.error_code)?;
    let mut found = HashMap::new();
    for topic in response.responses {
        found.extend(
            topic
                .partitions
                .into_iter()
                .map(|it| ((topic.topic.0.clone(), topic.topic_id, it.partition_index), it)),
        );
    }
    let take = |(it, _): &(&Remote, u64)| {
        found
            .remove(&(StrBytes::new(), it.topic_id, it.index))
            .or_else(|| found.remove(&(it.topic.clone(), Uuid::nil(), it.index)))
    };
    Ok(partitions.iter().map(take).collect())
}

/// It must be dropped after a call has failed or was cancelled, unless that broker is disconnected.
pub(super) struct Source<'a> {
    link: &'a Link,
    first: Connection,
    pub(super) brokers: BTreeMap<BrokerId, Endpoint>,
    open: HashMap<BrokerId, Connection>,
}

impl<'a> Source<'a> {
    pub(super) async fn connect(link: &'a Link) -> Result<Self> {
        let attempts = link.servers.iter().map(|it| Box::pin(Connection::open(link, it)));
        let (first, _) = futures::future::select_ok(attempts).await?;
        Ok(Self { link, first, brokers: BTreeMap::new(), open: HashMap::new() })
    }

    /// Sends a request that any broker can answer.
    pub(super) async fn ask<R: Request>(
        &mut self,
        request: &R,
        versions: RangeInclusive<i16>,
    ) -> Result<R::Response> {
        self.first.call(request, versions).await
    }

    /// Some or all topics by name, possibly with an error. This also finds the brokers.
    pub(super) async fn topics(
        &mut self,
        names: Option<Vec<StrBytes>>,
    ) -> Result<BTreeMap<StrBytes, MetadataResponseTopic>> {
        let topics = names.map(|all| {
            all.into_iter().map(|it| MetadataRequestTopic::default().with_name(Some(it.into()))).collect()
        });
        let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);
        let response = self.ask(&request, 4..=12).await.context("check whether the source requires SASL")?;
        let brokers = response
            .brokers
            .iter()
            .map(|it| (it.node_id, Endpoint { host: it.host.to_string(), port: it.port as u16 }));
        self.brokers = brokers.collect();
        anyhow::ensure!(!self.brokers.is_empty(), "the source lists no brokers");
        let named = response.topics.into_iter().filter(|it| !it.is_internal);
        Ok(named.filter_map(|it| Some((it.name.clone()?.0, it))).collect())
    }

    pub(super) fn address(&self, id: BrokerId) -> Result<&Endpoint> {
        self.brokers.get(&id).ok_or_else(|| anyhow!("a partition has no leader at the source"))
    }

    pub(super) fn disconnect(&mut self, id: BrokerId) {
        self.open.remove(&id);
    }

    pub(super) async fn broker(&mut self, id: BrokerId) -> Result<&mut Connection> {
        let connection = match self.open.remove(&id) {
            Some(connection) => connection,
            None => Connection::open(self.link, self.address(id)?).await?,
        };
        Ok(self.open.entry(id).or_insert(connection))
    }
}
