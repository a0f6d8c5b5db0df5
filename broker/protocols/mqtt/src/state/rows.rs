//! The rows of a shard of sessions.
//!
//! A key is one letter and a name. A value is the byte 1 (version) and a Protocol Buffers message. The cursor log
//! that stores the rows has the checksums. Lists of indexes are by partition, and a missing element is 0.
//!
//! | Letter | Name | Value | Written |
//! |---|---|---|---|
//! | `S` | client id | [`SessionRow`] | before CONNACK, SUBACK and UNSUBACK; at disconnect |
//! | `s` | client id, a zero byte, filter | [`Subscription`] | before SUBACK and UNSUBACK |
//! | `f` | client id | [`FlowsRow`] | before each step of QoS 2; otherwise every second |
//! | `b` | client id | [`BacklogRow`] | at a checkpoint; before SUBACK and UNSUBACK |
//! | `G` | `$share/group/filter` | [`GroupRow`] | when the members change |
//! | `g` | `$share/group/filter` | [`BacklogRow`] | every second |
//! | `W` | the will's id, in decimal | [`Will`] | before CONNACK; at disconnect |
//! | `M` | partition, `/`, index, in decimal | [`ParkedRow`] | before the boundary passes it |
//! | `N` | partition, `/`, last index, in decimal | [`SegmentRow`] | the same; from cluster level 9 on |
//! | `P` | empty | [`ProgressRow`] | last in a checkpoint |
//!
//! A row with a small letter sorts after the row of its session or group, and is deleted after it.

use bytes::Bytes;
use geminga_broker_gateway::table::RowChange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const VERSION: u8 = 1;
pub(super) const SESSION: u8 = b'S';
pub(super) const SUBSCRIPTION: u8 = b's';
pub(super) const FLOWS: u8 = b'f';
pub(super) const BACKLOG: u8 = b'b';
pub(super) const GROUP: u8 = b'G';
pub(super) const GROUP_BACKLOG: u8 = b'g';
pub(super) const WILL: u8 = b'W';
pub(super) const PARKED: u8 = b'M';
pub(super) const SEGMENT: u8 = b'N';
pub(super) const PROGRESS: u8 = b'P';
/// The kinds of rows that hold a message.
pub(crate) const WITH_MESSAGES: &[u8] = &[WILL, PARKED];

/// Changes that must be written in this order.
#[derive(Default)]
pub(crate) struct Changes(pub(crate) Vec<RowChange>);

impl Changes {
    pub(super) fn put(&mut self, letter: u8, name: &str, row: &impl prost::Message) {
        self.0.push((prefixed(letter, name.as_bytes()), Some(prefixed(VERSION, &row.encode_to_vec()))));
    }

    pub(super) fn delete(&mut self, letter: u8, name: &str) {
        self.0.push((prefixed(letter, name.as_bytes()), None));
    }
}

fn prefixed(first: u8, rest: &[u8]) -> Bytes {
    [&[first], rest].concat().into()
}

pub(super) fn decode<T: prost::Message + Default>(value: &[u8]) -> Option<T> {
    T::decode(value.strip_prefix(&[VERSION])?).ok()
}

/// A partition's element in a list of indexes.
pub(super) fn index_of(indexes: &[u64], partition: u32) -> u64 {
    indexes.get(partition as usize).copied().unwrap_or(0)
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SessionRow {
    /// Empty if authentication is off.
    #[prost(string, tag = "1")]
    pub(crate) role: String,
    /// Identifies the session's QoS 2 appends.
    #[prost(uint64, tag = "2")]
    pub(crate) producer: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) expiry_secs: u32,
    #[prost(uint64, optional, tag = "4")]
    pub(crate) disconnected_ms: Option<u64>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) subscriptions: Vec<Subscription>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Subscription {
    #[prost(string, tag = "1")]
    pub(crate) filter: String,
    #[prost(uint32, tag = "2")]
    pub(crate) qos: u32,
    #[prost(bool, tag = "3")]
    pub(crate) no_local: bool,
    #[prost(bool, tag = "4")]
    pub(crate) retain_as_published: bool,
    /// The Subscription Identifier, or 0.
    #[prost(uint32, tag = "5")]
    pub(crate) id: u32,
    /// The first indexes that it receives.
    #[prost(uint64, repeated, tag = "6")]
    pub(crate) from: Vec<u64>,
    /// Distinguishes a shared subscription from earlier ones of the same client id and filter.
    #[prost(uint64, tag = "7")]
    pub(crate) token: u64,
    /// Whether it is stored apart from the session's row, so that a large session is not rewritten for each filter.
    #[prost(bool, tag = "8")]
    pub(crate) has_own_row: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct FlowsRow {
    /// Messages below these indexes have left the backlog, even if its row still lists them.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) sent: Vec<u64>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) flights: Vec<Flight>,
    /// The latest packet id that the server chose.
    #[prost(uint32, tag = "3")]
    pub(crate) last_id: u32,
    #[prost(message, repeated, tag = "4")]
    pub(crate) scans: Vec<Scan>,
    /// The client's packet ids that wait for PUBREL.
    #[prost(uint32, repeated, tag = "5")]
    pub(crate) received: Vec<u32>,
    /// Those whose message may be missing from the log, by sequence number.
    #[prost(btree_map = "uint64, uint32", tag = "6")]
    pub(crate) in_doubt: BTreeMap<u64, u32>,
    #[prost(uint64, tag = "7")]
    pub(crate) next_sequence: u64,
}

/// A message that was sent to the client and is not fully acknowledged.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Flight {
    #[prost(uint32, tag = "1")]
    pub(crate) id: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) qos: u32,
    #[prost(bool, tag = "3")]
    pub(crate) retain: bool,
    #[prost(uint32, repeated, tag = "4")]
    pub(crate) subscription_ids: Vec<u32>,
    #[prost(uint32, tag = "5")]
    pub(crate) partition: u32,
    #[prost(uint64, tag = "6")]
    pub(crate) index: u64,
    /// Set if the message came from the retained table.
    #[prost(string, optional, tag = "7")]
    pub(crate) retained_topic: Option<String>,
    /// Whether PUBREC has arrived.
    #[prost(bool, tag = "8")]
    pub(crate) is_released: bool,
}

