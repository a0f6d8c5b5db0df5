//! Creates links, and answers their `attach`.

use super::address::{Address, MANAGEMENT};
use super::failure::Failure;
use super::incoming::{Destination, Incoming};
use super::outgoing::{Outgoing, Source};
use super::terminus::{self, DIRECT_REPLIES};
use super::transport::Transport;
use crate::channel::{Context, consumer_key, stream_start};
use crate::encoding::descriptor::{
    ATTACH, COORDINATOR, DELETE_ON_CLOSE, JMS_SELECTOR, RELEASED, SOURCE, TARGET,
};
use crate::encoding::{Attach, Compound, Condition, Refusal, Value, composite};
use crate::presence::{self, Part};
use crate::queue::{ConsumerOptions, Start};
use crate::sections::{Selection, arguments_of, queue_address};
use crate::topology::QueueEntry;
use crate::wire::Arguments;
use bytes::BytesMut;
use geminga_common::budget::Permit;
use std::sync::Arc;

const SETTLED: Value<'_> = Value::UByte(1);
const UNSETTLED: Value<'_> = Value::UByte(0);
/// The receiver settles a message at once, or after the sender has.
const FIRST: Value<'_> = Value::UByte(0);
const SECOND: Value<'_> = Value::UByte(1);
const OUTCOMES: [&str; 4] =
    ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];
const STREAM_CAPABILITIES: [&str; 2] = ["AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0"];
const OFFSET_FILTER: &str = "rabbitmq:stream-offset-spec";
const NAME_MAX: usize = 1024;
/// The most bytes of a source or target, with its filters.
const TERMINUS_MAX: usize = 16 << 10;

pub(super) enum Direction {
    Incoming(Box<Incoming>),
    Outgoing(Box<Outgoing>),
}

pub(super) struct Link {
    pub(super) name: String,
    pub(super) direction: Direction,
    /// The queue that ends with the link.
    pub(super) dynamic: Option<Arc<QueueEntry>>,
    _counted: Permit,
}

/// The server's part of an attach. A null terminus refuses the link.
#[derive(Default)]
struct Answer<'a> {
    terminus: Value<'a>,
    max_message_size: Option<u64>,
    offered_capabilities: Value<'a>,
    properties: Value<'a>,
}

fn answer(cx: &mut Context<'_>, transport: &Transport, request: &Attach<'_>, answer: &Answer<'_>) {
    let (sender_settle_mode, source, target, delivery_count) = match request.sender_settle_mode {
        mode if !request.client_receives => (mode, request.source, answer.terminus, Value::Null),
        SETTLED => (SETTLED, answer.terminus, request.target, Value::UInt(0)),
        _ => (UNSETTLED, answer.terminus, request.target, Value::UInt(0)),
    };
    let fields = [
        Value::String(request.name),
        Value::UInt(request.handle),
        Value::Bool(!request.client_receives),
        sender_settle_mode,
        if request.client_receives { request.receiver_settle_mode } else { FIRST },
        source,
        target,
        Value::Null,
        Value::Null,
        delivery_count,
        answer.max_message_size.map_or(Value::Null, Value::ULong),
        answer.offered_capabilities,
        Value::Null,
        answer.properties,
    ];
    transport.send(&mut cx.writer.out, ATTACH, &fields);
}

/// Answers an attach that has failed. A detach must follow.
pub(super) fn refuse(cx: &mut Context<'_>, transport: &Transport, request: &Attach<'_>) {
    answer(cx, transport, request, &Answer::default());
}

fn unsupported(what: &str) -> Refusal {
    Condition::NotImplemented.with(format!("{what} not supported"))
}

