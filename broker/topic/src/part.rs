//! The interface between a topic's task and its parts.

use crate::context::Now;
use crate::state::TopicState;
use crate::subscriptions::table::Subscriptions;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::meter::Meter;
use geminga_common::clock::Mono;
use std::time::Duration;

/// A part of a topic. The task calls these methods on all parts, so none can lack a timer or be unloaded too early.
pub(crate) trait Part {
    /// Does the work that is due after the messages of a turn. It must not wait.
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect>;

    /// When the part needs a turn even if no message arrives. That turn must move or end the deadline.
    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono>;

    /// Whether an unload would interrupt its work, or lose state that is not stored.
    fn is_busy(&self, turn: &mut Turn<'_>) -> bool;
}

/// The shared state, and what the parts know of each other.
pub(crate) struct Turn<'a> {
    pub(crate) topic: &'a mut TopicState,
    pub(crate) subs: &'a mut Subscriptions,
    pub(crate) now: Mono,
    /// The rates of published messages and bytes.
    pub(crate) published: Meter<2>,
    /// The messages that were published since the topic was loaded.
    pub(crate) published_total: u64,
    /// Whether a producer or consumer other than a replicator is connected.
    pub(crate) has_clients: bool,
    /// Whether the topic has producers, pending sends, held clients or transactions to coordinate.
    pub(crate) is_in_use: bool,
    /// Whether retention is reading the backlog.
    pub(crate) is_checking_backlog: bool,
}

/// Work that concerns other parts. The task does it before it calls the next part.
pub(crate) enum Effect {
    /// Refuses new sends, and closes each producer after its last receipt.
    DrainProducers(TopicError),
    /// Handles the requests of the clients that have waited for the check of the backlog.
    AdmitHeldClients,
    /// Deletes the topic, because it is inactive.
    Delete,
    /// Frees an unused non-persistent topic.
    Free,
    /// Closes the topic at once.
    Fail(TopicError),
}

impl Turn<'_> {
    /// The deadline for a time in milliseconds since 1970. A closing topic has none.
    pub(crate) fn wall_deadline(&self, at_ms: Option<u64>, now: Now) -> Option<Mono> {
        let at_ms = at_ms.filter(|_| !self.topic.closing)?;
        Some(now.mono + Duration::from_millis(at_ms.saturating_sub(now.wall_ms)))
    }
}
