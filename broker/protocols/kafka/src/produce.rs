//! The Produce request. Every batch is durable on the ack quorum before it is answered, whatever `acks` says.

use crate::batch::BatchError;
use crate::batch::validate::{Rules, validate};
use crate::catalog::TopicInfo;
use crate::context::Context;
use crate::partition_error;
use crate::unconfirmed::Unconfirmed;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use geminga_broker_auth::TopicOperation;
use geminga_broker_catalog::mirrors::MIRROR_REFUSAL;
use geminga_broker_gateway::session::{AppendOptions, Appender, Logs};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_topic::{Appended, BatchRefusal, NewBatch};
use geminga_proto::compression::UNCOMPRESSED_BYTES_MAX;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// A batch that expands beyond this is checked on a low-priority thread.
const INLINE_BYTES_MAX: usize = 2 << 20;
/// The most partitions that one request loads at a time.
const OPENING_MAX: usize = 64;
/// The first version of the request that may hold zstd batches.
const ZSTD_VERSION: i16 = 7;

/// What the connection does when a request's batches are stored or refused.
pub(crate) enum Produced {
    Respond(ProduceResponse),
    Silent,
    /// With `acks=0`, only this makes the client look for the partition's leader again.
    Disconnect,
}

#[derive(Clone)]
struct Failure(ResponseError, Option<String>);

impl From<ResponseError> for Failure {
    fn from(code: ResponseError) -> Self {
        Self(code, None)
    }
}

impl From<TopicError> for Failure {
    fn from(error: TopicError) -> Self {
        Self(partition_error::of(&error), Some(error.to_string()))
    }
}

/// The producers of one connection, by topic id and partition.
#[derive(Default)]
pub(crate) struct Producers(BTreeMap<(Uuid, i32), Appender>, Unconfirmed);

/// A topic of a request, with the partitions that have no producer.
struct Target {
    topic: Arc<TopicInfo>,
    refused: BTreeMap<i32, Failure>,
    rules: Rules,
}

impl Producers {
    /// Queues the request's batches. It waits for the publish budget and rates, but not for storage.
    pub(crate) async fn start(
        &mut self,
        cx: &Context,
        request: ProduceRequest,
    ) -> BoxFuture<'static, Produced> {
        let acks = request.acks;
        let mut topics = Vec::with_capacity(request.topic_data.len());
        let unconfirmed = self.1.clone();
        let mut continues_request = false;
        for data in request.topic_data {
            let target = self.prepare(cx, acks, &data).await;
            let mut partitions = Vec::new();
            for partition in data.partition_data {
                let index = partition.index;
                let (reply, stored) = Reply::channel();
                let (end, may_be_first) = unconfirmed.insert(&data.name, &partition);
                let options =
                    AppendOptions { may_be_first: Some(may_be_first), continues_request, copied_at: None };
                let queued = match &target {
                    Ok(target) => self.append(cx, target, partition, options, reply).await,
                    Err(code) => Err((*code).into()),
                };
                continues_request |= matches!(queued, Ok(true));
                partitions.push((index, end, queued.map(|_| stored)));
            }
            // A copy of the name, so that a refused request's frame is freed.
            let name = StrBytes::from_string(data.name.to_string());
            topics.push((name, target.ok().and_then(|it| it.rules.append_time), partitions));
        }
        Box::pin(async move {
            let mut response = ProduceResponse::default();
            let mut has_failed = false;
            for (name, append_time, partitions) in topics {
                let mut topic = TopicProduceResponse::default().with_name(name.into());
                for (index, end, queued) in partitions {
                    let refused =
                        |why: BatchRefusal| Failure(partition_error::of_refusal(&why), Some(why.to_string()));
                    let result = async move { queued?.await?.map_err(refused) }.await;
                    has_failed |= result.is_err();
                    if let Some(end) = end.filter(|_| result.is_ok()) {
                        unconfirmed.remove(end);
                    }
                    topic.partition_responses.push(answer(result, append_time).with_index(index));
                }
                response.responses.push(topic);
            }
            match acks {
                0 if has_failed => Produced::Disconnect,
                0 => Produced::Silent,
                _ => Produced::Respond(response),
            }
        })
    }

    /// Authorizes a topic, and adds the producers that its partitions lack.
    async fn prepare(
        &mut self,
        cx: &Context,
        acks: i16,
        data: &TopicProduceData,
    ) -> Result<Target, ResponseError> {
        if !(-1..=1).contains(&acks) {
            return Err(ResponseError::InvalidRequiredAcks);
        }
        let topic = cx.topic(&data.name).await?;
        cx.check_topic(TopicOperation::Produce, &topic.topic)?;
        let is_missing = |index: &i32| self.0.get(&(topic.id, *index)).is_none_or(Appender::is_closed);
        let missing: BTreeSet<_> = data.partition_data.iter().map(|it| it.index).filter(is_missing).collect();
        let refused =
            if missing.is_empty() { BTreeMap::new() } else { Box::pin(self.open(cx, &topic, missing)).await };
        let settings = topic.settings;
        let now_ms = cx.shared.core.clock().wall_ms();
        let [before, after] = settings.time_limits;
        let rules = Rules {
            requires_keys: settings.requires_keys,
            append_time: settings.log_append_time.then_some(now_ms as i64),
            times: (!settings.log_append_time)
                .then_some((now_ms.saturating_sub(before), now_ms.saturating_add(after))),
            record_bytes_max: settings.record_bytes_max,
            refuses_zstd: cx.version < ZSTD_VERSION,
        };
        Ok(Target { rules, topic, refused })
    }

    async fn open(
        &mut self,
        cx: &Context,
        topic: &TopicInfo,
        partitions: BTreeSet<i32>,
    ) -> BTreeMap<i32, Failure> {
        if let Some(failure) = mirror_refusal(cx, topic).await {
            return partitions.into_iter().map(|index| (index, failure.clone())).collect();
        }
        if let Err(error) = topic.adopt(&cx.session).await {
            return partitions.into_iter().map(|index| (index, error.clone().into())).collect();
        }
        self.0.retain(|_, appender| !appender.is_closed());
        let open = |index| async move {
            let added =
                async { Ok(Logs(&cx.session).appender(&topic.partition(index)?, cx.client.clone()).await?) };
            (index, added.await)
        };
        let mut opening = futures::stream::iter(partitions).map(open).buffer_unordered(OPENING_MAX);
        let mut refused = BTreeMap::new();
        while let Some((index, opened)) = opening.next().await {
            match opened {
                Ok(appender) => drop(self.0.insert((topic.id, index), appender)),
                Err(failure) => drop(refused.insert(index, failure)),
            }
        }
        refused
    }

    async fn append(
        &self,
        cx: &Context,
        target: &Target,
        data: PartitionProduceData,
        options: AppendOptions,
        reply: Reply<Result<Appended, BatchRefusal>>,
    ) -> Result<bool, Failure> {
        let Some(appender) = self.0.get(&(target.topic.id, data.index)) else {
            return Err(target
                .refused
                .get(&data.index)
                .cloned()
                .unwrap_or_else(|| TopicError::NotReady.into()));
        };
        // A request may hold many compressed batches, and other connections share this thread.
        tokio::task::coop::consume_budget().await;
        let batch = check(cx, data.records.unwrap_or_default(), target.rules).await?;
        Ok(appender.append_with(batch, options, reply).await)
    }
}

