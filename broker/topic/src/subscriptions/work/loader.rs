//! Reads and decodes entries for a queue, one job at a time. A job runs on the topic's task until it has to wait, so
//! cached, small entries cost no further turn.

use super::address::Address;
use super::{QueueTurn, view};
use crate::consumer_config::Engine;
use crate::conversion::Origin;
use crate::state::set_aside;
use crate::subscriptions::admin::BACKLOG_READ;
use crate::subscriptions::subscription::places::is_set;
use crate::subscriptions::subscription::queue_decoder::{Decoded, Job, Loader, Progress};
use crate::subscriptions::subscription::queue_source::Source;
use crate::subscriptions::work::source::next_read;
use crate::subscriptions::{acks, filtering, transactional};
use futures::FutureExt as _;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_queue::{Record, State};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::stored_message::{Place, QueueMessage};
use geminga_broker_storage::cursor::Log as _;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::Position;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Passes the unacknowledged messages of a scan to the queue.
fn insert(turn: &mut QueueTurn<'_>, source: &mut Source, queue: &mut Engine, decoded: Decoded) {
    let Decoded { read, counts, messages, end, delays } = decoded;
    let QueueTurn { sub, topic, .. } = turn;
    let mut redelivery_counts = BTreeMap::new();
    for _ in 0..end.0 {
        if source.prefetched.front().is_none_or(|it| read.rest.is_some_and(|(_, at)| at == it.read.position))
        {
            break;
        }
        redelivery_counts
            .extend(source.pop().map(|it| (it.read.position, it.redelivery_count)).filter(|it| it.1 > 0));
    }
    if let Some((index, at)) = read.rest.or(end.1).filter(|(_, at)| *at > source.scanned.0) {
        source.scanned = (at, Some(index));
    }
    read.chunks.into_iter().for_each(|chunk| source.add_chunk(chunk));
    let mut messages = messages.into_iter();
    for (entry, count) in read.entries.iter().zip(counts) {
        let position = entry.position;
        let indexes = entry.indexes();
        let batch_size = entry.entry.header.messages;
        source.scanned_ms = source.scanned_ms.max(entry.entry.header.timestamp_ms);
        source.places.insert(position, indexes.start, batch_size);
        // The indexes that have no message must not keep the entry unacknowledged.
        let present = || messages.as_slice()[..count].iter().map(|it| it.index).collect::<BTreeSet<_>>();
        if let Some(present) = (count < batch_size as usize).then(present) {
            let absent = (0..batch_size).filter(|nth| !present.contains(&(indexes.start + u64::from(*nth))));
            absent.for_each(|nth| source.ack(Place { position, nth, batch_size }));
        }
        let due_ms = delays.get(&position).copied().filter(|due_ms| *due_ms > topic.wall_ms());
        let is_restored = queue.is_restoring() && queue.records(indexes.clone()).next().is_some();
        if is_restored {
            sub.dispatcher.acked_partially(position, 0);
        }
        let unclaimed = transactional::pending_acks(sub, topic)
            .and_then(|it| it.deliverable(position, batch_size, &sub.acks));
        let bits = if sub.acks.is_acked(position) {
            Some(&[][..])
        } else {
            unclaimed.as_deref().or(sub.acks.remaining(position))
        };
        for message in messages
            .by_ref()
            .take(count)
            .filter(|it| bits.is_none_or(|bits| is_set(bits, it.index - indexes.start)))
        {
            if let Some(&attempts) = redelivery_counts.get(&position).filter(|_| !is_restored) {
                queue.restore(message.index, Record { attempts, state: State::Ready });
            }
            match due_ms {
                Some(due_ms) => queue.insert_delayed(message, due_ms),
                None => queue.insert(message),
            }
        }
    }
}

/// Whether the messages are the first of the wanted ones.
fn is_prefix(messages: &[QueueMessage], wanted: &[u64]) -> bool {
    let indexes = messages.iter().map(|message| &message.index);
    !messages.is_empty() && indexes.eq(wanted.iter().take(messages.len()))
}

