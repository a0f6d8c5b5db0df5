//! The messages between a broker and the owner of a partition.
//! The owner closes the stream after an error that calls for a retry.

use super::layout::PartitionId;
use super::types::{Answer, Hold, LogError, Stored};
use crate::format::decode_all;
use bytes::Bytes;
use geminga_broker_rpc::{Kind, Message, Opening, Prost, WithBody};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The size at which a response is complete.
pub(super) const RESPONSE_BYTES: usize = 256 << 10;

/// Opens a stream of pipelined appends.
#[derive(Serialize, Deserialize)]
pub(super) struct Appends(pub(super) PartitionId);

/// An entry with its number, the shard of the publisher's session, and the epoch of that shard's owner.
pub(super) type Append = WithBody<(u64, (u32, u64))>;

/// From cluster level 8 on, this bit in the epoch of an [`Append`] marks a message that the storage quota does not refuse.
pub(super) const MOVED: u64 = 1 << 63;

impl Opening for Appends {
    const KIND: Kind = Kind::MqttAppends;
    type Command = Append;
    type Notice = WithBody<(u64, Answer)>;
}

/// Opens a stream for one request at a time.
#[derive(Serialize, Deserialize)]
pub(super) struct Queries(pub(super) PartitionId);

impl Opening for Queries {
    const KIND: Kind = Kind::MqttRequests;
    type Command = Request;
    type Notice = Prost<Response>;
}

impl Message for Request {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Import { part, .. } = self {
            visit(part);
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    End,
    Read {
        from: u64,
    },
    Fetch {
        indexes: Vec<u64>,
    },
    /// `stamp` is the shard's epoch and a counter. It orders the requests of one shard.
    Hold {
        shard: u32,
        stamp: (u64, u64),
        hold: Hold,
    },
    Retained {
        filter: String,
        after: Option<String>,
    },
    /// This and the following are the steps of `rerouting`. The answer has the end.
    Seal {
        generation: u32,
        active: u32,
    },
    ExportRetained {
        after: Option<String>,
    },
    ExportProducers {
        after: Option<u64>,
    },
    Import {
        generation: u32,
        /// An encoded [`Response`] with retained messages or producers.
        #[serde(skip)]
        part: Bytes,
    },
    Open {
        generation: u32,
    },
}

#[derive(Clone, prost::Message)]
pub(super) struct IndexedEntry {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) entry: Bytes,
}

#[derive(prost::Message)]
pub(super) struct Response {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<IndexedEntry>,
    /// The index at which to continue, or the end. It is always encoded, because a frame must not be empty.
    #[prost(uint64, required, tag = "2")]
    pub(super) next: u64,
    /// The name after which the next page of retained messages starts.
    #[prost(string, optional, tag = "3")]
    pub(super) resume: Option<String>,
    /// For a fetch without indexes, the time of arrival before which messages have expired.
    #[prost(uint64, tag = "4")]
    pub(super) expired_ms: u64,
    /// For a fetch without indexes, the average size of the messages from `next` on.
    #[prost(uint64, tag = "5")]
    pub(super) message_bytes: u64,
    /// The partition's generation, for retained messages and the steps of `rerouting`.
    #[prost(uint32, tag = "6")]
    pub(super) generation: u32,
    /// The rows of producers, each with its id as the index.
    #[prost(message, repeated, tag = "7")]
    pub(super) producers: Vec<IndexedEntry>,
}

impl Response {
    pub(super) fn at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    /// Fails if the routing has changed.
    pub(super) fn of_generation(self, generation: u32) -> Result<Self, LogError> {
        if self.generation == generation { Ok(self) } else { Err(LogError::Unavailable) }
    }

    /// Decodes the messages whose index is wanted.
    pub(super) fn messages(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<Arc<Stored>> {
        let mut messages = Vec::with_capacity(self.entries.len());
        for IndexedEntry { index, entry } in &self.entries {
            let Some(decoded) = decode_all(entry) else {
                tracing::error!(index, "skipped a malformed MQTT entry");
                continue;
            };
            let all =
                decoded.into_iter().map(|(nth, message)| Stored { index: index + u64::from(nth), message });
            messages.extend(all.filter(|stored| is_wanted(stored.index)).map(Arc::new));
        }
        messages
    }
}
