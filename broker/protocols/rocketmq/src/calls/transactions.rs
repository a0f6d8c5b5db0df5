//! Begins and ends transactions under a producer's permissions. [`crate::half`] describes the steps.

use crate::client::{Client, OpenTopic};
use crate::grpc::decode;
use crate::half::{Header, Operation, Request, Sequence, decode_entry};
use crate::message::to_stored;
use crate::settings::TopicSettings;
use crate::wire::{Code, EndTransactionRequest, Message, Status, TransactionResolution};
use bytes::Bytes;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_lease::{LeaseError, PublishOptions};
use geminga_common::rng::Rng;

pub(super) const PRODUCE: Permission = Permission::Topic(TopicOperation::Produce);

pub(super) fn id_text(id: u64) -> String {
    format!("{id:016X}")
}

/// Stores a half message, and returns its transaction id.
pub(super) async fn prepare(
    client: &Client,
    topic: &OpenTopic,
    settings: &TopicSettings,
    message: Message,
) -> Result<String, Status> {
    client.session.check(PRODUCE, &Resource::Topic(topic.name.clone()))?;
    // A missing topic or an exceeded connection quota must fail now, before the application's own transaction.
    topic.publisher().await?;
    check_size(client, topic, &message)?;
    let own_delay_ms =
        message.system_properties.as_ref().and_then(|it| it.orphaned_transaction_recovery_duration?.ms());
    let id = Rng::from_system().next_u64();
    let header = Header {
        id,
        first_check_ms: client.now_ms() + own_delay_ms.unwrap_or(settings.check_delay_ms.into()),
        interval_ms: settings.check_interval_ms,
        max_checks: settings.max_checks,
        topic: topic.name.local().to_owned(),
    };
    let request = Request {
        operation: Operation::Prepare.into(),
        header,
        message: Some(Box::new(message)),
        ..Request::default()
    };
    client.deps.half_messages.call(topic.name.namespace(), request).await?;
    Ok(id_text(id))
}

/// Refuses a half message that its topic would refuse at the commit.
fn check_size(client: &Client, topic: &OpenTopic, message: &Message) -> Result<(), Status> {
    let Some(max) = client.session.message_size_max(&topic.name) else { return Ok(()) };
    // This sequence has the longest encoding.
    let options =
        PublishOptions { sequence: Some((u64::MAX >> 1, u32::MAX >> 1)), ..PublishOptions::default() };
    let size =
        geminga_broker_lease::encode(&[to_stored(message.clone())], options, client.now_ms())?.payload.len();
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
    let id = u64::from_str_radix(&request.transaction_id, 16)
        .map_err(|_| Code::InvalidTransactionId.with("invalid transaction id"))?;
    client.add_produced(&topic, true);
    match request.resolution() {
        TransactionResolution::Commit => commit(client, &topic, id).await,
        TransactionResolution::Rollback => {
            let request = Request::new(Operation::RollBack, topic.name.local(), id);
            client.deps.half_messages.call(topic.name.namespace(), request).await.map(drop)
        }
        // The producer does not know the outcome yet, so the checks continue.
        TransactionResolution::Unspecified => Ok(()),
    }
}

/// Completes when the message is durable in its topic. The caller has checked the permission to produce.
pub(super) async fn commit(client: &Client, topic: &OpenTopic, id: u64) -> Result<(), Status> {
    let call = |operation, sequence| {
        let request = Request { sequence, ..Request::new(operation, topic.name.local(), id) };
        client.deps.half_messages.call(topic.name.namespace(), request)
    };
    let publisher = topic.publisher().await?;
    let partition = id as u32 % publisher.partitions()?;
    let decided = call(Operation::Commit, Sequence::first(partition, id)).await?;
    let Some(mut sequence) = decided.sequence else { return Ok(()) };
    let (_, message) = decode_entry(&decided.entry)
        .ok_or_else(|| Code::InternalServerError.with("the half message is corrupt"))?;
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
            Err(LeaseError::OutOfOrder(expected)) if expected > number => break,
            // The topic was deleted and created again since the producer's last commit.
            Err(LeaseError::OutOfOrder(_)) if number > 0 => sequence = Sequence::first(partition, id),
            Err(error) => return Err(topic.failed(error)),
        }
    }
    if let Err(error) = call(Operation::Finish, sequence).await {
        tracing::debug!(topic = %topic.name, ?error, "the next check will finish a RocketMQ commit");
    }
    Ok(())
}
