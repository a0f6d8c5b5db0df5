//! Splits the requests of a relayed client among the leaders and coordinators, and merges their responses.

use super::End;
use super::relay::{Relay, Target};
use crate::context::Context;
use crate::groups::state::limits::PARTITIONS_MAX;
use crate::produce::Produced;
use crate::share_requests::{Answer, SESSIONS_MAX};
use crate::wire::messages::*;
use crate::wire::{self, WireError};
use bytes::{Buf as _, BufMut as _, Bytes};
use futures::future::{BoxFuture, try_join_all};
use geminga_api::acls::Operation;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::collections::{BTreeMap, HashMap};
use uuid::Uuid;

/// A topic's name, or else its id.
type TopicKey = (StrBytes, Uuid);

/// A request or response that lists partitions by topic.
trait ByTopic: Clone + Decodable + Encodable {
    type Topic: Clone;
    type Partition;
    fn topics(&mut self) -> &mut Vec<Self::Topic>;
    fn partitions(topic: &mut Self::Topic) -> &mut Vec<Self::Partition>;
    fn key(topic: &Self::Topic) -> TopicKey;
}

macro_rules! by_topic {
    ($($message:ty: $($topics:ident).+ of $topic:ty, $partitions:ident of $partition:ty, $(name $name:ident)? $(id $id:ident)?;)*) => {$(
        impl ByTopic for $message {
            type Topic = $topic;
            type Partition = $partition;
            fn topics(&mut self) -> &mut Vec<$topic> {
                &mut self.$($topics).+
            }
            fn partitions(topic: &mut $topic) -> &mut Vec<$partition> {
                &mut topic.$partitions
            }
            fn key(topic: &$topic) -> TopicKey {
                (None$(.or(Some(topic.$name.0.clone())))?.unwrap_or_default(), None$(.or(Some(topic.$id)))?.unwrap_or_default())
            }
        }
    )*};
}

by_topic! {
    ProduceRequest: topic_data of produce_request::TopicProduceData, partition_data of produce_request::PartitionProduceData, name name;
    ProduceResponse: responses of produce_response::TopicProduceResponse, partition_responses of produce_response::PartitionProduceResponse, name name;
    FetchRequest: topics of fetch_request::FetchTopic, partitions of fetch_request::FetchPartition, name topic id topic_id;
    FetchResponse: responses of fetch_response::FetchableTopicResponse, partitions of fetch_response::PartitionData, name topic id topic_id;
    ListOffsetsRequest: topics of list_offsets_request::ListOffsetsTopic, partitions of list_offsets_request::ListOffsetsPartition, name name;
    ListOffsetsResponse: topics of list_offsets_response::ListOffsetsTopicResponse, partitions of list_offsets_response::ListOffsetsPartitionResponse, name name;
    OffsetForLeaderEpochRequest: topics of offset_for_leader_epoch_request::OffsetForLeaderTopic, partitions of offset_for_leader_epoch_request::OffsetForLeaderPartition, name topic;
    OffsetForLeaderEpochResponse: topics of offset_for_leader_epoch_response::OffsetForLeaderTopicResult, partitions of offset_for_leader_epoch_response::EpochEndOffset, name topic;
    DeleteRecordsRequest: topics of delete_records_request::DeleteRecordsTopic, partitions of delete_records_request::DeleteRecordsPartition, name name;
    DeleteRecordsResponse: topics of delete_records_response::DeleteRecordsTopicResult, partitions of delete_records_response::DeleteRecordsPartitionResult, name name;
    DescribeProducersRequest: topics of describe_producers_request::TopicRequest, partition_indexes of i32, name name;
    DescribeProducersResponse: topics of describe_producers_response::TopicResponse, partitions of describe_producers_response::PartitionResponse, name name;
    ShareFetchRequest: base.topics of share_fetch_request::FetchTopic, partitions of share_fetch_request::FetchPartition, id topic_id;
    ShareFetchResponse: responses of share_fetch_response::ShareFetchableTopicResponse, partitions of share_fetch_response::PartitionData, id topic_id;
}

/// The leaders of some partitions of a topic, as far as they are known.
async fn leaders(cx: &Context, (name, id): TopicKey, indexes: Vec<i32>) -> Vec<Option<Target>> {
    let topic = if id.is_nil() { cx.topic(&name).await } else { cx.topic_by_id(id).await };
    let Ok(topic) = topic else { return vec![None; indexes.len()] };
    let name_of = |index: &i32| topic.partition_names().get(*index as usize);
    let names: Vec<_> = indexes.iter().filter_map(name_of).cloned().collect();
    let mut leaders = cx.shared.catalog.topology.leaders(&cx.namespace, &names).await.into_iter();
    indexes.iter().map(|index| name_of(index).and_then(|_| Some(leaders.next()??.broker))).collect()
}

