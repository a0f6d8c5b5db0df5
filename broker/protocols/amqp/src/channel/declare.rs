//! The classes `exchange` and `queue`. Each handler returns the reply, unless the client wants none.

use super::context::{Context, arguments, count};
use crate::error::{Exception, ReplyCode};
use crate::names::{self, REPLY_QUEUE_PREFIX, REPLY_TO};
use crate::topology::{Binding, Destination, Exchange, ExchangeKind, Queue, QueueArguments, Request};
use amq_protocol::protocol::{AMQPClass, exchange, queue};
use amq_protocol::types::{FieldTable, ShortString};
use geminga_broker_auth::TopicOperation::{Consume, Lookup};
use geminga_broker_queue::{DeleteIf, Stats};

pub(super) type Reply = Result<Option<AMQPClass>, Exception>;

pub(super) fn unexpected() -> Exception {
    ReplyCode::CommandInvalid.with("a client may not send this method here")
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
                cx.change(Request::DeclareExchange(new_exchange(&it)?)).await?;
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
    let unknown = || Exception::precondition(format!("unknown exchange type '{}'", declare.kind));
    let invalid = || Exception::precondition("invalid arg 'alternate-exchange': expected a string");
    let arguments = arguments(&declare.arguments)?;
    let alternate = arguments.table().get("alternate-exchange").map(|it| it.text().ok_or_else(invalid));
    Ok(Exchange {
        name: declare.exchange.to_string(),
        kind: ExchangeKind::parse(declare.kind.as_str()).ok_or_else(unknown)?,
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        internal: declare.internal,
        alternate: alternate.transpose()?.map(str::to_owned),
    })
}

/// Deleting and unbinding succeed if the queue does not exist.
fn if_found<T>(result: Result<T, Exception>) -> Result<Option<T>, Exception> {
    result.map(Some).or_else(|error| if error.code == ReplyCode::NotFound { Ok(None) } else { Err(error) })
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
            let (message_count, consumer_count) = (count(stats.ready), count(stats.consumers));
            (
                it.nowait,
                DeclareOk(queue::DeclareOk { queue: last.0.as_str().into(), message_count, consumer_count }),
            )
        }
        Bind(it) => {
            let to =
                Destination::Queue(cx.queue(last.resolve(&it.queue), Lookup).await?.declared.name.clone());
            let key =
                if it.queue.is_empty() { last.resolve(&it.routing_key) } else { it.routing_key.as_str() };
            cx.change(Request::Bind(binding(it.exchange, to, key, &it.arguments)?)).await?;
            (it.nowait, BindOk(queue::BindOk {}))
        }
        Unbind(it) => {
            if_found(cx.queue(last.resolve(&it.queue), Lookup).await)?;
            let to = Destination::Queue(last.resolve(&it.queue).to_owned());
            let key =
                if it.queue.is_empty() { last.resolve(&it.routing_key) } else { it.routing_key.as_str() };
            cx.change(Request::Unbind(binding(it.exchange, to, key, &it.arguments)?)).await?;
            (false, UnbindOk(queue::UnbindOk {}))
        }
        Purge(it) => {
            let entry = cx.queue(last.resolve(&it.queue), Consume).await?;
            let message_count = count(cx.writer.call(cx.handle(&entry).purge()).await?);
            (it.nowait, PurgeOk(queue::PurgeOk { message_count }))
        }
        Delete(it) => {
            let condition = DeleteIf { unused: it.if_unused, empty: it.if_empty };
            let message_count = match if_found(cx.queue(last.resolve(&it.queue), Consume).await)? {
                Some(entry) => {
                    count(cx.writer.call(cx.vhost.delete(&entry, condition, cx.owner.connection)).await?)
                }
                None => 0,
            };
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
    let exists = cx.read(|topology| Ok(topology.queues.contains_key(name))).await?;
    // A server asks in this way whether its client still waits for the reply.
    if name == REPLY_TO || (exists && name.starts_with(REPLY_QUEUE_PREFIX)) {
        return Ok(Stats { consumers: 1, ..Stats::default() });
    }
    if declare.passive || name.starts_with(REPLY_QUEUE_PREFIX) {
        return Ok(cx.declare_passively(name).await?.1);
    }
    if name.contains('\0') {
        return Err(Exception::precondition("a queue name cannot contain NUL"));
    }
    let queue = Queue {
        name: name.to_owned(),
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        owner: declare.exclusive.then_some(cx.owner),
        arguments: arguments(&declare.arguments)?,
        ..Queue::default()
    };
    if declare.queue.as_str().starts_with("amq.") && !exists {
        cx.access.check_reserved_name(&queue).await?;
    }
    if QueueArguments::parse(queue.arguments.table())?.is_quorum && !queue.is_stored() {
        return Err(Exception::precondition("a quorum queue must be durable and not exclusive"));
    }
    Ok(cx.declare(queue).await?.1)
}