/// Producers give up after this refusal, so it is not based on a cached record.
async fn mirror_refusal(cx: &Context, topic: &TopicInfo) -> Option<Failure> {
    let is_mirror = |it: &TopicInfo| it.record.mirror.as_ref().is_some_and(|mirror| !mirror.is_promoted());
    is_mirror(topic).then_some(())?;
    Some(match cx.shared.catalog.read(&topic.topic).await {
        Ok(Some(now)) if is_mirror(&now) => {
            Failure(ResponseError::PolicyViolation, Some(MIRROR_REFUSAL.to_owned()))
        }
        _ => TopicError::NotReady.into(),
    })
}

async fn check(cx: &Context, bytes: Bytes, rules: Rules) -> Result<NewBatch, Failure> {
    let core = &cx.shared.core;
    let size = bytes.len();
    let max = core.config().max_message();
    let too_large =
        (size > max).then(|| format!("the batch has {size} bytes, and max_message_size is {max}"));
    if let Some(text) = too_large.or_else(|| core.size_limits().refusal(size)) {
        return Err(Failure(ResponseError::MessageTooLarge, Some(text)));
    }
    let mut checked = validate(&bytes, rules, INLINE_BYTES_MAX);
    if matches!(checked, Err(BatchError::TooLarge(_))) {
        let again = cx.shared.background.run(async move { validate(&bytes, rules, UNCOMPRESSED_BYTES_MAX) });
        checked = Box::pin(again).await.map_err(|_| TopicError::NotReady)?;
    }
    checked.map_err(|error| Failure(partition_error::of_batch(error), Some(error.to_string())))
}

fn answer(result: Result<Appended, Failure>, append_time: Option<i64>) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default();
    match result {
        Ok(Appended { index, first, .. }) => response
            .with_base_offset(index as i64)
            .with_log_start_offset(first as i64)
            .with_log_append_time_ms(append_time.unwrap_or(-1)),
        Err(Failure(code, text)) => response
            .with_base_offset(-1)
            .with_error_code(code.code())
            .with_error_message(text.map(StrBytes::from_string)),
    }
}