/// Returns at least one part.
async fn split<R: ByTopic>(
    relay: &mut Relay,
    cx: &Context,
    mut request: R,
    index: fn(&R::Partition) -> i32,
) -> Result<BTreeMap<Target, R>, End> {
    let topics = std::mem::take(request.topics());
    let mut parts = BTreeMap::new();
    for mut topic in topics {
        let partitions = std::mem::take(R::partitions(&mut topic));
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        let leaders = leaders(cx, R::key(&topic), partitions.iter().map(index).collect()).await;
        for (partition, leader) in partitions.into_iter().zip(leaders) {
            by_target.entry(relay.reach(cx, leader).await?).or_default().push(partition);
        }
        for (target, partitions) in by_target {
            let mut topic = topic.clone();
            *R::partitions(&mut topic) = partitions;
            parts.entry(target).or_insert_with(|| request.clone()).topics().push(topic);
        }
    }
    if parts.is_empty() {
        parts.insert(relay.reach(cx, None).await?, request);
    }
    Ok(parts)
}

fn encode_parts<R: Encodable>(
    parts: BTreeMap<Target, R>,
    version: i16,
) -> Result<Vec<(Target, Bytes)>, WireError> {
    parts.into_iter().map(|(target, part)| Ok((target, wire::encode(&part, version)?))).collect()
}

fn decode_all<R: Decodable>(responses: Vec<Bytes>, version: i16) -> Result<Vec<R>, WireError> {
    responses.into_iter().map(|it| wire::decode(it, version)).collect()
}

/// Some clients keep only the last entry of a topic, so each topic gets one.
fn merge<R: ByTopic + Default>(responses: Vec<R>) -> R {
    let mut responses = responses.into_iter();
    let mut merged = responses.next().unwrap_or_default();
    let mut places: HashMap<_, _> = merged.topics().iter().map(R::key).zip(0..).collect();
    for mut topic in responses.flat_map(|mut it| std::mem::take(it.topics())) {
        let place = *places.entry(R::key(&topic)).or_insert(merged.topics().len());
        match merged.topics().get_mut(place) {
            Some(known) => R::partitions(known).append(R::partitions(&mut topic)),
            None => merged.topics().push(topic),
        }
    }
    merged
}

/// A single response is passed on as it is.
fn merge_bytes<R: ByTopic + Default>(responses: Vec<Bytes>, version: i16) -> Result<Vec<Bytes>, End> {
    if responses.len() == 1 {
        return Ok(responses);
    }
    Ok(vec![wire::encode(&merge(decode_all::<R>(responses, version)?), version)?])
}

/// Sends the parts of a produce request. The result completes with their responses.
pub(super) async fn produce(
    relay: &mut Relay,
    cx: &Context,
    body: Bytes,
) -> Result<BoxFuture<'static, Produced>, End> {
    let request: ProduceRequest = wire::decode(body, cx.version)?;
    let version = cx.version;
    // A client without acknowledgements must still be disconnected after a failure.
    let is_silent = request.acks == 0;
    let acks = if request.acks == 0 { 1 } else { request.acks };
    let mut pending = Vec::new();
    for (target, body) in
        encode_parts(split(relay, cx, request.with_acks(acks), |it| it.index).await?, version)?
    {
        pending.push(relay.send(cx, &target, (ApiKey::Produce, version), &body).await?);
    }
    Ok(Box::pin(async move {
        let responses = try_join_all(pending).await.ok().and_then(|it| decode_all(it, version).ok());
        let Some(response): Option<ProduceResponse> = responses.map(merge) else {
            return Produced::Disconnect;
        };
        match response.responses.iter().flat_map(|it| &it.partition_responses).any(|it| it.error_code != 0) {
            _ if !is_silent => Produced::Respond(response),
            true => Produced::Disconnect,
            false => Produced::Silent,
        }
    }))
}

/// One request of a relayed client.
struct Call<'a> {
    relay: &'a mut Relay,
    cx: &'a Context,
    key: ApiKey,
    body: Bytes,
}

#[derive(Clone, Copy)]
enum Coordinator {
    Group,
    Transaction,
}

