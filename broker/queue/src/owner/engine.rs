//! Translates between the commands of links and the work-queue engine.

use crate::link::{Command, Delivered, Notice, Sink};
use crate::protocol::{DeathReason, Protocol};
use crate::types::{Outcome, Overflow, QueueError, Settings, Stats};
use bytes::Bytes;
use geminga_broker_dispatch::work::{self, Claim, DeadLetterSink, NEVER, Policy, Priorities, Receipt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc;

pub(super) type Engine = work::Queue<Outlet>;
/// A batch of dead letters, or `None` when the engine has ended. The engine limits the bytes in transit.
pub(super) type Event = Option<Vec<(u64, Bytes, DeathReason)>>;

/// The arguments with which an engine is created or reconfigured.
pub(super) fn rules(
    settings: &Settings,
    events: mpsc::Sender<Event>,
) -> (Policy, Option<DeadLetterSink<Bytes>>) {
    let policy = Policy {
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
    };
    let dead_letters: DeadLetterSink<Bytes> = Box::new(move |letters| drop(events.try_send(Some(letters))));
    (policy, settings.dead_letters.then_some(dead_letters))
}

pub(super) fn message(protocol: &dyn Protocol, index: u64, content: Bytes) -> work::Message<Bytes> {
    work::Message {
        index,
        attributes: protocol.attributes(&content),
        key: None,
        bytes: content.len(),
        content,
    }
}

pub(super) fn counts(stats: &work::Stats) -> Stats {
    Stats { ready: stats.ready, unacked: stats.held, consumers: stats.consumers, ..Stats::default() }
}

/// A consumer, or a `get`.
pub(super) struct Outlet {
    pub(super) notices: Sink<Notice>,
    pub(super) id: u64,
    pub(super) shows_count: bool,
    pub(super) is_get: bool,
    pub(super) found: Option<(Delivered, Bytes)>,
    pub(super) delivered: Arc<AtomicU64>,
}

impl work::Sink for Outlet {
    type Content = Bytes;

    fn deliver(&mut self, Receipt { index, attempt, is_redelivery }: Receipt, payload: Bytes) {
        self.delivered.fetch_add(1, Relaxed);
        let count = if self.shows_count { attempt - 1 } else { 0 };
        let delivered = Delivered { index, redelivered: is_redelivery, count };
        if self.is_get {
            self.found = Some((delivered, payload));
        } else {
            (self.notices)(Notice::Deliver(self.id, delivered), payload);
        }
    }

    fn end(&mut self, stats: &work::Stats, read_error: Option<&str>) {
        let (delivered, payload) = self.found.take().unzip();
        let answer =
            read_error.map_or(Ok((counts(stats), delivered)), |it| Err(QueueError::Refused(it.to_owned())));
        (self.notices)(Notice::Answer(self.id, answer), payload.unwrap_or_default());
    }
}

/// Applies a credit or a settlement.
pub(super) fn apply(engine: &mut Engine, link: u64, command: &Command) {
    match *command {
        Command::Credit { consumer, messages, bytes } => {
            engine.consumers.credit((link, consumer), messages, bytes)
        }
        Command::Settle(index, outcome) => {
            let outcome = match outcome {
                Outcome::Ack => work::Outcome::Ack,
                Outcome::Reject => work::Outcome::Reject,
                Outcome::Requeue => work::Outcome::Release(None),
                Outcome::Unsent => work::Outcome::Unsent,
                Outcome::Interrupted => work::Outcome::Interrupted,
            };
            engine.settle(index, Claim::Holder(link), outcome);
        }
        _ => {}
    }
}

pub(super) fn requeue_all(engine: &mut Engine, link: u64) {
    for (index, _) in engine.held_by(link) {
        engine.settle(index, Claim::Holder(link), work::Outcome::Interrupted);
    }
}