pub(super) async fn attach(
    cx: &mut Context<'_>,
    transport: &mut Transport,
    request: &Attach<'_>,
) -> Result<Link, Failure> {
    let own = if request.client_receives { request.source } else { request.target };
    let terminus = match own.described() {
        Some((COORDINATOR, _)) => Err(unsupported("Transactions")),
        _ if request.name.len() > NAME_MAX || own.encoded_size() > TERMINUS_MAX => {
            Err(Condition::ResourceLimitExceeded.with(format!(
                "a link's name may have {NAME_MAX} bytes, and its source or target {TERMINUS_MAX}"
            )))
        }
        _ if request.is_recovery => Err(unsupported("Link recovery")),
        _ if request.receiver_settle_mode == SECOND && request.sender_settle_mode != SETTLED => {
            Err(unsupported("rcv-settle-mode second"))
        }
        Some((SOURCE | TARGET, fields)) => Ok(fields),
        _ => Err(Condition::InvalidField.with("a receiver needs a source, and a sender needs a target")),
    }?;
    let too_many = || {
        Condition::ResourceLimitExceeded.with(format!("a connection may have {} links", cx.consumers.limit()))
    };
    let _counted = cx.consumers.try_take(1).ok_or_else(too_many)?;
    let [address, _, _, _, is_dynamic] = terminus.fields();
    let capabilities =
        terminus.elements().nth(if request.client_receives { 10 } else { 6 }).unwrap_or_default();
    if capabilities.has_symbol("topic") && address.text().is_some_and(|it| !it.starts_with("/exchanges/")) {
        return Err(unsupported("Use an exchange, and queues that are bound to it. JMS topics are").into());
    }
    let dynamic = match is_dynamic.is_true() {
        true => Some(terminus::declare_dynamic(cx, capabilities).await?),
        false => None,
    };
    let mut attaching = Attaching { cx, transport, request, terminus, capabilities };
    let direction = match (request.client_receives, &dynamic) {
        (_, None) if address.text() == Some(MANAGEMENT) => Ok(attaching.management(own)?),
        (true, _) => attaching.outgoing(dynamic.as_deref()).await.map(Box::new).map(Direction::Outgoing),
        (false, _) => attaching.incoming(dynamic.as_deref()).await.map(Box::new).map(Direction::Incoming),
    };
    if let (Err(_), Some(queue)) = (&direction, &dynamic) {
        terminus::delete_dynamic(cx, queue).await?;
    }
    Ok(Link { name: request.name.to_owned(), direction: direction?, dynamic, _counted })
}

struct Attaching<'a, 'c> {
    cx: &'a mut Context<'c>,
    transport: &'a mut Transport,
    request: &'a Attach<'a>,
    /// The fields of the source or target that the client wants at the server's end.
    terminus: Value<'a>,
    capabilities: Value<'a>,
}

impl Attaching<'_, '_> {
    fn answer(&mut self, with: &Answer<'_>) {
        answer(self.cx, self.transport, self.request, with);
    }

    fn list(&self, address: &str) -> presence::ListedLink {
        let Attach { name, handle, client_receives, .. } = *self.request;
        let key = (self.transport.channel, handle);
        self.cx.listed.list_link(self.cx.metrics, key, name, address, client_receives)
    }

    fn management(&mut self, own: Value<'_>) -> Result<Direction, Refusal> {
        let request = self.request;
        if !request.properties.get("paired").is_true() {
            return Err(
                Condition::InvalidField.with("Link property 'paired' is not set to boolean value 'true'")
            );
        }
        self.answer(&Answer { terminus: own, properties: request.properties, ..Answer::default() });
        let listed = self.list(MANAGEMENT);
        Ok(match request.client_receives {
            true => Direction::Outgoing(Box::new(Outgoing::new(request, None, true, listed))),
            false => Direction::Incoming(Box::new(Incoming::new(request, Destination::Management, listed))),
        })
    }

    async fn incoming(&mut self, dynamic: Option<&QueueEntry>) -> Result<Incoming, Failure> {
        let [given] = self.terminus.fields();
        let address = match dynamic {
            Some(queue) => Some(Address::Queue(queue.declared.name.clone())),
            None if given == Value::Null => None,
            None => Some(terminus::parse_address(given)?),
        };
        if let Some(address) = &address {
            terminus::check_target(self.cx, address).await?;
        }
        let name = dynamic.map(|queue| queue_address(&queue.declared.name));
        let target = self.own_terminus(TARGET, self.terminus.fields::<7>(), name.as_deref());
        let max_message_size = Some(self.cx.size_limit.max() as u64);
        self.answer(&Answer { terminus: Value::Described(&target), max_message_size, ..Answer::default() });
        let listed = self.list(name.as_deref().or(given.text()).unwrap_or_default());
        Ok(Incoming::new(self.request, address.map_or(Destination::Anonymous, Destination::Fixed), listed))
    }

    async fn outgoing(&mut self, dynamic: Option<&QueueEntry>) -> Result<Outgoing, Failure> {
        let mut fields = self.terminus.fields::<11>();
        let [given, _, _, _, _, _, distribution_mode, filters, ..] = fields;
        // A JMS client would not notice that these are ignored.
        if filters.entries().any(|(_, filter)| matches!(filter.described(), Some((JMS_SELECTOR, _)))) {
            return Err(unsupported("JMS selectors are").into());
        }
        let is_browser = distribution_mode == Value::Symbol("copy");
        let address = match dynamic {
            Some(queue) => Address::Queue(queue.declared.name.clone()),
            None => match terminus::parse_address(given)? {
                Address::Bare(name) if is_browser => Address::Queue(name),
                address => address,
            },
        };
        let queue = terminus::source_queue(self.cx, &address).await?;
        let is_stream = queue.parsed().settings.is_stream;
        if is_browser && !is_stream {
            return Err(unsupported("Browsing a queue is").into());
        }
        let mut stream = StreamFilters::default();
        if is_stream {
            stream.parse(filters, self.cx.core.clock().wall_ms())?;
        }
        let start = is_stream.then_some(stream.start.unwrap_or(Start::Index(u64::MAX)));
        let is_settled = self.request.sender_settle_mode == SETTLED;
        let source = self.consume(&queue, start, stream.selection, is_settled).await?;

        let released = composite(RELEASED, &[]);
        let outcomes = Compound::symbols(OUTCOMES);
        fields[7] = if filters == Value::Null { filters } else { stream.in_effect.map() };
        fields[8] = Value::Described(&released);
        fields[9] = outcomes.array();
        let name = dynamic.map(|queue| queue_address(&queue.declared.name));
        let terminus = self.own_terminus(SOURCE, fields, name.as_deref());
        let offered = Compound::symbols(STREAM_CAPABILITIES);
        self.answer(&Answer {
            terminus: Value::Described(&terminus),
            offered_capabilities: if is_stream { offered.array() } else { Value::Null },
            ..Answer::default()
        });
        let listed = self.list(name.as_deref().or(given.text()).unwrap_or_default());
        Ok(Outgoing::new(self.request, Some(source), is_settled, listed))
    }

