//! A consumer on all partitions of a topic, including those that are added later.
//!
//! Only one entry at a time is unpacked. The others wait in their channels, which stops their owners.

use super::connect::{ATTACH_TIMEOUT, Attachment, Gateway, LINGER};
use super::frames::{ConsumerOptions, EntryHead, EntryId, Frame, Outbox, Role, Start};
use super::unpack::{Chunks, Entry, MessageId, Messages, Received};
use crate::error::Failure;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::stream::{BoxStream, SelectAll};
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_broker_rpc::WithBody;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use std::iter::Peekable;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The most partitions of one consumer. Each needs a channel with its buffers.
const PARTITIONS_MAX: u32 = 256;
/// The most partitions that are attached at a time.
const ATTACH_CONCURRENCY: usize = 32;
/// How long a partition that has lost its channel is tried before the consumer fails.
const REATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// What to do with an encrypted message. The broker has no keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnEncrypted {
    Fail,
    Discard,
    Consume,
}

enum Event {
    Attached { outbox: Outbox, is_at_end: bool },
    Frame(Frame, Bytes),
    Failed(Failure),
}

/// Reads the channel of one partition, and opens a new one when it ends.
struct Follower {
    gateway: Gateway,
    topic: TopicName,
    options: ConsumerOptions,
    attachment: Option<Attachment>,
    is_announced: bool,
    closing: CancellationToken,
}

impl Follower {
    async fn attach(&mut self, limit: Duration, waits_for_holder: bool) -> Result<(), Failure> {
        let role = Role::Consumer(self.options.clone());
        let attachment = self.gateway.attach(&self.topic, &role, limit, waits_for_holder).await?;
        // A non-durable subscription ends with its channel, so remember its position for the next one.
        self.options.start = attachment.start.map_or(self.options.start, Start::At);
        self.attachment = Some(attachment);
        self.is_announced = false;
        Ok(())
    }

    async fn next(&mut self) -> Option<Event> {
        loop {
            let Some(Attachment { channel, is_at_end, .. }) = &mut self.attachment else {
                match self.closing.clone().run_until_cancelled(self.attach(REATTACH_TIMEOUT, true)).await? {
                    Ok(()) => continue,
                    Err(failure) => return Some(Event::Failed(failure)),
                }
            };
            if !std::mem::replace(&mut self.is_announced, true) {
                return Some(Event::Attached { outbox: channel.sender.clone(), is_at_end: *is_at_end });
            }
            match channel.receive().await {
                Some(WithBody(Frame::Closed(_), _)) | None => self.attachment = None,
                Some(WithBody(frame, body)) => {
                    if let Frame::Entry(head) = &frame
                        && !self.options.durable
                    {
                        self.options.start = Start::At(head.id.next());
                    }
                    return Some(Event::Frame(frame, body));
                }
            }
        }
    }
}

struct Partition {
    topic: TopicName,
    /// Closed while the partition has no channel.
    outbox: Outbox,
    /// Entries of an earlier epoch were sent before the last request to redeliver everything.
    epoch: u64,
    used_permits: u32,
    is_at_end: bool,
}

pub(crate) struct Subscriber {
    gateway: Gateway,
    topic: TopicName,
    is_partitioned: bool,
    options: ConsumerOptions,
    /// The number of messages that each partition's owner may send ahead.
    permits: u32,
    on_encrypted: OnEncrypted,
    metadata_changes: watch::Receiver<u64>,
    partitions: Vec<Partition>,
    events: SelectAll<BoxStream<'static, (usize, Event)>>,
    messages: Peekable<Messages>,
    chunks: Chunks,
    closing: CancellationToken,
}

fn check_count(topic: &TopicName, count: u32) -> Result<(), Failure> {
    if count <= PARTITIONS_MAX {
        return Ok(());
    }
    let reason = format!(
        "{count} partitions exceed the limit of {PARTITIONS_MAX}. Consume single partitions of {topic}"
    );
    Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
}