/// Returns the body of the response, or `None` if any broker can serve the request.
pub(super) async fn serve(
    relay: &mut Relay,
    cx: &Context,
    key: ApiKey,
    body: Bytes,
) -> Result<Option<Vec<Bytes>>, End> {
    use ApiKey::*;
    let call = Call { relay, cx, key, body };
    Ok(Some(match key {
        Fetch => call.fetch().await?,
        ShareFetch | ShareAcknowledge => call.share().await?,
        ListOffsets => {
            call.by_leader::<ListOffsetsRequest, ListOffsetsResponse>(|it| it.partition_index).await?
        }
        OffsetForLeaderEpoch => {
            call.by_leader::<OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse>(|it| it.partition)
                .await?
        }
        DeleteRecords => {
            call.by_leader::<DeleteRecordsRequest, DeleteRecordsResponse>(|it| it.partition_index).await?
        }
        DescribeProducers => {
            call.by_leader::<DescribeProducersRequest, DescribeProducersResponse>(|it| *it).await?
        }
        ListGroups => {
            call.on_all(|all: &mut ListGroupsResponse, it| {
                all.error_code = all.error_code.max(it.error_code);
                all.groups.extend(it.groups);
            })
            .await?
        }
        ListTransactions => {
            call.on_all(|all: &mut ListTransactionsResponse, it| {
                all.error_code = all.error_code.max(it.error_code);
                all.transaction_states.extend(it.transaction_states);
            })
            .await?
        }
        DescribeLogDirs => call.on_all(merge_log_dirs).await?,
        _ => return ask_coordinators(call).await,
    }))
}

/// Like [`serve`], for the requests that name groups or transactions.
async fn ask_coordinators(call: Call<'_>) -> Result<Option<Vec<Bytes>>, End> {
    use ApiKey::*;
    use Coordinator::{Group, Transaction};
    Ok(Some(match call.key {
        OffsetFetch if call.cx.version >= 8 => {
            call.by_coordinator(Group, |it: &mut OffsetFetchRequest| &mut it.groups, |it| &it.group_id)
                .await?
        }
        JoinGroup
        | SyncGroup
        | Heartbeat
        | LeaveGroup
        | OffsetCommit
        | OffsetFetch
        | OffsetDelete
        | ConsumerGroupHeartbeat
        | ShareGroupHeartbeat
        | AlterShareGroupOffsets
        | DeleteShareGroupOffsets => call.whole(Group, 0).await?,
        TxnOffsetCommit => call.whole(Group, 1).await?,
        InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | EndTxn => call.whole(Transaction, 0).await?,
        DescribeGroups => {
            call.by_coordinator(Group, |it: &mut DescribeGroupsRequest| &mut it.groups, |it| it).await?
        }
        DeleteGroups => {
            call.by_coordinator(Group, |it: &mut DeleteGroupsRequest| &mut it.groups_names, |it| it).await?
        }
        ConsumerGroupDescribe => {
            call.by_coordinator(Group, |it: &mut ConsumerGroupDescribeRequest| &mut it.group_ids, |it| it)
                .await?
        }
        ShareGroupDescribe => {
            call.by_coordinator(Group, |it: &mut ShareGroupDescribeRequest| &mut it.group_ids, |it| it)
                .await?
        }
        DescribeShareGroupOffsets => {
            call.by_coordinator(
                Group,
                |it: &mut DescribeShareGroupOffsetsRequest| &mut it.0.groups,
                |it| &it.group_id,
            )
            .await?
        }
        DescribeTransactions => {
            call.by_coordinator(
                Transaction,
                |it: &mut DescribeTransactionsRequest| &mut it.transactional_ids,
                |it| it,
            )
            .await?
        }
        _ => return Ok(None),
    }))
}

/// Every broker reports the same directory.
fn merge_log_dirs(all: &mut DescribeLogDirsResponse, other: DescribeLogDirsResponse) {
    let Some(directory) = all.results.first_mut() else { return };
    directory.topics.extend(other.results.into_iter().flat_map(|it| it.topics));
    directory.topics.sort_by(|a, b| a.name.cmp(&b.name));
    directory.topics.dedup_by(|next, kept| {
        next.name == kept.name && {
            kept.partitions.append(&mut next.partitions);
            true
        }
    });
}

