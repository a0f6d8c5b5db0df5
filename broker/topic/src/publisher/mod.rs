//! The incoming side of a topic: admits producers, appends their entries and sends receipts.
//!
//! A receipt is sent only after the log has reported the entry as durable.

mod batches;
mod copies;
mod deduplication;
mod early_ids;
pub(crate) mod keeping;
mod pending_sends;
mod producers;
mod repeats;
mod send_policies;
mod sequences;

pub use batches::Append;
pub(crate) use batches::append_batch;
pub(crate) use deduplication::SnapshotStore;
pub(crate) use send_policies::publish_allowed;

use super::access_mode::AccessMode;
use super::delay_index;
use super::request::{Admitted, Attach, InTransaction, NewEntry, ProducerKey, ProducerSpec};
use super::sink::{Activation, ProducerSink};
use super::snapshot::{PublisherSnapshot, PublishingSnapshot};
use super::state::TopicState;
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use crate::quota::{PublishPermit, PublishRates};
use crate::sink::Rejection;
use bytes::Bytes;
use deduplication::Deduplication;
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::mirrors::MIRROR_REFUSAL;
use geminga_broker_catalog::reserved::addressee;
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::quota::{Amount, Direction};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::Holes;
use geminga_broker_storage::delay_run::Delayed;
use geminga_broker_storage::error_codes;
use geminga_broker_storage::managed_ledger::{self as ml, AppendFailure};
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, Position};
use pending_sends::{DelayedSend, PendingSends, Run};
use producers::{Producers, Verdict};
use std::collections::HashMap;
use std::sync::Arc;

/// With deduplication, the longest producer name in bytes.
const NAME_MAX: usize = 1024;

/// Consecutive sends of one producer.
pub(crate) struct Publish {
    pub(crate) producer: ProducerKey,
    pub(crate) transaction: Option<InTransaction>,
    pub(crate) entries: Vec<NewEntry>,
    /// The producer's next send after these entries, if the protocol layer rejected it.
    pub(crate) rejection: Option<Rejection>,
    /// These sends' share of the broker's publish budget, released when all are answered.
    pub(crate) permit: PublishPermit,
}

/// A producer that gets exclusive access once its topic epoch is stored.
struct PendingExclusive {
    /// The producer's key, if it came from the queue of producers that wait for exclusive access.
    waited_as: Option<ProducerKey>,
    spec: Box<ProducerSpec>,
    epoch: u64,
    reply: Reply<Attach<Admitted>>,
}

#[derive(Default)]
pub(crate) struct Counters {
    messages: u64,
    bytes: u64,
    entries: u64,
    last_publish_ms: u64,
}

pub(crate) struct Publisher {
    producers: Producers,
    /// Entries that were received and are not yet passed to the log.
    appends: Vec<ml::Append>,
    /// The number of messages in `appends`.
    appends_messages: u64,
    pending: PendingSends,
    /// `None` while deduplication is off.
    deduplication: Option<Box<Deduplication>>,
    snapshots: SnapshotStore,
    storing_epochs: HashMap<ml::Token, PendingExclusive>,
    /// Producers wait for these before their sends reach the topic.
    pub(crate) rates: Arc<PublishRates>,
    counters: Counters,
    /// Counters and rates of published messages and bytes.
    traffic: Meter<2>,
    /// The topic was closed for a full disk and has stored nothing since.
    disk_was_full: bool,
    /// During a hand-over, the producers that were removed but are not yet closed.
    suspended: Option<Vec<Arc<dyn ProducerSink>>>,
}

