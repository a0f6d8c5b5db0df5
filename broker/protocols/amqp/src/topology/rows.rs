//! Declarations, and their rows in the state table.
//!
//! | Row | Key |
//! |---|---|
//! | exchange | `e`, name |
//! | queue | `q`, name |
//! | binding | `b`, `e` or `q` by the kind of destination; source, destination and key as short strings; arguments |
//! | policy | `p`, name |
//! | follower | `f`, process id (8 bytes, big endian) |
//!
//! A value is the byte 1 (version), then the [`Row`] as JSON. The cursor log has the checksum.

use crate::wire::{Arguments, put_short};
use geminga_broker_catalog::Classes;
use geminga_broker_dispatch::hashing::murmur3_31;
use geminga_broker_gateway::table::{ROW_OVERHEAD, RowChange};
use geminga_common::names::percent_encode;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const VERSION: u8 = 1;
/// The first bytes of the keys of all rows but those of followers.
pub(crate) const DECLARATION_KINDS: &[u8] = b"eqbp";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum ExchangeKind {
    #[default]
    Direct,
    Fanout,
    Topic,
    Headers,
    ConsistentHash,
    /// Routes by the kind in its argument `x-delayed-type`.
    Delayed,
    /// From level 8 on.
    LocalRandom,
}

impl ExchangeKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Direct,
        Self::Fanout,
        Self::Topic,
        Self::Headers,
        Self::ConsistentHash,
        Self::Delayed,
        Self::LocalRandom,
    ];

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
            Self::Delayed => "x-delayed-message",
            Self::LocalRandom => "x-local-random",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Exchange {
    pub(crate) name: String,
    pub(crate) kind: ExchangeKind,
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
    pub(crate) internal: bool,
    pub(crate) alternate: Option<String>,
    /// All its arguments but `alternate-exchange`.
    #[serde(default, skip_serializing_if = "Arguments::is_empty")]
    pub(crate) arguments: Arguments,
}

impl Exchange {
    /// The kind by which it matches bindings.
    pub(crate) fn routing(&self) -> ExchangeKind {
        let delayed = || self.arguments.table().text("x-delayed-type").and_then(ExchangeKind::parse);
        (self.kind == ExchangeKind::Delayed).then(delayed).flatten().unwrap_or(self.kind)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) pattern: String,
    pub(crate) apply_to: String,
    pub(crate) definition: Arguments,
    pub(crate) priority: i64,
    #[serde(default, skip_serializing_if = "Classes::is_unicode")]
    pub(crate) classes: Classes,
    /// Unset in a policy from below cluster level 8. It then never shortens the age that a stream has declared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overrides_streams: bool,
}

/// Identifies a connection within the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) process: u64,
    pub(crate) connection: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// Distinguishes the queue from earlier ones of the same name.
    pub(crate) id: u64,
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
    /// The [home](geminga_broker_gateway::home) of a queue in memory: at first the broker at which it was declared.
    pub(crate) home: u64,
    /// Set if the queue is exclusive.
    pub(crate) owner: Option<Owner>,
    pub(crate) arguments: Arguments,
}

impl Queue {
    /// Whether a topic stores its messages.
    pub(crate) fn is_stored(&self) -> bool {
        self.durable && self.owner.is_none()
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Destination {
    Queue(String),
    Exchange(String),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) source: String,
    pub(crate) destination: Destination,
    pub(crate) key: String,
    pub(crate) arguments: Arguments,
}

impl Binding {
    /// Its name among the bindings of its two ends.
    pub(crate) fn properties_key(&self) -> String {
        match (percent_encode(&self.key).replace("%20", "+"), self.arguments.is_empty()) {
            (key, true) if !key.is_empty() => key,
            (_, true) => "~".to_owned(),
            (key, false) => format!("{key}~{:x}", murmur3_31(&self.arguments.0)),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Row {
    Exchange(Exchange),
    Queue(Queue),
    Binding(Binding),
    /// The process of a broker that may have a copy of the topology.
    Follower(u64),
    Policy(Policy),
}

impl From<&Arc<Binding>> for Row {
    fn from(binding: &Arc<Binding>) -> Self {
        Self::Binding(Binding::clone(binding))
    }
}

impl Row {
    fn key(&self) -> Vec<u8> {
        match self {
            Self::Exchange(exchange) => [b"e", exchange.name.as_bytes()].concat(),
            Self::Queue(queue) => [b"q", queue.name.as_bytes()].concat(),
            Self::Policy(policy) => [b"p", policy.name.as_bytes()].concat(),
            Self::Follower(process) => [b"f", &process.to_be_bytes()[..]].concat(),
            Self::Binding(binding) => {
                let (mut key, destination) = match &binding.destination {
                    Destination::Queue(name) => (b"bq".to_vec(), name),
                    Destination::Exchange(name) => (b"be".to_vec(), name),
                };
                for text in [&binding.source, destination, &binding.key] {
                    put_short(&mut key, text.as_bytes());
                }
                key.extend(&binding.arguments.0);
                key
            }
        }
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value.strip_prefix(&[VERSION])?).ok()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Add(Row),
    Remove(Row),
}

impl Change {
    /// The bytes that it adds to the state table.
    pub(crate) fn added_bytes(&self) -> usize {
        let (key, value) = self.encode();
        value.map_or(0, |value| key.len() + value.len() + ROW_OVERHEAD)
    }

    pub(crate) fn encode(&self) -> RowChange {
        match self {
            Self::Add(row) => {
                let mut value = vec![VERSION];
                serde_json::to_writer(&mut value, row).expect("a row is serializable");
                (row.key().into(), Some(value.into()))
            }
            Self::Remove(row) => (row.key().into(), None),
        }
    }
}
