//! PRODUCER and CLOSE_PRODUCER.

use crate::context::{Context, parse_enum, parse_topic};
use crate::peer::ProducerSlot;
use crate::producer_sink::PulsarProducerSink;
use crate::{rejection, respond, schemas};
use geminga_broker_catalog::reserved::REDRIVE_PRODUCER;
use geminga_broker_gateway::session::Producer;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_topic::{AccessMode, ProducerSpec, Rejection};
use geminga_common::ids::{ProducerId, RequestId};
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::{self as wire, ServerError};
use tokio::sync::oneshot;

/// Handles PRODUCER: attaches a producer to a topic.
pub(crate) fn producer(cx: &Context, command: wire::CommandProducer) {
    let id = ProducerId(command.producer_id);
    let request = RequestId(command.request_id);
    if rejection::fail_pending(&cx.peer, id, request, cx.core.clock().mono()) {
        return;
    }
    {
        let mut slots = cx.peer.slots();
        match slots.producers.get(&id) {
            Some(ProducerSlot::Pending(_) | ProducerSlot::Waiting(_)) => {
                let text = "a producer with this id is still being created on this connection";
                return respond::error(&cx.peer, request, ServerError::ServiceNotReady, text);
            }
            Some(ProducerSlot::Ready(attached)) => {
                return confirm_again(cx, request, attached.producer.clone());
            }
            Some(ProducerSlot::ClosedByBroker(_)) | None => {
                slots.producers.insert(id, ProducerSlot::Pending(request));
            }
        }
    }
    cx.spawn(format!("producer {id} of {}", cx.peer.address), |cx| async move {
        let Err(error) = create(&cx, command).await else { return };
        let mut slots = cx.peer.slots();
        // If this request is no longer pending, the client has closed the producer and has its answer.
        if slots.is_producer_pending(id, request) {
            slots.producers.remove(&id);
            respond::refusal(&cx.peer, request, &error);
        }
    });
}

/// Answers a repeated PRODUCER after the producer's receipts, because the client then repeats its unanswered sends.
fn confirm_again(cx: &Context, request: RequestId, mut producer: Producer) {
    producer.topic_epoch = None;
    cx.spawn_counted("repeated producer", |cx| async move {
        let (sender, answered) = oneshot::channel();
        let barrier =
            Rejection { closes_producer: false, respond: Box::new(|| sender.send(()).unwrap_or(())) };
        producer.send(None, Vec::new(), Some(barrier)).await;
        match answered.await {
            Ok(()) => respond::producer_success(&cx.peer, request, &producer),
            Err(_) => respond::refusal(&cx.peer, request, &TopicError::NotReady),
        }
    });
}

async fn create(cx: &Context, command: wire::CommandProducer) -> Result<(), TopicError> {
    let id = ProducerId(command.producer_id);
    let request = RequestId(command.request_id);
    let name = parse_topic(&command.topic)?;
    if command.producer_name.as_deref().is_some_and(|name| name.starts_with(REDRIVE_PRODUCER)) {
        return Err(TopicError::NotAllowed(format!("a producer name may not start with {REDRIVE_PRODUCER}")));
    }
    let initial_subscription = command.initial_subscription_name.as_deref().filter(|name| !name.is_empty());
    let sink = PulsarProducerSink::new(&cx.core, cx.peer.clone(), id, request);
    let spec = ProducerSpec {
        is_mirror: false,
        is_mover: false,
        client: cx.peer.clone(),
        sink: sink.clone(),
        id: id.0,
        name: command.producer_name.clone().unwrap_or_default(),
        epoch: command.epoch(),
        mode: match parse_enum(command.producer_access_mode.unwrap_or_default(), "access mode")? {
            wire::ProducerAccessMode::Shared => AccessMode::Shared,
            wire::ProducerAccessMode::Exclusive => AccessMode::Exclusive,
            wire::ProducerAccessMode::WaitForExclusive => AccessMode::WaitForExclusive,
            wire::ProducerAccessMode::ExclusiveWithFencing => AccessMode::ExclusiveWithFencing,
        },
        topic_epoch: command.topic_epoch,
        metadata: command.metadata.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect(),
        initial_subscription: initial_subscription
            .map(SubscriptionName::parse)
            .transpose()
            .map_err(|error| TopicError::NotAllowed(error.to_string()))?,
        encrypted: command.encrypted(),
        supports_partial_producer: cx
            .peer
            .handshake()
            .is_some_and(|handshake| handshake.supports_partial_producer),
    };
    let schema = command.schema.as_ref().map(|schema| schemas::from_wire(cx, schema));
    let producer = cx.session.producer(&name, spec, schema.as_ref()).await?;
    cx.listed.add_namespace(name.namespace());
    sink.register(producer);
    Ok(())
}

/// Handles CLOSE_PRODUCER. The command is answered after the producer's last send, and succeeds for an
/// unknown producer too.
pub(crate) fn close(cx: &Context, command: &wire::CommandCloseProducer) {
    let id = ProducerId(command.producer_id);
    let request = RequestId(command.request_id);
    let slot = {
        let mut slots = cx.peer.slots();
        slots.failing.remove(&id);
        slots.producers.remove(&id)
    };
    match slot {
        Some(ProducerSlot::Ready(attached) | ProducerSlot::Waiting(attached)) => {
            let peer = cx.peer.clone();
            attached
                .producer
                .close(Some(Reply::new(move |_closed_either_way| respond::success(&peer, request))));
        }
        Some(ProducerSlot::Pending(pending)) => {
            let text = "the producer was closed before it was created";
            respond::error(&cx.peer, pending, ServerError::ServiceNotReady, text);
            respond::success(&cx.peer, request);
        }
        Some(ProducerSlot::ClosedByBroker(_)) | None => respond::success(&cx.peer, request),
    }
}
