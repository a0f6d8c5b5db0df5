//! Begins and ends transactions under a producer's permissions. [`crate::half`] describes the steps.

use crate::client::{Client, OpenTopic};
use crate::grpc::decode;
use crate::half::{Operation, Request, Sequence, decode_entry};
use crate::message::{CHECKS, set_property, to_stored};
use crate::wire::{
    Code, EndTransactionRequest, Message, Status, Time, TransactionResolution, TransactionSource,
};
use bytes::Bytes;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_gateway::{self as lease, GatewayError, PublishOptions};
use geminga_broker_rules::quota::Arrival;
use geminga_common::rng::Rng;
use md5::{Digest as _, Md5};

pub(crate) const PRODUCE: Permission = Permission::Topic(TopicOperation::Produce);

/// The id in the text that a client has. As in RocketMQ, that is the message id, unless the id is random.
pub(super) fn parse_id(topic: &str, text: &str) -> u64 {
    let literal = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    literal.unwrap_or_else(|| {
        (u128::from_be_bytes(Md5::digest([topic, " ", text].concat()).into()) >> 64) as u64
    })
}

pub(super) fn id_text(topic: &str, id: u64, message_id: &str) -> String {
    if parse_id(topic, message_id) == id { message_id.to_owned() } else { format!("{id:016X}") }
}

/// Stores a half message from gRPC, and returns its transaction id.
pub(super) async fn begin(client: &Client, topic: &OpenTopic, message: Message) -> Result<String, Status> {
    let system = message.system_properties.clone().unwrap_or_default();
    let name = topic.name.local();
    let message_id = &system.message_id;
    // A message id in the form of a number might not be unique across topics.
    let is_derived = message_id.len() != 16;
    let id = if is_derived { parse_id(name, message_id) } else { Rng::from_system().next_u64() };
    let stored = to_stored(message.clone());
    let own_delay_ms = system.orphaned_transaction_recovery_duration.and_then(Time::ms);
    let request = Request { message: Some(Box::new(message)), ..Request::new(Operation::Prepare, name, id) };
    prepare(client, topic, request, stored, own_delay_ms).await.map(|()| id_text(name, id, message_id))
}

/// Completes a request for a half message with the topic's settings, and sends it.
pub(crate) async fn prepare(
    client: &Client,
    topic: &OpenTopic,
    mut request: Request,
    mut stored: lease::Message,
    own_delay_ms: Option<u64>,
) -> Result<(), Status> {
    set_property(&mut stored, CHECKS, u32::MAX);
    check_later_publish(client, topic, &stored).await?;
    let settings = topic.send_settings()?;
    let header = &mut request.header;
    header.first_check_ms =
        client.now_ms().saturating_add(own_delay_ms.unwrap_or(settings.check_delay_ms.into()));
    header.interval_ms = settings.check_interval_ms;
    header.max_checks = settings.max_checks;
    client.deps.half_messages.call(topic.name.namespace(), request).await.map(drop)
}

/// Refuses a message now that its topic would refuse later, when the producer has gone on.
pub(super) async fn check_later_publish(
    client: &Client,
    topic: &OpenTopic,
    message: &lease::Message,
) -> Result<(), Status> {
    client.session.check(PRODUCE, &Resource::Topic(topic.name.clone()))?;
    topic.publisher().await?;
    let Some(max) = client.session.message_size_max(&topic.name) else { return Ok(()) };
    // This sequence has the longest encoding.
    let options =
        PublishOptions { sequence: Some((u64::MAX >> 1, u32::MAX >> 1)), ..PublishOptions::default() };
    let size = lease::encode(std::slice::from_ref(message), options, client.now_ms())?.payload.len();
    if size as u64 > max {
        return Err(Code::MessageBodyTooLarge
            .with(format!("the message has {size} bytes, but the topic allows {max}")));
    }
    Ok(())
}

pub(super) async fn end(client: &Client, request: Bytes) -> Result<(), Status> {
    let request: EndTransactionRequest = decode(request)?;
    let topic = client.topic(request.topic.as_ref())?;
    client.session.check(PRODUCE, &Resource::Topic(topic.name.clone()))?;
    let id = parse_id(topic.name.local(), &request.transaction_id);
    client.add_produced(&topic, true);
    match request.resolution() {
        TransactionResolution::Commit => {
            commit(client, &topic, id, request.source() == TransactionSource::SourceServerCheck).await
        }
        TransactionResolution::Rollback => {
            let request = Request::new(Operation::RollBack, topic.name.local(), id);
            client.deps.half_messages.call(topic.name.namespace(), request).await.map(drop)
        }
        // The producer does not know the outcome yet, so the checks continue.
        TransactionResolution::Unspecified => Ok(()),
    }
}

/// Completes when the message is durable in its topic. The caller has checked the permission to produce.
pub(crate) async fn commit(
    client: &Client,
    topic: &OpenTopic,
    id: u64,
    answers_check: bool,
) -> Result<(), Status> {
    let call = |operation, sequence| {
        let request = Request { sequence, ..Request::new(operation, topic.name.local(), id) };
        client.deps.half_messages.call(topic.name.namespace(), request)
    };
    let publisher = topic.publisher_for(Arrival::Moved).await?;
    let partition = id as u32 % publisher.partitions()?;
    let decided = call(Operation::Commit, Sequence::first(partition, Rng::from_system().next_u64())).await?;
    let Some(mut sequence) = decided.sequence else { return Ok(()) };
    let (_, mut message) = decode_entry(&decided.entry)
        .ok_or_else(|| Code::InternalServerError.with("the half message is corrupt"))?;
    if answers_check && decided.checks > 0 {
        set_property(&mut message, CHECKS, decided.checks);
    }
    let messages = [message];
    loop {
        let Sequence { partition, producer, number } = sequence;
        let options = PublishOptions {
            partition: Some(partition),
            sequence: Some((producer, number)),
            is_local: false,
        };
        match publisher.publish(&messages, options).await {
            Ok(_) => break,
            // Another request has finished this commit, and later commits have reused the producer.
            Err(GatewayError::OutOfOrder(expected)) if expected > number => break,
            // The topic was deleted and created again since the producer's last commit.
            Err(GatewayError::OutOfOrder(_)) if number > 0 => sequence = Sequence::first(partition, id),
            Err(error) => return Err(topic.failed(error)),
        }
    }
    if let Err(error) = call(Operation::Finish, sequence).await {
        tracing::debug!(topic = %topic.name, ?error, "the next check will finish a RocketMQ commit");
    }
    Ok(())
}
