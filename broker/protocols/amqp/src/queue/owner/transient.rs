//! A non-durable queue. It has no topic, so the engine runs on the queue's own task, over messages in memory or in
//! temporary files.

use super::memory::Memory;
use super::spill::Spill;
use crate::entry::Message;
use crate::queue::types::QueueError;
use bytes::Bytes;
use geminga_broker_gateway::Engine;
use geminga_broker_gateway::session::QueueRate;
use geminga_broker_queue::Need;
use geminga_broker_rules::stored_message::{Place, QueueMessage, StoredMessage};
use geminga_common::budget::Permit;
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// The bytes of one queue in memory.
const MEMORY_BYTES_MAX: u64 = 64 << 20;
/// Counted for each message in addition to its payload, in memory and in a file.
const OVERHEAD: [u64; 2] = [256, 1024];
const READ_BYTES: usize = 1 << 20;
const READ_RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Transient {
    pub(super) engine: Engine,
    budgets: Memory,
    in_memory: BTreeMap<u64, (Bytes, [Permit; 2])>,
    memory_bytes: u64,
    spill: Spill,
    last_index: u64,
    rate: QueueRate,
    paused_until: Mono,
    has_warned: bool,
}

impl Transient {
    pub(super) fn new(engine: Engine, budgets: Memory, spill: Spill, rate: QueueRate) -> Self {
        Self {
            engine,
            budgets,
            in_memory: Default::default(),
            memory_bytes: Default::default(),
            spill,
            last_index: Default::default(),
            rate,
            paused_until: Default::default(),
            has_warned: false,
        }
    }

    pub(super) async fn push(&mut self, payload: Bytes) -> Result<(), QueueError> {
        self.last_index += 1;
        let [in_memory, in_file] = OVERHEAD.map(|more| payload.len() as u64 + more);
        if let Some(memory) =
            self.budgets.take_memory(in_memory).filter(|_| self.memory_bytes < MEMORY_BYTES_MAX)
        {
            self.memory_bytes += memory[0].bytes();
            self.in_memory.insert(self.last_index, (payload.clone(), memory));
        } else {
            let mut refused = |reason: &str| {
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(reason, "a non-durable queue refuses messages");
                }
                QueueError::Refused(format!("a non-durable queue cannot grow: {reason}"))
            };
            let space = self
                .budgets
                .take_disk(in_file)
                .ok_or_else(|| refused("the space for such queues is used up"))?;
            let written = Box::pin(self.spill.push(self.last_index, &payload, space)).await;
            written.map_err(|error| refused(&format!("cannot write to the temporary directory: {error}")))?;
        }
        self.engine.insert(message(self.last_index, payload));
        Ok(())
    }

    async fn load(&mut self) -> std::io::Result<()> {
        let wanted = self.engine.wanted();
        let mut found: Vec<_> =
            wanted.iter().map_while(|index| Some((*index, self.in_memory.get(index)?.0.clone()))).collect();
        if found.is_empty() {
            found = Box::pin(self.spill.read(&wanted, READ_BYTES)).await?;
        }
        self.engine.fill(found.into_iter().map(|(index, payload)| message(index, payload)));
        Ok(())
    }

    /// Delivers, expires and drops what it can. Returns after how long it must be called again.
    pub(super) async fn advance(&mut self, clock: &dyn Clock) -> Duration {
        loop {
            let now = clock.mono();
            let now_ms = clock.wall_ms();
            self.engine.supply.is_paused = now < self.paused_until;
            let need = self.engine.advance(now_ms, &mut |bytes| {
                self.paused_until = self.rate.charge(bytes, now);
                now >= self.paused_until
            });
            for index in &self.engine.changes.finished {
                match self.in_memory.remove(index) {
                    Some((_, memory)) => self.memory_bytes -= memory[0].bytes(),
                    None => self.spill.remove(*index),
                }
            }
            self.engine.changes.clear();
            match need {
                Need::Turn => tokio::task::yield_now().await,
                Need::Resume => return self.paused_until.saturating_sub(now),
                Need::Load => {
                    let Err(error) = self.load().await else { continue };
                    tracing::warn!(%error, "a non-durable queue cannot read its temporary file");
                    self.engine.end_polls(Some(now_ms), Some(&error.to_string()));
                    return READ_RETRY_INTERVAL;
                }
                _ => {
                    self.engine.end_polls(Some(now_ms), None);
                    let wake_ms = self.engine.stats().wake_ms;
                    return wake_ms
                        .map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms)));
                }
            }
        }
    }
}

/// Without a topic, the index stands for the position.
fn message(index: u64, payload: Bytes) -> QueueMessage {
    let attributes = Message::decode(&payload).unwrap_or_default().attributes();
    let place = Place { position: Position::new(LedgerId(0), EntryId(index)), nth: 0, batch_size: 1 };
    QueueMessage {
        index,
        attributes,
        key: None,
        bytes: payload.len(),
        content: StoredMessage { payload, place, publish_ms: attributes.arrival_ms, metadata: None },
    }
}