impl Loader {
    pub(super) fn scan(&mut self, turn: &mut QueueTurn<'_>, source: &mut Source) {
        if source.consumer.is_some() {
            self.job = Some(Job::Scan);
            return self.decode(
                turn,
                source,
                source.prefetched.iter().map(|it| it.read.clone()).collect(),
                Origin::Log,
            );
        }
        if let Some(range) = view::unacked_range(turn.sub, turn.topic, source.scanned.0) {
            return self.read_view(turn, Job::Scan, range);
        }
        match next_read(turn.sub, turn.durable, turn.topic, source.scanned.0) {
            Some(outcome) => self.start(turn, source, Job::Scan, outcome),
            None => source.scanned = (turn.topic.stable_end(), None),
        }
    }

    pub(super) fn load(&mut self, turn: &mut QueueTurn<'_>, source: &Source, queue: &mut Engine) {
        let mut wanted = queue.wanted();
        let mut positions = Vec::new();
        let mut highest = None;
        let log = turn.sub.queue_log(turn.topic);
        wanted.retain(|index| {
            let position = source.places.place(*index).map(|place| place.position);
            let stored = position.filter(|at| !turn.sub.acks.is_acked(*at) && log.holds(*at));
            // Positions ascend, except among the messages of keys.
            let is_new = |at: &Position| stored > highest || !positions.iter().rev().any(|it| it == at);
            positions.extend(stored.filter(is_new));
            highest = highest.max(stored);
            if stored.is_none() {
                queue.forget(*index);
            }
            stored.is_some()
        });
        let Some(&first) = positions.first() else { return };
        if let Some(range) = view::unacked_range(turn.sub, turn.topic, first) {
            return self.read_view(turn, Job::Load(wanted), range);
        }
        let is_next = |(at, entry): &(&Position, u64)| (at.ledger, at.entry.0) == (first.ledger, *entry);
        let outcome = match positions.iter().zip(first.entry.0..).take_while(is_next).count() {
            entries @ 8.. => {
                turn.topic.log.read(first, ReadLimit { entries, ..BACKLOG_READ }, ReadClass::Tail)
            }
            _ => turn.topic.log.read_at(&positions, BACKLOG_READ.bytes),
        };
        self.start(turn, source, Job::Load(wanted), outcome);
    }

    pub(super) fn start(
        &mut self,
        turn: &mut QueueTurn<'_>,
        source: &Source,
        job: Job,
        outcome: ReadOutcome,
    ) {
        self.job = Some(job);
        // Filters work on the format that the dispatcher delivers.
        let is_filtered = source.consumer.is_some() && turn.sub.filtering.is_some();
        match outcome {
            ReadOutcome::Ready(entries) if !is_filtered => self.progress = Some(Progress::Read(Ok(entries))),
            outcome => {
                let address = self.address(turn);
                let done = move |read| address.run(|work| work.loader.progress = Some(Progress::Read(read)));
                if is_filtered {
                    turn.topic.after_native_read(outcome, done)
                } else {
                    turn.topic.after_read(outcome, done)
                }
            }
        }
    }

    fn read_view(&mut self, turn: &mut QueueTurn<'_>, job: Job, range: Range<Position>) {
        let Some(reader) = turn.topic.view_reader() else {
            return turn.sub.read_failed(
                turn.topic,
                Code::MESSAGE_UNREADABLE,
                &"the compacted view is not available",
            );
        };
        self.job = Some(job);
        let address = self.address(turn);
        turn.topic.spawn(format!("compacted view for {}", turn.sub.name), async move {
            let block = reader.read(range.start).await;
            let progress = Progress::ViewRead(reader.view.ledger, range, block);
            address.run(|work| work.loader.progress = Some(progress));
        });
    }

    fn address(&self, turn: &QueueTurn<'_>) -> Address {
        Address { resume: turn.resume.clone(), name: self.name.clone() }
    }

    fn decode(&mut self, turn: &QueueTurn<'_>, source: &Source, entries: Vec<ReadEntry>, origin: Origin) {
        // A dispatcher holds delayed entries back itself.
        let applies_delays = source.consumer.is_none() && turn.topic.policies.dispatch.delayed_delivery;
        let delay = |read: &ReadEntry| Some((read.position, turn.topic.context.formats.delivery_time(read)?));
        let delays = entries.iter().take_while(|_| applies_delays).filter_map(delay).collect();
        let mut decoding = self.decoder.clone().decode(entries, origin, delays).boxed();
        self.progress = (&mut decoding).now_or_never().map(Progress::Decoded);
        if self.progress.is_none() {
            let address = self.address(turn);
            turn.topic.spawn(format!("decoding for {}", turn.sub.name), async move {
                let decoded = decoding.await;
                address.run(|work| work.loader.progress = Some(Progress::Decoded(decoded)));
            });
        }
    }

