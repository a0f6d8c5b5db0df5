//! The classes `exchange` and `queue`. Each handler returns the reply, unless the client wants none.

use super::context::{Context, arguments, count};
use crate::declarations;
use crate::error::{Exception, ReplyCode};
use crate::names::{self, REPLY_QUEUE_PREFIX, REPLY_TO};
use crate::queue::{DeleteIf, Stats};
use crate::topology::{Binding, Destination, Exchange, Queue, QueueEntry, QueueType, Request};
use amq_protocol::protocol::{AMQPClass, exchange, queue};
use amq_protocol::types::{FieldTable, ShortString};
use geminga_broker_auth::TopicOperation::{Consume, Lookup};

pub(super) type Reply = Result<Option<AMQPClass>, Exception>;

pub(super) fn unexpected() -> Exception {
    ReplyCode::CommandInvalid.with("a client may not send this method here")
}

pub(super) fn refuse_stream(entry: &QueueEntry, method: &str) -> Result<(), Exception> {
    if QueueType::of(entry.arguments()) == QueueType::Stream {
        return Err(ReplyCode::NotImplemented.with(format!("{method} is not supported by streams")));
    }
    Ok(())
}

/// The queue that the channel has declared last. An empty queue name stands for it.
#[derive(Default)]
pub(super) struct LastQueue(String);

impl LastQueue {
    pub(super) fn resolve<'a>(&'a self, name: &'a ShortString) -> &'a str {
        if name.is_empty() { &self.0 } else { name.as_str() }
    }
}

fn binding(
    source: ShortString,
    destination: Destination,
    key: &str,
    table: &FieldTable,
) -> Result<Binding, Exception> {
    Ok(Binding { source: source.into(), destination, key: key.to_owned(), arguments: arguments(table)? })
}

pub(super) async fn exchange_method(cx: &mut Context<'_>, method: exchange::AMQPMethod) -> Reply {
    use exchange::AMQPMethod::{Bind, BindOk, Declare, DeclareOk, Delete, DeleteOk, Unbind, UnbindOk};
    let (nowait, reply) = match method {
        Declare(it) => {
            if it.passive {
                cx.read(|topology| topology.exchange(it.exchange.as_str()).map(drop)).await?;
            } else {
                let exchange = new_exchange(&it)?;
                cx.change(Request::DeclareExchange(exchange)).await?;
            }
            (it.nowait, DeclareOk(exchange::DeclareOk {}))
        }
        Delete(it) => {
            cx.change(Request::DeleteExchange { name: it.exchange.into(), if_unused: it.if_unused }).await?;
            (it.nowait, DeleteOk(exchange::DeleteOk {}))
        }
        Bind(it) => {
            let to = Destination::Exchange(it.destination.into());
            cx.change(Request::Bind(binding(it.source, to, it.routing_key.as_str(), &it.arguments)?)).await?;
            (it.nowait, BindOk(exchange::BindOk {}))
        }
        Unbind(it) => {
            let to = Destination::Exchange(it.destination.into());
            cx.change(Request::Unbind(binding(it.source, to, it.routing_key.as_str(), &it.arguments)?))
                .await?;
            (it.nowait, UnbindOk(exchange::UnbindOk {}))
        }
        _ => return Err(unexpected()),
    };
    Ok((!nowait).then_some(AMQPClass::Exchange(reply)))
}

fn new_exchange(declare: &exchange::Declare) -> Result<Exchange, Exception> {
    let given = Exchange {
        name: declare.exchange.to_string(),
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        internal: declare.internal,
        arguments: arguments(&declare.arguments)?,
        ..Exchange::default()
    };
    declarations::new_exchange(declare.kind.as_str(), given)
}

pub(super) async fn queue_method(
    cx: &mut Context<'_>,
    last: &mut LastQueue,
    method: queue::AMQPMethod,
) -> Reply {
    use queue::AMQPMethod::{
        Bind, BindOk, Declare, DeclareOk, Delete, DeleteOk, Purge, PurgeOk, Unbind, UnbindOk,
    };
    let (nowait, reply) = match method {
        Declare(it) => {
            let is_generated = it.queue.is_empty() && !it.passive;
            last.0 =
                if is_generated { names::generate("amq.gen-") } else { last.resolve(&it.queue).to_owned() };
            let stats = declare_queue(cx, &last.0, &it).await?;
            let message_count = count(stats.ready);
            let consumer_count = count(stats.consumers);
            (
                it.nowait,
                DeclareOk(queue::DeclareOk { queue: last.0.as_str().into(), message_count, consumer_count }),
            )
        }
        Bind(it) => {
            // The refusal of the default exchange comes first, and a missing exchange before a missing queue.
            if !it.exchange.is_empty()
                && let Err(error) = cx.queue(last.resolve(&it.queue), Lookup).await
            {
                if error.code == ReplyCode::NotFound {
                    cx.read(|topology| topology.exchange(it.exchange.as_str()).map(drop)).await?;
                }
                return Err(error);
            }
            let to = Destination::Queue(last.resolve(&it.queue).to_owned());
            let key =
                if it.queue.is_empty() { last.resolve(&it.routing_key) } else { it.routing_key.as_str() };
            cx.change(Request::Bind(binding(it.exchange, to, key, &it.arguments)?)).await?;
            (it.nowait, BindOk(queue::BindOk {}))
        }
        Unbind(it) => {
            cx.check_not_locked(last.resolve(&it.queue)).await?;
            let to = Destination::Queue(last.resolve(&it.queue).to_owned());
            let key =
                if it.queue.is_empty() { last.resolve(&it.routing_key) } else { it.routing_key.as_str() };
            cx.change(Request::Unbind(binding(it.exchange, to, key, &it.arguments)?)).await?;
            (false, UnbindOk(queue::UnbindOk {}))
        }
        Purge(it) => {
            let entry = cx.queue(last.resolve(&it.queue), Consume).await?;
            refuse_stream(&entry, "queue.purge")?;
            let message_count = count(cx.writer.call(cx.handle(&entry).purge()).await?);
            (it.nowait, PurgeOk(queue::PurgeOk { message_count }))
        }
        Delete(it) => {
            let condition = DeleteIf { unused: it.if_unused, empty: it.if_empty };
            let message_count = count(cx.delete_queue(last.resolve(&it.queue), condition).await?);
            (it.nowait, DeleteOk(queue::DeleteOk { message_count }))
        }
        _ => return Err(unexpected()),
    };
    Ok((!nowait).then_some(AMQPClass::Queue(reply)))
}

async fn declare_queue(
    cx: &mut Context<'_>,
    name: &str,
    declare: &queue::Declare,
) -> Result<Stats, Exception> {
    let existing = cx.read(|topology| Ok(topology.queues.get(name).cloned())).await?;
    // A server asks in this way whether its client still waits for the reply.
    if name == REPLY_TO || (existing.is_some() && name.starts_with(REPLY_QUEUE_PREFIX)) {
        return Ok(Stats { consumers: 1, ..Stats::default() });
    }
    if declare.passive || name.starts_with(REPLY_QUEUE_PREFIX) {
        return Ok(cx.declare_passively(name).await?.1);
    }

    let mut queue = Queue {
        name: name.to_owned(),
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        owner: declare.exclusive.then_some(cx.owner),
        arguments: arguments(&declare.arguments)?,
        ..Queue::default()
    };
    declarations::check_queue(
        cx.core,
        &cx.vhost.namespace,
        &cx.access,
        &mut queue,
        existing.as_deref(),
        declare.queue.is_empty(),
    )
    .await?;
    Ok(cx.declare(queue).await?.1)
}
