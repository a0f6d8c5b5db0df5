//! The header that starts every call and stream.

use serde::{Deserialize, Serialize};

/// Selects the handler of a call or stream.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[allow(missing_docs)] // each is described where its messages are defined
pub enum Kind {
    Control,
    Quota,
    Admin,
    Transaction,
    Table,
    Lease,
    Queue,
    Gateway,
    AmqpTopology,
    MqttClient,
    MqttGroup,
    MqttAppends,
    MqttRequests,
    NsqNode,
    HalfMessages,
    KafkaShare,
    KafkaClient,
    RocketMqGroup,
    RocketMqTimers,
    WalDrain,
    Unreadable,
    PulsarGroup,
    TableCommit,
}

/// A client that a broker has authenticated. It is believed without proof, so accept it only from the link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Caller {
    /// `None` if that broker has authentication off.
    pub role: Option<String>,
    /// The role of the proxy in front of the client.
    pub proxy: Option<String>,
    /// The client's address.
    pub client: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    /// `None` for the broker's own work.
    pub(crate) caller: Option<Caller>,
    /// The process that has opened the stream, and the stream's number there.
    pub(crate) stream: (u64, u64),
    /// The connection replaces an earlier one of the stream.
    pub(crate) resumes: bool,
}

impl Header {
    pub(crate) fn new(kind: Kind, caller: Option<Caller>) -> Self {
        Self { kind, caller, stream: (0, 0), resumes: false }
    }
}
