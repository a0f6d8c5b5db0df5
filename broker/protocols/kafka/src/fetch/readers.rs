//! The readers of one connection, and the loop that reads and waits until a Fetch request can be answered.

use super::partition::Partition;
use super::response;
use super::session::Session;
use super::source::Source;
use crate::catalog::TopicInfo;
use crate::context::Context;
use bytes::Bytes;
use futures::future::{join_all, select_all};
use geminga_broker_auth::TopicOperation;
use geminga_broker_topic::LogQuery;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::FetchTopic;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The most bytes of batches in a response, unless its first batch is larger.
pub(crate) const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The most partitions that one request loads or reads at a time.
const CONCURRENCY: usize = 16;
/// The longest wait, during which the connection's later requests are not served.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// A reader is dropped when no request has used it for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The session epochs of a request that opens a session, and of one that has none.
const OPENING_EPOCH: i32 = 0;
const NO_SESSION_EPOCH: i32 = -1;

#[derive(Default)]
pub(crate) struct Readers {
    /// By topic id and partition, with the time of their last use.
    open: HashMap<(Uuid, i32), (Source, Mono)>,
    next_expiry: Mono,
    session: Option<Box<Session>>,
}

/// The state of one request.
struct Progress {
    partitions: Vec<Partition>,
    /// The size of their batches.
    total: usize,
    deadline: Mono,
}

impl Readers {
    /// Returns the body of the response.
    pub(crate) async fn fetch(&mut self, cx: &Context, mut request: FetchRequest) -> Vec<Bytes> {
        let mut session = match self.take_session(cx, &request) {
            Ok(session) => session,
            Err(code) => return response::encode(cx.version, Err(code), &[], &[]),
        };
        let clock = cx.shared.core.clock();
        if let Some(session) = &mut session {
            session.update(&request, clock.mono());
            request.topics = session.active_topics(0);
        }
        session.take_if(|it| it.is_empty());
        let mut partitions = self.read(cx, &mut request, session.as_deref_mut()).await;
        session.take_if(|it| !it.finish(&mut partitions));
        let id = session.as_ref().map_or(0, |it| it.id);
        let body = response::encode(cx.version, Ok(id), &request.topics, &partitions);
        self.session = session.or(self.session.take());
        let now = clock.mono();
        if now >= self.next_expiry {
            self.next_expiry = now + IDLE_MAX / 10;
            self.open.retain(|_, (_, used)| now < *used + IDLE_MAX);
        }
        self.open.extend(partitions.into_iter().filter_map(|it| Some((it.key, (it.reader?, now)))));
        body
    }

    fn take_session(
        &mut self,
        cx: &Context,
        request: &FetchRequest,
    ) -> Result<Option<Box<Session>>, ResponseError> {
        if matches!(request.session_epoch, OPENING_EPOCH | NO_SESSION_EPOCH) {
            self.session.take_if(|it| it.id == request.session_id);
            // A relay splits each request among the owners, so it needs all partitions in each.
            let opens = request.session_epoch == OPENING_EPOCH && !cx.is_relayed();
            return Ok(opens.then(|| Box::new(Session::new(cx.version))));
        }
        let session = self.session.as_ref().filter(|it| it.id == request.session_id);
        session.ok_or(ResponseError::FetchSessionIdNotFound)?.check(request, cx.version)?;
        Ok(self.session.take())
    }

    /// Returns a result for each partition of the request, to which it adds those of the session that become active.
    async fn read(
        &mut self,
        cx: &Context,
        request: &mut FetchRequest,
        mut session: Option<&mut Session>,
    ) -> Vec<Partition> {
        let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
        let mut progress = Progress {
            partitions: Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum()),
            total: 0,
            deadline: cx.shared.core.clock().mono() + wait,
        };
        let mut authorized = Vec::with_capacity(request.topics.len());
        let mut opened = 0;
        loop {
            for asked in &request.topics[opened..] {
                let topic = authorize(cx, asked).await;
                let start = progress.partitions.len();
                self.add_topic(cx, asked, &topic, request.isolation_level != 0, &mut progress.partitions)
                    .await;
                authorized.extend(topic.map(|topic| (topic, start..progress.partitions.len())));
            }
            opened = request.topics.len();
            let may_read = |info: &TopicInfo| cx.allows_topic(TopicOperation::Consume, &info.topic);
            let check = || authorized.iter().all(|(topic, _)| may_read(topic)).then_some(()).ok_or(());
            let added = tokio::select! {
                biased;
                added = collect(cx, request, &mut progress, session.as_deref_mut()) => added,
                () = cx.session.revoked(check) => None,
            };
            let Some(added) = added else { break };
            request.topics.extend(added);
        }
        // A record can arrive before the notice of a revocation does.
        for (topic, range) in authorized {
            if let Err(code) = cx.check_topic(TopicOperation::Consume, &topic.topic) {
                progress.partitions[range].iter_mut().for_each(|partition| partition.refuse(code));
            }
        }
        progress.partitions
    }

    async fn add_topic(
        &mut self,
        cx: &Context,
        asked: &FetchTopic,
        topic: &Result<Arc<TopicInfo>, ResponseError>,
        committed_only: bool,
        all: &mut Vec<Partition>,
    ) {
        let start = all.len();
        let (id, prefers_compacted) =
            topic.as_ref().map_or((Uuid::nil(), false), |it| (it.id, it.settings.reads_compacted));
        all.extend(asked.partitions.iter().map(|asked| {
            let key = (id, asked.partition);
            let bytes_max = asked.partition_max_bytes.max(0) as usize;
            let reader =
                self.open.remove(&key).and_then(|(mut reader, _)| reader.recent_bounds().map(|_| reader));
            let query =
                LogQuery { from: asked.fetch_offset as u64, bytes_max, committed_only, prefers_compacted };
            let error = topic.as_ref().err().copied();
            Partition {
                key,
                reader,
                error,
                query,
                bounds: None,
                batches: Vec::new(),
                is_full: false,
                is_omitted: false,
            }
        }));
        let Ok(topic) = topic else { return };
        let mut missing: Vec<_> = all[start..].iter_mut().filter(|it| it.reader.is_none()).collect();
        for group in missing.chunks_mut(CONCURRENCY) {
            join_all(group.iter_mut().map(|partition| open(cx, topic, partition))).await;
        }
        for (partition, asked) in all[start..].iter_mut().zip(&asked.partitions) {
            if let Some(reader) = &partition.reader {
                partition.error = reader.check_leader_epoch(asked.current_leader_epoch).err();
            }
        }
    }
}

