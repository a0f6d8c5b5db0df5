//! RabbitMQ's management link. A request is a message with an HTTP method as its subject, and a path as its address.

use super::address::{decode_name, is_short};
use super::failure::Failure;
use crate::channel::Context;
use crate::declarations;
use crate::encoding::descriptor::{APPLICATION_PROPERTIES, PROPERTIES, VALUE};
use crate::encoding::{Compound, Condition, Value, put_composite, put_described};
use crate::error::{Exception, ReplyCode, described, name_vhost};
use crate::login::Login;
use crate::queue::{DeleteIf, Stats};
use crate::sections::{Sections, arguments_of, map_of};
use crate::topology::{Binding, Destination, Exchange, Queue, QueueEntry, Request};
use crate::wire::Arguments;
use bytes::{Bytes, BytesMut};
use geminga_broker_auth::TopicOperation;
use geminga_broker_dispatch::hashing::murmur3_31;
use geminga_broker_gateway::Core;
use geminga_common::names::percent_encode;

/// Every broker serves every queue, so a client that looks for a queue's leader should stay where it is.
pub(crate) fn node_name(core: &Core) -> String {
    format!("geminga@{}", core.config().cluster)
}

/// The most bytes of a request's id, which its answer repeats.
const ID_MAX: usize = 1024;

/// A status, and its encoded body.
struct Response(u16, BytesMut);

impl Response {
    fn new(status: u16, body: Value<'_>) -> Self {
        let mut encoded = BytesMut::new();
        put_described(&mut encoded, VALUE, body);
        Self(status, encoded)
    }

    fn no_content() -> Self {
        Self::new(204, Value::Null)
    }

    fn message_count(count: u64) -> Self {
        Self::new(200, object([("message_count", Value::ULong(count))]).map())
    }
}

enum Error {
    Status(u16, String),
    Failure(Failure),
}

impl From<Exception> for Error {
    fn from(exception: Exception) -> Self {
        match exception.code {
            ReplyCode::NotFound => Self::Status(404, exception.text),
            // RabbitMQ's clients know a missing permission only in this form.
            ReplyCode::AccessRefused => Self::Failure(Failure::Session(exception.into())),
            ReplyCode::ConnectionForced | ReplyCode::InternalError => Self::Failure(exception.into()),
            _ => Self::Status(400, exception.text),
        }
    }
}

/// For the errors of a declaration.
fn conflict(exception: Exception) -> Error {
    if exception.code == ReplyCode::PreconditionFailed {
        Error::Status(409, exception.text)
    } else {
        exception.into()
    }
}

fn invalid(reason: impl ToString) -> Error {
    Error::Status(400, reason.to_string())
}

fn object<'a>(entries: impl IntoIterator<Item = (&'a str, Value<'a>)>) -> Compound {
    Compound::of_entries(entries.into_iter().map(|(key, value)| (Value::String(key), value)))
}

/// Runs a request, and returns the encoded answer.
pub(super) async fn answer(
    cx: &mut Context<'_>,
    login: &mut Login,
    request: &[u8],
) -> Result<Bytes, Failure> {
    let sections = Sections::parse(request).map_err(|reason| Condition::DecodeError.with(reason))?;
    let id = sections.head.property("message-id");
    if id.encoded_size() > ID_MAX {
        return Err(Condition::InvalidField
            .with(format!("a request's message-id may have {ID_MAX} bytes"))
            .into());
    }
    let text = |name| sections.head.property(name).text().unwrap_or_default();
    let Response(status, body) = match route(cx, login, text("subject"), text("to"), sections.value()).await {
        Ok(response) => response,
        Err(Error::Status(status, reason)) => {
            Response::new(status, Value::String(&name_vhost(&reason, &cx.listed.virtual_host)))
        }
        Err(Error::Failure(failure)) => return Err(failure),
    };
    let status = status.to_string();
    let mut properties = [Value::Null; 6];
    properties[3] = Value::String(&status);
    properties[5] = id;
    let mut answer = BytesMut::new();
    put_composite(&mut answer, PROPERTIES, &properties);
    put_described(
        &mut answer,
        APPLICATION_PROPERTIES,
        object([("http:response", Value::String("1.1"))]).map(),
    );
    answer.extend_from_slice(&body);
    Ok(answer.freeze())
}