impl Call<'_> {
    fn decode<R: Decodable>(&self) -> Result<R, WireError> {
        wire::decode(self.body.clone(), self.cx.version)
    }

    fn is_flexible(&self) -> bool {
        self.key.request_header_version(self.cx.version) >= 2
    }

    async fn ask(&mut self, waits: bool, requests: Vec<(Target, Bytes)>) -> Result<Vec<Bytes>, End> {
        self.relay.ask_all(self.cx, (self.key, self.cx.version), waits, requests).await
    }

    async fn by_leader<Q: ByTopic, A: ByTopic + Default>(
        mut self,
        index: fn(&Q::Partition) -> i32,
    ) -> Result<Vec<Bytes>, End> {
        let request: Q = self.decode()?;
        let parts = split(self.relay, self.cx, request, index).await?;
        merge_bytes::<A>(self.ask(false, encode_parts(parts, self.cx.version)?).await?, self.cx.version)
    }

    async fn fetch(mut self) -> Result<Vec<Bytes>, End> {
        let request: FetchRequest = self.decode()?;
        let mut parts = split(self.relay, self.cx, request, |it| it.partition).await?;
        let count = parts.len() as i32;
        parts.values_mut().for_each(|it| it.max_bytes /= count);
        merge_bytes::<FetchResponse>(
            self.ask(true, encode_parts(parts, self.cx.version)?).await?,
            self.cx.version,
        )
    }

    /// A client that may not describe the group or id must not have its bundle assigned. It gets its error from this broker.
    async fn coordinator(&mut self, kind: Coordinator, name: &str) -> Result<Target, End> {
        let cx = self.cx;
        let describe = geminga_broker_auth::Permission::Acl(Operation::Describe);
        let member = match kind {
            Coordinator::Group if cx.allows_group(name) => {
                cx.shared.groups.coordinator(&cx.namespace, name).await.ok()
            }
            Coordinator::Transaction
                if !name.is_empty() && cx.session.allows(describe, &cx.transaction_resource(name)) =>
            {
                cx.shared.transactions.coordinator(&cx.namespace, name).await.ok()
            }
            _ => None,
        };
        self.relay.reach(cx, member.map(|it| it.id.into())).await
    }

    /// Passes on a request that starts with strings, of which the one at `place` names its coordinator.
    async fn whole(mut self, kind: Coordinator, place: usize) -> Result<Vec<Bytes>, End> {
        let mut rest = self.body.clone();
        let mut name = Bytes::new();
        for _ in 0..=place {
            // The lengths have been checked.
            let length = match self.is_flexible() {
                true => {
                    prost::encoding::decode_varint(&mut rest).map_or(0, |it| it.saturating_sub(1) as usize)
                }
                false => rest.get_i16().max(0) as usize,
            };
            name = rest.split_to(length);
        }
        let target = self.coordinator(kind, &String::from_utf8_lossy(&name)).await?;
        self.ask(false, vec![(target, self.body.clone())]).await
    }

    /// Splits a list of groups or ids. Each such response is only a list too, so they are joined without being decoded.
    async fn by_coordinator<R: Clone + Decodable + Encodable, T>(
        mut self,
        kind: Coordinator,
        items: fn(&mut R) -> &mut Vec<T>,
        name: fn(&T) -> &StrBytes,
    ) -> Result<Vec<Bytes>, End> {
        let mut request = self.decode()?;
        let mut parts = BTreeMap::new();
        for item in std::mem::take(items(&mut request)) {
            let target = self.coordinator(kind, name(&item)).await?;
            items(parts.entry(target).or_insert_with(|| request.clone())).push(item);
        }
        let responses = self.ask(false, encode_parts(parts, self.cx.version)?).await?;
        let throttle_bytes = if (self.key, self.cx.version) == (ApiKey::DescribeGroups, 0) { 0 } else { 4 };
        let mut writer = wire::Writer::new(self.is_flexible(), 256);
        let mut count = 0;
        let mut lists = Vec::new();
        for mut response in responses {
            response.advance(throttle_bytes);
            count += match self.is_flexible() {
                true => prost::encoding::decode_varint(&mut response)
                    .map_or(0, |it| it.saturating_sub(1) as usize),
                false => response.get_u32() as usize,
            };
            lists.push(response.slice(..response.len() - usize::from(self.is_flexible())));
        }
        writer.out.put_bytes(0, throttle_bytes);
        writer.length(count);
        lists.iter().for_each(|list| writer.out.put_slice(list));
        writer.end_struct();
        Ok(writer.finish())
    }

    /// Asks every broker. An incomplete list would be a wrong one, so an unreachable broker ends the connection.
    async fn on_all<A: Decodable + Encodable + Default>(
        mut self,
        merge: fn(&mut A, A),
    ) -> Result<Vec<Bytes>, End> {
        let mut requests = Vec::new();
        for node in self.cx.ports.nodes.all() {
            let target = node.broker.as_str().into();
            if !self.relay.try_reach(self.cx, &target).await? {
                return Err(End::Relay(format!("broker {target} is unreachable")));
            }
            requests.push((target, self.body.clone()));
        }
        let responses = decode_all::<A>(self.ask(false, requests).await?, self.cx.version)?;
        let merged = responses.into_iter().reduce(|mut all, it| {
            merge(&mut all, it);
            all
        });
        Ok(vec![wire::encode(&merged.unwrap_or_default(), self.cx.version)?])
    }

    /// Keeps the client's share session, and names all its partitions in each ShareFetch to the leaders.
    async fn share(self) -> Result<Vec<Bytes>, End> {
        let is_fetch = self.key == ApiKey::ShareFetch;
        let version = self.cx.version;
        let mut request = if is_fetch { self.decode()? } else { self.decode::<ShareAcknowledgeRequest>()?.0 };
        let Self { relay, cx, .. } = self;
        let encode = |answer: Answer| {
            if is_fetch { answer.encode_fetch() } else { answer.encode_acknowledge(version) }
        };
        if let Err(error) = advance_session(relay, &mut request) {
            return Ok(encode(Answer::refused(error)));
        }
        let mut parts = split(relay, cx, request.clone(), |it| it.partition_index).await?;
        if request.base.share_session_epoch == CLOSING_EPOCH {
            request.base.topics.clear();
            relay.targets().for_each(|target| _ = parts.entry(target).or_insert_with(|| request.clone()));
        }
        relay.turn = relay.turn.wrapping_add(1);
        let count = parts.len() as i32;
        for (part, rank) in parts.values_mut().zip(relay.turn % count as usize..) {
            let records = request.base.max_records.max(0);
            let rank = rank as i32 % count;
            part.base.max_records = records / count + i32::from(rank < records % count);
            part.base.max_bytes /= count;
        }
        let waits = parts.values().all(|it| it.base.max_records > 0);
        parts
            .values_mut()
            .filter(|_| !waits)
            .for_each(|it| it.base.max_wait_ms = it.base.max_wait_ms.min(TURN_MS));
        let responses = relay.ask_all(cx, (ApiKey::ShareFetch, 2), waits, encode_parts(parts, 2)?).await?;
        let responses = decode_all::<ShareFetchResponse>(responses, 1)?;
        let error = responses.iter().find_map(|it| ResponseError::try_from_code(it.error_code));
        let merged = merge(responses);
        if is_fetch && error.is_none() {
            return Ok(vec![wire::encode(&merged, 1)?]);
        }
        let mut answer =
            Answer { error, lock_ms: merged.acquisition_lock_timeout_ms as u32, ..Answer::default() };
        for topic in merged.responses.iter().filter(|_| error.is_none()) {
            for it in &topic.partitions {
                let partition = answer.partitions.entry((topic.topic_id, it.partition_index)).or_default();
                partition.ack_error = ResponseError::try_from_code(it.acknowledge_error_code);
            }
        }
        Ok(encode(answer))
    }
}