async fn authorize(cx: &Context, asked: &FetchTopic) -> Result<Arc<TopicInfo>, ResponseError> {
    let topic = match cx.version {
        response::TOPIC_IDS.. => cx.topic_by_id(asked.topic_id).await?,
        _ => cx.topic(&asked.topic).await?,
    };
    cx.check_topic(TopicOperation::Consume, &topic.topic).map(|()| topic)
}

async fn open(cx: &Context, topic: &TopicInfo, partition: &mut Partition) {
    match Source::open(cx, topic, partition.key.1, true).await {
        Ok(reader) => partition.reader = Some(reader),
        Err(code) => partition.error = Some(code),
    }
}

/// Reads until the response has enough bytes, a partition is full or has failed, or the wait is over.
/// It returns early with further partitions, if the session makes them active.
async fn collect(
    cx: &Context,
    request: &FetchRequest,
    progress: &mut Progress,
    mut session: Option<&mut Session>,
) -> Option<Vec<FetchTopic>> {
    let clock = cx.shared.core.clock();
    let deadline = progress.deadline;
    let partitions = &mut progress.partitions;
    let total_max = (request.max_bytes.max(1) as usize).min(RESPONSE_BYTES_MAX);
    loop {
        for partition in partitions.iter_mut() {
            partition.refresh(cx).await;
        }
        let now = clock.mono();
        read_once(cx, partitions, now, &mut progress.total, total_max).await;
        let is_done = (partitions.is_empty() && session.is_none())
            || partitions.iter().any(|it| it.is_full || it.error.is_some());
        if is_done
            || progress.total >= (request.min_bytes.max(0) as usize).min(total_max)
            || now >= deadline
            || cx.is_interrupted()
        {
            return None;
        }
        let wake = partitions.iter().filter_map(Partition::readable_at).fold(deadline, Mono::min);
        let known = partitions.len();
        let activated = async {
            let session = session.as_mut()?;
            session.changed().await;
            Some(session.active_topics(known))
        };
        let changed = async {
            let waits =
                partitions.iter_mut().filter_map(Partition::live_reader).map(|it| Box::pin(it.changed()));
            if known == 0 { std::future::pending().await } else { drop(select_all(waits).await) }
        };
        tokio::select! {
            biased;
            Some(added) = activated => return Some(added),
            _changed_or_due = tokio::time::timeout(wake.saturating_sub(now), changed) => {}
            () = cx.interrupted() => {}
        }
    }
}

/// Reads each readable partition once, in the order of the request, while the response has room.
async fn read_once(
    cx: &Context,
    partitions: &mut [Partition],
    now: Mono,
    total: &mut usize,
    total_max: usize,
) {
    let mut rest = partitions.iter_mut();
    loop {
        let mut room = total_max.saturating_sub(*total);
        let mut reads = Vec::new();
        while room > 0 && reads.len() < CONCURRENCY {
            let Some(partition) = rest.find(|it| it.readable_at().is_some_and(|at| at <= now)) else { break };
            let bytes_max = partition.query.bytes_max.min(room);
            room -= bytes_max;
            reads.push(async move { (partition.read(cx, bytes_max).await, partition) });
        }
        let before = *total;
        // When the room is used up, further partitions would be read only to be left out.
        let is_tight = room == 0;
        if reads.is_empty() {
            return;
        }
        for (read, partition) in join_all(reads).await {
            match read {
                Ok(entries) => partition.add(entries, total, total_max),
                Err(code) => partition.error = Some(code),
            }
            // The read may have gone beyond the bounds from before it.
            partition.bounds = partition.live_reader().map(|it| it.peek_bounds()).or(partition.bounds);
        }
        if is_tight && *total == before && before > 0 {
            return;
        }
    }
}