impl Publisher {
    pub(crate) fn new(topic: &mut TopicState, snapshots: SnapshotStore, snapshot: Option<&Bytes>) -> Self {
        let now = topic.mono();
        let mut publisher = Self {
            deduplication: snapshot.map(|snapshot| Deduplication::new(topic, Some(snapshot))),
            snapshots,
            producers: Producers::new(topic.log.topic_epoch()),
            appends: Vec::new(),
            appends_messages: 0,
            pending: PendingSends::default(),
            storing_epochs: HashMap::new(),
            rates: Arc::new(PublishRates::new(topic.context.clock.clone())),
            counters: Counters::default(),
            traffic: Meter::new(now),
            disk_was_full: topic.context.disk_full.lock().contains(&topic.name),
            suspended: None,
        };
        publisher.policies_changed(topic);
        publisher
    }

    pub(crate) fn policies_changed(&mut self, topic: &mut TopicState) {
        self.rates.configure(topic.policies.rates.publish, Some(topic.quotas.clone()));
        self.rates.set_class(topic.storage_class());
        if let Some(ledgers) = topic.log.ledgers().filter(|_| self.appends.is_empty()) {
            ledgers.skip_to_index(topic.policies.promoted_at);
        }
        if topic.policies.deduplication.is_none() {
            let Some(mut deduplication) = self.deduplication.take() else { return };
            deduplication.release_producers(&Ok(()));
            topic.deduplication_hold = None;
            // If this deletion is lost, the next load repeats it.
            drop(self.snapshots.write(topic, Bytes::new()));
        } else if self.deduplication.is_none() {
            self.deduplication = Some(Deduplication::new(topic, None));
        }
    }

    /// Whether producers may be added. Otherwise the deduplication state is not ready.
    pub(crate) fn is_ready(&self) -> bool {
        self.deduplication.as_ref().is_none_or(|deduplication| deduplication.is_ready())
    }

    pub(crate) fn when_ready(&mut self, reply: Reply<()>) {
        match &mut self.deduplication {
            Some(deduplication) => deduplication.when_ready(reply),
            None => reply.send(Ok(())),
        }
    }

    /// When [`Self::maintain`] has work to do, in milliseconds since 1970.
    pub(crate) fn wake_ms(&self, topic: &TopicState) -> Option<u64> {
        self.deduplication.as_ref()?.wake_ms(topic)
    }

    /// Recovers or saves the deduplication state if that is due.
    pub(crate) fn maintain(&mut self, topic: &mut TopicState) {
        if let Some(deduplication) = self.deduplication.as_mut().filter(|_| !topic.closing) {
            deduplication.maintain(topic, &self.snapshots, &self.producers);
        }
    }

    /// Saves the deduplication state, after the topic's last entry.
    pub(crate) fn unload(&mut self, topic: &TopicState) {
        if let Some(deduplication) = &mut self.deduplication {
            deduplication.unload(topic, &self.snapshots, &self.producers);
        }
    }

    /// Adds the producer's last stored sequence id.
    fn with_sequence(&self, admitted: Admitted) -> Attach<Admitted> {
        let known = self.deduplication.as_ref().and_then(|it| it.sequences.get(&admitted.name));
        Attach::Done(Admitted { last_sequence_id: known.and_then(|known| known.stored.last()), ..admitted })
    }

    /// The meter of published messages and bytes.
    pub(crate) fn traffic(&self) -> &Meter<2> {
        &self.traffic
    }

    /// The number of producers, without those that wait for exclusive access.
    pub(crate) fn producer_count(&self) -> usize {
        self.producers.len()
    }

    pub(crate) fn has_local_producers(&self) -> bool {
        self.producers.local().next().is_some()
    }

    /// Whether no producer is connected or on its way, and no send is unanswered.
    pub(crate) fn is_idle(&self) -> bool {
        let producers = self.producers.len() + self.producers.waiting() + self.storing_epochs.len();
        producers == 0 && self.pending.is_empty()
    }

