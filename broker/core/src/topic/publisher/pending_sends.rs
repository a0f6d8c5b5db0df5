//! Sends that wait for an answer, in the order in which the topic received them.
//!
//! Clients match each answer against their oldest pending send, so a producer's receipts and errors must leave in
//! the order of its sends. A send that the protocol rejected therefore waits here behind the sends before it.

use crate::quota::PublishPermit;
use crate::topic::context::TopicContext;
use crate::topic::request::{ProducerKey, Rejection};
use crate::topic::sink::{ProducerSink, SequenceIds};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use std::collections::VecDeque;
use std::sync::Arc;

/// Consecutive sends of one producer.
pub(super) struct Run {
    pub(super) producer: ProducerKey,
    /// The producer's next send after these, if the protocol layer rejected it.
    pub(super) rejection: Option<Rejection>,
    /// When the topic received the sends.
    received: Mono,
    sink: Arc<dyn ProducerSink>,
    sends: Vec<SequenceIds>,
    /// The number of leading sends that have a receipt.
    answered: usize,
    /// These sends' share of the broker's publish budget, released when this struct is dropped.
    _permit: PublishPermit,
}

impl Run {
    pub(super) fn new(
        producer: ProducerKey,
        sink: Arc<dyn ProducerSink>,
        sends: Vec<SequenceIds>,
        rejection: Option<Rejection>,
        permit: PublishPermit,
        received: Mono,
    ) -> Self {
        Self { producer, rejection, received, sink, sends, answered: 0, _permit: permit }
    }

    fn unanswered(&self) -> &[SequenceIds] {
        &self.sends[self.answered..]
    }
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

    /// Sends receipts for up to `count` of the oldest consecutive sends of one producer, stored from `first`
    /// on. Returns the producer and the number of receipts, or `None` if nothing is pending.
    pub(super) fn acknowledge(
        &mut self,
        first: Position,
        count: usize,
        context: &TopicContext,
    ) -> Option<(ProducerKey, usize)> {
        let run = self.runs.front_mut()?;
        let count = count.min(run.unanswered().len());
        run.sink.receipts(first, &run.unanswered()[..count]);
        run.answered += count;
        if run.unanswered().is_empty() {
            context.publish_latency.observe(context.clock.mono().saturating_sub(run.received));
        }
        Some((run.producer, count))
    }

    /// Fails the newest `count` sends with a retryable error, and returns their producers.
    pub(super) fn fail_newest(&mut self, count: usize, reason: &str) -> Vec<ProducerKey> {
        let mut older =
            self.runs.iter().map(|run| run.unanswered().len()).sum::<usize>().saturating_sub(count);
        let mut producers = Vec::new();
        for run in &mut self.runs {
            let kept = older.min(run.unanswered().len());
            older -= kept;
            if kept < run.unanswered().len() {
                producers.push(run.producer);
                run.sink.failed(&run.unanswered()[kept..], reason);
                run.sends.truncate(run.answered + kept);
            }
        }
        producers
    }

    /// Removes the oldest run (consecutive sends of one producer) if all its sends are answered.
    pub(super) fn pop_answered(&mut self) -> Option<Run> {
        self.runs.pop_front_if(|run| run.unanswered().is_empty())
    }
}
