//! The partitions of one share session.

use super::response::Answer;
use crate::catalog::TopicInfo;
use crate::configs::Reset;
use crate::configs::groups::GroupSettings;
use crate::context::Context;
use crate::fetch::{RESPONSE_BYTES_MAX, WAIT_MAX};
use crate::groups::state::limits::PARTITIONS_MAX;
use crate::partition_error;
use crate::refusal::Refusal;
use crate::share::queue::{Acquired, AttemptLimit, Holder, Partition, Room};
use crate::share::registry::ShareGroup;
use crate::wire::messages::{OPENING_EPOCH, ShareFetchRequest};
use futures::StreamExt as _;
use geminga_broker_auth::TopicOperation;
use geminga_broker_gateway::session::Logs;
use geminga_broker_rules::{Client, TopicError};
use geminga_broker_topic::SubscriptionHandle;
use geminga_common::clock::Mono;
use geminga_common::names::{SubscriptionName, TopicName};
use kafka_protocol::ResponseError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// How long a broker uses a group's configs, and how long a request waits for newer ones.
const SETTINGS_TTL: Duration = Duration::from_secs(1);
const SETTINGS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one partition may read before the next one has its turn.
const TURN: Duration = Duration::from_millis(50);
/// The longest wait of a request in which a partition has failed. It keeps the client from spinning.
const ERROR_WAIT: Duration = Duration::from_millis(100);
/// The most partitions that one request opens at a time.
const CONCURRENCY: usize = 16;

pub(super) struct Partitions {
    name: SubscriptionName,
    group: Arc<ShareGroup>,
    /// Identifies the session to the queues.
    id: u64,
    fetched: BTreeSet<Partition>,
    /// Each with the time until which it may hold records. A partition is acknowledged after it was last fetched.
    holders: BTreeMap<Partition, (Holder, Mono)>,
    /// The partition that had the last turn.
    turn: Partition,
    /// Counts the connection for its tenant.
    admitted: Option<Arc<dyn Client>>,
}

enum OpenError {
    Topic(TopicError),
    Code(ResponseError),
}

impl From<TopicError> for OpenError {
    fn from(error: TopicError) -> Self {
        Self::Topic(error)
    }
}

impl Partitions {
    pub(super) fn new(cx: &Context, name: SubscriptionName) -> Self {
        let group = cx.ports.share_groups.get(&cx.namespace, &name);
        let id = cx.shared.core.next_id();
        Self {
            name,
            group,
            id,
            fetched: Default::default(),
            holders: Default::default(),
            turn: Default::default(),
            admitted: Default::default(),
        }
    }

    /// Applies the additions and removals of a request. A relay always names all partitions.
    pub(super) fn update(&mut self, cx: &Context, request: &ShareFetchRequest) {
        if request.base.share_session_epoch == OPENING_EPOCH
            || (cx.is_relayed() && request.base.max_records > 0)
        {
            self.fetched.clear();
        }
        request.update(&mut self.fetched, PARTITIONS_MAX as usize);
        let now = cx.shared.core.clock().mono();
        self.holders.retain(|partition, (_, until)| now < *until || self.fetched.contains(partition));
    }

    /// The group's settings. While its coordinator does not answer, the last known ones apply.
    pub(super) async fn settings(&self, cx: &Context) -> GroupSettings {
        let now = cx.shared.core.clock().mono();
        let is_due = {
            let (_, due) = &mut *self.group.settings.lock();
            now >= *due && {
                *due = now + SETTINGS_TTL;
                true
            }
        };
        if is_due {
            let asked =
                timeout(SETTINGS_TIMEOUT, cx.shared.groups.configs(&cx.namespace, self.name.as_str(), None));
            if let Ok(Ok(Some(configs))) = Box::pin(asked).await {
                self.group.settings.lock().0 = GroupSettings::of(&configs);
            }
        }
        self.group.settings.lock().0
    }

    /// The session's hold on a partition, for acknowledgements.
    pub(super) async fn holder(
        &mut self,
        cx: &Context,
        partition: Partition,
    ) -> Result<&Holder, ResponseError> {
        readable(cx, partition).await?;
        let (holder, until) = self.holders.get_mut(&partition).ok_or(ResponseError::InvalidRecordState)?;
        *until = lock_end(cx, self.group.settings.lock().0);
        if holder.is_closed() { Err(ResponseError::NotLeaderOrFollower) } else { Ok(holder) }
    }

