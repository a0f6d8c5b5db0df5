//! Appends batches that are answered with their message index, and keeps the topic's batch index up to date.

use super::Publisher;
use super::pending_sends::{Answer, DelayedSend, PendingBatch, PendingSends, Run};
use crate::batch_types::{BatchRefusal, CopiedAt, NewBatch};
use crate::quota::PublishPermit;
use crate::request::ProducerKey;
use crate::sink::SequenceIds;
use crate::state::TopicState;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::transaction::ProducerTransaction;
use geminga_broker_storage::managed_ledger as ml;
use geminga_common::ids::{Position, TransactionId};
use std::sync::Arc;

/// A batch on its way to its topic.
pub struct Append {
    /// Its producer.
    pub producer: ProducerKey,
    /// The role that must own the batch's transaction.
    pub role: Arc<str>,
    /// The batch.
    pub batch: NewBatch,
    /// Whether an unknown producer may start with this batch, as in `AppendOptions`.
    pub may_be_first: Option<bool>,
    /// Set if a mirror has copied it.
    pub copied_at: Option<CopiedAt>,
    /// Its share of the publish budget.
    pub permit: PublishPermit,
    /// Called when it is durable or refused.
    pub reply: Answer,
}

pub(crate) fn append_batch(publisher: &mut Publisher, topic: &mut TopicState, append: Append) {
    let Append { producer: key, role, batch, may_be_first, copied_at, permit, reply } = append;
    let Some(producer) = publisher.producers.get_mut(key).filter(|it| it.may_send()) else { return };
    if topic.log.is_terminated()
        || topic.policies.encryption_required
        || topic.policies.is_mirror != copied_at.is_some()
    {
        // The client learns the reason when it is added again.
        return publisher.close(key, &TopicError::NotReady);
    }
    let info = (batch.kind == NATIVE).then(|| topic.context.formats.inspect_new(&batch.payload)).flatten();
    let delayed =
        info.and_then(|it| Some(DelayedSend { index: 0, due_ms: it.deliver_at_ms?, key_hash: it.key_hash }));
    topic.has_chunks |= info.is_some_and(|it| it.chunk.is_some());
    let (transaction, original) = match check(topic, &batch, may_be_first.is_some(), &role, delayed.as_ref())
    {
        Ok(checked) => checked,
        Err(refusal) => return reply.send(Ok(Err(refusal))),
    };
    if may_be_first == Some(false) && lacks_predecessor(topic, &batch) {
        return reply.send(Err(TopicError::NotReady));
    }
    if let Some((index, sequence)) = topic.batches.as_mut().zip(batch.sequence)
        && !index.producers.admits(sequence.producer, topic.context.clock.wall_ms())
    {
        return reply.send(Ok(Err(BatchRefusal::TooManyProducers)));
    }
    let Some(next_index) = topic.log.ledgers().map(|it| it.next_append_index()) else { return };
    let next_index = next_index + publisher.appends_messages;
    if copied_at.is_some_and(|it| it.after != next_index || it.index < it.after) {
        return reply.send(Err(TopicError::NotReady));
    }
    let gap = copied_at.map_or(0, |it| it.index - it.after);
    let NewBatch { kind, payload, messages, max_time_ms, sequence, .. } = batch;
    let index = original.unwrap_or(next_index + gap);
    let now = topic.mono();
    let amount = Amount { messages: messages.into(), bytes: payload.len() as u64 };
    producer.traffic.add([amount.messages, amount.bytes, 0], now);
    let mut run = Run::new(key, producer.spec.sink.clone(), 1, now);
    let sequence = sequence.filter(|_| original.is_none());
    if original.is_none() {
        producer.pending += 1;
        run.sends.push(SequenceIds { first: index, highest: None });
        run.transaction = transaction;
        run.delayed.extend(delayed);
        publisher.appends_messages += gap + amount.messages;
        publisher.appends.push(ml::Append { kind, payload, messages, publish_ms: max_time_ms, gap });
    }
    if let Some((batches, sequence)) = topic.batches.as_mut().zip(sequence) {
        batches.producers.accept(sequence, messages, index);
    }
    publisher.count(topic, amount, now);
    run.batch = Some(PendingBatch { index, position: None, messages, max_time_ms, sequence, reply });
    run.permit = Some(permit);
    publisher.pending.push(run, topic);
    publisher.finish_answered_runs(topic);
}

/// Whether a batch continues a sequence that the topic does not know.
fn lacks_predecessor(topic: &TopicState, batch: &NewBatch) -> bool {
    let sequence = topic.batches.as_ref().zip(batch.sequence);
    sequence.is_some_and(|(index, it)| it.first != 0 && !index.producers.knows(it.producer))
}

/// Returns the batch's transaction, and the index of its original if it is a duplicate.
fn check(
    topic: &TopicState,
    batch: &NewBatch,
    allows_unknown: bool,
    role: &str,
    delayed: Option<&DelayedSend>,
) -> Result<(Option<TransactionId>, Option<u64>), BatchRefusal> {
    // A mirror's source may have lowered the limit since it took the batch.
    let size_max = topic.policies.message_size_max.filter(|_| !topic.policies.is_mirror);
    if let Some(max) = size_max.filter(|max| batch.payload.len() as u64 > *max) {
        return Err(BatchRefusal::TooLarge(max));
    }
    if let Some((delayed, max_ms)) = delayed.zip(topic.policies.delay_max_ms)
        && delayed.due_ms.saturating_sub(batch.max_time_ms) > max_ms
    {
        return Err(BatchRefusal::DelayTooLong(max_ms));
    }
    let open = || {
        let buffer = topic.transactions.as_ref()?;
        let sequence = batch.sequence?;
        let id = buffer.of_producer(sequence.producer)?.id;
        (ProducerTransaction::of(id)?.epoch == sequence.epoch && buffer.check_write(id, role).is_ok())
            .then_some(id)
    };
    let transaction =
        batch.is_transactional.then(|| open().ok_or(BatchRefusal::NoTransaction)).transpose()?;
    let known = topic.batches.as_ref().zip(batch.sequence);
    let known = known.filter(|(index, sequence)| !allows_unknown || index.producers.knows(sequence.producer));
    Ok((
        transaction,
        known.map_or(Ok(None), |(index, sequence)| index.producers.check(sequence, batch.messages))?,
    ))
}

/// Records that entries of a run, of any protocol, are durable from `first` on.
pub(super) fn stored(topic: &mut TopicState, run: &Run, first: Position) {
    let Some(batches) = &mut topic.batches else { return };
    let stamp_ms = topic.log.ledgers().map_or(0, |ledgers| ledgers.last_stamp_ms());
    let stamps = || topic.log.ledger_start_ms(first).unwrap_or(0).min(stamp_ms)..=stamp_ms;
    let times = run.batch.as_ref().map_or_else(stamps, |batch| batch.max_time_ms..=batch.max_time_ms);
    batches.stored(&*topic.log, first, times);
    if let Some(PendingBatch { sequence: Some(sequence), messages, index, .. }) = run.batch {
        batches.producers.store(sequence, messages, index, stamp_ms);
    }
}

/// Forgets the batches that have failed.
pub(super) fn roll_back(topic: &mut TopicState, pending: &PendingSends) {
    let Some(batches) = &mut topic.batches else { return };
    batches.producers.roll_back();
    for run in pending.iter() {
        if let Some(PendingBatch { sequence: Some(sequence), messages, index, .. }) = run.batch {
            batches.producers.accept(sequence, messages, index);
        }
    }
}
