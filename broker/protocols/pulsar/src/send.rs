//! SEND, the hot path. The command is decoded by hand, the checksum is verified, and the payload goes to the topic as
//! a slice of the read buffer. Nothing here waits for storage; the producer's sink sends the receipt.

use crate::context::{Context, End};
use crate::peer::ProducerSlot;
use crate::rejection::{Reason, reject};
use crate::replication::inbound;
use crate::transactions::id_of;
use bytes::{Bytes, BytesMut};
use geminga_bookie_client::entry::Payload;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::REDRIVE_PRODUCER;
use geminga_broker_gateway::coalescing;
use geminga_broker_gateway::session::Producer;
use geminga_broker_topic::{NewEntry, Rejection, SequenceIds};
use geminga_common::checksum::Crc32c;
use geminga_common::ids::{ProducerId, TransactionId};
use geminga_proto::decode::{self, decode_send};
use geminga_proto::frame::Frame;
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::{MessageParts, encode_payload, parse_payload};
use geminga_proto::pulsar::MessageMetadata;
use prost::Message as _;
use std::time::Duration;

/// The length of the magic number and the checksum, which precede the checksummed bytes.
const CHECKSUM_BLOCK: usize = 6;
/// How long sends of a producer that the broker has closed are dropped, before they count as a protocol violation.
const CLOSED_GRACE: Duration = Duration::from_secs(30);
/// How often a client is pinged while its sends wait. Its own pings are not read then.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const UNREADABLE_METADATA: (Reason, &str) =
    (Reason::Malformed, "the message's metadata cannot be read; it was not stored");

/// The sends from one read of the socket, grouped by producer so that each group goes to its topic in one
/// call.
#[derive(Default)]
pub(crate) struct SendBuffer {
    groups: Vec<Group>,
    /// The message size limit that CONNECTED announced.
    pub(crate) announced_size_limit: usize,
}

struct Group {
    id: ProducerId,
    producer: Producer,
    transaction: Option<TransactionId>,
    is_replicator: bool,
    /// The topic is a replica of a Kafka topic, and needs that retention before it stores the entries.
    has_kafka_records: bool,
    entries: Vec<NewEntry>,
    /// The answer to a rejected send or a marker that follows `entries`. No further sends are added after it.
    rejection: Option<Rejection>,
}

impl SendBuffer {
    pub(crate) fn add(&mut self, cx: &Context, frame: Frame) -> Result<(), End> {
        let send = decode_send(&frame.command).map_err(|_| End::Violation("malformed SEND"))?;
        let id = ProducerId(send.producer_id);
        let transaction = id_of(send.txnid_most_bits, send.txnid_least_bits);
        let announced_size_limit = self.announced_size_limit;
        let Some(group) = self.group_of(cx, id, transaction)? else { return Ok(()) };
        let checked = match cx.core.size_limits().refusal(frame.rest.len()) {
            Some(text) => {
                let stale_limit = cx.size_limit() < announced_size_limit;
                Err((Reason::TooLarge { stale_limit, is_chunk: send.is_chunk }, text))
            }
            None => check(&send, frame.rest, group.is_replicator)
                .map_err(|(reason, text)| (reason, text.to_owned())),
        };
        match checked {
            Ok(mut entry) => {
                if group.is_replicator
                    && let Some(answer) = inbound::intercept(cx, id, &group.producer, &mut entry)
                {
                    group.rejection = Some(answer);
                    return Ok(());
                }
                if group.is_replicator && !group.has_kafka_records {
                    group.has_kafka_records = inbound::has_kafka_records(&entry);
                }
                group.entries.push(entry);
            }
            Err((reason, text)) => {
                let sequence_id = send.sequence_id.max(send.highest_sequence_id.unwrap_or(0));
                let rejection =
                    group.rejection.insert(reject(cx.peer.clone(), id, sequence_id, reason, text));
                // A replicator repeats a refused copy, so no later one may overtake it.
                rejection.closes_producer |= group.is_replicator;
            }
        }
        Ok(())
    }

    /// Returns the list that collects a producer's sends from the current socket read. `None` means that the
    /// send is dropped, because the broker has just closed the producer.
    fn group_of(
        &mut self,
        cx: &Context,
        id: ProducerId,
        transaction: Option<TransactionId>,
    ) -> Result<Option<&mut Group>, End> {
        if let Some(at) = self.groups.iter().rposition(|group| group.id == id)
            && self.groups[at].rejection.is_none()
            && self.groups[at].transaction == transaction
        {
            return Ok(Some(&mut self.groups[at]));
        }
        let producer = match cx.peer.slots().producers.get(&id) {
            Some(ProducerSlot::Ready(attached)) => attached.producer.clone(),
            Some(ProducerSlot::ClosedByBroker(at)) if cx.core.clock().mono() < *at + CLOSED_GRACE => {
                return Ok(None);
            }
            _ => return Err(End::Violation("SEND on a producer that is not ready")),
        };
        self.groups.push(Group {
            id,
            is_replicator: is_replicator(&producer.name),
            has_kafka_records: false,
            producer,
            transaction,
            entries: Vec::with_capacity(1),
            rejection: None,
        });
        Ok(self.groups.last_mut())
    }