    /// The subscription, which is created where the group's configs say.
    async fn cursor(
        &self,
        cx: &Context,
        topic: &TopicInfo,
        name: &TopicName,
    ) -> Result<SubscriptionHandle, OpenError> {
        topic.adopt(&cx.session).await?;
        let cursor = Logs(&cx.session).cursor(name, self.name.clone()).await?.following_retention();
        // The coordinator must know every subscription, so that it is deleted with the group.
        let configs = cx.shared.groups.configs(&cx.namespace, self.name.as_str(), Some(&topic.name)).await?;
        let settings =
            GroupSettings::of(&configs.ok_or(OpenError::Code(ResponseError::NotLeaderOrFollower))?);
        self.group.settings.lock().0 = settings;
        if !cursor.exists().await? {
            let reader = Logs(&cx.session).describe(name).await?;
            let end = reader.bounds().await?.stable;
            let start = match settings.reset {
                Reset::Earliest => reader.first_index().await?,
                Reset::Latest => end,
                Reset::Age(ms) => {
                    let time_ms = cx.shared.core.clock().wall_ms().saturating_sub(ms);
                    reader.index_at(Some(time_ms)).await?.map_or(end, |it| it.index)
                }
            };
            cursor.start_at(start).await?;
        }
        Ok(cursor)
    }

    async fn open(&self, cx: &Context, partition: Partition) -> Result<Holder, Refusal> {
        let topic = readable(cx, partition).await?;
        let name = topic.partition(partition.1)?;
        let held = self.group.queue(partition).hold(self.id, self.cursor(cx, &topic, &name)).await;
        held.map_err(|error| match error {
            OpenError::Topic(error) => Refusal::new(partition_error::of_read(cx, &name, &error), error),
            OpenError::Code(code) => code.into(),
        })
    }

    /// Opens the queues that the session lacks, and returns the partitions that it can poll, starting after the last turn.
    async fn prepare(&mut self, cx: &Context, answer: &mut Answer) -> Vec<Partition> {
        self.holders.retain(|_, (holder, _)| !holder.is_closed());
        let missing: Vec<_> =
            self.fetched.iter().copied().filter(|it| !self.holders.contains_key(it)).collect();
        if !missing.is_empty() {
            let admitted = cx.session.admit(cx.namespace.tenant(), &cx.client).await;
            let this = &*self;
            let open = async |partition| match &admitted {
                Ok(_) => (partition, this.open(cx, partition).await),
                Err(error) => (partition, Err(Refusal::new(ResponseError::KafkaStorageError, error))),
            };
            let opening: Vec<_> = missing.into_iter().map(open).collect();
            let opened: Vec<_> =
                Box::pin(futures::stream::iter(opening).buffer_unordered(CONCURRENCY).collect()).await;
            for (partition, result) in opened {
                match result {
                    Ok(holder) => drop(self.holders.insert(partition, (holder, Mono::ZERO))),
                    Err(refusal) => answer.partitions.entry(partition).or_default().refusal = Some(refusal),
                }
            }
            self.admitted = admitted.ok().or(self.admitted.take());
        }
        let mut open: Vec<_> =
            self.fetched.iter().copied().filter(|it| self.holders.contains_key(it)).collect();
        let next = open.partition_point(|it| *it <= self.turn);
        open.rotate_left(next);
        open
    }

    /// Gives the partitions a turn each until the response is full. If that finds too little, it waits on all.
    pub(super) async fn acquire(&mut self, cx: &Context, request: &ShareFetchRequest, answer: &mut Answer) {
        let clock = cx.shared.core.clock();
        let asked = &request.base;
        let mut deadline =
            clock.mono() + Duration::from_millis(asked.max_wait_ms.max(0) as u64).min(WAIT_MAX);
        let open = self.prepare(cx, answer).await;
        // Opening a queue reads the group's configs.
        let settings = self.group.settings.lock().0;
        let bytes_max = (asked.max_bytes.max(1) as usize).min(RESPONSE_BYTES_MAX);
        let room =
            Room { records: asked.max_records as u64, bytes: bytes_max, is_strict: request.limits_records };
        let mut fetch = Fetch {
            holders: &self.holders,
            settings,
            room,
            answer,
            has_failed: open.len() < self.fetched.len(),
            has_last_attempt: false,
        };
        for partition in &open {
            if fetch.has_room() {
                fetch.round(std::slice::from_ref(partition), 0, tokio::time::sleep(TURN)).await;
                self.turn = *partition;
            }
        }
        while fetch.has_room()
            && bytes_max - fetch.room.bytes < asked.min_bytes.max(0) as usize
            && !cx.is_interrupted()
        {
            deadline = if fetch.has_failed { deadline.min(clock.mono() + ERROR_WAIT) } else { deadline };
            let Some(wait) = deadline.checked_sub(clock.mono()).filter(|it| !it.is_zero()) else { break };
            let open: Vec<_> = open.iter().copied().filter(|it| fetch.is_usable(it)).collect();
            let end = async { _ = timeout(wait, cx.interrupted()).await };
            fetch.round(&open, (wait + TURN).as_millis() as u64, end).await;
        }
        answer.lock_ms = settings.lock_ms;
        for (partition, it) in answer.partitions.iter_mut().filter(|(_, it)| !it.acquired.runs.is_empty()) {
            // A record can arrive after a revocation.
            match readable(cx, *partition).await {
                Ok(_) => self.holders.entry(*partition).and_modify(|it| it.1 = lock_end(cx, settings)),
                Err(code) => {
                    let (holder, _) = &self.holders[partition];
                    holder.put_back(it.acquired.truncate(0));
                    it.refusal = Some(code.into());
                    self.holders.remove(partition);
                    continue;
                }
            };
        }
    }
}

