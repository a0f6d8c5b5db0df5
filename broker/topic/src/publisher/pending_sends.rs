//! Sends that wait for an answer, in the order in which the topic received them.
//!
//! Clients match each answer against their oldest pending send, so a producer's receipts and errors must leave in
//! the order of its sends. A rejected send or a duplicate therefore waits here behind the sends before it. That
//! also keeps a duplicate from being confirmed before its original is durable.

use super::sequences::Progress;
use crate::batch_types::{Appended, BatchRefusal};
use crate::indexed::bounds;
use crate::quota::PublishPermit;
use crate::request::ProducerKey;
use crate::sink::{ProducerSink, Rejection, SequenceIds};
use crate::state::TopicState;
use geminga_broker_rules::Reply;
use geminga_broker_rules::format::BatchSequence;
use geminga_common::clock::Mono;
use geminga_common::ids::{Position, TransactionId};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tracing::Span;

/// A send whose delivery is delayed.
pub(crate) struct DelayedSend {
    /// Its index in [`Run::sends`].
    pub(crate) index: usize,
    pub(crate) due_ms: u64,
    pub(crate) key_hash: u32,
}

/// Consecutive sends of one producer: those that are stored, then duplicates, then at most one rejected send.
pub(crate) struct Run {
    pub(crate) producer: ProducerKey,
    pub(crate) transaction: Option<TransactionId>,
    pub(crate) sink: Arc<dyn ProducerSink>,
    pub(crate) sends: Vec<SequenceIds>,
    /// With deduplication, the producer's name and its progress after each of `sends`.
    pub(crate) progress: Option<(Arc<str>, Vec<Progress>)>,
    /// Set if the run is one batch that is answered with its index. A duplicate has no `sends`.
    pub(crate) batch: Option<PendingBatch>,
    pub(crate) delayed: Vec<DelayedSend>,
    pub(crate) duplicates: Vec<SequenceIds>,
    pub(crate) rejection: Option<Rejection>,
    /// The share of the broker's publish budget that is released when this run is answered.
    pub(crate) permit: Option<PublishPermit>,
    /// Ends when the run is answered and dropped. Disabled for all but a sample of runs.
    pub(crate) span: Span,
    /// When the topic received the sends.
    received: Mono,
    /// The number of leading sends that have a receipt.
    answered: usize,
}

impl Run {
    pub(crate) fn new(
        producer: ProducerKey,
        sink: Arc<dyn ProducerSink>,
        capacity: usize,
        received: Mono,
    ) -> Self {
        Self {
            producer,
            sink,
            sends: Vec::with_capacity(capacity),
            transaction: None,
            progress: None,
            batch: None,
            delayed: Vec::new(),
            duplicates: Vec::new(),
            rejection: None,
            permit: None,
            span: Span::none(),
            received,
            answered: 0,
        }
    }

    /// The producer's name and progress after the first `sends` sends, if there are any.
    pub(crate) fn progress_after(&self, sends: usize) -> Option<(&Arc<str>, Progress)> {
        let (name, progress) = self.progress.as_ref()?;
        Some((name, *progress.get(sends.checked_sub(1)?)?))
    }

    fn record_latency(&self, topic: &mut TopicState) {
        let now = topic.mono();
        let entries = self.sends.len() as u64;
        let latency = now.saturating_sub(self.received);
        topic.context.publish_latency.observe(latency);
        topic.context.metrics.publishes.observe(latency, entries);
        if topic.name.is_persistent() {
            topic.storage_meter.written(entries, latency, now);
        }
    }

    fn unanswered(&self) -> &[SequenceIds] {
        &self.sends[self.answered..]
    }
}

/// The unanswered sends of a topic, in append order.
#[derive(Default)]
pub(crate) struct PendingSends {
    runs: VecDeque<Run>,
    /// Failed sends may be stored all the same, so their transactions can end only after the topic is loaded again.
    pub(crate) is_in_doubt: bool,
}

impl PendingSends {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(crate) fn push(&mut self, run: Run, topic: &mut TopicState) {
        if let (Some(id), Some(buffer)) = (run.transaction, &mut topic.transactions) {
            buffer.write_started(id, topic.log.end());
        }
        self.runs.push_back(run);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    /// Sends receipts for up to `count` sends of the oldest run, stored from `first` on. Returns the run and the
    /// indexes of those sends, or `None` if nothing is pending.
    pub(crate) fn acknowledge(
        &mut self,
        first: Position,
        count: usize,
        topic: &mut TopicState,
    ) -> Option<(&Run, Range<usize>)> {
        let run = self.runs.front_mut()?;
        let indexes = run.answered..run.answered + count.min(run.unanswered().len());
        run.sink.receipts(first, &run.sends[indexes.clone()]);
        run.answered = indexes.end;
        run.batch.iter_mut().for_each(|batch| batch.position = Some(first));
        if let (Some(id), Some(buffer)) = (run.transaction, &mut topic.transactions) {
            buffer.written(id, first, indexes.len() as u64);
        }
        if run.unanswered().is_empty() {
            run.record_latency(topic);
        }
        Some((run, indexes))
    }

    /// Fails the newest `count` sends, and the duplicates after the first of them, with a retryable error.
    /// Returns their producers.
    pub(crate) fn fail_newest(&mut self, count: usize, reason: &str) -> Vec<ProducerKey> {
        let mut older =
            self.runs.iter().map(|run| run.unanswered().len()).sum::<usize>().saturating_sub(count);
        let mut producers = Vec::new();
        for run in &mut self.runs {
            let kept = older.min(run.unanswered().len());
            older -= kept;
            let has_duplicates = !run.duplicates.is_empty() || (run.batch.is_some() && run.sends.is_empty());
            if kept < run.unanswered().len() || (!producers.is_empty() && has_duplicates) {
                run.batch = None;
                producers.push(run.producer);
                geminga_common::trace::fail(&run.span, reason);
                run.sink.failed(&run.unanswered()[kept..], reason);
                run.sink.failed(&std::mem::take(&mut run.duplicates), reason);
                run.sends.truncate(run.answered + kept);
            }
        }
        producers
    }

    /// Removes the oldest run if all its stored sends are answered.
    pub(crate) fn pop_answered(&mut self, topic: &mut TopicState) -> Option<Run> {
        let mut run = self.runs.pop_front_if(|run| run.unanswered().is_empty())?;
        run.batch.take().into_iter().for_each(|batch| batch.confirm(topic));
        if let (Some(id), Some(buffer), false) = (run.transaction, &mut topic.transactions, self.is_in_doubt)
        {
            buffer.write_finished(id);
        }
        Some(run)
    }
}

/// A batch or duplicate that waits for its answer. Dropping it tells the client to repeat the batch.
pub(crate) struct PendingBatch {
    /// Known in advance, because only the newest appends can fail.
    pub(crate) index: u64,
    pub(crate) position: Option<Position>,
    pub(crate) messages: u32,
    pub(crate) max_time_ms: u64,
    /// `None` for a duplicate too.
    pub(crate) sequence: Option<BatchSequence>,
    pub(crate) reply: Answer,
}

impl PendingBatch {
    pub(crate) fn confirm(self, topic: &mut TopicState) {
        self.reply.send(Ok(Ok(Appended {
            index: self.index,
            position: self.position,
            first: bounds::known(topic).first,
        })));
    }
}

pub(crate) type Answer = Reply<Result<Appended, BatchRefusal>>;
