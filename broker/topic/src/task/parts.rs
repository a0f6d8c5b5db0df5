//! The parts of a topic, in the order in which they finish a turn.

use crate::compaction::Compactor;
use crate::context::Now;
use crate::delay_index;
use crate::inactivity::Inactivity;
use crate::indexed::{batch_index, bounds};
use crate::list_waits::ListWaits;
use crate::message::Message;
use crate::offloader::Offloader;
use crate::part::{Effect, Part, Turn};
use crate::publisher::Publisher;
use crate::quota_rollover::QuotaRollover;
use crate::retention::Retention;
use crate::subscriptions::{self, Delivery, Expiry};
use crate::task::non_persistent::NonPersistent;
use crate::transactions::Transactions;
use geminga_common::clock::Mono;

pub(super) struct Parts {
    pub(super) retention: Retention,
    pub(super) quota_rollover: QuotaRollover,
    pub(super) held: Option<HeldClients>,
    pub(super) expiry: Expiry,
    pub(super) inactivity: Inactivity,
    pub(super) transactions: Transactions,
    pub(super) offloader: Offloader,
    pub(super) publisher: Publisher,
    pub(super) indexes: Indexes,
    pub(super) compactor: Compactor,
    pub(super) delivery: Delivery,
    pub(super) non_persistent: Option<Box<NonPersistent>>,
    pub(super) cursors: Cursors,
    pub(super) list_waits: ListWaits,
}

impl Parts {
    /// The pattern names every field, so a new part does not compile until it is listed.
    pub(super) fn all(&mut self) -> [Option<&mut dyn Part>; 14] {
        let Self {
            retention,
            quota_rollover,
            held,
            expiry,
            inactivity,
            transactions,
            offloader,
            publisher,
            indexes,
            compactor,
            delivery,
            non_persistent,
            cursors,
            list_waits,
        } = self;
        [
            Some(retention),
            Some(quota_rollover),
            held.as_mut().map(|it| it as _),
            Some(expiry),
            Some(inactivity),
            Some(transactions),
            Some(offloader),
            Some(publisher),
            Some(indexes),
            Some(compactor),
            Some(delivery),
            non_persistent.as_deref_mut().map(|it| it as _),
            Some(cursors),
            Some(list_waits),
        ]
    }
}

/// New clients that wait while a topic that was just loaded checks its backlog.
///
/// The check needs a read. Without the wait, the first consumer would receive messages that expired while the topic
/// was not loaded, and the first producer would get past a quota.
pub(super) struct HeldClients {
    pub(super) deadline: Mono,
    pub(super) requests: Vec<Message>,
}

impl Part for HeldClients {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        (!turn.is_checking_backlog || turn.now >= self.deadline).then_some(Effect::AdmitHeldClients)
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        Some(self.deadline)
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        true
    }
}

impl Part for Expiry {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.run(turn.subs, turn.topic);
        None
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        self.deadline()
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        false
    }
}

/// Stores the index of batches and the delay index, which are shared state.
pub(super) struct Indexes;

impl Part for Indexes {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        batch_index::maintain(turn.topic);
        bounds::publish(turn.topic);
        delay_index::maintain(turn.topic);
        None
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(
            batch_index::wake_ms(turn.topic).into_iter().chain(turn.topic.delay_index.wake_ms()).min(),
            now,
        )
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        false
    }
}

impl Part for Delivery {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.dispatch_all(turn.subs, turn.topic, &turn.published);
        // The entries of a non-persistent topic do not outlast the turn.
        while self.has_more() && !turn.topic.name.is_persistent() {
            self.dispatch_all(turn.subs, turn.topic, &turn.published);
        }
        None
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        None
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        !turn.topic.policies.replication_targets.is_empty()
    }
}

/// Writes the cursors of the subscriptions, and runs their timers.
pub(super) struct Cursors;

impl Part for Cursors {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        subscriptions::finish_turn(turn.subs, turn.topic);
        None
    }

    fn deadline(&self, turn: &Turn<'_>, _: Now) -> Option<Mono> {
        turn.subs.deadline()
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        turn.subs.is_changing() || turn.subs.is_writing()
    }
}
