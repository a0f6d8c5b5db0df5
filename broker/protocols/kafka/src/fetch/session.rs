//! A fetch session (KIP-227). Requests and responses name only the partitions that have changed.
//!
//! A session belongs to its connection, so sessions need no shared cache and cannot evict each other. A partition
//! with nothing to read is idle: requests skip it until its topic reports a change.

use super::partition::Partition;
use super::response::TOPIC_IDS;
use super::source::Source;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_rules::Bounds;
use geminga_common::clock::Mono;
use geminga_common::rng::Rng;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::task::unconstrained;
use uuid::Uuid;

/// The interval at which idle partitions are checked too. That keeps their readers, and reports lost permissions.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A session ends if its partitions without a reader take more memory. Nothing else bounds their number.
const UNKNOWN_BYTES_MAX: usize = 256 << 10;

/// A partition as the client names it: by the topic's name or id, depending on the version.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    name: TopicName,
    id: Uuid,
    index: i32,
}

#[derive(Default)]
struct Entry {
    offset: i64,
    bytes_max: i32,
    leader_epoch: i32,
    /// The bounds that the client knows.
    reported: Option<Bounds>,
    is_active: bool,
}

pub(super) struct Session {
    pub(super) id: i32,
    /// The epoch of the next request.
    epoch: i32,
    uses_ids: bool,
    isolation_level: i8,
    entries: HashMap<Key, Entry>,
    /// The partitions that are not idle, in the order in which they are read.
    active: Vec<Key>,
    changes: FuturesUnordered<BoxFuture<'static, Key>>,
    /// The partitions in `changes`. Some may be active or forgotten.
    watched: HashSet<Key>,
    next_recheck: Mono,
}

impl Session {
    pub(super) fn new(version: i16) -> Self {
        Self {
            id: 1 + Rng::from_system().below(i32::MAX as u64) as i32,
            epoch: 0,
            uses_ids: version >= TOPIC_IDS,
            isolation_level: 0,
            entries: HashMap::new(),
            active: Vec::new(),
            changes: FuturesUnordered::new(),
            watched: HashSet::new(),
            next_recheck: Mono::ZERO,
        }
    }

    /// Checks that a request with this session's id continues it.
    pub(super) fn check(&self, request: &FetchRequest, version: i16) -> Result<(), ResponseError> {
        if request.session_epoch != self.epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if self.uses_ids != (version >= TOPIC_IDS) {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Applies the changes that a request names.
    pub(super) fn update(&mut self, request: &FetchRequest, now: Mono) {
        for topic in &request.topics {
            // A slice of the request would keep its whole buffer.
            let name = TopicName(topic.topic.to_string().into());
            for asked in &topic.partitions {
                let key = Key { name: name.clone(), id: topic.topic_id, index: asked.partition };
                let entry = self.entries.entry(key.clone()).or_default();
                entry.offset = asked.fetch_offset;
                entry.bytes_max = asked.partition_max_bytes;
                entry.leader_epoch = asked.current_leader_epoch;
                self.activate(key);
            }
        }
        if self.epoch > 0 && !request.forgotten_topics_data.is_empty() {
            for topic in &request.forgotten_topics_data {
                for &index in &topic.partitions {
                    self.entries.remove(&Key { name: topic.topic.clone(), id: topic.topic_id, index });
                }
            }
            self.active.retain(|key| self.entries.contains_key(key));
        }
        if now >= self.next_recheck || request.isolation_level != self.isolation_level {
            self.next_recheck = now + RECHECK_INTERVAL;
            self.isolation_level = request.isolation_level;
            for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| !entry.is_active) {
                entry.is_active = true;
                self.active.push(key.clone());
            }
        }
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
    }

    fn activate(&mut self, key: Key) {
        if let Some(entry) = self.entries.get_mut(&key).filter(|entry| !entry.is_active) {
            entry.is_active = true;
            self.active.push(key);
        }
    }

    /// Waits until an idle partition may have changed, and makes it active. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let Some(key) = self.changes.next().await else { return std::future::pending().await };
        self.watched.remove(&key);
        self.activate(key);
    }

    /// The active partitions after the first `known`, as a request without a session would name them.
    pub(super) fn active_topics(&mut self, known: usize) -> Vec<FetchTopic> {
        while unconstrained(self.changed()).now_or_never().is_some() {}
        let partition = |key: &Key| {
            let entry = &self.entries[key];
            FetchPartition::default()
                .with_partition(key.index)
                .with_fetch_offset(entry.offset)
                .with_partition_max_bytes(entry.bytes_max)
                .with_current_leader_epoch(entry.leader_epoch)
        };
        let topic = |keys: &[Key]| {
            FetchTopic::default()
                .with_topic(keys[0].name.clone())
                .with_topic_id(keys[0].id)
                .with_partitions(keys.iter().map(partition).collect())
        };
        self.active[known..].chunk_by(|a, b| a.id == b.id && a.name == b.name).map(topic).collect()
    }

    /// Takes the results for all of [`Self::active_topics`], and marks those to omit. Returns whether the session continues.
    pub(super) fn finish(&mut self, results: &mut [Partition]) -> bool {
        let mut served = Vec::new();
        let mut unknown_bytes = 0;
        for (key, result) in std::mem::take(&mut self.active).into_iter().zip(results) {
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            let is_quiet = result.error.is_none() && result.batches.is_empty();
            result.is_omitted = is_quiet && entry.reported.is_some() && entry.reported == result.bounds;
            entry.reported = result.bounds.filter(|_| result.error.is_none());
            if result.reader.is_none() {
                unknown_bytes += size_of::<(Key, Entry)>() + key.name.len();
            }
            let is_at_end =
                result.bounds.is_some_and(|it| result.query.from >= it.limit(result.query.committed_only));
            match &result.reader {
                Some(Source::Log(reader)) if is_quiet && is_at_end => {
                    entry.is_active = false;
                    if self.watched.insert(key.clone()) {
                        self.changes.push(reader.next_change().map(|()| key).boxed());
                    }
                }
                _ if result.batches.is_empty() => self.active.push(key),
                _ => served.push(key),
            }
        }
        // They go last, so that a partition with a backlog cannot fill every response.
        self.active.append(&mut served);
        unknown_bytes <= UNKNOWN_BYTES_MAX
    }
}
