//! Closes the open ledger early while the tenant is near its storage quota, and stops producers at the quota.
//!
//! An open ledger cannot be trimmed. Without early rollover, messages that were consumed long ago would fill
//! a quota that is small compared to the ledger size, and consuming the backlog would not end a refusal.

use super::state::TopicState;
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, Position};
use std::time::Duration;

/// Above half of the quota, a ledger is closed when it holds the quota divided by this number.
const LEDGERS_PER_QUOTA: u64 = 256;
/// The shortest time between two early rollovers of a topic. Each one is a metadata transaction.
const INTERVAL: Duration = Duration::from_secs(1);

/// The early rollovers of one topic.
#[derive(Default)]
pub(crate) struct QuotaRollover {
    not_before: Mono,
}

impl QuotaRollover {
    /// Starts a rollover if one is due. It needs no timer: a change of the tenant's usage wakes the topic.
    fn run(&mut self, topic: &mut TopicState, now: Mono) {
        let Some(max) = topic.quotas.storage_max else { return };
        let stored = topic.size.tenant_stored();
        if stored < max / 2 || now < self.not_before || topic.closing || !topic.log.has_open_ledger() {
            return;
        }
        let end = topic.log.end();
        let open_bytes = topic.log.size_between(Position::new(end.ledger, EntryId(0)), end);
        if open_bytes > if stored >= max { 0 } else { max / LEDGERS_PER_QUOTA } {
            self.not_before = now + INTERVAL;
            topic.log.roll_now();
        }
    }
}

impl Part for QuotaRollover {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.run(turn.topic, turn.now);
        let limit = turn.topic.storage_limit().filter(|_| !turn.topic.closing)?;
        Some(Effect::DrainProducers(limit.into()))
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        None
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        false
    }
}