    /// Checks the topic's state and policies for a new producer.
    pub(crate) fn check_new(&self, topic: &TopicState, spec: &ProducerSpec) -> Result<(), TopicError> {
        check_writable(topic, spec)?;
        if topic.policies.is_mirror != spec.is_mirror {
            let text = if spec.is_mirror { "the topic is not a mirror" } else { MIRROR_REFUSAL };
            return Err(TopicError::Precondition(text.to_owned()));
        }
        if topic.policies.encryption_required && !spec.encrypted {
            return Err(TopicError::Precondition("the namespace requires encrypted messages".to_owned()));
        }
        if self.deduplication.is_some() && spec.name.len() > NAME_MAX {
            let text = format!("with deduplication, a producer name may have at most {NAME_MAX} bytes");
            return Err(TopicError::NotAllowed(text));
        }
        let limit = topic.policies.limits.producers.filter(|_| !is_replicator(&spec.name));
        if limit.is_some_and(|max| self.producers.local().count() as u64 >= max) {
            return Err(TopicError::Limit("Topic reached max producers limit".to_owned()));
        }
        Ok(())
    }

    /// Adds a producer that has passed [`Self::check_new`].
    pub(crate) fn add(
        &mut self,
        topic: &mut TopicState,
        mut spec: Box<ProducerSpec>,
        reply: Reply<Attach<Admitted>>,
    ) {
        if spec.name.is_empty() {
            spec.name = topic.context.new_producer_name();
        }
        let result = match self.producers.admit(spec, topic.now()) {
            Verdict::Admitted(admitted) => Ok(self.with_sequence(admitted)),
            Verdict::NameHeld(holder) => Ok(Attach::HeldBy(holder)),
            Verdict::Busy => Err(TopicError::ProducerExclusive),
            Verdict::Fenced => Err(TopicError::ProducerFenced),
            Verdict::RetryLater => Err(TopicError::NotReady),
            Verdict::Exclusive(spec, epoch) => {
                return self.store_epoch(topic, PendingExclusive { waited_as: None, spec, epoch, reply });
            }
        };
        reply.send(result);
    }

    fn store_epoch(&mut self, topic: &mut TopicState, pending: PendingExclusive) {
        // Skip the write if this epoch is already stored, but not for a producer that was queued: each
        // refused one would then activate the next from within this call, and recurse through the whole
        // queue.
        if pending.waited_as.is_none() && topic.log.topic_epoch() == Some(pending.epoch) {
            return self.epoch_stored(topic, pending, Ok(()));
        }
        self.storing_epochs.insert(topic.log.set_topic_epoch(pending.epoch), pending);
    }

    /// Handles a completed change of the topic's metadata record, if that change stored a topic epoch for an
    /// exclusive producer.
    pub(crate) fn record_changed(
        &mut self,
        topic: &mut TopicState,
        token: ml::Token,
        result: Result<(), TopicError>,
    ) {
        if let Some(pending) = self.storing_epochs.remove(&token) {
            self.epoch_stored(topic, pending, result);
        }
    }

    fn epoch_stored(
        &mut self,
        topic: &mut TopicState,
        pending: PendingExclusive,
        stored: Result<(), TopicError>,
    ) {
        let PendingExclusive { waited_as, spec, epoch, reply } = pending;
        let connected = if self.producers.epoch_stored(epoch) { Ok(()) } else { Err(TopicError::NotReady) };
        let fences = spec.mode == AccessMode::ExclusiveWithFencing;
        // Fence this producer if another one got access while its epoch was being stored: either the topic's
        // epoch is now newer than the one it knows, or a producer is connected that it may not close.
        let known = spec.topic_epoch.map_or(epoch, |known| known.min(epoch));
        let overtaken = self.producers.topic_epoch().is_some_and(|current| current > known)
            || (!fences && self.producers.len() > 0);
        let current = if overtaken { Err(TopicError::ProducerFenced) } else { Ok(()) };
        if let Err(error) = stored.and(connected).and_then(|()| check_writable(topic, &spec)).and(current) {
            reply.send(Err(error));
            return self.activate_next(topic);
        }
        if fences {
            self.close_all(&TopicError::ProducerFenced);
        }
        let admitted = self.producers.make_exclusive(waited_as, spec, epoch, topic.now());
        reply.send(Ok(self.with_sequence(admitted)));
    }

