//! Reads and decodes entries for a queue, one job at a time. A job runs on the topic's task until it has to wait, so
//! cached, small entries cost no further turn.

use super::Turn;
use super::handle::{Address, Content, WorkProtocol};
use super::places::{Place, is_set};
use super::source::Source;
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::conversion::Origin;
use crate::topic::indexed::assembler::{Assembled, Assembler};
use crate::topic::set_aside;
use crate::topic::subscriptions::admin::BACKLOG_READ;
use crate::topic::subscriptions::{acks, filtering, queue_cursor, transactional};
use futures::FutureExt as _;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_dispatch::work::{Message, Queue, Record, State};
use geminga_broker_storage::cursor::Log as _;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Less than this is decoded on the topic's task, because a change of thread would cost more.
const INLINE_BYTES: usize = 256 << 10;
/// A job stops decoding after this many bytes.
const STEP_BYTES: usize = 1 << 20;

pub(super) enum Job<C> {
    Scan,
    /// With the wanted indexes, most urgent first.
    Load(Vec<u64>),
    Fetch(Reply<Vec<Message<C>>>),
}

pub(super) struct Decoded<C> {
    /// Its `entries` are those that were split.
    read: Assembled,
    /// The number of messages of each entry.
    counts: Vec<usize>,
    messages: Vec<Message<C>>,
    /// The number of the job's entries, and the index and position after them.
    end: (usize, Option<(u64, Position)>),
}

pub(super) enum Progress<C> {
    Read(Result<Vec<ReadEntry>, ReadError>),
    Decoded(Result<Decoded<C>, TopicError>),
}

pub(super) struct Decoder<P> {
    pub(super) protocol: P,
    pub(super) assembler: Assembler,
}

impl<P: WorkProtocol> Decoder<P> {
    async fn decode(self: Arc<Self>, entries: Vec<ReadEntry>) -> Result<Decoded<Content<P>>, TopicError> {
        let end = (entries.len(), entries.last().map(|last| (last.indexes().end, last.after())));
        let mut read = self.assembler.assemble(entries, Origin::Log, self.protocol.kind()).await?;
        let mut cost = 0;
        let has_room = |it: &&ReadEntry| {
            let before = cost;
            cost += self.protocol.decoding_cost(it);
            before < STEP_BYTES
        };
        let count = read.entries.iter().take_while(has_room).count();
        read.rest = read.entries.get(count).map(|it| (it.indexes().start, it.position)).or(read.rest);
        read.entries.truncate(count);
        if cost < INLINE_BYTES {
            return Ok(self.split(read, end));
        }
        let this = self.clone();
        let split = self.assembler.context.background.run(async move { this.split(read, end) });
        Box::pin(split).await.map_err(|_| TopicError::NotReady)
    }

    fn split(&self, mut read: Assembled, end: (usize, Option<(u64, Position)>)) -> Decoded<Content<P>> {
        let mut counts = Vec::with_capacity(end.0);
        let mut messages = Vec::with_capacity(end.0);
        read.entries.retain(|entry| {
            let before = messages.len();
            let split = self.protocol.split(entry, &mut messages).and_then(|()| {
                let is_within = messages[before..].iter().all(|it| entry.indexes().contains(&it.index));
                is_within
                    .then_some(())
                    .ok_or_else(|| "it has more messages than its producer declared".to_owned())
            });
            let Err(reason) = split else {
                counts.push(messages.len() - before);
                return true;
            };
            messages.truncate(before);
            read.unreadable.push((entry.position, reason));
            false
        });
        Decoded { read, counts, messages, end }
    }
}

pub(super) struct Loader<P: WorkProtocol> {
    pub(super) decoder: Arc<Decoder<P>>,
    pub(super) address: Address,
    pub(super) job: Option<Job<Content<P>>>,
    /// Set when the job can continue.
    pub(super) progress: Option<Progress<Content<P>>>,
}

impl<P: WorkProtocol> Loader<P> {
    pub(super) fn scan(&mut self, turn: &mut Turn<'_>, source: &mut Source) {
        if source.consumer.is_some() {
            self.job = Some(Job::Scan);
            return self.decode(turn, source.prefetched.iter().map(|it| it.read.clone()).collect());
        }
        match queue_cursor::next_read(turn.sub, turn.durable, turn.topic, source.scanned.0) {
            Some(outcome) => self.start(turn, source, Job::Scan, outcome),
            None => source.scanned = (turn.topic.stable_end(), None),
        }
    }

