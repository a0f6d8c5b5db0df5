//! Sends that wait for an answer, in the order in which the topic received them.
//!
//! Clients match each answer against the oldest send that they still wait for, so a producer's receipts and errors must leave in
//! the order of its sends. A send that the connection rejected therefore waits here behind the sends before it.

use super::ProducerKey;
use super::messages::Rejection;
use super::peer::Peer;
use geminga_common::budget::Permit;
use geminga_common::ids::{Position, ProducerId};
use geminga_proto::encode;
use geminga_proto::pulsar::ServerError;
use std::collections::VecDeque;
use std::sync::Arc;

/// The ids that the answer to a send repeats.
pub(super) struct SequenceIds {
    pub(super) first: u64,
    pub(super) highest: Option<u64>,
}

/// Consecutive sends of one producer.
pub(super) struct Run {
    pub(super) producer: ProducerKey,
    pub(super) peer: Arc<Peer>,
    pub(super) id: ProducerId,
    /// Sends that are not answered yet.
    pub(super) sends: VecDeque<SequenceIds>,
    /// The send that followed them, if the connection rejected it.
    pub(super) rejection: Option<Rejection>,
    /// Share of the publish budget, released with the run.
    pub(super) _permit: Permit,
}

/// The unanswered sends of a topic, in append order.
#[derive(Default)]
pub(super) struct PendingSends {
    runs: VecDeque<Run>,
}

impl PendingSends {
    pub(super) fn push(&mut self, run: Run) {
        self.runs.push_back(run);
    }

    /// Sends receipts for up to `count` sends of the oldest run, stored from `first` on. Returns the producer and the number of
    /// receipts, or `None` if nothing is pending.
    pub(super) fn acknowledge(&mut self, first: Position, count: usize) -> Option<(ProducerKey, usize)> {
        let run = self.runs.front_mut()?;
        let count = count.min(run.sends.len());
        let mut push = run.peer.outbox.push();
        for (ids, entry) in run.sends.drain(..count).zip(first.entry.0..) {
            push.frame(|out| {
                encode::send_receipt(run.id.0, ids.first, ids.highest, first.ledger.0, entry, out)
            });
        }
        Some((run.producer, count))
    }

    /// Fails the newest `count` sends with a retryable error, and returns their producers.
    pub(super) fn fail_newest(&mut self, count: usize, text: &str) -> Vec<ProducerKey> {
        let mut older = self.runs.iter().map(|run| run.sends.len()).sum::<usize>().saturating_sub(count);
        let mut producers = Vec::new();
        for run in &mut self.runs {
            let kept = older.min(run.sends.len());
            older -= kept;
            if kept < run.sends.len() {
                producers.push(run.producer);
            }
            for ids in run.sends.drain(kept..) {
                // For a batch, clients expect the higher of the two ids.
                let sequence_id = ids.first.max(ids.highest.unwrap_or(0));
                crate::service::send_error(
                    &run.peer,
                    run.id,
                    sequence_id,
                    ServerError::PersistenceError,
                    text,
                );
            }
        }
        producers
    }

    /// Removes the oldest run if all its sends are answered.
    pub(super) fn pop_answered(&mut self) -> Option<Run> {
        self.runs.pop_front_if(|run| run.sends.is_empty())
    }
}