async fn route(
    cx: &mut Context<'_>,
    login: &mut Login,
    method: &str,
    target: &str,
    body: Value<'_>,
) -> Result<Response, Error> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    match (method, &path.splitn(5, '/').collect::<Vec<_>>()[..]) {
        ("GET", ["", "queues", name]) => get_queue(cx, &parse_name(name)?).await,
        ("PUT", ["", "queues", name]) => declare_queue(cx, parse_name(name)?, body).await,
        ("DELETE", ["", "queues", name]) => {
            Ok(Response::message_count(cx.delete_queue(&parse_name(name)?, DeleteIf::default()).await?))
        }
        ("DELETE", ["", "queues", name, "messages"]) => purge(cx, &parse_name(name)?).await,
        ("PUT", ["", "exchanges", name]) => declare_exchange(cx, parse_name(name)?, body).await,
        ("DELETE", ["", "exchanges", name]) => {
            let name = parse_name(name)?;
            check_not_reserved("exchange", &name)?;
            cx.change(Request::DeleteExchange { name, if_unused: false }).await?;
            Ok(Response::no_content())
        }
        ("POST", ["", "bindings"]) => bind(cx, body).await,
        ("GET", ["", "bindings"]) => list_bindings(cx, &query.replace('+', "%20")).await,
        ("DELETE", ["", "bindings", selector]) => unbind(cx, selector).await,
        ("PUT", ["", "auth", "tokens"]) => {
            let token = body.bytes().ok_or_else(|| invalid("the body must be the token"))?;
            let refused = |error: Exception| Failure::Connection(ReplyCode::AccessRefused.with(error.text));
            login.update_secret(token).await.map_err(|error| Error::Failure(refused(error)))?;
            Ok(Response::no_content())
        }
        _ => Err(invalid(format_args!("unknown request {method:.20} {path:.255}"))),
    }
}

fn parse_name(encoded: &str) -> Result<String, Error> {
    let name = decode_name(encoded).filter(|name| !name.contains(['\r', '\n']));
    name.ok_or_else(|| invalid("a name has at most 255 bytes, without NUL and line breaks"))
}

fn check_not_reserved(kind: &str, name: &str) -> Result<(), Error> {
    match name {
        "" => Err(Error::Status(403, "operation not permitted on the default exchange".to_owned())),
        _ if name.starts_with("amq.") => {
            Err(Error::Status(403, described(kind, name) + " starts with reserved prefix 'amq.'"))
        }
        _ => Ok(()),
    }
}

/// Checks that a body has only these fields besides its arguments, and returns the arguments.
fn arguments(body: Value<'_>, flags: &[&str], texts: &[&str]) -> Result<Arguments, Error> {
    for (key, value) in body.entries() {
        let name = key.text().unwrap_or_default();
        let is_valid = match value {
            Value::Bool(_) => flags.contains(&name),
            Value::String(text) => texts.contains(&name) && is_short(text),
            _ => name == "arguments",
        };
        if !is_valid {
            return Err(invalid(format_args!("invalid field '{name:.255}'")));
        }
    }
    Ok(declarations::limited(arguments_of(body.get("arguments")))?)
}

fn describe_queue(cx: &Context<'_>, status: u16, entry: &QueueEntry, stats: &Stats) -> Response {
    let queue = &entry.declared;
    let node = node_name(cx.core);
    let replicas = Compound::strings([node.as_str()]);
    let arguments = map_of(queue.arguments.table());
    let fields = [
        ("leader", Value::String(&node)),
        ("message_count", Value::ULong(stats.ready)),
        ("consumer_count", Value::UInt(stats.consumers as u32)),
        ("name", Value::String(&queue.name)),
        ("vhost", Value::String(&cx.listed.virtual_host)),
        ("durable", Value::Bool(queue.durable)),
        ("auto_delete", Value::Bool(queue.auto_delete)),
        ("exclusive", Value::Bool(queue.owner.is_some())),
        ("type", Value::String(entry.parsed().kind.name())),
        ("arguments", arguments.map()),
        ("replicas", replicas.array()),
    ];
    Response::new(status, object(fields).map())
}

async fn get_queue(cx: &mut Context<'_>, name: &str) -> Result<Response, Error> {
    cx.access.check_queue(TopicOperation::Lookup, name)?;
    let missing = || Error::Status(404, described("queue", name) + " not found");
    let entry = cx.read(|topology| Ok(topology.queues.get(name).cloned())).await?.ok_or_else(missing)?;
    let stats = cx.writer.call(cx.handle(&entry).touch()).await?;
    Ok(describe_queue(cx, 200, &entry, &stats))
}

async fn declare_queue(cx: &mut Context<'_>, name: String, body: Value<'_>) -> Result<Response, Error> {
    if name.is_empty() {
        return Err(invalid("declare queue with empty name not allowed"));
    }
    let mut queue = Queue {
        name,
        durable: body.get("durable") != Value::Bool(false),
        auto_delete: body.get("auto_delete").is_true(),
        owner: body.get("exclusive").is_true().then_some(cx.owner),
        arguments: arguments(body, &["durable", "auto_delete", "exclusive"], &[])?,
        ..Queue::default()
    };
    let existing = cx.read(|topology| Ok(topology.queues.get(&queue.name).cloned())).await?;
    let namespace = &cx.vhost.namespace;
    let checked =
        declarations::check_queue(cx.core, namespace, &cx.access, &mut queue, existing.as_deref(), false);
    checked.await.map_err(|exception| match exception.code {
        ReplyCode::AccessRefused => Error::Status(403, exception.text),
        _ => conflict(exception),
    })?;
    let (entry, stats) = cx.declare(queue).await.map_err(conflict)?;
    Ok(describe_queue(cx, if existing.is_some() { 200 } else { 201 }, &entry, &stats))
}

