//! Translates between the commands of links and the work-queue engine.

use crate::queue::link::{Delivered, Notice, Notices};
use crate::queue::owner::amendments::Amendments;
use crate::queue::owner::ttls::Ttls;
use crate::queue::types::{Outcome, Overflow, QueueError, Settings, Stats};
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::{ConsumerConfig, Engine, QueueEvent};
use geminga_broker_queue::{self as work, Claim, ClosedCounts, NEVER, Policy, Priorities, Receipt};
use geminga_broker_rpc::WithBody;
use geminga_broker_rules::stored_message::StoredMessage;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::mpsc;

fn policy(settings: &Settings) -> Policy {
    Policy {
        priorities: match settings.max_priority {
            0 => settings.high_priority.map_or(Priorities::Ignored, Priorities::Weighted),
            max => Priorities::Strict(max),
        },
        ttl_ms: settings.message_ttl_ms.or(Some(NEVER)),
        max_length: settings.max_length,
        max_bytes: settings.max_bytes,
        drops_head: settings.overflow == Overflow::DropHead,
        max_deliveries: settings.delivery_limit.map(|requeues| requeues.saturating_add(1)),
        max_held: None,
        single_active: settings.single_active,
        activates_by_priority: settings.is_quorum(),
    }
}

/// What a queue that is not loaded would report now, unless only a load can tell.
pub(crate) fn counts_of_closed(settings: &Settings, closed: &ClosedCounts, now_ms: u64) -> Option<Stats> {
    let is_valid =
        !settings.is_stream && now_ms < closed.until_ms && closed.limits == policy(settings).limits();
    is_valid.then(|| Stats { ready: closed.ready, delayed: closed.deferred, ..Stats::default() })
}

/// The queue's arguments and policy, as the gateway takes them. The engine limits the dead letters in transit.
pub(super) fn config(settings: &Settings, ttls: &Ttls, events: mpsc::Sender<QueueEvent>) -> ConsumerConfig {
    ConsumerConfig {
        policy: policy(settings),
        earlier_ttls: ttls.earlier.clone(),
        dead_letters: settings.dead_letters,
        ..ConsumerConfig::new(Kind::Amqp, move |event| drop(events.try_send(event)))
    }
}

pub(super) fn counts(stats: &work::Stats) -> Stats {
    Stats {
        ready: stats.ready,
        unacked: stats.held,
        consumers: stats.consumers,
        delayed: stats.deferred,
        dead_letters: stats.dying,
        ..Stats::default()
    }
}

/// The counts that a purge or deletion reports. It drops the delayed messages with the ready ones.
pub(super) fn dropped(stats: Stats) -> Stats {
    Stats { ready: stats.ready + stats.delayed, delayed: 0, ..stats }
}

pub(super) fn settlement(link: u64, index: u64, outcome: Outcome) -> work::Feedback {
    let outcome = match outcome {
        Outcome::Ack => work::Outcome::Ack,
        Outcome::Reject => work::Outcome::Reject,
        Outcome::Requeue => work::Outcome::Release(None),
        Outcome::Unsent => work::Outcome::Unsent,
        Outcome::Interrupted => work::Outcome::Interrupted,
    };
    work::Feedback::Settle(index, Claim::Holder(link), outcome)
}

/// A consumer, or a `get`.
pub(super) struct Outlet {
    pub(super) notices: Notices,
    pub(super) id: u64,
    pub(super) shows_count: bool,
    pub(super) is_get: bool,
    pub(super) found: Option<(Delivered, Bytes)>,
    pub(super) delivered: Arc<AtomicU64>,
    pub(super) amendments: Amendments,
}

impl work::Sink for Outlet {
    type Content = StoredMessage;

    fn deliver(
        &mut self,
        Receipt { index, attempt, is_redelivery }: Receipt,
        StoredMessage { payload, .. }: StoredMessage,
    ) {
        self.delivered.fetch_add(1, Relaxed);
        let count = if self.shows_count { attempt - 1 } else { 0 };
        let (payload, released) =
            if is_redelivery { self.amendments.apply(index, payload) } else { (payload, 0) };
        let delivered = Delivered { index, redelivered: is_redelivery, count, released };
        if self.is_get {
            self.found = Some((delivered, payload));
        } else {
            self.notices.send(WithBody(Notice::Deliver(self.id, delivered), payload));
        }
    }

    fn end(&mut self, stats: &work::Stats, read_error: Option<&str>) {
        if !self.is_get {
            return self.notices.send(Notice::Drained(self.id).into());
        }
        let (delivered, payload) = self.found.take().unzip();
        let answer =
            read_error.map_or(Ok((counts(stats), delivered)), |it| Err(QueueError::Refused(it.to_owned())));
        self.notices.send(WithBody(Notice::Answer(self.id, answer), payload.unwrap_or_default()));
    }
}

pub(super) fn requeue_all(engine: &mut Engine, link: u64) {
    for (index, _) in engine.held_by(link) {
        engine.settle(index, Claim::Holder(link), work::Outcome::Interrupted);
    }
}