impl Subscriber {
    pub(crate) async fn open(
        gateway: Gateway,
        topic: TopicName,
        options: ConsumerOptions,
        permits: u32,
        on_encrypted: OnEncrypted,
    ) -> Result<Self, Failure> {
        let metadata_changes = gateway.namespaces.changes();
        let count = gateway.partitions(&topic).await?;
        check_count(&topic, count)?;
        if count > 0 && matches!(options.start, Start::At(_)) {
            let reason = "a reader of a partitioned topic must start at earliest or latest. Read one partition instead";
            return Err(Failure::new(StatusCode::BAD_REQUEST, reason));
        }
        let mut subscriber = Self {
            gateway,
            topic,
            is_partitioned: count > 0,
            options,
            permits,
            on_encrypted,
            metadata_changes,
            partitions: Vec::new(),
            events: SelectAll::new(),
            messages: Messages::default().peekable(),
            chunks: Chunks::default(),
            closing: CancellationToken::new(),
        };
        let followers: Vec<_> = (0..count.max(1)).map(|index| subscriber.follower(index)).collect();
        let attach = |mut follower: Follower| async move {
            follower.attach(ATTACH_TIMEOUT, false).await.map(|()| follower)
        };
        let attached = futures::stream::iter(followers).map(attach).buffered(ATTACH_CONCURRENCY);
        for follower in attached.try_collect::<Vec<_>>().await? {
            subscriber.add(follower);
        }
        Ok(subscriber)
    }

    fn follower(&self, index: u32) -> Follower {
        Follower {
            gateway: self.gateway.clone(),
            topic: if self.is_partitioned { self.topic.partition(index) } else { self.topic.clone() },
            options: self.options.clone(),
            attachment: None,
            is_announced: false,
            closing: self.closing.clone(),
        }
    }

    fn add(&mut self, mut follower: Follower) {
        let index = self.partitions.len();
        let topic = follower.topic.clone();
        let outbox = Outbox::new(drop);
        outbox.close();
        self.partitions.push(Partition { topic, outbox, epoch: 0, used_permits: 0, is_at_end: false });
        // Grant the permits before the client learns of its success, or a non-persistent topic would drop
        // the first messages.
        if let Some(attachment) = &follower.attachment {
            self.attached(index, attachment.channel.sender.clone(), attachment.is_at_end);
            follower.is_announced = true;
        }
        let next =
            move |mut follower: Follower| async move { Some(((index, follower.next().await?), follower)) };
        self.events.push(futures::stream::unfold(follower, next).fuse().boxed());
    }

    fn attached(&mut self, index: usize, outbox: Outbox, is_at_end: bool) {
        outbox.send(Frame::Flow(self.permits).into());
        let partition = &mut self.partitions[index];
        partition.outbox = outbox;
        partition.is_at_end = is_at_end;
        partition.epoch = 0;
        partition.used_permits = 0;
    }

    fn add_new_partitions(&mut self) -> Result<(), Failure> {
        let count = self.gateway.namespaces.partition_count(&self.topic).unwrap_or(0);
        check_count(&self.topic, count)?;
        self.options.start = Start::Earliest;
        for index in self.partitions.len() as u32..count {
            self.add(self.follower(index));
        }
        Ok(())
    }

    /// Returns the next message. Without `is_wanted`, it only follows the partitions until a message is ready,
    /// and returns nothing but a failure. Cancel-safe.
    pub(crate) async fn next(&mut self, is_wanted: bool) -> Result<Received, Failure> {
        loop {
            if let Some(message) = self.messages.next_if(|_| is_wanted) {
                return Ok(message);
            }
            if self.messages.peek().is_some() {
                return std::future::pending().await;
            }
            tokio::select! {
                Some((index, event)) = self.events.next() => match event {
                    Event::Attached { outbox, is_at_end } => self.attached(index, outbox, is_at_end),
                    Event::Frame(Frame::Entry(head), bytes) => self.entry(index, head, bytes)?,
                    Event::Frame(Frame::EndOfTopic, _) => self.partitions[index].is_at_end = true,
                    Event::Frame(..) => {}
                    Event::Failed(failure) => return Err(failure),
                },
                Ok(()) = self.metadata_changes.changed(), if self.is_partitioned => self.add_new_partitions()?,
            }
        }
    }