    /// Continues the job as far as it can without waiting.
    pub(super) fn resume(&mut self, turn: &mut QueueTurn<'_>, source: &mut Source, queue: &mut Engine) {
        while let Some(progress) = self.progress.take() {
            let QueueTurn { sub, topic, durable, .. } = turn;
            match progress {
                Progress::Read(Ok(entries))
                    if source.consumer.is_some()
                        && sub.filtering.as_ref().is_some_and(|it| it.drops_messages())
                        && !topic.unpacking.admit(&topic.context.formats, &entries) =>
                {
                    return self
                        .address(turn)
                        .run(|work| work.loader.progress = Some(Progress::Read(Ok(entries))));
                }
                Progress::Read(Ok(mut entries)) => {
                    let old_floor = sub.acks.floor();
                    if matches!(self.job, Some(Job::Scan))
                        && let Cow::Owned(visible) = transactional::without_hidden(sub, topic, &entries)
                    {
                        acks::after_change(sub, durable, topic, old_floor, topic.now());
                        entries = visible;
                    }
                    if let Some((selected, _)) =
                        source.consumer.and_then(|_| filtering::apply(sub, topic, &entries, old_floor))
                    {
                        acks::after_change(sub, durable, topic, old_floor, topic.now());
                        entries = selected;
                    }
                    self.decode(turn, source, entries, Origin::Log);
                    continue;
                }
                // The view was replaced during the read, so its ledger may be gone.
                Progress::ViewRead(ledger, ..)
                    if topic.compacted.as_ref().is_none_or(|it| it.ledger != ledger) => {}
                Progress::ViewRead(_, _, Err(error)) => sub.read_failed(topic, error.code(), &error),
                Progress::ViewRead(_, range, Ok(block)) => {
                    let entries = view::accept(turn, &range, block);
                    if entries.is_empty() && matches!(self.job, Some(Job::Scan)) {
                        source.scanned = (range.end, None);
                    }
                    self.decode(turn, source, entries, Origin::CompactedView);
                    continue;
                }
                Progress::Decoded(Ok(decoded)) => self.complete(turn, source, queue, decoded),
                Progress::Read(Err(ReadError::Trimmed(_))) => {}
                Progress::Read(Err(ReadError::Lost(first, last))) => {
                    acks::skip_lost(sub, durable, topic, first, last)
                }
                Progress::Read(Err(error)) => sub.read_failed(topic, error.code(), &error),
                Progress::Decoded(Err(TopicError::Persistence(code, reason))) => {
                    sub.read_failed(topic, code, &reason)
                }
                Progress::Decoded(Err(error)) => sub.read_failed(topic, Code::MESSAGE_UNREADABLE, &error),
            }
            self.job = None;
        }
    }

    fn complete(
        &mut self,
        turn: &mut QueueTurn<'_>,
        source: &mut Source,
        queue: &mut Engine,
        mut decoded: Decoded,
    ) {
        turn.sub.read_succeeded(turn.topic);
        let unreadable = std::mem::take(&mut decoded.read.unreadable);
        for (at, _) in &unreadable {
            turn.sub.dispatcher.acked_partially(*at, 0);
            turn.sub.set_aside.insert(*at);
        }
        set_aside::record(turn.topic, turn.cursors, unreadable);
        match self.job.take() {
            Some(Job::Scan) => insert(turn, source, queue, decoded),
            // The usual case, which needs no map.
            Some(Job::Load(wanted)) if is_prefix(&decoded.messages, &wanted) => queue.fill(decoded.messages),
            Some(Job::Load(wanted)) => {
                let mut found: BTreeMap<_, _> =
                    decoded.messages.into_iter().map(|it| (it.index, it)).collect();
                // A read covers at least its first entry, so the message was trimmed or set aside.
                wanted
                    .first()
                    .into_iter()
                    .filter(|it| !found.contains_key(it))
                    .for_each(|it| queue.forget(*it));
                queue.fill(wanted.iter().filter_map(|index| found.remove(index)));
            }
            Some(Job::Fetch(reply)) => reply.send(Ok(decoded.messages)),
            None => {}
        }
    }
}
