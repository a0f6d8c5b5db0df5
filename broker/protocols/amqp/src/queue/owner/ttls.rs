//! The times to live that a queue has had. As in RabbitMQ, a message keeps the one under which it has arrived.

use crate::queue::types::Settings;
use bytes::{Buf as _, Bytes};
use geminga_broker_gateway::DerivedState;
use geminga_broker_gateway::table::Rows;
use geminga_broker_queue::NEVER;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::DeclaredTtl;

/// The row has the current value, then the earlier ones with their ends, all as big-endian `u64`. Only a queue that has
/// had a policy for its time to live, or was restored with its expired messages, has it.
const KEY: Bytes = Bytes::from_static(b"ttls");
/// Older messages get the oldest of these.
const EARLIER_MAX: usize = 16;

/// The TTL that removes a queue's messages. A stream's limit is its topic's retention, and dead letters live on.
#[must_use]
pub fn declared_ttl(settings: &Settings) -> Option<DeclaredTtl> {
    let ms = settings.message_ttl_ms.filter(|_| !settings.is_stream && !settings.dead_letters)?;
    Some(DeclaredTtl { ms, exemption: (KEY, Bytes::copy_from_slice(&NEVER.to_be_bytes())) })
}

pub(super) struct Ttls {
    current: u64,
    /// Each after the time at which it has ended.
    pub(super) earlier: Vec<(u64, u64)>,
    state: Option<DerivedState>,
}

impl Ttls {
    pub(super) fn in_memory(settings: &Settings) -> Self {
        Self { current: settings.message_ttl_ms.unwrap_or(NEVER), earlier: Vec::new(), state: None }
    }

    /// [`Self::change`] must follow.
    pub(super) fn stored(settings: &Settings, (state, rows): (DerivedState, Rows)) -> Self {
        let mut row = rows.get(&KEY).cloned().unwrap_or_default();
        let current = row.try_get_u64().ok().or(settings.declared_ttl_ms).unwrap_or(NEVER);
        let earlier = std::iter::from_fn(|| row.try_get_u64().ok().zip(row.try_get_u64().ok())).collect();
        Self { current, earlier, state: Some(state) }
    }

    /// Applies the settings to the messages from this time on.
    pub(super) async fn change(&mut self, settings: &Settings, from_ms: u64) -> Result<(), TopicError> {
        let old = std::mem::replace(&mut self.current, settings.message_ttl_ms.unwrap_or(NEVER));
        if old == self.current {
            return Ok(());
        }
        self.earlier.push((from_ms, old));
        self.earlier.drain(..self.earlier.len().saturating_sub(EARLIER_MAX));
        let Some(state) = &self.state else { return Ok(()) };
        let numbers = std::iter::once(self.current).chain(self.earlier.iter().flat_map(|it| [it.0, it.1]));
        state.write(vec![(KEY, Some(numbers.flat_map(u64::to_be_bytes).collect()))]).await
    }
}
