//! The arguments of `queue.declare`. Those that RabbitMQ does not know have no effect there or here.

use crate::error::Exception;
use crate::queue::{Overflow, Settings};
use crate::wire::{Table, Value};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Ten years.
const DURATION_MAX_MS: u64 = 315_360_000_000;
/// The default of a quorum queue with a dead-letter exchange. Without one, a limit would drop messages.
const QUORUM_DELIVERY_LIMIT: i64 = 20;
/// A quorum queue has two priorities, and the higher one starts here.
const QUORUM_HIGH_PRIORITY: u8 = 5;

/// These must be equal when a queue is declared again.
const COMPARED: [&str; 12] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-delivery-limit",
    "x-expires",
    "x-max-age",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-queue-type",
    "x-single-active-consumer",
];
/// Those of [`COMPARED`] that a stream may have.
const OF_STREAMS: [&str; 3] = ["x-max-age", "x-max-length-bytes", "x-queue-type"];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum QueueType {
    #[default]
    Classic,
    Quorum,
    Stream,
}

impl QueueType {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Classic, Self::Quorum, Self::Stream].into_iter().find(|it| it.name() == name)
    }

    pub(crate) fn of(arguments: Table<'_>) -> Self {
        arguments.text("x-queue-type").and_then(Self::parse).unwrap_or_default()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

#[derive(Default)]
pub(crate) struct QueueArguments<'a> {
    pub(crate) settings: Settings,
    pub(crate) dead_letter_exchange: Option<&'a str>,
    pub(crate) dead_letter_routing_key: Option<&'a str>,
    pub(crate) consumer_timeout: Option<Duration>,
    pub(crate) kind: QueueType,
}

/// Parses an age such as `7D` into milliseconds.
pub(crate) fn age_ms(text: &str) -> Option<u64> {
    const DAY: u64 = 86_400;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let units = [("Y", 365 * DAY), ("M", 30 * DAY), ("D", DAY), ("h", 3600), ("m", 60), ("s", 1)];
    let (_, seconds) = units.into_iter().find(|(name, _)| *name == unit)?;
    count.parse::<u64>().ok()?.checked_mul(seconds * 1000).filter(|ms| (1..=u64::MAX >> 1).contains(ms))
}

/// The argument `x-consumer-timeout` of a queue or a consumer.
pub(crate) fn consumer_timeout(table: Table<'_>) -> Result<Option<Duration>, Exception> {
    let parse = |it: Value<'_>| u64::try_from(it.integer()?).ok().map(Duration::from_millis);
    get(table, "x-consumer-timeout", "a number of milliseconds", parse)
}

/// The type, if the other arguments fit it.
fn checked_type(table: Table<'_>) -> Result<QueueType, Exception> {
    let kind = get(table, "x-queue-type", "classic, quorum or stream", |it| QueueType::parse(it.text()?))?
        .unwrap_or_default();
    let is_foreign = |name: &&str| {
        if kind == QueueType::Stream { !OF_STREAMS.contains(name) } else { *name == "x-max-age" }
    };
    match COMPARED.into_iter().filter(is_foreign).find(|name| table.get(name).is_some()) {
        Some(name) => {
            Err(Exception::precondition(format!("invalid arg '{name}' for a {} queue", kind.name())))
        }
        None => Ok(kind),
    }
}

fn get<'a, T>(
    table: Table<'a>,
    name: &str,
    expected: &str,
    parse: impl FnOnce(Value<'a>) -> Option<T>,
) -> Result<Option<T>, Exception> {
    let invalid = || Exception::precondition(format!("invalid arg '{name}': expected {expected}"));
    table.get(name).map(|value| parse(value).ok_or_else(invalid)).transpose()
}

impl<'a> QueueArguments<'a> {
    pub(crate) fn parse(table: Table<'a>) -> Result<Self, Exception> {
        let kind = checked_type(table)?;
        let number = |name, range: RangeInclusive<u64>| {
            let expected = format!("an integer from {} to {}", range.start(), range.end());
            get(table, name, &expected, |it| {
                u64::try_from(it.integer()?).ok().filter(|it| range.contains(it))
            })
        };
        let choice = |name, all: &[&str]| {
            get(table, name, &all.join(" or "), |it| it.text().filter(|it| all.contains(it)))
        };
        let short = |name| get(table, name, "a short string", |it| it.text().filter(|it| it.len() <= 255));
        // Backlogs are never kept in memory, which satisfies both values.
        choice("x-queue-mode", &["default", "lazy"])?;
        let keeps_dead_letters =
            choice("x-dead-letter-strategy", &["at-most-once", "at-least-once"])? == Some("at-least-once");
        let dead_letter_exchange = short("x-dead-letter-exchange")?;
        let dead_letter_routing_key = short("x-dead-letter-routing-key")?;
        if dead_letter_exchange.is_none() && dead_letter_routing_key.is_some() {
            return Err(Exception::precondition("x-dead-letter-routing-key needs x-dead-letter-exchange"));
        }
        let is_quorum = kind == QueueType::Quorum;
        let max_age_ms = get(table, "x-max-age", "an age such as 7D", |it| age_ms(it.text()?))?;
        let delivery_limit = get(table, "x-delivery-limit", "an integer", Value::integer)?;
        let settings = Settings {
            message_ttl_ms: number("x-message-ttl", 0..=DURATION_MAX_MS)?.or(max_age_ms),
            expires_ms: number("x-expires", 1..=DURATION_MAX_MS)?,
            max_length: number("x-max-length", 0..=u64::MAX >> 1)?,
            max_bytes: number("x-max-length-bytes", 0..=u64::MAX >> 1)?,
            overflow: match choice("x-overflow", &["drop-head", "reject-publish", "reject-publish-dlx"])? {
                Some("reject-publish") => Overflow::Reject,
                Some("reject-publish-dlx") => Overflow::RejectAndDeadLetter,
                _ => Overflow::DropHead,
            },
            max_priority: number("x-max-priority", 0..=255)?.unwrap_or(0) as u8,
            delivery_limit: delivery_limit
                .or((is_quorum && dead_letter_exchange.is_some()).then_some(QUORUM_DELIVERY_LIMIT))
                .and_then(|it| it.try_into().ok()),
            single_active: get(table, "x-single-active-consumer", "a boolean", Value::boolean)? == Some(true),
            dead_letters: dead_letter_exchange.is_some(),
            high_priority: is_quorum.then_some(QUORUM_HIGH_PRIORITY),
            keeps_dead_letters,
            is_stream: kind == QueueType::Stream,
            declared_ttl_ms: None,
        };
        Ok(Self {
            settings,
            dead_letter_exchange,
            dead_letter_routing_key,
            consumer_timeout: consumer_timeout(table)?,
            kind,
        })
    }
}

/// The name of an argument in which two declarations differ.
pub(super) fn first_difference(old: Table<'_>, new: Table<'_>) -> Option<&'static str> {
    COMPARED.into_iter().find(|name| {
        let default = if *name == "x-queue-type" { Value::string("classic") } else { Value::VOID };
        !old.get(name).unwrap_or(default).is_equivalent(new.get(name).unwrap_or(default))
    })
}