    /// Passes the sends to their topics. Waits for the publish rates and for `publish_budget`, which is
    /// the back-pressure on producers.
    pub(crate) async fn flush(&mut self, cx: &Context) {
        coalescing::record_read(self.groups.iter().map(|group| group.entries.len()).sum());
        for mut group in self.groups.drain(..) {
            if group.has_kafka_records
                && let Err(error) = cx.session.keep_kafka_records(group.producer.topic()).await
            {
                let first = group.entries.drain(..).next().map_or(0, |entry| entry.ids.first);
                let refusal = reject(cx.peer.clone(), group.id, first, Reason::NotAllowed, error.to_string());
                group.rejection = Some(Rejection { closes_producer: true, ..refusal });
            }
            let transaction = group.transaction.map(|id| cx.session.in_transaction(id));
            tokio::select! {
                biased;
                () = group.producer.send(transaction, group.entries, group.rejection) => {}
                // The client repeats its unanswered sends on its next connection, so no later one may be stored.
                () = ping_until_closed(cx) => return cx.peer.detach(),
            }
        }
    }
}

/// Shows the client that the broker is alive. If the client has left, a write fails and closes the connection.
async fn ping_until_closed(cx: &Context) {
    while Box::pin(tokio::time::timeout(PING_INTERVAL, cx.peer.closing().cancelled())).await.is_err()
        && !cx.peer.outbox.is_closed()
    {
        cx.peer.outbox.frame(geminga_proto::encode::ping);
    }
}

/// Validates a SEND and returns the entry to store.
fn check(send: &decode::Send, rest: Bytes, is_replicator: bool) -> Result<NewEntry, (Reason, &'static str)> {
    let parts = parse_payload(rest)
        .map_err(|_| (Reason::Malformed, "the message's frame cannot be read; it was not stored"))?;
    if parts.verify_checksum().is_err() {
        return Err((Reason::Checksum, "the message fails its checksum; it was not stored"));
    }
    if parts.broker_entry().is_some() {
        return Err((Reason::NotAllowed, "a client may not set broker entry metadata"));
    }
    let view = MetadataView::parse(parts.metadata()).map_err(|_| UNREADABLE_METADATA)?;
    let transaction = id_of(send.txnid_most_bits, send.txnid_least_bits);
    let rewritten = if transaction == id_of(view.txnid_most_bits, view.txnid_least_bits) {
        None
    } else {
        Some(with_transaction(&parts, transaction).ok_or(UNREADABLE_METADATA)?)
    };
    if send.has_message_id {
        return Err((Reason::NotAllowed, "a send may not set a message id: shadow topics are not supported"));
    }
    if !is_replicator && inbound::needs_replicator(&view, parts.metadata()) {
        return Err((Reason::NotAllowed, "only a replicator may send a marker or a replicated message"));
    }
    if view.producer_name.starts_with(REDRIVE_PRODUCER) {
        return Err((Reason::NotAllowed, "the producer name is reserved for redrives"));
    }
    // Take the message count from the entry's metadata, as consumers do; the count in the command may differ.
    // Cap it at what the payload can hold, or a false count would use up the consumers' permits.
    let messages = view.num_messages_in_batch.and_then(|count| u32::try_from(count).ok()).unwrap_or(1);
    Ok(NewEntry {
        ids: SequenceIds { first: send.sequence_id, highest: send.highest_sequence_id },
        messages: messages.clamp(1, view.members_max(parts.payload().len())),
        publish_ms: view.publish_time,
        chunk: send.is_chunk || view.is_chunk(),
        is_delayed: view.deliver_at_time.is_some_and(|at| at > 0),
        encrypted: view.encryption_keys > 0,
        payload: rewritten.unwrap_or_else(|| with_checksum(parts)),
    })
}

/// Copies a message so that its metadata names the transaction of its command, by which an abort finds it after
/// a crash. The Go client names the transaction only in the command.
fn with_transaction(parts: &MessageParts, id: Option<TransactionId>) -> Option<Payload> {
    let mut metadata = MessageMetadata::decode(parts.metadata()).ok()?;
    let mut entry = BytesMut::new();
    (metadata.txnid_most_bits, metadata.txnid_least_bits) = id.map(|id| (id.coordinator, id.number)).unzip();
    encode_payload(&metadata, parts.payload(), &mut entry);
    Some(entry.freeze().into())
}

/// Derives the entry's checksum from the producer's verified one, so that the payload is not read a second time.
fn with_checksum(parts: MessageParts) -> Payload {
    let checksum = parts.checksum();
    let entry = parts.into_entry();
    let Some((checksum, &block)) = checksum.zip(entry.first_chunk::<CHECKSUM_BLOCK>()) else {
        return entry.into();
    };
    let covered = (entry.len() - CHECKSUM_BLOCK) as u32;
    Payload::with_known_crc(entry, || Crc32c::new().update(&block).append(checksum, covered).value())
}
