//! Finds or creates the queue or exchange at the server's end of a link.

use super::address::Address;
use super::failure::Failure;
use crate::channel::Context;
use crate::declarations;
use crate::encoding::{Condition, Value};
use crate::error::{Exception, ReplyCode, described};
use crate::names::{self, REPLY_QUEUE_PREFIX};
use crate::queue::DeleteIf;
use crate::topology::{Queue, QueueEntry};
use geminga_broker_auth::TopicOperation;
use std::sync::Arc;

/// The capability with which RabbitMQ's clients ask for direct replies.
pub(super) const DIRECT_REPLIES: &str = "rabbitmq:volatile-queue";

pub(super) fn parse_address(address: Value<'_>) -> Result<Address, Failure> {
    address.text().and_then(Address::parse).ok_or_else(|| {
        let given = address.text().unwrap_or_default();
        let expected = "/queues/NAME, /exchanges/NAME/KEY or the name of a queue";
        Condition::InvalidField.with(format!("invalid address '{given:.255}': expected {expected}")).into()
    })
}

/// Declares the exclusive queue of a dynamic link.
pub(super) async fn declare_dynamic(
    cx: &mut Context<'_>,
    capabilities: Value<'_>,
) -> Result<Arc<QueueEntry>, Exception> {
    let prefix = if capabilities.has_symbol(DIRECT_REPLIES) { REPLY_QUEUE_PREFIX } else { "amq.dyn-" };
    let queue = Queue { name: names::generate(prefix), owner: Some(cx.owner), ..Queue::default() };
    Ok(cx.declare(queue).await?.0)
}

pub(super) async fn delete_dynamic(cx: &mut Context<'_>, queue: &QueueEntry) -> Result<(), Exception> {
    cx.writer.call(cx.vhost.delete(queue, DeleteIf::default(), cx.owner.connection)).await.map(drop)
}

/// The queue is durable whatever the link asks for, so that an accepted message is on stable storage.
async fn create_if_bare(cx: &mut Context<'_>, address: &Address) -> Result<(), Exception> {
    let Address::Bare(name) = address else { return Ok(()) };
    if cx.read(|topology| Ok(topology.queues.contains_key(name))).await? {
        return Ok(());
    }
    let mut queue = Queue { name: name.clone(), durable: true, ..Queue::default() };
    declarations::check_queue(cx.core, &cx.vhost.namespace, &cx.access, &mut queue, None, false).await?;
    cx.declare(queue).await.map(drop)
}

/// The queue from which a link takes messages.
pub(super) async fn source_queue(
    cx: &mut Context<'_>,
    address: &Address,
) -> Result<Arc<QueueEntry>, Failure> {
    let name = address.queue().ok_or_else(|| Condition::InvalidField.with("a source must be a queue"))?;
    cx.access.check_queue(TopicOperation::Consume, name)?;
    create_if_bare(cx, address).await?;
    Ok(cx.queue(name, TopicOperation::Consume).await?)
}

/// Fails unless the client may send to an address.
pub(super) fn check_target_access(cx: &mut Context<'_>, address: &Address) -> Result<(), Exception> {
    cx.access.check_exchange(address.route().0)?;
    address.queue().map_or(Ok(()), |name| cx.access.check_queue(TopicOperation::Produce, name))
}

/// Fails unless the address exists, and the client may send to it.
pub(super) async fn check_target(cx: &mut Context<'_>, address: &Address) -> Result<(), Exception> {
    check_target_access(cx, address)?;
    create_if_bare(cx, address).await?;
    cx.read(|topology| match (address.queue(), address.route().0) {
        (Some(name), _) if topology.queues.contains_key(name) => Ok(()),
        (Some(name), _) => Err(Exception::not_found("queue", name)),
        (None, name) if topology.exchange(name)?.declared.internal => Err(ReplyCode::AccessRefused
            .with(format!("forbidden to publish to internal {}", described("exchange", name)))),
        (None, _) => Ok(()),
    })
    .await
}
