//! Encodes responses and queues them in the outbox.

use crate::peer::{ClientRoute, Peer};
use crate::wire_error::request_error;
use bytes::{Bytes, BytesMut};
use geminga_broker_gateway::session::Producer;
use geminga_broker_rules::TopicError;
use geminga_broker_schema::SchemaVersion;
use geminga_broker_topic::NewOwner;
use geminga_common::ids::{ConsumerId, ProducerId, RequestId};
use geminga_proto::encode::encode_command;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, BaseCommand};

/// Queues a command; `set` fills the sub-message that belongs to `kind`.
pub(crate) fn command(peer: &Peer, kind: Type, set: impl FnOnce(&mut BaseCommand)) {
    peer.outbox.frame(|out| encode(out, kind, set));
}

fn encode(out: &mut BytesMut, kind: Type, set: impl FnOnce(&mut BaseCommand)) {
    let mut command = BaseCommand { r#type: kind as i32, ..Default::default() };
    set(&mut command);
    encode_command(&command, out);
}

/// Answers a request with SUCCESS.
pub(crate) fn success(peer: &Peer, request: RequestId) {
    command(peer, Type::Success, |c| {
        c.success = Some(Box::new(wire::CommandSuccess { request_id: request.0, schema: None }));
    });
}

/// Answers a request with an ERROR that has this code and message.
pub(crate) fn error(peer: &Peer, request: RequestId, code: wire::ServerError, message: impl Into<String>) {
    let message = message.into();
    command(peer, Type::Error, |c| {
        c.error = Some(Box::new(wire::CommandError { request_id: request.0, error: code as i32, message }));
    });
}

/// Answers a request with an ERROR whose code and message describe a topic error.
pub(crate) fn refusal(peer: &Peer, request: RequestId, refused: &TopicError) {
    error(peer, request, request_error(refused, peer.library()), refused.to_string());
}

/// Refuses a SUBSCRIBE. If the topic is moving, a CLOSE_CONSUMER follows for clients that would not look it up again.
pub(crate) fn subscribe_refusal(peer: &Peer, consumer: ConsumerId, request: RequestId, refused: &TopicError) {
    refusal(peer, request, refused);
    if peer.library().stays_connected_after_refusal()
        && request_error(refused, peer.library()) == wire::ServerError::ServiceNotReady
    {
        close_consumer(peer, consumer, None);
    }
}

/// Answers a request with SUCCESS or ERROR, according to `result`.
pub(crate) fn outcome(peer: &Peer, request: RequestId, result: &Result<(), TopicError>) {
    match result {
        Ok(()) => success(peer, request),
        Err(refused) => refusal(peer, request, refused),
    }
}

/// Answers a PRODUCER command with PRODUCER_SUCCESS.
pub(crate) fn producer_success(peer: &Peer, request: RequestId, producer: &Producer) {
    command(peer, Type::ProducerSuccess, |c| {
        c.producer_success = Some(Box::new(wire::CommandProducerSuccess {
            request_id: request.0,
            producer_name: producer.name.to_string(),
            last_sequence_id: Some(producer.last_sequence_id.unwrap_or(-1)),
            schema_version: Some(schema_version(producer.schema_version)),
            topic_epoch: producer.topic_epoch,
            producer_ready: Some(!producer.is_waiting),
        }));
    });
}

/// Encodes a schema version for the wire, where empty bytes mean none.
pub(crate) fn schema_version(version: Option<SchemaVersion>) -> Bytes {
    version.map(|version| version.to_bytes()).unwrap_or_default()
}

/// Queues a SEND_ERROR, which tells a producer that one of its sends failed.
pub(crate) fn send_error(
    peer: &Peer,
    producer: ProducerId,
    sequence_id: u64,
    code: wire::ServerError,
    message: impl Into<String>,
) {
    let message = message.into();
    command(peer, Type::SendError, |c| {
        c.send_error = Some(Box::new(wire::CommandSendError {
            producer_id: producer.0,
            sequence_id,
            error: code as i32,
            message,
        }));
    });
}

/// Queues a CLOSE_PRODUCER, which tells the client that the broker has closed its producer.
pub(crate) fn close_producer(peer: &Peer, producer: ProducerId, owner: Option<&NewOwner>) {
    let (assigned_broker_service_url, assigned_broker_service_url_tls) = assigned_urls(peer, owner);
    command(peer, Type::CloseProducer, |c| {
        c.close_producer = Some(Box::new(wire::CommandCloseProducer {
            producer_id: producer.0,
            request_id: RequestId::NONE.0,
            assigned_broker_service_url,
            assigned_broker_service_url_tls,
        }));
    });
}

/// Queues a CLOSE_CONSUMER, which tells the client that the broker has closed its consumer.
pub(crate) fn close_consumer(peer: &Peer, consumer: ConsumerId, owner: Option<&NewOwner>) {
    let (assigned_broker_service_url, assigned_broker_service_url_tls) = assigned_urls(peer, owner);
    command(peer, Type::CloseConsumer, |c| {
        c.close_consumer = Some(Box::new(wire::CommandCloseConsumer {
            consumer_id: consumer.0,
            request_id: RequestId::NONE.0,
            assigned_broker_service_url,
            assigned_broker_service_url_tls,
        }));
    });
}

/// The plain and the TLS URL to which a closed client connects without a lookup (Pulsar's PIP-307). A client
/// that may use a named listener gets none, because it might be unable to reach them.
fn assigned_urls(peer: &Peer, owner: Option<&NewOwner>) -> (Option<String>, Option<String>) {
    let Some(owner) = owner.filter(|_| peer.route() != ClientRoute::MaybeListener) else {
        return (None, None);
    };
    (Some(owner.member.pulsar_url.clone()), owner.tls.as_ref().map(|urls| urls.pulsar.clone()))
}
