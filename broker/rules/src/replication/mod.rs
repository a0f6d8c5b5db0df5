//! Geo-replication: the types that the core shares with the protocol that carries messages to other clusters.
//!
//! | Module | Contents |
//! |---|---|
//! | `snapshots` | the state machine that relates positions in different clusters |
//!
//! A topic's own part is in `topic/subscriptions/replication`.

pub mod snapshots;

use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// A position in the cluster where a message was published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourcePosition {
    /// When the topic was created there, if that is known. A new topic of the same name can have lower positions.
    pub incarnation: Option<u64>,
    /// The position in that topic.
    pub position: Position,
}

/// For each cluster, the position before which a subscription has consumed the messages that were published there.
/// It means the same in all clusters, because each stores the messages of one source in their original order.
pub type Frontier = BTreeMap<String, SourcePosition>;

/// A control message of replicated subscriptions. It travels between the copies, and is not stored.
///
/// Its position is an *end*: it stands for all entries before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Marker {
    /// Asks for the end of the receiver's topic, under a unique id.
    Request(String),
    /// Answers the request with this id. It follows the sender's messages before that end.
    Response(String, Position),
    /// The subscription has consumed everything before this position of the receiver's topic.
    Update(SubscriptionName, Position),
    /// The subscription has consumed everything before this frontier. Apache Pulsar and release 0.2 ignore it.
    Consumed(SubscriptionName, Frontier),
}

/// Why a replicator does not send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stall {
    /// The kind of reason.
    pub cause: StallCause,
    /// What failed, with its values. The topic's clients can read it, so it must not contain credentials.
    pub detail: String,
}

/// The kinds of [`Stall`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallCause {
    /// The replicator is starting, or the topic is moving between brokers.
    Connecting,
    /// The cluster's record is missing or unusable, or the tenant may not use the cluster.
    Misconfigured,
    /// No connection can be made or kept.
    Unreachable,
    /// The other cluster refuses the credentials or the role.
    Unauthorized,
    /// The topic has other partitions there, and they cannot be adjusted.
    Partitions,
    /// The other cluster refuses the schema of the next message.
    Schema,
    /// The other cluster refuses the producer or the next message.
    Refused,
}

impl StallCause {
    /// The stable name that stats and explain show.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Connecting => "replication_connecting",
            Self::Misconfigured => "replication_misconfigured",
            Self::Unreachable => "replication_unreachable",
            Self::Unauthorized => "replication_unauthorized",
            Self::Partitions => "replication_partitions",
            Self::Schema => "replication_schema",
            Self::Refused => "replication_refused",
        }
    }

    /// A stall of this kind.
    pub fn with(self, detail: impl ToString) -> Stall {
        Stall { cause: self, detail: detail.to_string() }
    }
}

/// The stats of one replicator. Its backlog is in the stats of its subscription.
#[derive(Clone, Debug)]
pub struct ReplicatorSnapshot {
    /// The cluster that it sends to.
    pub cluster: String,
    /// `None` while it is connected.
    pub stall: Option<Stall>,
    /// Messages and bytes per second that the other cluster has confirmed.
    pub rates: [f64; 2],
    /// The same since the topic was loaded.
    pub totals: [u64; 2],
    /// About how old the oldest entry in its backlog is.
    pub delay_ms: u64,
}