    async fn consume(
        &mut self,
        queue: &QueueEntry,
        start: Option<Start>,
        selection: Selection,
        is_settled: bool,
    ) -> Result<Source, Failure> {
        let cx = &mut *self.cx;
        let key =
            consumer_key(self.transport.channel, cx.core.next_id() << 16 | u64::from(self.request.handle));
        let priority = self.request.properties.get("rabbitmq:priority").integer().unwrap_or(0);
        let options = ConsumerOptions { priority, start, ..ConsumerOptions::default() };
        let consumer = cx.writer.call(cx.handle(queue).consume(options, &cx.inbox, key)).await?;
        let described = presence::Consumer {
            tag: self.request.name.to_owned(),
            queue: queue.declared.name.clone(),
            arguments: Arguments::default(),
            no_ack: is_settled,
            exclusive: false,
            prefetch: 0,
            timeout: None,
        };
        let part: Part = cx.listed.parts.insert((self.transport.channel, key), Some(described));
        let stream = start.map(|_| selection);
        Ok(Source::new(cx, key, queue.declared.name.clone(), consumer, stream, part))
    }

    /// The client's terminus, with the address and the lifetime of a dynamic queue.
    fn own_terminus<const N: usize>(
        &self,
        code: u64,
        fields: [Value<'_>; N],
        dynamic: Option<&str>,
    ) -> BytesMut {
        let Some(address) = dynamic else { return composite(code, &fields) };
        let lifetime = composite(DELETE_ON_CLOSE, &[]);
        let properties =
            Compound::of_entries([(Value::Symbol("lifetime-policy"), Value::Described(&lifetime))]);
        let is_direct = self.capabilities.has_symbol(DIRECT_REPLIES);
        let capabilities = Compound::symbols([if is_direct { DIRECT_REPLIES } else { "temporary-queue" }]);
        let mut fields = fields;
        fields[..6].copy_from_slice(&[
            Value::String(address),
            Value::UInt(0),
            Value::Symbol("link-detach"),
            Value::UInt(0),
            Value::Bool(true),
            properties.map(),
        ]);
        fields[N - 1] = capabilities.array();
        composite(code, &fields)
    }
}

#[derive(Default)]
struct StreamFilters {
    start: Option<Start>,
    selection: Selection,
    /// As the standard asks, the client learns of an invalid filter by its absence from these.
    in_effect: Compound,
}

impl StreamFilters {
    fn parse(&mut self, filters: Value<'_>, now_ms: u64) -> Result<(), Refusal> {
        for (key, filter) in filters.entries() {
            // Older clients send RabbitMQ's own filters without a descriptor.
            let (descriptor, value) = filter.parts().unwrap_or((key, filter));
            let is_valid = match (filter.described(), descriptor.text()) {
                (Some((code, _)), _) => self
                    .selection
                    .add_expression(code, value)
                    .map_err(|error| Condition::ResourceLimitExceeded.with(error.to_string()))?,
                (None, Some(OFFSET_FILTER)) => {
                    self.start = Some(parse_offset(value, now_ms)?);
                    true
                }
                (None, name) => name.is_some_and(|name| self.selection.add_named(name, value)),
            };
            if is_valid {
                self.in_effect.insert(key, filter);
            }
        }
        Ok(())
    }
}

fn parse_offset(offset: Value<'_>, now_ms: u64) -> Result<Start, Refusal> {
    if let Value::Timestamp(ms) = offset {
        return Ok(Start::Time(ms.try_into().unwrap_or(0)));
    }
    let converted = arguments_of(Compound::of_entries([(Value::String(OFFSET_FILTER), offset)]).map());
    converted.and_then(|it| stream_start(it.table().get(OFFSET_FILTER)?, now_ms)).ok_or_else(|| {
        Condition::InvalidField
            .with("invalid stream offset: expected first, last, next, an offset, a timestamp or an age")
    })
}
