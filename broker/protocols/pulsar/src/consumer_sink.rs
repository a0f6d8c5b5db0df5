//! Turns the entries and events of a consumer into commands.

use crate::client_detection::ClientLibrary;
use crate::peer::{ConsumerSlot, Peer};
use crate::respond;
use crate::write_scheduler::FULL_BYTES;
use bytes::BytesMut;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::{ConsumerClosed, ConsumerSink, DeliveredEntry, DeliveryInfo, NewOwner, Wake};
use geminga_common::ids::{ConsumerId, RequestId};
use geminga_proto::broker_entry::BrokerEntry;
use geminga_proto::encode::{self, MessageHeader};
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;
use std::sync::Arc;

pub(crate) struct PulsarConsumerSink {
    pub(crate) peer: Arc<Peer>,
    pub(crate) id: ConsumerId,
    /// The request id of the SUBSCRIBE command that created this consumer.
    pub(crate) request: RequestId,
    /// The topic's partition index, or -1 if the topic is not a partition.
    pub(crate) partition: i32,
    /// Each message is preceded by its index and timestamp.
    pub(crate) sends_entry_metadata: bool,
    /// The consumer's schema is `AUTO_CONSUME`.
    pub(crate) accepts_any_schema: bool,
}

impl PulsarConsumerSink {
    fn close(&self, reason: ConsumerClosed, owner: Option<&NewOwner>) {
        let mut slots = self.peer.slots();
        // Old clients ignore CLOSE_CONSUMER, so close their connection instead. The exception is the
        // consumer's own seek: its client subscribes again by itself, and waits for the answer on this
        // connection.
        if reason != ConsumerClosed::OwnSeek && self.peer.ignores_close_commands() {
            slots.consumers.remove(&self.id);
            return self.peer.close();
        }
        if slots.is_consumer_pending(self.id, self.request) {
            // CLOSE_CONSUMER alone would name a consumer that the client does not have yet, and leave its request open.
            slots.consumers.remove(&self.id);
            respond::subscribe_refusal(&self.peer, self.id, self.request, &TopicError::NotReady);
        } else if !matches!(slots.consumers.get(&self.id), Some(ConsumerSlot::Pending(_))) {
            slots.consumers.remove(&self.id);
            slots.resubscribing.insert(self.id);
            respond::close_consumer(&self.peer, self.id, owner);
        }
    }
}

impl ConsumerSink for PulsarConsumerSink {
    fn deliver(&self, info: DeliveryInfo, entries: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {
        let mut push = self.peer.outbox.push();
        if info.catching_up {
            push.mark_catching_up();
        }
        // This buffer allocates only if a partly acknowledged batch is redelivered.
        let mut ack_set = Vec::new();
        // This one allocates only for a consumer that receives entry metadata.
        let mut metadata = BytesMut::new();
        for entry in entries {
            ack_set.clear();
            ack_set.extend(entry.ack_set.iter().map(|word| *word as i64));
            let header = MessageHeader {
                consumer_id: self.id.0,
                ledger: entry.position.ledger.0,
                entry: entry.position.entry.0,
                partition: self.partition,
                redelivery_count: entry.redelivery_count,
                ack_set: &ack_set,
                consumer_epoch: info.consumer_epoch,
            };
            if self.sends_entry_metadata {
                let index = entry.header.first_index.0 + u64::from(entry.header.messages.saturating_sub(1));
                metadata.clear();
                BrokerEntry { broker_timestamp: Some(entry.header.timestamp_ms), index: Some(index) }
                    .encode(&mut metadata);
            }
            let head = |out: &mut BytesMut| {
                encode::message_header(&header, metadata.len() + entry.payload.len(), out);
                out.extend_from_slice(&metadata);
            };
            push.frame_with_body(head, entry.payload);
        }
    }

    fn acknowledges_partial_batches(&self) -> bool {
        self.peer.library() == ClientLibrary::Java
    }

    fn is_writable_or_wait(&self, bytes: usize, wake: &dyn Fn() -> Wake) -> bool {
        self.peer.outbox.is_writable_or_wait(bytes, wake)
    }

    fn is_full(&self, granted: bool) -> bool {
        // Entries that do not fit in the outgoing queue must be read from storage again, so allow twice the
        // limit for a consumer that had reserved space before its read.
        self.peer.outbox.queued() >= if granted { 2 * FULL_BYTES } else { FULL_BYTES }
    }

    fn accepts_any_schema(&self) -> bool {
        self.accepts_any_schema
    }

    fn active_changed(&self, active: bool) {
        if self.peer.handshake().is_none_or(|handshake| handshake.protocol_version < 12) {
            return;
        }
        let change = wire::CommandActiveConsumerChange { consumer_id: self.id.0, is_active: Some(active) };
        respond::command(&self.peer, Type::ActiveConsumerChange, |c| {
            c.active_consumer_change = Some(Box::new(change))
        });
    }

    fn end_of_topic(&self) {
        if self.peer.library().accepts_end_of_topic() {
            let end = wire::CommandReachedEndOfTopic { consumer_id: self.id.0 };
            respond::command(&self.peer, Type::ReachedEndOfTopic, |c| {
                c.reached_end_of_topic = Some(Box::new(end))
            });
        }
    }

    fn closed(&self, reason: ConsumerClosed) {
        self.close(reason, None);
    }

    fn moved(&self, owner: &NewOwner) {
        self.close(ConsumerClosed::ByBroker, Some(owner));
    }
}