    pub(super) fn load(&mut self, turn: &mut Turn<'_>, source: &Source, queue: &mut Queue<P::Sink>) {
        let mut wanted = queue.wanted();
        let mut positions = Vec::new();
        let mut seen = BTreeSet::new();
        wanted.retain(|index| {
            let position = source.places.place(*index).map(|place| place.position);
            let stored = position.filter(|at| !turn.sub.acks.is_acked(*at) && turn.topic.log.holds(*at));
            positions.extend(stored.filter(|at| seen.insert(*at)));
            if stored.is_none() {
                queue.forget(*index);
            }
            stored.is_some()
        });
        let Some(&first) = positions.first() else { return };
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
        turn: &mut Turn<'_>,
        source: &Source,
        job: Job<Content<P>>,
        outcome: ReadOutcome,
    ) {
        self.job = Some(job);
        // Filters work on the format that the dispatcher delivers.
        let is_filtered = source.consumer.is_some() && turn.sub.filtering.is_some();
        match outcome {
            ReadOutcome::Ready(entries) if !is_filtered => self.progress = Some(Progress::Read(Ok(entries))),
            outcome => {
                let address = self.address.clone();
                let done =
                    move |read| address.run::<P>(|work| work.loader.progress = Some(Progress::Read(read)));
                if is_filtered {
                    turn.topic.after_native_read(outcome, done)
                } else {
                    turn.topic.after_read(outcome, done)
                }
            }
        }
    }

    fn decode(&mut self, turn: &Turn<'_>, entries: Vec<ReadEntry>) {
        let mut decoding = self.decoder.clone().decode(entries).boxed();
        self.progress = (&mut decoding).now_or_never().map(Progress::Decoded);
        if self.progress.is_none() {
            let address = self.address.clone();
            turn.topic.spawn(format!("decoding for {}", turn.sub.name), async move {
                let decoded = decoding.await;
                address.run::<P>(|work| work.loader.progress = Some(Progress::Decoded(decoded)));
            });
        }
    }

    /// Continues the job as far as it can without waiting.
    pub(super) fn resume(&mut self, turn: &mut Turn<'_>, source: &mut Source, queue: &mut Queue<P::Sink>) {
        while let Some(progress) = self.progress.take() {
            let Turn { sub, topic, durable, .. } = turn;
            match progress {
                Progress::Read(Ok(entries))
                    if source.consumer.is_some()
                        && sub.filtering.as_ref().is_some_and(|it| it.drops_messages())
                        && !topic.unpacking.admit(&topic.context.formats, &entries) =>
                {
                    return self
                        .address
                        .run::<P>(|work| work.loader.progress = Some(Progress::Read(Ok(entries))));
                }
                Progress::Read(Ok(mut entries)) => {
                    let old_floor = sub.acks.floor();
                    if let Some((selected, _)) =
                        source.consumer.and_then(|_| filtering::apply(sub, topic, &entries, old_floor))
                    {
                        acks::after_change(sub, durable, topic, old_floor, topic.now());
                        entries = selected;
                    }
                    self.decode(turn, entries);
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
        turn: &mut Turn<'_>,
        source: &mut Source,
        queue: &mut Queue<P::Sink>,
        mut decoded: Decoded<Content<P>>,
    ) {
        turn.sub.read_succeeded(turn.topic);
        let unreadable = std::mem::take(&mut decoded.read.unreadable);
        for (at, _) in &unreadable {
            turn.sub.dispatcher.acked_partially(*at, 0);
            turn.sub.set_aside.insert(*at);
        }
        set_aside::record(turn.topic, turn.cursors, unreadable);
        match self.job.take() {
            Some(Job::Scan) => insert::<P>(turn, source, queue, decoded),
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

/// Passes the unacknowledged messages of a scan to the queue.
fn insert<P: WorkProtocol>(
    turn: &mut Turn<'_>,
    source: &mut Source,
    queue: &mut Queue<P::Sink>,
    decoded: Decoded<Content<P>>,
) {
    let Decoded { read, counts, messages, end } = decoded;
    let Turn { sub, topic, .. } = turn;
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
            queue.insert(message);
        }
    }
}