/// The progress of a new subscription through the retained messages.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Scan {
    #[prost(string, tag = "1")]
    pub(crate) filter: String,
    /// Messages from these indexes on reach the subscription through the log. Partitions with 0 are skipped.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) below: Vec<u64>,
    #[prost(uint32, tag = "3")]
    pub(crate) partition: u32,
    /// The last topic name that was handled in `partition`.
    #[prost(string, optional, tag = "4")]
    pub(crate) after: Option<String>,
    /// That of the routing under which the scan began.
    #[prost(uint32, tag = "5")]
    pub(crate) generation: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BacklogRow {
    #[prost(message, repeated, tag = "1")]
    pub(crate) partitions: Vec<PartitionRow>,
    /// The size and the number of the messages from which the average size is taken. Release 0.4 ignores them.
    #[prost(uint64, tag = "2")]
    pub(crate) sized_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) sized_messages: u64,
}

/// A backlog's part in one partition.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PartitionRow {
    /// Pending indexes, each as the difference from the previous one.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) deltas: Vec<u64>,
    /// The index after the last match.
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
    /// Any message from here to `end` may be pending too.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) overflow_from: Option<u64>,
    #[prost(uint64, tag = "4")]
    pub(crate) overflow_count: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct GroupRow {
    /// The first indexes that it receives.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) from: Vec<u64>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) members: Vec<Member>,
    /// When parking first found it without a connected member.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) offline_ms: Option<u64>,
}

/// A session's part in a shared subscription.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, prost::Message)]
pub(crate) struct Member {
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    /// See [`Subscription::token`].
    #[prost(uint64, tag = "2")]
    pub(crate) token: u64,
}

/// A message that the broker publishes later for a client. It can also be an event or delayed.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Will {
    /// Random. It also deduplicates the append.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) client_id: String,
    #[prost(string, tag = "3")]
    pub(crate) role: String,
    /// The identity that must be authorized to publish, as JSON.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) caller: Bytes,
    /// In the entry format.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) message: Bytes,
    #[prost(uint32, tag = "6")]
    pub(crate) delay_secs: u32,
    /// Missing while the client is connected; 0 once the will can no longer be cancelled.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) due_ms: Option<u64>,
    /// Set for the event that reports the end of the connection: why it has ended.
    #[prost(string, optional, tag = "8")]
    pub(crate) reason: Option<String>,
    /// Set for a delayed message. It orders those with the same due time.
    #[prost(uint64, optional, tag = "9")]
    pub(crate) sequence: Option<u64>,
}

/// A queued message that the log need not keep.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ParkedRow {
    #[prost(uint32, tag = "1")]
    pub(crate) partition: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    /// In the entry format.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) entry: Bytes,
}

/// Queued messages of one partition that were moved to the shard's own topic. They are stored there as a [`SegmentBody`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SegmentRow {
    #[prost(uint32, tag = "1")]
    pub(crate) partition: u32,
    /// The index of the first message in the log.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// No message has a higher index.
    #[prost(uint64, tag = "3")]
    pub(crate) last: u64,
    /// The latest time of arrival.
    #[prost(uint64, tag = "4")]
    pub(crate) newest_ms: u64,
    /// The indexes of the body's pieces in the shard's topic.
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) pieces: Vec<u64>,
    /// The size of the body.
    #[prost(uint64, tag = "6")]
    pub(crate) bytes: u64,
    /// The CRC32C of the body.
    #[prost(fixed32, tag = "7")]
    pub(crate) checksum: u32,
}

/// Messages with ascending indexes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SegmentBody {
    #[prost(message, repeated, tag = "1")]
    pub(crate) messages: Vec<ParkedRow>,
}

/// It has positions whenever the shard may hold the log.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ProgressRow {
    #[prost(uint64, tag = "1")]
    pub(crate) log_id: u64,
    /// The other rows account for all messages below these indexes.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) positions: Vec<u64>,
    /// Queued messages below these indexes are parked or dropped. Empty below cluster level 7.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) boundaries: Vec<u64>,
    /// When parking first ran. Earlier time offline does not count, so raising the cluster level drops nothing at once.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) parking_since_ms: Option<u64>,
    /// The bytes of segments that the last compaction has kept, and that were added since.
    #[prost(uint64, tag = "5")]
    pub(crate) compacted_bytes: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) added_bytes: u64,
}