async fn purge(cx: &mut Context<'_>, name: &str) -> Result<Response, Error> {
    let entry = cx.queue(name, TopicOperation::Consume).await?;
    if entry.parsed().settings.is_stream {
        return Err(invalid(format_args!("purge not supported by {}", described("queue", name))));
    }
    Ok(Response::message_count(cx.writer.call(cx.handle(&entry).purge()).await?))
}

async fn declare_exchange(cx: &mut Context<'_>, name: String, body: Value<'_>) -> Result<Response, Error> {
    if name.is_empty() || !cx.read(|topology| Ok(topology.exchanges.contains_key(&name))).await? {
        check_not_reserved("exchange", &name)?;
    }
    let given = Exchange {
        name,
        durable: body.get("durable") != Value::Bool(false),
        auto_delete: body.get("auto_delete").is_true(),
        internal: body.get("internal").is_true(),
        arguments: arguments(body, &["durable", "auto_delete", "internal"], &["type"])?,
        ..Exchange::default()
    };
    let exchange = declarations::new_exchange(body.get("type").text().unwrap_or("direct"), given)?;
    cx.change(Request::DeclareExchange(exchange)).await.map_err(conflict)?;
    Ok(Response::no_content())
}

/// A binding without arguments, from the names of its source, its queue, its exchange and its key.
fn binding([source, queue, exchange, key]: [Option<String>; 4]) -> Result<Binding, Error> {
    let destination = queue.map(Destination::Queue).or(exchange.map(Destination::Exchange));
    let (Some(source), Some(destination), Some(key)) = (source, destination, key) else {
        return Err(invalid("a binding needs a source, a destination and a key"));
    };
    if source.is_empty() || destination == Destination::Exchange(String::new()) {
        check_not_reserved("exchange", "")?;
    }
    Ok(Binding { source, destination, key, arguments: Arguments::default() })
}

/// Fails if the queue of a binding is exclusive to another connection.
async fn check_not_locked(cx: &mut Context<'_>, binding: &Binding) -> Result<(), Exception> {
    let Destination::Queue(name) = &binding.destination else { return Ok(()) };
    cx.check_not_locked(name).await
}

async fn bind(cx: &mut Context<'_>, body: Value<'_>) -> Result<Response, Error> {
    let names = ["source", "destination_queue", "destination_exchange", "binding_key"];
    let arguments = arguments(body, &[], &names)?;
    let binding =
        Binding { arguments, ..binding(names.map(|name| body.get(name).text().map(str::to_owned)))? };
    check_not_locked(cx, &binding).await?;
    cx.change(Request::Bind(binding)).await.map_err(|exception| match exception.code {
        ReplyCode::NotFound => invalid(exception.text),
        _ => exception.into(),
    })?;
    Ok(Response::no_content())
}

fn parameter<'a>(parameters: &'a str, name: &str) -> Option<&'a str> {
    parameters.split(['&', ';']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The bindings with the source, destination and key that a query or a path names.
async fn find_bindings(cx: &mut Context<'_>, parameters: &str) -> Result<Vec<Binding>, Error> {
    let wanted =
        binding(["src", "dstq", "dste", "key"].map(|name| decode_name(parameter(parameters, name)?)))?;
    check_not_locked(cx, &wanted).await?;
    let found = cx.read(|topology| {
        let is_wanted = |it: &&Binding| it.source == wanted.source && it.key == wanted.key;
        Ok(topology.bindings_to(&wanted.destination).map(|it| &**it).filter(is_wanted).cloned().collect())
    });
    Ok(found.await?)
}

fn arguments_id(binding: &Binding) -> String {
    if binding.arguments.is_empty() {
        String::new()
    } else {
        format!("{:x}", murmur3_31(&binding.arguments.0))
    }
}

async fn list_bindings(cx: &mut Context<'_>, query: &str) -> Result<Response, Error> {
    let mut list = Compound::default();
    for binding in find_bindings(cx, query).await? {
        let (field, parameter, name) = match &binding.destination {
            Destination::Queue(name) => ("destination_queue", "dstq", name),
            Destination::Exchange(name) => ("destination_exchange", "dste", name),
        };
        let [source, destination, key] = [&binding.source, name, &binding.key].map(|it| percent_encode(it));
        let id = arguments_id(&binding);
        let location = format!("/bindings/src={source};{parameter}={destination};key={key};args={id}");
        let arguments = map_of(binding.arguments.table());
        let fields = [
            ("source", Value::String(&binding.source)),
            (field, Value::String(name)),
            ("binding_key", Value::String(&binding.key)),
            ("arguments", arguments.map()),
            ("location", Value::String(&location)),
        ];
        list.push(object(fields).map());
    }
    Ok(Response::new(200, list.list()))
}

async fn unbind(cx: &mut Context<'_>, selector: &str) -> Result<Response, Error> {
    let id = parameter(selector, "args").ok_or_else(|| invalid("the path of a binding needs args"))?;
    if let Some(binding) = find_bindings(cx, selector).await?.into_iter().find(|it| arguments_id(it) == id) {
        cx.change(Request::Unbind(binding)).await?;
    }
    Ok(Response::no_content())
}
