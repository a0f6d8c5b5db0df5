//! Reads a partition's log for subscribers, within the dispatch rates.

use crate::log::wire::{IndexedEntry, RESPONSE_BYTES, Response};
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::reserved::HOLD_SUBSCRIPTION;
use geminga_broker_gateway::session::SharedLog;
use geminga_broker_gateway::{AdminRequest, LogQuery, LogReader};
use geminga_broker_rules::TopicError;
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

const IDLE_READERS_MAX: usize = 16;
/// The most reads for one fetch.
const FETCH_READS_MAX: usize = 16;
/// A fetch reads through a gap of up to this many messages, and searches for the next index after a longer one.
const FETCH_GAP_MAX: u64 = 256;

pub(super) fn query(from: u64, bytes_max: usize) -> LogQuery {
    LogQuery { from, bytes_max, committed_only: true, prefers_compacted: false }
}

#[derive(Default)]
struct Pool {
    /// Each with the index at which it can continue without a search. Latest first.
    idle: VecDeque<(u64, LogReader)>,
    paused_until: Option<Mono>,
    /// The latest result of [`Reads::floor`], with its position.
    floor: Option<(Position, u64)>,
}

pub(super) struct Reads {
    log: Arc<SharedLog>,
    clock: Arc<dyn Clock>,
    pool: Mutex<Pool>,
}

impl Reads {
    pub(super) fn new(log: Arc<SharedLog>, clock: Arc<dyn Clock>) -> Self {
        Self { log, clock, pool: Mutex::default() }
    }

    pub(super) async fn end(&self) -> Result<u64, TopicError> {
        Ok(self.log.reader().await?.peek_bounds().end)
    }

    pub(super) async fn read(&self, from: u64) -> Result<Response, TopicError> {
        self.read_up_to(from, RESPONSE_BYTES).await
    }

    /// The first index that the hold keeps. Queued messages below it are parked or dropped.
    async fn floor(&self) -> Result<u64, TopicError> {
        let name = SubscriptionName::parse(HOLD_SUBSCRIPTION).expect("a valid subscription name");
        let topic = self.log.topic();
        let known = self.pool.lock().floor;
        let position = topic.subscription(name).status().await?.floor;
        if let Some((_, index)) = known.filter(|(at, _)| *at == position) {
            return Ok(index);
        }
        match topic.index_of(position).await {
            Ok(index) => Ok(self.pool.lock().floor.insert((position, index)).1),
            // An unreadable entry must not stop the sessions that do not need it.
            Err(_) => Ok(known.map_or(0, |(_, index)| index)),
        }
    }

    /// The bytes per message from the latest [`Self::floor`] on.
    async fn average_size(&self, floor: u64) -> Result<u64, TopicError> {
        let Some((from, _)) = self.pool.lock().floor else { return Ok(0) };
        let bytes = self.log.topic().admin(|reply| AdminRequest::SizeFrom(from, reply)).await?;
        Ok(bytes.checked_div(self.end().await?.saturating_sub(floor)).unwrap_or(0))
    }

    /// Without indexes, `next` is the floor.
    pub(super) async fn fetch(&self, mut indexes: &[u64]) -> Result<Response, TopicError> {
        let floor = self.floor().await?;
        let Some(end) = indexes.last().map(|last| last + 1) else {
            let age_ms = self.log.topic().admin(AdminRequest::Rules).await?.expire_after_ms;
            let expired_ms = age_ms.map_or(0, |age_ms| self.clock.wall_ms().saturating_sub(age_ms));
            return Ok(Response {
                expired_ms,
                message_bytes: self.average_size(floor).await?,
                ..Response::at(floor)
            });
        };
        let mut response = Response::at(floor.min(end));
        let mut bytes = 0;
        indexes = &indexes[indexes.partition_point(|at| *at < floor)..];
        for _ in 0..FETCH_READS_MAX {
            let Some(&first) = indexes.first().filter(|_| bytes < RESPONSE_BYTES) else { break };
            let is_dense = indexes.get(1).is_some_and(|second| *second <= first + FETCH_GAP_MAX);
            let read = self.read_up_to(first, if is_dense { RESPONSE_BYTES / 4 } else { 0 }).await?;
            for (nth, entry) in read.entries.iter().enumerate() {
                let until = read.entries.get(nth + 1).map_or(read.next, |next| next.index);
                if indexes.get(indexes.partition_point(|at| *at < entry.index)).is_some_and(|at| *at < until)
                {
                    bytes += entry.entry.len();
                    // A copy, so that a slow subscriber does not keep the memory of the whole read.
                    response
                        .entries
                        .push(IndexedEntry { index: entry.index, entry: entry.entry.to_vec().into() });
                }
            }
            indexes = &indexes[indexes.partition_point(|at| *at < read.next)..];
            response.next = read.next.min(end);
        }
        Ok(response)
    }

    /// Waits until it can return a `next` above `from`.
    async fn read_up_to(&self, from: u64, bytes_max: usize) -> Result<Response, TopicError> {
        let mut reader = match self.idle_reader(from) {
            Some(reader) => reader,
            None => self.log.reader().await?,
        };
        let mut response = Response::at(from);
        while response.next <= from {
            let bounds = reader.recent_bounds().ok_or(TopicError::NotReady)?;
            if from < bounds.first {
                response.next = bounds.first;
            } else if from < bounds.stable {
                response = self.read_once(&mut reader, query(from, bytes_max)).await?;
            } else {
                reader.changed().await;
            }
        }
        let mut pool = self.pool.lock();
        pool.paused_until = pool.paused_until.max(reader.paused_until());
        pool.idle.push_front((response.next, reader));
        pool.idle.truncate(IDLE_READERS_MAX);
        Ok(response)
    }

    fn idle_reader(&self, from: u64) -> Option<LogReader> {
        let idle = &mut self.pool.lock().idle;
        Some(idle.remove(idle.iter().position(|(next, _)| *next == from)?)?.1)
    }

    async fn read_once(&self, reader: &mut LogReader, query: LogQuery) -> Result<Response, TopicError> {
        let pause = self.pool.lock().paused_until.map(|until| until.saturating_sub(self.clock.mono()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            tokio::time::sleep(pause).await;
        }
        let read = reader.read(query, Kind::Mqtt).await?;
        let entries = read
            .entries
            .into_iter()
            .map(|it| IndexedEntry { index: it.indexes().start, entry: it.entry.payload });
        Ok(Response { entries: entries.collect(), ..Response::at(read.next) })
    }
}
