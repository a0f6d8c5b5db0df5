//! Passes a queue's dead letters to its protocol, one batch at a time.

use crate::protocol::{DeathReason, Protocol};
use crate::types::QueueSpec;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;

/// The bytes of refused messages that may wait. More are dropped, as without dead-lettering.
const REFUSED_BYTES_MAX: usize = 8 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct DeadLetters<'a> {
    protocol: &'a dyn Protocol,
    spec: &'a QueueSpec,
    waiting: Vec<(Bytes, DeathReason)>,
    refused_bytes: usize,
    /// Whether `waiting` has a batch of the engine.
    is_from_engine: bool,
    storing: Option<BoxFuture<'a, bool>>,
}

impl<'a> DeadLetters<'a> {
    pub(super) fn new(protocol: &'a dyn Protocol, spec: &'a QueueSpec) -> Self {
        Self { protocol, spec, waiting: Vec::new(), refused_bytes: 0, is_from_engine: false, storing: None }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.storing.is_some() || !self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, batch: Vec<(Bytes, DeathReason)>) {
        self.waiting.extend(batch);
        self.is_from_engine = true;
    }

    /// Adds a message that was not admitted.
    pub(super) fn refuse(&mut self, payload: Bytes) {
        if self.spec.settings.dead_letters && self.refused_bytes < REFUSED_BYTES_MAX {
            self.refused_bytes += payload.len();
            self.waiting.push((payload, DeathReason::Overflow));
        }
    }

    /// Stores the next batch, and returns whether it included the engine's. Never completes without one. Cancel-safe.
    pub(super) async fn stored(&mut self) -> bool {
        if self.storing.is_none() && !self.waiting.is_empty() {
            let Self { protocol, spec, waiting, is_from_engine, .. } =
                std::mem::replace(self, Self::new(self.protocol, self.spec));
            self.storing = Some(Box::pin(async move {
                while !protocol.dead_letter(spec, waiting.clone()).await {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                is_from_engine
            }));
        }
        let Some(storing) = &mut self.storing else { return std::future::pending().await };
        let is_from_engine = storing.await;
        self.storing = None;
        is_from_engine
    }
}
