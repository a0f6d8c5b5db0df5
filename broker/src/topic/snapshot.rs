//! A copy of a topic's counters and state, from which stats and metrics are rendered. Taking it reads no storage.

use super::requests::mark_delete;
use super::subscription::{Mode, Subscription};
use super::worker::Worker;
use crate::cursor::Log as _;
use crate::dispatch::{DispatcherStats, WaitReason};
use crate::managed_ledger as ml;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// One producer.
#[derive(Clone, Debug)]
pub(crate) struct PublisherSnapshot {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) mode: super::messages::AccessMode,
    pub(crate) address: String,
    pub(crate) client_version: String,
    pub(crate) connected_ms: u64,
    pub(crate) supports_partial_producer: bool,
    /// Messages, bytes and chunks a second.
    pub(crate) rates: [f64; 3],
    pub(crate) metadata: BTreeMap<String, String>,
}

/// One consumer; the dispatcher's figures are beside it.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerSnapshot {
    pub(crate) key: crate::dispatch::ConsumerKey,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) client_version: String,
    pub(crate) connected_ms: u64,
    pub(crate) last_flow_ms: u64,
    pub(crate) last_acked_ms: u64,
    pub(crate) last_consumed_ms: u64,
    pub(crate) first_flow_ms: u64,
    pub(crate) first_consumed_ms: u64,
    pub(crate) drained_hashes: u64,
    pub(crate) chunk_rate: f64,
    /// In the order of [`SubscriptionSnapshot::rates`].
    pub(crate) rates: [f64; 5],
    pub(crate) metadata: BTreeMap<String, String>,
}

/// One subscription.
#[derive(Clone, Debug)]
pub(crate) struct SubscriptionSnapshot {
    pub(crate) name: SubscriptionName,
    pub(crate) mode: Option<Mode>,
    pub(crate) durable: bool,
    pub(crate) replicated: bool,
    pub(crate) backlog: u64,
    pub(crate) floor: Position,
    pub(crate) mark_delete: (u64, i64),
    pub(crate) holes: String,
    pub(crate) hole_ranges: u64,
    pub(crate) hole_bytes: u64,
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) messages_out: u64,
    pub(crate) bytes_out: u64,
    /// Entries whose delivery time has not come.
    pub(crate) delayed: u64,
    pub(crate) delay_index_bytes: u64,
    /// Entries from the floor to the read position.
    pub(crate) read_ahead: u64,
    pub(crate) read: ReadState,
    pub(crate) chunk_rate: f64,
    pub(crate) expired: u64,
    /// Entries expired within the window of the rates.
    pub(crate) expired_recently: u64,
    pub(crate) last_expired_ms: u64,
    /// Permanently lost entries that were skipped since the topic was loaded.
    pub(crate) lost: u64,
    /// Messages and bytes out, redelivered, acknowledged and expired, a second.
    pub(crate) rates: [f64; 5],
    /// Bytes of the backlog, from the floor on.
    pub(crate) backlog_bytes: u64,
    pub(crate) last_flow_ms: u64,
    pub(crate) last_consumed_ms: u64,
    pub(crate) last_acked_ms: u64,
    pub(crate) last_floor_ms: u64,
    pub(crate) active_consumer: Option<String>,
    pub(crate) wait: Option<String>,
    pub(crate) dispatcher: DispatcherStats,
    pub(crate) consumers: Vec<ConsumerSnapshot>,
}

/// The read that a subscription has in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadState {
    Idle,
    /// At the end of the topic, waiting for new entries.
    Waiting,
    Forward,
    Replay,
}

impl ReadState {
    fn of(sub: &Subscription) -> Self {
        let at_end = matches!(sub.wait_reason(), Some(WaitReason::CaughtUp | WaitReason::DelayedUntil(_)));
        match &sub.reading {
            Some(reading) if reading.replay => Self::Replay,
            Some(_) => Self::Forward,
            None if at_end && !sub.consumers.is_empty() => Self::Waiting,
            None => Self::Idle,
        }
    }
}

/// The oldest entry that a durable subscription has not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct OldestBacklog {
    pub(crate) subscription: SubscriptionName,
    pub(crate) position: Position,
    pub(crate) time: ml::EntryTime,
}

/// A topic as it stands.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) messages_in: u64,
    pub(crate) bytes_in: u64,
    pub(crate) entries_in: u64,
    pub(crate) messages_out: u64,
    pub(crate) bytes_out: u64,
    pub(crate) oldest_backlog: Option<OldestBacklog>,
    /// Messages and bytes in, a second.
    pub(crate) rates: [f64; 2],
    pub(crate) chunked: bool,
    pub(crate) last_publish_ms: u64,
    pub(crate) topic_epoch: Option<u64>,
    pub(crate) created_ms: u64,
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) waiting_producers: usize,
    pub(crate) publishers: Vec<PublisherSnapshot>,
    pub(crate) subscriptions: Vec<SubscriptionSnapshot>,
    pub(crate) lifecycle: super::aging::LifecycleFigures,
    pub(crate) offload: super::offload::OffloadFigures,
    pub(crate) ledger: ml::Stats,
}

/// Most ranges of acknowledged entries printed in internal stats.
const HOLES_SHOWN: usize = 100;

