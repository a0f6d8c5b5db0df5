//! The bodies of the routes that browse stored messages and redrive dead letters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The subscription that records which dead letters were redriven, unless the request names another.
pub const REDRIVE_SUBSCRIPTION: &str = "redrive";

/// How a message's value is written in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ValueEncoding {
    /// The value is valid UTF-8, and is written as it is.
    Text,
    /// The value is written in base64.
    Base64,
}

/// One stored message. Batches are split, chunks are joined, and the value is decompressed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrowsedMessage {
    /// `ledger:entry:partition`, followed by `:index` in a batch. The partition is -1 if there is none.
    pub id: String,
    /// The partition as Kafka clients number it: 0 in a non-partitioned topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The message's index in its partition, which is its offset for Kafka clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The producer's time of publication, in milliseconds since 1970.
    pub publish_time: u64,
    /// The time that the application has set, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<u64>,
    /// The producer's name.
    pub producer: String,
    /// The message's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The message's properties.
    pub properties: BTreeMap<String, String>,
    /// The value; null for a tombstone and for an unreadable entry.
    pub value: Option<String>,
    /// How `value` is written.
    pub encoding: ValueEncoding,
    /// The size of the whole value in bytes.
    pub size: u64,
    /// Whether `value` was cut to the length that the request asked for.
    pub truncated: bool,
    /// Whether `value` is the JSON form of the stored value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub decoded: bool,
    /// Why the value cannot be shown, such as encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
}

/// The messages that one request has found. A request scans a limited amount, so a page may be short or empty
/// although more messages follow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MessagePage {
    /// The matching messages, oldest first.
    pub messages: Vec<BrowsedMessage>,
    /// The number of messages that were examined.
    pub scanned: u64,
    /// The value of `from` that continues after this page. On a single partition, it also finds messages that
    /// are published later.
    pub next: String,
    /// Whether stored messages follow `next`.
    pub has_more: bool,
    /// Set if a search among the newest messages ran out of time, so that older matches may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
    /// With `from=latest`, the value of `before` that continues with older messages. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub older: Option<String>,
    /// Release 0.3 lacks it, and ignores `before`, `text` and `where`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<SearchReport>,
}

/// How far a search has come, and why it may have found nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SearchReport {
    /// The publish time of the last message that was examined, in the direction of the search.
    pub reached_time: Option<u64>,
    /// For each name in `filter`, whether any examined message has that property.
    pub properties: BTreeMap<String, bool>,
    /// The same for the fields in `where`. Only values that were compared count.
    pub fields: BTreeMap<String, bool>,
    /// The number of values that could not be searched. They are encrypted, or for `where` too large or not JSON.
    pub unsearched: u64,
    /// Whether the tenant's dispatch rate has slowed the search.
    pub throttled: bool,
}

impl SearchReport {
    /// Adds the report of a later part of the same search.
    pub fn add(&mut self, later: Self) {
        self.reached_time = later.reached_time.or(self.reached_time);
        for (all, part) in [(&mut self.properties, later.properties), (&mut self.fields, later.fields)] {
            part.into_iter().for_each(|(name, is_present)| *all.entry(name).or_default() |= is_present);
        }
        self.unsearched = self.unsearched.saturating_add(later.unsearched);
        self.throttled |= later.throttled;
    }
}

/// Selects the dead letters to publish again. A message must meet all conditions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RedriveRequest {
    /// A SQL condition on the properties and the key, as in a subscription filter.
    pub filter: Option<String>,
    /// The key of the messages.
    pub key: Option<String>,
    /// The id of the only message.
    pub id: Option<String>,
    /// The most messages to redrive in this request; 1000 by default and at most.
    pub limit: Option<u32>,
    /// The topic to publish to. By default, each message goes to the topic in its property `REAL_TOPIC`.
    pub to: Option<String>,
    /// The only subscription that gets the copies. By default, the one that has failed each message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_subscription: Option<String>,
    /// Only counts the messages.
    pub dry_run: bool,
    /// `next` of the previous answer.
    pub from: Option<String>,
}

/// What one request has redriven, or would redrive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RedriveResult {
    /// The number of messages that were examined.
    pub scanned: u64,
    /// The number of messages for each destination topic.
    pub redriven: BTreeMap<String, u64>,
    /// The number of matching messages that stay, for each reason.
    pub skipped: BTreeMap<String, u64>,
    /// The bytes that each destination with a backlog quota can still take.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rooms: BTreeMap<String, u64>,
    /// The value of `from` that continues; null after the last message.
    pub next: Option<String>,
}