/// The longest wait of a share fetch that allows fewer records than there are leaders, so that they take turns.
const TURN_MS: i32 = 50;

/// Applies a request to its session. A fetch then names all partitions of that.
fn advance_session(relay: &mut Relay, request: &mut ShareFetchRequest) -> Result<(), ResponseError> {
    let key = request.session_key().ok_or(ResponseError::InvalidRequest)?;
    let epoch = request.base.share_session_epoch;
    request.check_epoch(relay.share_sessions.get(&key).map(|it| it.0))?;
    let known = relay.share_sessions.remove(&key).filter(|_| epoch != OPENING_EPOCH);
    if relay.share_sessions.len() >= SESSIONS_MAX {
        return Err(ResponseError::ShareSessionLimitReached);
    }
    if epoch == CLOSING_EPOCH {
        return Ok(());
    }
    let (_, mut partitions) = known.unwrap_or_default();
    request.update(&mut partitions, PARTITIONS_MAX as usize);
    for &(id, index) in partitions.iter().filter(|_| !request.only_acknowledges) {
        let partition = share_fetch_request::FetchPartition::default().with_partition_index(index);
        match request.base.topics.last_mut() {
            Some(topic) if topic.topic_id == id => topic.partitions.push(partition),
            _ => request.base.topics.push(
                share_fetch_request::FetchTopic::default().with_topic_id(id).with_partitions(vec![partition]),
            ),
        }
    }
    relay.share_sessions.insert(key, (request.next_epoch(), partitions));
    Ok(())
}
