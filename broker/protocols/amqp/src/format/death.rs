//! The `x-death` headers, which record where and why a message was dead-lettered.

use crate::entry::Message;
use crate::wire::{Property, Table, Value};
use bytes::Bytes;

const DEATHS: &str = "x-death";
const FIRST: [&str; 3] = ["x-first-death-queue", "x-first-death-reason", "x-first-death-exchange"];
const LAST: [&str; 3] = ["x-last-death-queue", "x-last-death-reason", "x-last-death-exchange"];

/// The removal of a message from a queue that has a dead-letter exchange.
pub(crate) struct Death<'a> {
    pub(crate) queue: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) now_ms: u64,
    /// The dead-letter exchange.
    pub(crate) exchange: &'a str,
    /// Replaces the message's routing keys.
    pub(crate) routing_key: Option<&'a str>,
}

/// The most recent death comes first.
fn deaths(headers: Table<'_>) -> impl Iterator<Item = Value<'_>> {
    headers.get(DEATHS).into_iter().flat_map(Value::items)
}

/// The table about the most recent death. Clients can write the header, so it counts only if the broker has.
pub(crate) fn last_death<'a>(message: &Message<'a>) -> Option<Table<'a>> {
    deaths(message.parsed_properties().headers()).next().filter(|_| message.is_dead_letter).map(Value::table)
}

/// Whether a header belongs to the history of a dead letter.
pub(crate) fn is_death_header(name: &str) -> bool {
    name == DEATHS || FIRST.contains(&name) || LAST.contains(&name)
}

/// The queues that a dead letter has left since a client last rejected it. Entering one again would be a loop.
pub(crate) fn cycle_queues(headers: Table<'_>) -> impl Iterator<Item = &str> {
    let automatic = deaths(headers).map(Value::table).take_while(|it| it.text("reason") != Some("rejected"));
    automatic.filter_map(|death| death.text("queue"))
}

/// The payload of a message as it was before its last death, without a history.
pub(crate) fn restored(message: &Message<'_>, now_ms: u64) -> Bytes {
    let arrived = Message { nth: 0, arrival_ms: now_ms, ..*message };
    let Some(death) = last_death(message) else { return arrived.encode() };
    let routing_key = death.get("routing-keys").and_then(|keys| keys.items().next()?.text());
    let mut properties = message.parsed_properties();
    let history: Vec<_> = FIRST.into_iter().chain(LAST).chain([DEATHS]).collect();
    let headers = properties.headers().without(&history);
    properties.set(Property::Headers, (!headers.is_empty()).then_some(&headers[..]));
    let restored = Message {
        is_dead_letter: false,
        exchange: death.text("exchange").unwrap_or(message.exchange),
        routing_key: routing_key.unwrap_or(message.routing_key),
        properties: &properties.encode(),
        ..arrived
    };
    restored.encode()
}

impl Death<'_> {
    /// Returns the payload of the dead letter.
    pub(crate) fn apply(&self, message: &Message<'_>) -> Bytes {
        let mut properties = message.parsed_properties();
        let old = properties.headers();
        let replaced: Vec<_> =
            LAST.into_iter().chain([DEATHS]).chain(self.routing_key.map(|_| "CC")).collect();
        let mut headers = old.without(&replaced);
        Value { tag: b'A', bytes: &self.history(message, old) }.put_named(&mut headers, DEATHS);
        for (nth, text) in [self.queue, self.reason, message.exchange].into_iter().enumerate() {
            if old.get(FIRST[nth]).is_none() {
                Value::string(text).put_named(&mut headers, FIRST[nth]);
            }
            Value::string(text).put_named(&mut headers, LAST[nth]);
        }
        properties.set(Property::Headers, Some(&headers));
        properties.set(Property::Expiration, None);
        let dead_letter = Message {
            is_dead_letter: true,
            nth: 0,
            arrival_ms: self.now_ms,
            exchange: self.exchange,
            routing_key: self.routing_key.unwrap_or(message.routing_key),
            bcc: message.bcc.filter(|_| self.routing_key.is_none()),
            sections: message.sections,
            properties: &properties.encode(),
            body: message.body,
        };
        dead_letter.encode()
    }

    /// The history has one table for each pair of queue and reason. It starts again when a client publishes the
    /// message, as in RabbitMQ 4.
    fn history(&self, message: &Message<'_>, headers: Table<'_>) -> Vec<u8> {
        let is_same = |death: &Value<'_>| {
            death.table().text("queue") == Some(self.queue)
                && death.table().text("reason") == Some(self.reason)
        };
        let history_so_far = || deaths(headers).filter(|_| message.is_dead_letter);
        let earlier = history_so_far().find(is_same).map(Value::table);
        let count = earlier.and_then(|death| death.get("count")?.integer()).unwrap_or(0).saturating_add(1);
        let mut latest = earlier.map_or_else(|| self.describe(message), |death| death.without(&["count"]));
        Value { tag: b'l', bytes: &count.to_be_bytes() }.put_named(&mut latest, "count");
        let mut history = Vec::new();
        Value { tag: b'F', bytes: &latest }.put(&mut history);
        history_so_far().filter(|death| !is_same(death)).for_each(|death| death.put(&mut history));
        history
    }

    fn describe(&self, message: &Message<'_>) -> Vec<u8> {
        let mut table = Vec::new();
        let mut keys = Vec::new();
        let properties = message.parsed_properties();
        for (name, text) in [("queue", self.queue), ("reason", self.reason), ("exchange", message.exchange)] {
            Value::string(text).put_named(&mut table, name);
        }
        Value { tag: b'T', bytes: &(self.now_ms / 1000).to_be_bytes() }.put_named(&mut table, "time");
        Value::string(message.routing_key).put(&mut keys);
        properties.headers().get("CC").into_iter().flat_map(Value::items).for_each(|key| key.put(&mut keys));
        Value { tag: b'A', bytes: &keys }.put_named(&mut table, "routing-keys");
        if let Some(bytes) = properties.get(Property::Expiration) {
            Value { tag: b'S', bytes }.put_named(&mut table, "original-expiration");
        }
        table
    }
}