    /// Gives exclusive access to the next waiting producer, if no other producer uses the topic.
    fn activate_next(&mut self, topic: &mut TopicState) {
        if topic.closing {
            return;
        }
        let Some((key, spec, epoch)) = self.producers.next_exclusive() else { return };
        let sink = spec.sink.clone();
        let reply = Reply::new(move |result: Result<Attach<Admitted>, TopicError>| match result {
            Ok(Attach::Done(Admitted { topic_epoch, last_sequence_id, .. })) => {
                sink.activated(Activation { topic_epoch, last_sequence_id });
            }
            Ok(Attach::HeldBy(_)) => sink.closed(&TopicError::NotReady),
            Err(reason) => sink.closed(&reason),
        });
        self.store_epoch(topic, PendingExclusive { waited_as: Some(key), spec, epoch, reply });
    }

    /// Removes a producer that its client has closed. With a reply, this waits for the producer's last receipt.
    pub(crate) fn remove(&mut self, topic: &mut TopicState, key: ProducerKey, mut reply: Option<Reply<()>>) {
        if let Some(producer) = self.producers.get_mut(key)
            && producer.pending > 0
            && let Some(reply) = reply.take()
        {
            return producer.close_replies.push(reply);
        }
        self.producers.remove(key);
        self.activate_next(topic);
        reply.into_iter().for_each(|reply| reply.send(Ok(())));
    }

    /// Closes one producer. The client repeats its unanswered sends after it reconnects.
    fn close(&mut self, key: ProducerKey, reason: &TopicError) {
        if let Some(producer) = self.producers.get_mut(key) {
            let sink = producer.spec.sink.clone();
            self.producers.remove(key);
            self.notify_closed(sink, reason);
        }
    }

    fn notify_closed(&mut self, sink: Arc<dyn ProducerSink>, reason: &TopicError) {
        match &mut self.suspended {
            Some(suspended) if *reason == TopicError::NotReady => suspended.push(sink),
            _ => sink.closed(reason),
        }
    }

    /// From now on, collects the producers that would be closed because the topic is unloading.
    pub(crate) fn suspend(&mut self) {
        self.suspended.get_or_insert_default();
    }

    pub(crate) fn take_suspended(&mut self) -> Vec<Arc<dyn ProducerSink>> {
        self.suspended.take().unwrap_or_default()
    }