fn lock_end(cx: &Context, settings: GroupSettings) -> Mono {
    cx.shared.core.clock().mono() + Duration::from_millis(settings.lock_ms.into())
}

async fn readable(cx: &Context, (id, _): Partition) -> Result<Arc<TopicInfo>, ResponseError> {
    let topic = cx.topic_by_id(id).await?;
    cx.check_topic(TopicOperation::Consume, &topic.topic).map(|()| topic)
}

/// A response that is being filled.
struct Fetch<'a> {
    holders: &'a BTreeMap<Partition, (Holder, Mono)>,
    settings: GroupSettings,
    room: Room,
    answer: &'a mut Answer,
    has_failed: bool,
    has_last_attempt: bool,
}

impl Fetch<'_> {
    fn has_room(&self) -> bool {
        self.room.records > 0 && self.room.bytes > 0
    }

    fn is_usable(&self, partition: &Partition) -> bool {
        !self.holders[partition].0.is_closed()
            && self.answer.partitions.get(partition).is_none_or(|it| it.refusal.is_none())
    }

    /// Polls partitions until one of them answers, or until `end`.
    async fn round(&mut self, partitions: &[Partition], wait_ms: u64, end: impl Future<Output = ()>) {
        let (sender, mut results) = mpsc::channel(partitions.len().max(1));
        for partition in partitions {
            self.holders[partition].0.poll(*partition, sender.clone(), self.room, wait_ms, self.settings);
        }
        let first = tokio::select! {
            biased;
            first = results.recv() => first,
            () = end => None,
        };
        drop(sender);
        let waiting =
            partitions.iter().filter(|it| first.as_ref().is_none_or(|(answered, _)| answered != *it));
        waiting.for_each(|it| self.holders[it].0.cancel());
        first.into_iter().for_each(|it| self.add(it));
        while let Some(result) = results.recv().await {
            self.add(result);
        }
    }

    /// Returns the records of the other partitions, because one of them could make this last attempt fail.
    fn keep_only(&mut self, partition: Partition, last_attempt: Acquired) {
        for (other, answer) in
            self.answer.partitions.iter_mut().filter(|(_, it)| !it.acquired.runs.is_empty())
        {
            self.holders[other].0.put_back(answer.acquired.truncate(0));
        }
        let answer = self.answer.partitions.entry(partition).or_default();
        answer.acquired = last_attempt;
        answer.refusal = None;
        self.room.records = 0;
        self.has_last_attempt = true;
    }

    fn add(&mut self, (partition, mut acquired): (Partition, Acquired)) {
        let holder = &self.holders[&partition].0;
        let refusal = match acquired.read_error.take() {
            _ if holder.is_closed() => Some(ResponseError::NotLeaderOrFollower.into()),
            error => error.map(|it| Refusal::new(ResponseError::KafkaStorageError, it)),
        };
        let limit = AttemptLimit(self.settings.deliveries_max);
        let is_last_attempt = acquired.runs.first().is_some_and(|(_, attempt)| limit.is_last(*attempt));
        if is_last_attempt && !self.has_last_attempt {
            return self.keep_only(partition, acquired);
        }
        // Several partitions may have answered at once.
        let allowed = if self.has_room() { self.room.records } else { 0 };
        if acquired.records() > allowed && (allowed == 0 || self.room.is_strict) {
            holder.put_back(acquired.truncate(allowed));
        }
        self.room.records = self.room.records.saturating_sub(acquired.records());
        self.room.bytes = self.room.bytes.saturating_sub(acquired.bytes());
        self.has_failed |= refusal.is_some();
        if refusal.is_some() || !acquired.runs.is_empty() {
            let answer = self.answer.partitions.entry(partition).or_default();
            answer.acquired.merge(acquired);
            // An error after some records is reported to the next request.
            answer.refusal = refusal.filter(|_| answer.acquired.runs.is_empty());
        }
    }
}
