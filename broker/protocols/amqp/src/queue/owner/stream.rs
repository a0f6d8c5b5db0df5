//! The event loop of a stream. It has no subscription: each consumer reads the topic from its own place, which its
//! handle remembers.

use super::retention;
use super::store::{Opened, open_topic};
use super::task::{Idle, Input, Links, MAINTENANCE_INTERVAL};
use super::traffic::Traffic;
use super::writer::{Publish, QueueWriter};
use crate::entry::split;
use crate::queue::link::{Call, Command, Delivered, Notice, Notices};
use crate::queue::protocol::Protocol;
use crate::queue::types::{ConsumerOptions, Outcome, QueueError, QueueSpec, Start, Stats};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::{Core, LogQuery, LogReader};
use geminga_broker_queue::ConsumerId;
use geminga_broker_rpc::WithBody;
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_common::clock::Mono;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;

const READ_BYTES: usize = 256 << 10;

/// What a consumer has been allowed since it started.
#[derive(Clone, Copy, Default)]
struct Credit {
    messages: u64,
    bytes: i64,
    drains: u64,
    /// Whether the latest drain ends at once.
    stops_at_once: bool,
}

struct Stream<'a> {
    core: &'a Arc<Core>,
    spec: &'a QueueSpec,
    protocol: &'a dyn Protocol,
    topic: Opened,
    reader: LogReader,
    writer: &'a QueueWriter,
    links: &'a mut Links,
    /// Dropping a sender ends its follower.
    consumers: HashMap<ConsumerId, watch::Sender<Credit>>,
    followers: FuturesUnordered<BoxFuture<'a, Result<(), QueueError>>>,
    traffic: Traffic,
}

/// Returns when the stream is idle.
pub(super) async fn serve(
    core: &Arc<Core>,
    spec: &QueueSpec,
    protocol: Arc<dyn Protocol>,
    inputs: &Mailbox<Input>,
    links: &mut Links,
) -> Result<Idle, QueueError> {
    let mut topic = open_topic(core, spec).await?;
    retention::apply(core, &spec.topic, &spec.settings, topic.own_rows()).await?;
    let reader = topic.log.reader().await?;
    let writer = &QueueWriter::start(core, spec, Some(topic.log.clone()));
    let protocol = &*protocol;
    let traffic = Traffic::new(core.clock().mono());
    let result = Stream {
        core,
        spec,
        protocol,
        topic,
        reader,
        writer,
        links,
        consumers: Default::default(),
        followers: Default::default(),
        traffic,
    }
    .run(inputs)
    .await;
    writer.close().await;
    result
}

impl Stream<'_> {
    async fn run(mut self, inputs: &Mailbox<Input>) -> Result<Idle, QueueError> {
        let clock = self.core.clock();
        let mut ticks = tokio::time::interval(MAINTENANCE_INTERVAL);
        let mut used_at = clock.mono();
        loop {
            tokio::select! {
                batch = inputs.take_all() => {
                    self.links.extend(batch.iter().filter_map(Input::attached));
                    for input in batch {
                        self.handle(input).await?;
                    }
                    used_at = clock.mono();
                }
                Some(ended) = self.followers.next() => ended?,
                () = self.writer.ended.cancelled() => return Err(QueueError::Unavailable),
                _ = ticks.tick() => {
                    let end = self.reader.recent_bounds().ok_or(QueueError::Unavailable)?.stable;
                    self.traffic.complete(Stats::default(), clock.mono());
                    if self.consumers.is_empty() && clock.mono() >= used_at + self.core.config().idle_timeout() {
                        self.writer.flush().await;
                        return Ok(Idle { delete_at: Mono::MAX, due: Mono::MAX, end });
                    }
                }
            }
        }
    }

    async fn stats(&mut self) -> Result<Stats, QueueError> {
        let first = self.reader.first_index().await?;
        let ready = self.reader.peek_bounds().stable.saturating_sub(first);
        let consumers = self.consumers.len() as u64;
        Ok(self.traffic.complete(Stats { ready, consumers, ..Stats::default() }, self.core.clock().mono()))
    }

    async fn handle(&mut self, input: Input) -> Result<(), QueueError> {
        let (link, command, payload) = match input {
            Input::Attach(..) => return Ok(()),
            Input::Detach(link) => {
                self.links.remove(&link);
                self.consumers.retain(|id, _| id.0 != link);
                return Ok(());
            }
            Input::Command(link, command, payload) => (link, command, payload),
        };
        let Some(notices) = self.links.get(&link) else { return Ok(()) };
        match command {
            Command::Publish(id) | Command::Move(id) | Command::Offer(id) => {
                self.traffic.published += 1;
                self.writer.publish(Publish {
                    id,
                    arrival: command.arrival(),
                    payload,
                    link: notices.clone(),
                });
            }
            Command::Call(id, call) => Box::pin(self.call((link, id), call, notices.clone())).await?,
            Command::Credit { consumer, messages, bytes } => {
                self.change_credit((link, consumer), |credit| {
                    credit.messages += u64::from(messages);
                    credit.bytes += bytes;
                });
            }
            Command::Drain { consumer, at_once } => self.change_credit((link, consumer), |credit| {
                credit.drains += 1;
                credit.stops_at_once = at_once;
            }),
            Command::Amend { .. } => {}
            Command::Cancel(consumer) => drop(self.consumers.remove(&(link, consumer))),
            Command::Settle(_, outcome) => self.traffic.acked += u64::from(outcome == Outcome::Ack),
        }
        Ok(())
    }

    fn change_credit(&self, id: ConsumerId, change: impl FnOnce(&mut Credit)) {
        if let Some(credit) = self.consumers.get(&id) {
            credit.send_modify(change);
        }
    }

    async fn call(&mut self, key: ConsumerId, call: Call, notices: Notices) -> Result<(), QueueError> {
        let stats = self.stats().await?;
        let answer = |result: Result<_, _>| {
            notices.send(Notice::Answer(key.1, result.map(|first| (stats, first))).into())
        };
        match call {
            Call::Stats | Call::Touch | Call::AckProgress | Call::Room => answer(Ok(None)),
            Call::Get | Call::Purge => {
                answer(Err(QueueError::Refused("a stream keeps its messages".to_owned())))
            }
            Call::Reconfigure => {
                let settings = self.protocol.settings(self.spec).await?;
                answer(
                    retention::apply(self.core, &self.spec.topic, &settings, self.topic.own_rows())
                        .await
                        .map(|()| None),
                );
            }
            Call::Consume(ConsumerOptions { credit, start, .. }, bytes) => {
                let reader = self.topic.log.reader().await?;
                let (sender, credit) =
                    watch::channel(Credit { messages: credit.into(), bytes, ..Credit::default() });
                let next = locate(&reader, start.unwrap_or(Start::Index(u64::MAX))).await?;
                answer(Ok(Some(Delivered { index: next, ..Delivered::default() })));
                let core = self.core;
                let delivered = self.traffic.delivered.clone();
                let follower = Follower {
                    core,
                    reader,
                    next,
                    credit,
                    used: Credit::default(),
                    notices,
                    id: key.1,
                    delivered,
                };
                self.consumers.insert(key, sender);
                self.followers.push(Box::pin(follower.run()));
            }
            Call::Delete(condition) if condition.unused && stats.consumers > 0 => {
                answer(Err(QueueError::InUse))
            }
            Call::Delete(condition) if condition.empty && stats.ready > 0 => {
                answer(Err(QueueError::NotEmpty))
            }
            Call::Delete(_) => {
                self.writer.close().await;
                if self.topic.is_own {
                    self.topic.log.delete_if_unused().await?;
                }
                self.protocol.deleted(self.spec).await;
                notices.send(Notice::Answer(key.1, Ok((Stats::default(), None))).into());
                return Err(QueueError::Deleted);
            }
        }
        Ok(())
    }
}

