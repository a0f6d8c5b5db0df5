//! A message to publish, in the JSON form that HTTP produce and WebSocket producers share.

use crate::gateway::NewMessage;
use bytes::Bytes;
use geminga_broker_rules::iso_time::parse_iso;
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// A message to publish.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ProducerMessage {
    /// The value as text. On a WebSocket, its bytes in base64.
    pub payload: Option<String>,
    /// Geminga extension: the message is a tombstone. Its payload must be empty.
    pub null_value: bool,
    /// Any text, which the answer repeats.
    pub context: Option<String>,
    /// The message's key, which selects its partition.
    pub key: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    event_time: Option<Time>,
    /// The producer's sequence id. 0 selects the next one.
    pub sequence_id: Option<u64>,
    /// The earliest time of delivery, in milliseconds since 1970.
    deliver_at: Option<u64>,
    /// The delay before delivery, in milliseconds.
    deliver_after_ms: Option<u64>,
    replication_clusters: Option<Vec<String>>,
    disable_replication: Option<bool>,
}

/// Milliseconds since 1970, or a time in ISO 8601 with an offset.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum Time {
    Millis(u64),
    Text(String),
}

impl ProducerMessage {
    /// Combines the metadata with the decoded payload.
    pub fn with_payload(self, payload: Bytes, now_ms: u64) -> Result<NewMessage, String> {
        let event_time = match self.event_time {
            Some(Time::Millis(ms)) => Some(ms),
            Some(Time::Text(text)) if !text.is_empty() => {
                let ms = text.parse().ok().or_else(|| parse_iso(&text));
                Some(ms.ok_or(
                    "eventTime must be milliseconds since 1970, or a time like 2024-05-01T12:00:00Z",
                )?)
            }
            _ => None,
        };
        if self.sequence_id.is_some_and(|id| id > i64::MAX as u64) {
            return Err("sequenceId must be below 2^63".to_owned());
        }
        if self.null_value && !payload.is_empty() {
            return Err("a message with nullValue must have an empty payload".to_owned());
        }
        let delayed = self.deliver_after_ms.filter(|ms| *ms > 0).map(|ms| now_ms.saturating_add(ms));
        let deliver_at = delayed.or(self.deliver_at.filter(|at| *at > 0));
        let local =
            self.disable_replication.filter(|disabled| *disabled).map(|_| vec!["__local__".to_owned()]);
        let metadata = MessageMetadata {
            sequence_id: self.sequence_id.unwrap_or(0),
            properties: self
                .properties
                .into_iter()
                .flatten()
                .map(|(key, value)| KeyValue { key, value })
                .collect(),
            partition_key: self.key,
            event_time,
            null_value: self.null_value.then_some(true),
            deliver_at_time: deliver_at.map(|at| i64::try_from(at).unwrap_or(i64::MAX)),
            replicate_to: local.or(self.replication_clusters).unwrap_or_default(),
            ..Default::default()
        };
        Ok(NewMessage { metadata, payload })
    }
}
