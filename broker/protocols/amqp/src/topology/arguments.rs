//! The arguments of `queue.declare`. Those that RabbitMQ does not know have no effect there or here.

use crate::error::Exception;
use crate::wire::{Table, Value};
use geminga_broker_queue::{Overflow, Settings};
use std::ops::RangeInclusive;

/// Ten years.
const DURATION_MAX_MS: u64 = 315_360_000_000;
const QUORUM_DELIVERY_LIMIT: i64 = 20;
/// A quorum queue has two priorities, and the higher one starts here.
const QUORUM_HIGH_PRIORITY: u8 = 5;

/// These must be equal when a queue is declared again.
const COMPARED: [&str; 11] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-queue-type",
    "x-single-active-consumer",
];
const UNSUPPORTED: [&str; 10] = [
    "x-consumer-timeout",
    "x-initial-cluster-size",
    "x-max-age",
    "x-max-in-memory-bytes",
    "x-max-in-memory-length",
    "x-queue-leader-locator",
    "x-queue-master-locator",
    "x-quorum-initial-group-size",
    "x-stream-filter-size-bytes",
    "x-stream-max-segment-size-bytes",
];

#[derive(Default)]
pub(crate) struct QueueArguments<'a> {
    pub(crate) settings: Settings,
    pub(crate) dead_letter_exchange: Option<&'a str>,
    pub(crate) dead_letter_routing_key: Option<&'a str>,
    pub(crate) is_quorum: bool,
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
        if let Some(name) = UNSUPPORTED.iter().find(|name| table.get(name).is_some()) {
            return Err(Exception::precondition(format!("arg '{name}' is not supported")));
        }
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
        let (dead_letter_exchange, dead_letter_routing_key) =
            (short("x-dead-letter-exchange")?, short("x-dead-letter-routing-key")?);
        if dead_letter_exchange.is_none() && dead_letter_routing_key.is_some() {
            return Err(Exception::precondition("x-dead-letter-routing-key needs x-dead-letter-exchange"));
        }
        let is_quorum = choice("x-queue-type", &["classic", "quorum"])? == Some("quorum");
        let delivery_limit = get(table, "x-delivery-limit", "an integer", Value::integer)?;
        let settings = Settings {
            message_ttl_ms: number("x-message-ttl", 0..=DURATION_MAX_MS)?,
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
                .or(is_quorum.then_some(QUORUM_DELIVERY_LIMIT))
                .and_then(|it| it.try_into().ok()),
            single_active: get(table, "x-single-active-consumer", "a boolean", Value::boolean)? == Some(true),
            dead_letters: dead_letter_exchange.is_some(),
            high_priority: is_quorum.then_some(QUORUM_HIGH_PRIORITY),
            keeps_dead_letters,
        };
        Ok(Self { settings, dead_letter_exchange, dead_letter_routing_key, is_quorum })
    }
}

/// The name of an argument in which two declarations differ.
pub(super) fn first_difference(old: Table<'_>, new: Table<'_>) -> Option<&'static str> {
    COMPARED.into_iter().find(|name| {
        let default = if *name == "x-queue-type" { Value::string("classic") } else { Value::VOID };
        !old.get(name).unwrap_or(default).is_equivalent(new.get(name).unwrap_or(default))
    })
}
