//! Passes a queue's dead letters to its protocol, one batch at a time.
//! Those that fail are repeated, and do not stop the others.

use crate::queue::protocol::{DeadLetter, Protocol};
use crate::queue::types::QueueSpec;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_queue::DeathReason;
use geminga_broker_rules::stored_message::StoredMessage;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The bytes of refused messages that may wait. More are dropped, as without dead-lettering.
const REFUSED_BYTES_MAX: usize = 8 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct DeadLetters<'a> {
    protocol: &'a dyn Protocol,
    spec: &'a QueueSpec,
    waiting: Vec<DeadLetter>,
    failed: Vec<DeadLetter>,
    retry_at: Instant,
    refused_bytes: usize,
    /// Returns the indexes that are done, and the other letters.
    storing: Option<BoxFuture<'a, (BTreeSet<u64>, Vec<DeadLetter>)>>,
}

impl<'a> DeadLetters<'a> {
    pub(super) fn new(protocol: &'a dyn Protocol, spec: &'a QueueSpec) -> Self {
        Self {
            protocol,
            spec,
            waiting: Default::default(),
            failed: Default::default(),
            retry_at: Instant::now(),
            refused_bytes: Default::default(),
            storing: Default::default(),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.storing.is_some() || !self.waiting.is_empty() || !self.failed.is_empty()
    }

    fn push(&mut self, index: Option<u64>, payload: Bytes, reason: DeathReason) {
        self.waiting.push(DeadLetter { payload, reason, is_retry: false, taken_by: Vec::new(), index });
    }

    pub(super) fn add(&mut self, batch: Vec<(u64, StoredMessage, DeathReason)>) {
        batch
            .into_iter()
            .for_each(|(index, message, reason)| self.push(Some(index), message.payload, reason));
    }

    /// Adds a message that was not admitted.
    pub(super) fn refuse(&mut self, payload: Bytes) {
        if self.refused_bytes < REFUSED_BYTES_MAX {
            self.refused_bytes += payload.len();
            self.push(None, payload, DeathReason::Overflow);
        }
    }

    /// Tries the next batch, and returns the indexes that are stored. Never completes without a batch. Cancel-safe.
    pub(super) async fn stored(&mut self) -> BTreeSet<u64> {
        if self.storing.is_none() && self.is_busy() {
            if self.waiting.is_empty() {
                sleep_until(self.retry_at).await;
            }
            let mut batch =
                if Instant::now() >= self.retry_at { std::mem::take(&mut self.failed) } else { Vec::new() };
            batch.append(&mut self.waiting);
            let protocol = self.protocol;
            let spec = self.spec;
            let indexes =
                |batch: &[DeadLetter]| batch.iter().filter_map(|it| it.index).collect::<BTreeSet<_>>();
            self.storing = Some(Box::pin(async move {
                let all = indexes(&batch);
                protocol.dead_letter(spec, &mut batch).await;
                (&all - &indexes(&batch), batch)
            }));
        }
        let Some(storing) = &mut self.storing else { return std::future::pending().await };
        let (done, failed) = storing.await;
        self.storing = None;
        if self.failed.is_empty() {
            self.retry_at = Instant::now() + RETRY_INTERVAL;
        }
        self.failed.extend(failed.into_iter().map(|it| DeadLetter { is_retry: true, ..it }));
        let refused = self.waiting.iter().chain(&self.failed).filter(|it| it.index.is_none());
        self.refused_bytes = refused.map(|it| it.payload.len()).sum();
        done
    }
}
