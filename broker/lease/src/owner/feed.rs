//! The subscription's one consumer: it prefetches entries from the topic's dispatcher, and decodes them.

use super::input::{Input, StoredEntry};
use crate::entry::{decode, decoding_cost};
use crate::error::{LeaseError, Result};
use crate::link::{Consume, Creation, Open};
use crate::types::{Delivery, Message, Receipt};
use bytes::Bytes;
use geminga_broker_core::mailbox::Mailbox;
use geminga_broker_core::topic::{
    Client, ConsumerClosed, ConsumerSink, ConsumerSpec, DeliveredEntry, DeliveryInfo, LeaseConsumer,
    LeasedTopic, NewOwner, SeekTarget, Wake, WriteGrant,
};
use geminga_broker_dispatch::SubscriptionType;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::low_priority::LowPriorityPool;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The messages that are read ahead of polls.
const PREFETCH: i64 = 1000;
/// The dispatcher stops after the read that reaches this many prefetched bytes.
const PREFETCH_BYTES: usize = 1 << 20;
/// Less than this is decoded by the calling task, because a change of thread would cost more.
const INLINE_BYTES: usize = 256 << 10;

pub(super) async fn decode_in(background: &LowPriorityPool, payload: &Bytes) -> Result<Vec<Message>> {
    if decoding_cost(payload) < INLINE_BYTES {
        return decode(payload);
    }
    let payload = payload.clone();
    Box::pin(background.run(async move { decode(&payload) })).await.map_err(|_| LeaseError::not_ready())?
}

struct EntrySink {
    inputs: Mailbox<Input>,
    /// The size of the entries that were delivered and are not decoded yet.
    bytes: AtomicUsize,
}

impl ConsumerSink for EntrySink {
    fn deliver(&self, _: DeliveryInfo, entries: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {
        let copy = |entry: DeliveredEntry<'_>| StoredEntry {
            position: entry.position,
            header: *entry.header,
            payload: entry.payload.clone(),
            ack_set: entry.ack_set.to_vec(),
            failures: entry.redelivery_count,
        };
        let entries: Vec<_> = entries.map(copy).collect();
        self.bytes.fetch_add(entries.iter().map(|entry| entry.payload.len()).sum(), Relaxed);
        self.inputs.put(Input::Entries(entries));
    }

    fn is_writable_or_wait(&self, _: usize, wake: &dyn Fn() -> Wake) -> bool {
        let has_room = self.bytes.load(Relaxed) < PREFETCH_BYTES;
        if !has_room {
            self.inputs.put(Input::Full(wake()));
        }
        has_room
    }

    fn is_full(&self, _: bool) -> bool {
        false
    }

    fn active_changed(&self, _: bool) {}

    fn end_of_topic(&self) {}

    fn closed(&self, _: ConsumerClosed) {
        self.inputs.put(Input::Closed);
    }

    fn moved(&self, _: &NewOwner) {
        self.inputs.put(Input::Closed);
    }
}

/// The buffer is not shared with other consumers, so nothing has to be reserved.
struct Unreserved;

impl WriteGrant for Unreserved {
    fn allows_read(&self) -> bool {
        true
    }

    fn request_read(&self, wake: Wake) {
        wake(Box::new(Self));
    }
}

/// Turns entries into deliveries.
pub(super) struct Reader {
    pub(super) topic: LeasedTopic,
    pub(super) consumer: LeaseConsumer,
    pub(super) partition: u32,
    background: LowPriorityPool,
}

impl Reader {
    /// The entry's unacknowledged messages. Their receipts have the number of earlier attempts.
    pub(super) async fn decode(&self, entry: &StoredEntry) -> Result<Vec<Delivery>> {
        let messages = decode_in(&self.background, &entry.payload).await.map_err(|error| match error {
            LeaseError::Unreadable(reason) => LeaseError::Unreadable(format!(
                "{}: cannot deliver entry {} of {}: {reason}. Skip it, or consume it with a Pulsar client",
                Code::MESSAGE_UNREADABLE,
                entry.position,
                self.topic.0.name()
            )),
            error => error,
        })?;
        let (partition, batch_size) = (self.partition, messages.len() as u32);
        let delivery = |(nth, message): (u32, _)| Delivery {
            receipt: Receipt { partition, id: (entry.position, nth), batch_size, attempt: entry.failures },
            index: entry.header.first_index.0 + u64::from(nth),
            publish_ms: entry.header.timestamp_ms,
            message,
        };
        Ok((0..).zip(messages).filter(|(nth, _)| entry.is_unacked(*nth)).map(delivery).collect())
    }

    /// Reads an entry again, and returns its unacknowledged messages.
    pub(super) async fn read(&self, position: Position) -> Result<Vec<Delivery>> {
        let Some((header, payload, ack_set)) = self.consumer.read(position).await? else {
            return Ok(Vec::new());
        };
        self.decode(&StoredEntry { position, header, payload, ack_set, failures: 0 }).await
    }
}

pub(super) struct Feed {
    pub(super) reader: Reader,
    pub(super) entries: VecDeque<StoredEntry>,
    pub(super) wake: Option<Wake>,
    sink: Arc<EntrySink>,
    /// Unused permits, plus the messages of `entries`.
    requested: i64,
}

impl Feed {
    pub(super) async fn open(
        topic: LeasedTopic,
        client: Arc<dyn Client>,
        (open, Consume { options, resume_at, .. }): (&Open, &Consume),
        inputs: Mailbox<Input>,
        background: LowPriorityPool,
    ) -> Result<Self> {
        let sink = Arc::new(EntrySink { inputs, bytes: AtomicUsize::new(0) });
        let mut spec = ConsumerSpec::new(client, sink.clone(), options.name.clone());
        spec.kind = if options.fifo { SubscriptionType::KeyShared } else { SubscriptionType::Shared };
        if !options.durable {
            let start = resume_at.unwrap_or(topic.position_of(options.start).await?);
            (spec.durable, spec.start) = (false, Some(SeekTarget::Entry(start, Vec::new())));
        } else if open.creation != Creation::Never {
            topic.create(options.name.clone(), options.start, true).await?;
        }
        let consumer = topic.subscribe(spec).await?;
        topic.claim().await?;
        let reader = Reader { topic, consumer, partition: open.partition, background };
        Ok(Self { reader, entries: VecDeque::new(), wake: None, sink, requested: 0 })
    }

    /// The mailbox of the subscription's task.
    pub(super) fn inputs(&self) -> Mailbox<Input> {
        self.sink.inputs.clone()
    }

    pub(super) fn pop(&mut self) -> Option<StoredEntry> {
        let entry = self.entries.pop_front()?;
        self.requested -= i64::from(entry.unacked());
        self.sink.bytes.fetch_sub(entry.payload.len(), Relaxed);
        Some(entry)
    }

    /// Asks for more entries if half of the prefetched ones are used.
    pub(super) fn refill(&mut self) {
        if self.requested <= PREFETCH / 2 {
            self.reader.consumer.flow((PREFETCH - std::mem::replace(&mut self.requested, PREFETCH)) as u32);
        }
        if let Some(wake) = self.wake.take_if(|_| self.sink.bytes.load(Relaxed) <= PREFETCH_BYTES / 2) {
            wake(Box::new(Unreserved));
        }
    }
}