    /// The number of messages and bytes that were published since the topic was loaded.
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.counters.messages, self.counters.bytes)
    }

    pub(crate) fn close_all(&mut self, reason: &TopicError) {
        self.producers.evict_all().into_iter().for_each(|spec| self.notify_closed(spec.sink, reason));
    }

    /// Closes each producer after its last receipt. A client that is closed earlier ignores the receipts, and then
    /// repeats or fails sends that were stored. Call [`Self::append`] first.
    pub(crate) fn drain(&mut self, reason: &TopicError) {
        self.producers.drain(reason).into_iter().for_each(|spec| self.notify_closed(spec.sink, reason));
    }

    /// Queues entries, which the task appends together after it has handled its current mailbox messages.
    pub(crate) fn publish(&mut self, topic: &mut TopicState, publish: Publish) {
        let Publish { producer: key, transaction, entries, rejection, permit } = publish;
        // The broker has closed this producer. Its client repeats the sends after it reconnects.
        let Some(producer) = self.producers.get_mut(key).filter(|producer| producer.may_send()) else {
            return;
        };
        if topic.log.is_terminated() {
            // The client learns the reason when it reconnects. The Go client would ignore a send error and keep waiting.
            return self.close(key, &TopicError::Terminated);
        }
        producer.pending += entries.len();
        producer.stopped = rejection.as_ref().is_some_and(|rejection| rejection.closes_producer);
        let mut messages = 0;
        let mut bytes = 0;
        let mut chunks = 0;
        for entry in &entries {
            messages += u64::from(entry.messages);
            bytes += entry.payload.len() as u64;
            chunks += u64::from(entry.chunk);
        }
        let now = topic.mono();
        topic.has_chunks |= chunks > 0;
        producer.traffic.add([messages, bytes, chunks], now);
        let sink = producer.spec.sink.clone();
        let name = self.deduplication.is_some().then(|| producer.name.clone());
        self.count(topic, Amount { messages, bytes }, now);
        let mut run = Run::new(key, sink, entries.len(), now);
        run.transaction = transaction.filter(|_| !entries.is_empty()).map(|it| it.id);
        run.span = geminga_common::span!(
            if topic.context.metrics.publish_spans.admit(now);
            "publish", topic = %topic.name, messages = messages as i64, bytes = bytes as i64
        );
        let mut last = match name {
            Some(name) if is_replicator(&name) => copies::queue(self, topic, run, entries),
            name => self.queue(topic, run, name, entries),
        };
        last.rejection = rejection;
        last.permit = Some(permit);
        self.pending.push(last, topic);
        self.finish_answered_runs(topic);
    }

    /// Counts received messages in the stats and in the tenant's usage.
    fn count(&mut self, topic: &TopicState, amount: Amount, now: Mono) {
        self.counters.messages += amount.messages;
        self.counters.bytes += amount.bytes;
        self.traffic.add([amount.messages, amount.bytes], now);
        topic.quotas.count(Direction::Publish, amount);
        if topic.name.is_persistent() {
            topic.quotas.count_stored(topic.storage_class(), amount.bytes);
        }
        if let Some(deduplication) = &mut self.deduplication {
            deduplication.count_bytes(amount.bytes);
        }
    }

    /// Queues the entries that are not duplicates, and records all sends in `run`. A new entry after a
    /// duplicate starts another run. Returns the last run, which is not yet pending.
    fn queue(
        &mut self,
        topic: &mut TopicState,
        mut run: Run,
        name: Option<Arc<str>>,
        entries: Vec<NewEntry>,
    ) -> Run {
        let are_copies = name.as_deref().is_some_and(is_replicator);
        let mut known = name
            .as_ref()
            .zip(self.deduplication.as_mut())
            .map(|(name, it)| (name, it.sequences.producer(name)));
        for mut entry in entries {
            let ids = entry.ids;
            let formats = &topic.context.formats;
            let info = (entry.is_delayed || (entry.chunk && known.is_some()))
                .then(|| formats.inspect_new(&entry.payload));
            let info = info.flatten().unwrap_or_default();
            if let Some((name, known)) = &mut known {
                let is_new = if are_copies {
                    let source = formats.source(Kind::Messages, &entry.payload.clone().into_bytes());
                    source.is_none_or(|(_, position)| known.accepted.accept_copy(position, entry.publish_ms))
                } else {
                    repeats::accept(known, formats, &mut entry, info.chunk)
                };
                if !is_new {
                    run.duplicates.push(ids);
                    continue;
                }
                if !run.duplicates.is_empty() {
                    let mut next = Run::new(run.producer, run.sink.clone(), 1, topic.mono());
                    next.transaction = run.transaction;
                    self.pending.push(std::mem::replace(&mut run, next), topic);
                }
                let new = || (Arc::clone(name), Vec::with_capacity(run.sends.capacity()));
                run.progress.get_or_insert_with(new).1.push(known.accepted);
            }
            if let Some(due_ms) = info.deliver_at_ms {
                run.delayed.push(DelayedSend { index: run.sends.len(), due_ms, key_hash: info.key_hash });
            }
            run.sends.push(ids);
            let NewEntry { messages, publish_ms, payload, .. } = entry;
            self.appends_messages += u64::from(messages);
            self.appends.push(ml::Append { kind: Kind::Messages, payload, messages, publish_ms, gap: 0 });
        }
        run
    }

    /// Passes the queued entries to the log. An error means that the log is no longer usable: message sizes and
    /// the publish budget were checked before.
    pub(crate) fn append(&mut self, topic: &mut TopicState) -> Result<(), TopicError> {
        if self.appends.is_empty() {
            return Ok(());
        }
        self.counters.entries += self.appends.len() as u64;
        self.counters.last_publish_ms = topic.wall_ms();
        if topic.name.is_persistent() {
            let sizes = self.appends.iter().map(|append| append.payload.len());
            let now = topic.mono();
            topic.storage_meter.appended(sizes, now);
        }
        self.appends_messages = 0;
        let appended = topic.log.append(std::mem::take(&mut self.appends));
        appended.map_err(|refused| TopicError::Persistence(Code::PERSISTENCE, refused.to_string()))
    }

    /// Sends receipts for the oldest `count` pending sends, which are now durable from position `first` on. Returns
    /// the entries that are for one subscription, with their producers' names.
    pub(crate) fn appended(
        &mut self,
        topic: &mut TopicState,
        mut first: Position,
        count: u32,
    ) -> Vec<(Arc<str>, Holes)> {
        let mut addressed = Vec::new();
        if std::mem::take(&mut self.disk_was_full)
            && let Some(after) = topic.context.disk_full.lock().succeeded(&topic.name, topic.mono())
        {
            tracing::info!(topic = %topic.name, ?after, "the disk is no longer full; the topic accepts messages again");
        }
        let mut left = count as usize;
        while left > 0 {
            let Some((run, sends)) = self.pending.acknowledge(first, left, topic) else {
                debug_assert!(false, "the ledger acknowledged more than was appended");
                break;
            };
            if let Some(producer) =
                self.producers.get(run.producer).filter(|producer| addressee(&producer.name).is_some())
            {
                let mut entries = Holes::default();
                entries.insert_range(first.ledger, first.entry.0..first.entry.0 + sends.len() as u64);
                addressed.push((producer.name.clone(), entries));
            }
            if let Some(deduplication) = &mut self.deduplication {
                deduplication.stored(run.progress_after(sends.end), sends.len() as u64, topic.wall_ms());
            }
            batches::stored(topic, run, first);
            let delayed = &run.delayed[run.delayed.partition_point(|send| send.index < sends.start)..];
            for &DelayedSend { index, due_ms, key_hash } in
                delayed.iter().take_while(|send| send.index < sends.end)
            {
                let position =
                    Position::new(first.ledger, EntryId(first.entry.0 + (index - sends.start) as u64));
                delay_index::insert(topic, Delayed { due_ms, position, key_hash });
            }
            first.entry = EntryId(first.entry.0 + sends.len() as u64);
            left -= sends.len();
            let key = run.producer;
            self.finish_answered_runs(topic);
            self.answered(topic, key, sends.len());
        }
        addressed
    }

    /// Counts answered sends of a producer, and closes it if it was waiting for the last of them.
    fn answered(&mut self, topic: &mut TopicState, key: ProducerKey, sends: usize) {
        let Some(producer) = self.producers.get_mut(key) else { return };
        producer.pending -= sends;
        if let Some(reason) = producer.draining.take_if(|_| producer.pending == 0) {
            self.close(key, &reason);
            self.activate_next(topic);
        } else if producer.pending == 0 && !producer.close_replies.is_empty() {
            let replies = std::mem::take(&mut producer.close_replies);
            self.remove(topic, key, None);
            replies.into_iter().for_each(|reply| reply.send(Ok(())));
        }
    }

    /// The last `count` appends failed. Clients repeat such sends, so no later send of the same producers may be
    /// stored: sends that are not yet appended fail too, and the producers are closed.
    pub(crate) fn append_failed(&mut self, topic: &mut TopicState, count: u32, error: &AppendFailure) {
        let code = match error {
            AppendFailure::Writer(error) => error_codes::append(error),
            AppendFailure::NoLedger(error) => error_codes::create(error),
            _ => Code::PERSISTENCE,
        };
        let text = format!("{code}: {error}; no receipt was given, send it again");
        let count = count as usize + std::mem::take(&mut self.appends).len();
        for key in self.pending.fail_newest(count, &text) {
            self.close(key, &TopicError::NotReady);
        }
        self.appends_messages = 0;
        batches::roll_back(topic, &self.pending);
        if let Some(deduplication) = &mut self.deduplication {
            let pending = self.pending.iter().filter_map(|run| run.progress_after(run.sends.len()));
            deduplication.sequences.roll_back(pending);
        }
        // The topic survives these two failures, so a waiting producer can take over. After any other failure
        // the topic ends, and closes its waiting producers too.
        let survives = matches!(error, AppendFailure::NoLedger(_) | AppendFailure::MetadataUnavailable);
        self.pending.is_in_doubt |= !survives;
        self.finish_answered_runs(topic);
        if survives {
            self.activate_next(topic);
        }
    }

    /// Removes the runs whose stored sends are all answered, and answers the duplicates and rejected sends
    /// that followed them.
    fn finish_answered_runs(&mut self, topic: &mut TopicState) {
        while let Some(run) = self.pending.pop_answered(topic) {
            // If the producer is already closed, its client repeats the sends after reconnecting and gets the
            // answers then.
            if (run.duplicates.is_empty() && run.rejection.is_none())
                || self.producers.get_mut(run.producer).is_none()
            {
                continue;
            }
            run.sink.duplicates(&run.duplicates);
            if let Some(rejection) = run.rejection {
                (rejection.respond)();
                if rejection.closes_producer {
                    self.close(run.producer, &TopicError::NotReady);
                    self.activate_next(topic);
                }
            }
            self.answered(topic, run.producer, run.duplicates.len());
        }
    }

    pub(crate) fn snapshot(&self, topic: &TopicState) -> PublishingSnapshot {
        let now = topic.mono();
        let publishers = self.producers.iter().map(|producer| PublisherSnapshot {
            id: producer.spec.id,
            name: producer.spec.name.clone(),
            mode: producer.spec.mode,
            address: producer.spec.client.address().to_owned(),
            client_version: producer.spec.client.version().to_owned(),
            supports_partial_producer: producer.spec.supports_partial_producer,
            connected_ms: producer.connected_ms,
            rates: producer.traffic.rates(now),
            metadata: producer.spec.metadata.clone(),
        });
        PublishingSnapshot {
            messages_in: self.counters.messages,
            bytes_in: self.counters.bytes,
            entries_in: self.counters.entries,
            rates: self.traffic.rates(now),
            chunked: topic.has_chunks,
            deduplicates: self.deduplication.is_some(),
            last_publish_ms: self.counters.last_publish_ms,
            topic_epoch: self.producers.topic_epoch(),
            waiting_producers: self.producers.waiting(),
            publishers: publishers.collect(),
            disk_full: self.disk_was_full,
            storage_quota_reached: topic.storage_limit().is_some(),
            throttled_by: self.rates.holding(),
            throttled_times: self.rates.times(),
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.rates.close();
    }
}

fn check_writable(topic: &TopicState, spec: &ProducerSpec) -> Result<(), TopicError> {
    if topic.closing {
        return Err(TopicError::NotReady);
    }
    if topic.log.is_terminated() {
        return Err(TopicError::Terminated);
    }
    if let Some(limit) = topic.storage_limit().filter(|_| !spec.is_mover) {
        return Err(limit.into());
    }
    topic.quota_exceeded.map_or(Ok(()), |exceeded| Err(TopicError::QuotaExceeded(exceeded)))
}

impl Part for Publisher {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.maintain(turn.topic);
        None
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(self.wake_ms(turn.topic), now)
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        !self.is_idle()
    }
}