impl Worker {
    pub(super) fn snapshot(&self) -> Snapshot {
        let now = self.broker.clock.mono();
        let version =
            |peer: &super::peer::Peer| peer.announced().map(|a| a.client_version.clone()).unwrap_or_default();
        let publishers = self.producers.iter().map(|(_, p)| PublisherSnapshot {
            id: p.spec.id.0,
            name: p.spec.name.clone(),
            mode: p.spec.mode,
            address: p.spec.peer.address.clone(),
            client_version: version(&p.spec.peer),
            supports_partial_producer: p.spec.peer.announced().is_some_and(|a| a.supports_partial_producer),
            connected_ms: p.figures.connected_ms,
            rates: p.figures.traffic.rates(now),
            metadata: p.spec.metadata.clone(),
        });
        let subscriptions: Vec<_> =
            self.subscriptions.values().map(|sub| self.subscription_snapshot(sub)).collect();
        let (lifecycle, ledger) = (self.lifecycle_figures(), self.ledger.stats());
        Snapshot {
            messages_out: self.counters.messages_out,
            bytes_out: self.counters.bytes_out,
            oldest_backlog: self.oldest_backlog(&subscriptions, lifecycle.oldest_ms),
            messages_in: self.counters.messages_in,
            bytes_in: self.counters.bytes_in,
            entries_in: self.counters.entries_in,
            rates: self.traffic.rates(now),
            chunked: self.counters.chunks_in > 0,
            last_publish_ms: Some(self.counters.last_publish_ms)
                .filter(|ms| *ms > 0)
                .unwrap_or(ledger.last_publish_ms),
            topic_epoch: self.producers.topic_epoch(),
            created_ms: self.ledger.created_ms(),
            properties: self.ledger.properties().clone(),
            waiting_producers: self.producers.waiting(),
            publishers: publishers.collect(),
            subscriptions,
            lifecycle,
            offload: self.offload_figures(),
            ledger,
        }
    }

    /// `known_ms` is the entry's time stamp if the expiry check has read it.
    fn oldest_backlog(
        &self,
        subscriptions: &[SubscriptionSnapshot],
        known_ms: Option<u64>,
    ) -> Option<OldestBacklog> {
        let slowest =
            subscriptions.iter().filter(|sub| sub.durable && sub.backlog > 0).min_by_key(|sub| sub.floor)?;
        let known = known_ms.map(|ms| ml::EntryTime { ms, worth_reading: false });
        let time = known.or_else(|| self.ledger.entry_time(slowest.floor))?;
        Some(OldestBacklog { subscription: slowest.name.clone(), position: slowest.floor, time })
    }

    fn subscription_snapshot(&self, sub: &Subscription) -> SubscriptionSnapshot {
        let floor = self.ledger.settle(sub.acks.floor());
        let now = self.broker.clock.mono();
        let consumers = sub.consumers.iter().map(|(key, c)| ConsumerSnapshot {
            key: *key,
            name: c.spec.name.clone(),
            address: c.spec.peer.address.clone(),
            client_version: c.spec.peer.announced().map(|a| a.client_version.clone()).unwrap_or_default(),
            connected_ms: c.connected_ms,
            last_flow_ms: c.last_flow_ms,
            last_acked_ms: c.last_acked_ms,
            last_consumed_ms: c.last_consumed_ms,
            first_flow_ms: c.first_flow_ms,
            first_consumed_ms: c.first_consumed_ms,
            drained_hashes: sub.dispatcher.drained_by(*key),
            chunk_rate: c.chunks.rates(now)[0],
            rates: c.traffic.rates(now),
            metadata: c.spec.metadata.clone(),
        });
        let (delayed, delay_index_bytes) = sub.dispatcher.delayed(self.broker.clock.wall_ms());
        let [.., expired_recently] = sub.traffic.recent(now);
        let active = sub.dispatcher.active_consumer().and_then(|key| sub.consumers.get(&key));
        SubscriptionSnapshot {
            name: sub.name.clone(),
            mode: sub.mode,
            durable: sub.is_durable(),
            replicated: sub.replicated,
            backlog: sub.acks.backlog(&self.ledger),
            floor,
            mark_delete: mark_delete(floor, &self.ledger),
            holes: sub.acks.individually_deleted(HOLES_SHOWN),
            hole_ranges: sub.acks.deleted_ranges_count(),
            hole_bytes: sub.acks.size() as u64,
            properties: sub.properties.clone(),
            messages_out: sub.counters.messages_out,
            bytes_out: sub.counters.bytes_out,
            delayed,
            delay_index_bytes,
            read_ahead: self.ledger.entries_between(floor, sub.dispatcher.read_position()),
            read: ReadState::of(sub),
            chunk_rate: sub.chunks.rates(now)[0],
            expired_recently,
            expired: sub.counters.expired,
            last_expired_ms: sub.counters.last_expired_ms,
            lost: sub.counters.lost,
            rates: sub.traffic.rates(now),
            backlog_bytes: self.ledger.size_between(floor, self.ledger.end()),
            last_flow_ms: sub.counters.last_flow_ms,
            last_consumed_ms: sub.counters.last_consumed_ms,
            last_acked_ms: sub.counters.last_acked_ms,
            last_floor_ms: sub.counters.last_floor_ms,
            active_consumer: active.map(|c| c.spec.name.clone()),
            wait: sub.unreadable.why().or_else(|| sub.wait_reason().map(|why| why.to_string())),
            dispatcher: sub.dispatcher.stats(),
            consumers: consumers.collect(),
        }
    }
}
