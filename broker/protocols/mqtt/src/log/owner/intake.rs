//! Deduplicates and appends the entries of one writer, in order.
//!
//! An intake uses one producer on one load of the topic. The topic stores nothing from a producer after one of its
//! appends has failed, so the writer's repeats cannot be overtaken.

use super::partition::Partition;
use super::partitions::Partitions;
use super::state::Admission;
use crate::format::Summary;
use crate::log::layout::PartitionId;
use crate::log::types::{Answer, LogError, Outcome};
use crate::log::wire::{Append, MOVED};
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::session::Appender;
use geminga_broker_gateway::{Appended, BatchRefusal, NewBatch};
use geminga_broker_rpc::WithBody;
use geminga_broker_rules::quota::Arrival;
use geminga_broker_rules::{Reply, TopicError};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// By how much an entry may exceed `max_message_size`, so that a payload of that size fits with its topic name.
const ENVELOPE_BYTES: usize = 8 << 10;

struct Answers {
    send: Box<dyn Fn(u64, Answer) + Send + Sync>,
    failed: CancellationToken,
}

impl Answers {
    fn answer(&self, number: u64, outcome: Answer) {
        match outcome {
            Err(LogError::Unavailable) => self.failed.cancel(),
            outcome => (self.send)(number, outcome),
        }
    }
}

pub(in crate::log) struct Intake {
    partitions: Arc<Partitions>,
    id: PartitionId,
    partition: Option<Held<Partition>>,
    appender: Option<Appender>,
    /// Takes the moved messages while the storage quota refuses `appender`.
    mover: Option<Appender>,
    answers: Arc<Answers>,
}

impl Intake {
    /// `answer` receives the final outcomes, in any order, and must not block. The token is cancelled when the
    /// writer must repeat its unanswered entries through a new intake.
    pub(in crate::log) fn new(
        partitions: Arc<Partitions>,
        id: PartitionId,
        answer: impl Fn(u64, Answer) + Send + Sync + 'static,
    ) -> (Self, CancellationToken) {
        let failed = CancellationToken::new();
        let answers = Arc::new(Answers { send: Box::new(answer), failed: failed.clone() });
        (Self { partitions, id, partition: None, appender: None, mover: None, answers }, failed)
    }

    /// Waits for the publish rates and the budget, but not for storage.
    pub(in crate::log) async fn append(&mut self, append: Append) {
        let number = append.0.0;
        if !self.answers.failed.is_cancelled()
            && let Err(error) = self.try_append(append).await
        {
            self.answers.answer(number, Err(error));
        }
    }

    async fn try_append(&mut self, WithBody((number, (shard, epoch)), entry): Append) -> Outcome {
        let arrival = if epoch & MOVED == 0 { Arrival::New } else { Arrival::Moved };
        let epoch = epoch & !MOVED;
        let summary = Summary::of(&entry).ok_or_else(|| LogError::Refused("malformed entry".to_owned()))?;
        let partition = match &self.partition {
            Some(partition) => Arc::clone(partition),
            None => Arc::clone(self.partition.insert(self.partitions.get(&self.id).await?)),
        };
        let answers = self.answers.clone();
        // A duplicate is confirmed even if the topic now refuses new messages.
        let appender = self.prepare(&partition, entry.len(), arrival).await;
        loop {
            let settled = partition.settled.notified();
            let admission =
                partition.state.lock().admit(shard, epoch, &summary, &entry, appender.as_ref().err())?;
            match admission {
                Admission::New => break,
                Admission::InProgress => settled.await,
                Admission::Duplicate | Admission::Fenced => {
                    let end = (admission == Admission::Duplicate).then(|| partition.state.lock().applied);
                    (answers.send)(number, end.ok_or(LogError::Unavailable));
                    return Ok(());
                }
            }
        }
        let batch = NewBatch {
            kind: Kind::Mqtt,
            payload: entry.clone().into(),
            messages: 1,
            max_time_ms: summary.message.time_ms,
            sequence: None,
            is_transactional: false,
        };
        let reply = Reply::new(move |result: Result<Result<Appended, BatchRefusal>, TopicError>| {
            let index = match result {
                Ok(Ok(appended)) => Ok(appended.index),
                Ok(Err(BatchRefusal::TooLarge(_))) => Err(LogError::TooLarge),
                Ok(Err(refusal)) => Err(LogError::Refused(refusal.to_string())),
                Err(_) => Err(LogError::Unavailable),
            };
            partition.state.lock().settle(&summary, &entry, index.as_ref().ok().copied());
            partition.settled.notify_waiters();
            answers.answer(number, index.map(|index| index + 1));
        });
        appender?.append(batch, reply).await;
        Ok(())
    }

    /// Returns the producer once it may append an entry of this size.
    async fn prepare(
        &mut self,
        partition: &Partition,
        size: usize,
        arrival: Arrival,
    ) -> Result<&Appender, LogError> {
        let core = self.partitions.core();
        if size > core.config().max_message() + ENVELOPE_BYTES || core.size_limits().refusal(size).is_some() {
            return Err(LogError::TooLarge);
        }
        let appender = match &mut self.appender {
            Some(appender) => appender,
            missing => match Box::pin(partition.log.appender(Arrival::New)).await {
                Err(TopicError::TenantLimit(_)) if arrival == Arrival::Moved => match &mut self.mover {
                    Some(mover) => mover,
                    missing => missing.insert(Box::pin(partition.log.appender(arrival)).await?),
                },
                opened => missing.insert(opened?),
            },
        };
        Ok(appender)
    }
}
