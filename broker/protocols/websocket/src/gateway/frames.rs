//! The messages of a channel. Only `Send` and `Entry` have a body, which is an entry in Pulsar's format.

use crate::error::Failure;
use geminga_broker_rpc::{Kind, Opening, Sender, Stream, WithBody};
use geminga_broker_schema::{SchemaData, SchemaType};
use geminga_common::ids::{self, LedgerId, Position};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Either end of a channel.
pub(super) type Channel = Stream<WithBody<Frame>, WithBody<Frame>>;
pub(super) type Outbox = Sender<WithBody<Frame>>;

/// The ledger id and the entry id of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct EntryId(pub u64, pub u64);

impl EntryId {
    /// The id (-1, -1), which confirms a send that deduplication has dropped.
    pub(super) const DUPLICATE: Self = Self(u64::MAX, u64::MAX);

    /// The following entry of the same ledger.
    pub fn next(self) -> Self {
        Self(self.0, self.1.saturating_add(1))
    }
}

impl From<Position> for EntryId {
    fn from(at: Position) -> Self {
        Self(at.ledger.0, at.entry.0)
    }
}

impl From<EntryId> for Position {
    fn from(id: EntryId) -> Self {
        Self::new(LedgerId(id.0), ids::EntryId(id.1))
    }
}

/// The request that opens a channel.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Attach {
    /// A non-partitioned topic or a partition.
    pub(super) topic: String,
    /// A random id that all channels of one client share, so that they count as one connection.
    pub(super) connection: u64,
    pub(super) address: String,
    pub(super) role: Role,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Role {
    Producer { name: String, schema: Option<Schema> },
    Consumer(ConsumerOptions),
}

/// A producer's schema.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Schema(SchemaType, String, Vec<u8>, BTreeMap<String, String>);

impl Schema {
    pub(super) fn of(schema: SchemaData) -> Self {
        Self(schema.schema_type, schema.name, schema.data.into(), schema.properties)
    }

    pub(super) fn into_data(self, timestamp_ms: u64) -> SchemaData {
        let Self(schema_type, name, data, properties) = self;
        SchemaData { schema_type, name, data: data.into(), properties, timestamp_ms, user: String::new() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SubscriptionKind {
    Exclusive,
    Failover,
    Shared,
    KeyShared,
}

impl SubscriptionKind {
    /// Whether single messages can be redelivered.
    pub(crate) fn is_shared(self) -> bool {
        matches!(self, Self::Shared | Self::KeyShared)
    }
}

/// Where a new subscription starts. Only a non-durable one can start at an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Start {
    Earliest,
    Latest,
    At(EntryId),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ConsumerOptions {
    pub(crate) subscription: String,
    pub(crate) name: String,
    pub(crate) kind: SubscriptionKind,
    pub(crate) durable: bool,
    pub(crate) priority: i32,
    #[serde(default)]
    pub(crate) reads_compacted: bool,
    pub(crate) start: Start,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Frame {
    Send {
        first: u64,
        highest: Option<u64>,
        messages: u32,
        publish_ms: u64,
        is_delayed: bool,
        encrypted: bool,
    },
    Flow(u32),
    /// `batch` is the message's index and the size of its batch.
    Ack {
        entry: EntryId,
        batch: Option<(u32, u32)>,
    },
    /// Redelivers these entries, or all unacknowledged ones. Later entries carry `epoch`.
    Redeliver {
        entries: Option<Vec<EntryId>>,
        epoch: u64,
    },
    Unsubscribe,

    /// The owner has accepted the client. `start` is where a non-durable subscription starts.
    Attached {
        schema_version: Option<u64>,
        last_sequence_id: Option<i64>,
        start: Option<EntryId>,
    },
    /// The answer to the oldest unanswered `Send`.
    Sent(Result<EntryId, Failure>),
    Entry(EntryHead),
    EndOfTopic,
    Unsubscribed(Result<(), Failure>),
    /// The owner has refused or closed the client.
    Closed(Failure),
}

/// The delivery details of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryHead {
    /// The entry's id.
    pub id: EntryId,
    /// The number of earlier deliveries.
    pub redelivery_count: u32,
    /// For a partly acknowledged batch, one bit for each unacknowledged message.
    pub ack_set: Vec<u64>,
    /// The consumer epoch of the delivery.
    pub epoch: u64,
}

impl Opening for Attach {
    const KIND: Kind = Kind::Gateway;
    type Command = WithBody<Frame>;
    type Notice = WithBody<Frame>;
}