async fn locate(reader: &LogReader, start: Start) -> Result<u64, QueueError> {
    let end = reader.bounds().await?.stable;
    Ok(match start {
        Start::Index(u64::MAX) => end,
        Start::Index(index) => index,
        Start::Last => end.saturating_sub(1),
        Start::Time(time_ms) => reader.index_stored_at(time_ms).await?,
    })
}

/// Sends the messages of a stream to one consumer.
struct Follower<'a> {
    core: &'a Core,
    reader: LogReader,
    next: u64,
    credit: watch::Receiver<Credit>,
    used: Credit,
    notices: Notices,
    id: u64,
    delivered: Arc<AtomicU64>,
}

impl Follower<'_> {
    /// Returns when the consumer is cancelled.
    async fn run(mut self) -> Result<(), QueueError> {
        let mut credit = self.credit.clone();
        tokio::select! {
            biased;
            _cancelled = async { credit.wait_for(|_| false).await.is_err() } => Ok(()),
            Err(error) = self.follow() => Err(error),
        }
    }

    /// Uses up the credit for messages if the consumer has asked for a drain that can end now.
    fn end_drain(&mut self, is_at_end: bool) {
        let credit = *self.credit.borrow_and_update();
        let has_credit = credit.messages > self.used.messages;
        if credit.drains > self.used.drains && (is_at_end || credit.stops_at_once || !has_credit) {
            self.used = Credit { bytes: self.used.bytes, ..credit };
            self.notices.send(Notice::Drained(self.id).into());
        }
    }

    async fn await_credit(&mut self) {
        loop {
            self.end_drain(false);
            let credit = *self.credit.borrow();
            if credit.messages > self.used.messages && credit.bytes > self.used.bytes {
                return;
            }
            if self.credit.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }

    async fn follow(&mut self) -> Result<Infallible, QueueError> {
        let mut messages = Vec::new();
        loop {
            self.await_credit().await;
            let bounds = self.reader.recent_bounds().ok_or(QueueError::Unavailable)?;
            let from = self.next.max(bounds.first);
            if from >= bounds.stable {
                self.end_drain(true);
                tokio::select! {
                    _ = self.reader.changed() => {}
                    Ok(()) = self.credit.changed() => {}
                }
                continue;
            }
            if let Some(until) = self.reader.paused_until() {
                tokio::time::sleep(until.saturating_sub(self.core.clock().mono())).await;
            }
            let query =
                LogQuery { from, bytes_max: READ_BYTES, committed_only: true, prefers_compacted: false };
            let read = self.reader.read(query, Kind::Amqp).await?;
            for entry in &read.entries {
                let first = entry.indexes().start;
                let split =
                    split(&entry.entry.payload, &mut |nth, it| messages.push((first + u64::from(nth), it)));
                split.ok_or_else(|| {
                    QueueError::Refused(format!("the entry at offset {first} is malformed"))
                })?;
            }
            for (index, payload) in messages.drain(..).filter(|it| it.0 >= from) {
                self.await_credit().await;
                self.used.messages += 1;
                self.used.bytes += payload.len() as i64;
                self.delivered.fetch_add(1, Relaxed);
                let delivered = Delivered { index, ..Delivered::default() };
                self.notices.send(WithBody(Notice::Deliver(self.id, delivered), payload));
            }
            self.next = read.next;
        }
    }
}
