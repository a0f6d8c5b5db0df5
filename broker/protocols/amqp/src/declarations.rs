//! Checks new queues and exchanges, whether a channel or the management API declares them.

use crate::access::Access;
use crate::error::Exception;
use crate::topology::Request;
use crate::topology::{
    Exchange, ExchangeKind, Queue, QueueArguments, QueueEntry, QueueType, check_hash_arguments,
    check_same_queue,
};
use crate::wire::{Arguments, Value};
use geminga_broker_gateway::Core;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::NamespaceName;

/// The property of a namespace that names the type of new queues without `x-queue-type`.
pub const DEFAULT_TYPE_PROPERTY: &str = "amqp.default-queue-type";
const ARGUMENTS_BYTES_MAX: usize = 8 << 10;
const ALTERNATE: &str = "alternate-exchange";

/// The names of the types of exchanges.
#[must_use]
pub fn exchange_types() -> [&'static str; 7] {
    ExchangeKind::ALL.map(ExchangeKind::name)
}

/// Takes the result of a conversion.
pub(crate) fn limited(arguments: Option<Arguments>) -> Result<Arguments, Exception> {
    let invalid =
        || Exception::precondition(format!("arguments are invalid or exceed {ARGUMENTS_BYTES_MAX} bytes"));
    arguments.filter(|it| it.0.len() <= ARGUMENTS_BYTES_MAX).ok_or_else(invalid)
}

/// Also adds the namespace's default type. `is_generated` says whether the broker has chosen the name.
pub(crate) async fn check_queue(
    core: &Core,
    namespace: &NamespaceName,
    access: &Access,
    queue: &mut Queue,
    existing: Option<&QueueEntry>,
    is_generated: bool,
) -> Result<(), Exception> {
    if queue.name.contains('\0') {
        return Err(Exception::precondition("a queue name cannot contain NUL"));
    }
    if queue.name.starts_with("amq.") && !is_generated && existing.is_none() {
        access.check_reserved_name(queue).await?;
    }
    let default = core
        .catalog()
        .policies(namespace)
        .and_then(|it| QueueType::parse(it.properties.get(DEFAULT_TYPE_PROPERTY)?));
    let applies = |kind: &QueueType| {
        *kind != QueueType::Classic
            && queue.is_stored()
            && !queue.auto_delete
            && queue.arguments.table().get("x-queue-type").is_none()
            && existing.is_none_or(|it| it.parsed().kind == *kind)
    };
    if let Some(kind) = default.filter(applies) {
        Value::string(kind.name()).put_named(&mut queue.arguments.0, "x-queue-type");
    }
    let difference = || existing.and_then(|old| check_same_queue(&old.declared, queue).err());
    match QueueArguments::parse(queue.arguments.table()).map_err(|error| difference().unwrap_or(error))?.kind
    {
        QueueType::Quorum if !queue.is_stored() => {
            return Err(Exception::precondition("a quorum queue must be durable and not exclusive"));
        }
        QueueType::Stream if !queue.is_stored() || queue.auto_delete => {
            return Err(Exception::precondition(
                "a stream must be durable, and neither exclusive nor auto-delete",
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Refuses a declaration that the brokers of an older release could not read.
pub(crate) async fn check_level(core: &Core, request: &Request) -> Result<(), Exception> {
    if matches!(request, Request::DeclareExchange(it) if it.routing() == ExchangeKind::LocalRandom) {
        core.require_level(Level::AMQP_SECTIONS, "the exchange type x-local-random").await?;
    }
    Ok(())
}

/// Completes an exchange that has only its name, its flags and all its arguments.
pub(crate) fn new_exchange(kind: &str, given: Exchange) -> Result<Exchange, Exception> {
    let unknown = || Exception::precondition(format!("unknown exchange type '{kind}'"));
    let invalid = || Exception::precondition("invalid arg 'alternate-exchange': expected a string");
    let table = given.arguments.table();
    let alternate =
        table.get(ALTERNATE).map(|it| it.text().map(str::to_owned).ok_or_else(invalid)).transpose()?;
    let arguments = Arguments(table.without(&[ALTERNATE]));
    let exchange =
        Exchange { kind: ExchangeKind::parse(kind).ok_or_else(unknown)?, alternate, arguments, ..given };
    match exchange.routing() {
        ExchangeKind::Delayed => {
            return Err(Exception::precondition(
                "invalid arg 'x-delayed-type': expected another exchange type",
            ));
        }
        ExchangeKind::ConsistentHash => check_hash_arguments(exchange.arguments.table())?,
        _ => {}
    }
    Ok(exchange)
}