    /// Unpacks an entry. One that cannot be unpacked fails the consumer and stays unacknowledged.
    fn entry(&mut self, index: usize, head: EntryHead, bytes: Bytes) -> Result<(), Failure> {
        let partition = &mut self.partitions[index];
        let id = MessageId { partition: partition.topic.partition_index(), entry: head.id, batch: None };
        let unreadable = |reason: String| {
            let reason = format!("{}: cannot deliver message {id}: {reason}", Code::PRECONDITION_FAILED);
            Failure::new(StatusCode::PRECONDITION_FAILED, reason)
        };
        let entry = Entry::parse(id.partition, head, bytes).map_err(unreadable)?;
        partition.used_permits += entry.permits();
        if partition.used_permits >= self.permits / 2 {
            partition.outbox.send(Frame::Flow(std::mem::take(&mut partition.used_permits)).into());
        }
        if entry.head.epoch < partition.epoch {
            return Ok(());
        }
        let Some(entry) = self.chunks.join(entry).map_err(unreadable)? else { return Ok(()) };
        match self.on_encrypted {
            OnEncrypted::Fail if entry.is_encrypted() => {
                return Err(unreadable("it is encrypted. Set cryptoFailureAction".to_owned()));
            }
            OnEncrypted::Discard if entry.is_encrypted() => self.ack(id, &entry.chunks),
            _ => self.messages = entry.unpack().map_err(unreadable)?.peekable(),
        }
        Ok(())
    }

    fn partition_of(&mut self, id: MessageId) -> Option<&mut Partition> {
        let index = if self.is_partitioned { id.partition? } else { 0 };
        self.partitions
            .get_mut(index as usize)
            .filter(|partition| partition.topic.partition_index() == id.partition)
    }

    /// Whether an id can belong to this topic.
    pub(crate) fn is_valid(&mut self, id: MessageId) -> bool {
        self.partition_of(id).is_some()
    }

    /// Whether the owner of the message's partition is behind with reading acknowledgements.
    pub(crate) fn is_congested(&mut self, id: MessageId) -> bool {
        self.partition_of(id).is_some_and(|partition| !partition.outbox.has_credit())
    }

    /// Acknowledges a message. If its partition has no channel just now, the message is delivered again.
    pub(crate) fn ack(&mut self, id: MessageId, chunks: &[EntryId]) {
        let Some(partition) = self.partition_of(id) else { return };
        chunks
            .iter()
            .for_each(|entry| partition.outbox.send(Frame::Ack { entry: *entry, batch: None }.into()));
        partition.outbox.send(Frame::Ack { entry: id.entry, batch: id.batch }.into());
    }

    /// Requests a message again. On Shared and Key_Shared this redelivers the unacknowledged messages of its
    /// entry, and otherwise all those of its partition.
    pub(crate) fn redeliver(&mut self, id: MessageId, chunks: &[EntryId]) {
        let is_shared = self.options.kind.is_shared();
        let Some(partition) = self.partition_of(id) else { return };
        let entries = is_shared.then(|| [chunks, &[id.entry]].concat());
        partition.epoch += u64::from(!is_shared);
        partition.outbox.send(Frame::Redeliver { entries, epoch: partition.epoch }.into());
        let is_repeated =
            |next: &Received| next.id.partition == id.partition && (!is_shared || next.id.entry == id.entry);
        if self.messages.peek().is_some_and(is_repeated) {
            self.messages = Messages::default().peekable();
        }
    }

    /// Whether the topic is terminated and all its messages are acknowledged.
    pub(crate) fn is_at_end(&self) -> bool {
        self.partitions.iter().all(|partition| partition.is_at_end)
    }

    /// Deletes the subscription on all partitions.
    pub(crate) async fn unsubscribe(&mut self) -> Result<(), Failure> {
        self.partitions.iter().for_each(|partition| partition.outbox.send(Frame::Unsubscribe.into()));
        let mut left = self.partitions.len();
        let timer = self.gateway.core.storage_timer();
        let answered = async {
            while left > 0
                && let Some((_, event)) = self.events.next().await
            {
                match event {
                    Event::Attached { outbox, .. } => outbox.send(Frame::Unsubscribe.into()),
                    Event::Frame(Frame::Unsubscribed(Ok(())), _) => left -= 1,
                    Event::Frame(Frame::Unsubscribed(Err(failure)), _) | Event::Failed(failure) => {
                        return Err(failure);
                    }
                    Event::Frame(..) => {}
                }
            }
            Ok(())
        };
        let late =
            || Failure::temporary(format!("{}: the subscription was not deleted in time", Code::TIMED_OUT));
        timer.timeout(ATTACH_TIMEOUT, answered).await.map_err(|_| late())?
    }

    /// Passes on the queued acknowledgements, and waits until the owners have removed the consumer.
    pub(crate) async fn close(mut self) {
        self.closing.cancel();
        self.partitions.iter().for_each(|partition| partition.outbox.close());
        let _closed_either_way = timeout(LINGER, self.events.by_ref().count()).await;
    }
}
