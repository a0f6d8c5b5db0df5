//! The stored format of groups.
//!
//! A key is the group id's length (2 bytes), the group id, a kind (1 byte) and the fields below. Numbers are big
//! endian. A value is the version (the byte 1) and a Protobuf message. The cursor log adds the checksum.
//!
//! | Kind | Rest of the key | Value |
//! |---|---|---|
//! | 0 | | [`GroupRow`] |
//! | 1 | member id | [`ClassicRow`] or [`ConsumerRow`], as the group's row says |
//! | 2 | instance id | the same for a static member, so that its replacement is one change |
//! | 3 | partition (4), topic name | [`OffsetRow`], committed |
//! | 4 | transaction id (8 + 8), partition (4), topic name | [`OffsetRow`], pending |
//! | 5 | | [`ConfigsRow`], which may exist without the group |
//! | 6 | topic name | empty; a share group may have a subscription on this topic |
//! | 7 | | [`FeedRow`], once per shard, with an empty group id |
//!

use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_common::ids::TransactionId;
use prost::Message;
use std::collections::BTreeMap;

const VERSION: u8 = 1;

/// A topic's Kafka name and a partition index.
pub(crate) type NamedPartition = (String, i32);

/// Names a row within its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Key<'a> {
    Group,
    Member(&'a str),
    StaticMember(&'a str),
    Offset { transaction: Option<TransactionId>, topic: &'a str, partition: i32 },
    Configs,
    SharedTopic(&'a str),
    Feed,
}

impl<'a> Key<'a> {
    pub(crate) fn offset(transaction: Option<TransactionId>, (topic, partition): &'a NamedPartition) -> Self {
        Self::Offset { transaction, topic, partition: *partition }
    }

    pub(crate) fn encode(self, group: &str) -> Bytes {
        let mut key = Vec::new();
        key.put_u16(group.len() as u16);
        key.put_slice(group.as_bytes());
        let (kind, name) = match self {
            Self::Group => (0, ""),
            Self::Member(id) => (1, id),
            Self::StaticMember(id) => (2, id),
            Self::Offset { transaction: None, topic, .. } => (3, topic),
            Self::Offset { topic, .. } => (4, topic),
            Self::Configs => (5, ""),
            Self::SharedTopic(topic) => (6, topic),
            Self::Feed => (7, ""),
        };
        key.put_u8(kind);
        if let Self::Offset { transaction, partition, .. } = self {
            if let Some(id) = transaction {
                key.put_u64(id.coordinator);
                key.put_u64(id.number);
            }
            key.put_i32(partition);
        }
        key.put_slice(name.as_bytes());
        key.into()
    }

    /// Returns the group id and the key.
    pub(crate) fn decode(mut bytes: &'a [u8]) -> Option<(&'a str, Self)> {
        let length = bytes.try_get_u16().ok()?;
        let (group, mut rest) = bytes.split_at_checked(length.into())?;
        let text = |bytes: &'a [u8]| std::str::from_utf8(bytes).ok();
        let key = match rest.try_get_u8().ok()? {
            0 if rest.is_empty() => Self::Group,
            1 => Self::Member(text(rest)?),
            2 => Self::StaticMember(text(rest)?),
            3 => Self::Offset { transaction: None, partition: rest.try_get_i32().ok()?, topic: text(rest)? },
            4 => {
                let id =
                    TransactionId { coordinator: rest.try_get_u64().ok()?, number: rest.try_get_u64().ok()? };
                Self::Offset {
                    transaction: Some(id),
                    partition: rest.try_get_i32().ok()?,
                    topic: text(rest)?,
                }
            }
            5 if rest.is_empty() => Self::Configs,
            6 => Self::SharedTopic(text(rest)?),
            7 if rest.is_empty() => Self::Feed,
            _ => return None,
        };
        Some((text(group)?, key))
    }
}

pub(crate) fn encode(row: &impl Message) -> Bytes {
    [&[VERSION][..], &row.encode_to_vec()].concat().into()
}

pub(crate) fn decode<T: Message + Default>(value: &[u8]) -> Option<T> {
    T::decode(value.strip_prefix(&[VERSION])?).ok()
}

/// A group. It is written before the group's other rows, and deleted after them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct GroupRow {
    #[prost(bool, tag = "1")]
    pub(crate) uses_consumer_protocol: bool,
    /// The classic generation, or the group epoch.
    #[prost(int32, tag = "2")]
    pub(crate) epoch: i32,
    /// When this row was written, which includes when the last member left. 0 if it never was.
    #[prost(uint64, tag = "3")]
    pub(crate) written_ms: u64,
    #[prost(string, tag = "4")]
    pub(crate) protocol_type: String,
    #[prost(string, tag = "5")]
    pub(crate) protocol: String,
    #[prost(string, tag = "6")]
    pub(crate) leader: String,
    /// Whether the rows of the classic members hold the complete assignment of this generation.
    #[prost(bool, tag = "7")]
    pub(crate) is_stable: bool,
    /// A share group also has `uses_consumer_protocol`.
    #[prost(bool, tag = "8")]
    pub(crate) is_share: bool,
}

/// The configs that are set on a group.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfigsRow {
    #[prost(btree_map = "string, string", tag = "1")]
    pub(crate) configs: BTreeMap<String, String>,
}

/// The state of the shard's partition of `__consumer_offsets`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FeedRow {
    /// How many loads of the shard have had readers.
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
}

/// The names of a member.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Identity {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, optional, tag = "2")]
    pub(crate) instance_id: Option<String>,
    #[prost(string, tag = "3")]
    pub(crate) client_id: String,
    #[prost(string, tag = "4")]
    pub(crate) host: String,
}

impl Identity {
    pub(crate) fn key(&self) -> Key<'_> {
        self.instance_id.as_deref().map_or(Key::Member(&self.id), Key::StaticMember)
    }
}

/// A member of a classic group.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClassicRow {
    #[prost(message, required, tag = "1")]
    pub(crate) identity: Identity,
    #[prost(uint32, tag = "2")]
    pub(crate) session_timeout_ms: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) rebalance_timeout_ms: u32,
    /// In the member's order of preference.
    #[prost(message, repeated, tag = "4")]
    pub(crate) protocols: Vec<Protocol>,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) assignment: Bytes,
    /// Its state in a group of the consumer protocol. No [`ConsumerRow`] has this tag.
    #[prost(message, optional, boxed, tag = "20")]
    pub(crate) converted: Option<Box<ConsumerRow>>,
}

/// Distinguishes the two kinds of members in a group of the consumer protocol.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberProbe {
    #[prost(message, optional, tag = "20")]
    pub(crate) converted: Option<()>,
}

/// An assignment strategy, with the member's opaque input to it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Protocol {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) metadata: Bytes,
}

/// A member of a group of the consumer protocol.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConsumerRow {
    #[prost(message, required, tag = "1")]
    pub(crate) identity: Identity,
    #[prost(message, required, tag = "2")]
    pub(crate) settings: Settings,
    #[prost(message, required, tag = "3")]
    pub(crate) epochs: Epochs,
    #[prost(message, repeated, tag = "4")]
    pub(crate) topics: Vec<TopicSize>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) assigned: Vec<TopicPartitions>,
    #[prost(message, repeated, tag = "6")]
    pub(crate) revoking: Vec<TopicPartitions>,
}

/// The choices of a member of the consumer protocol.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Settings {
    #[prost(message, required, tag = "1")]
    pub(crate) subscription: Subscription,
    #[prost(uint32, tag = "2")]
    pub(crate) rebalance_timeout_ms: u32,
    #[prost(string, optional, tag = "3")]
    pub(crate) assignor: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub(crate) rack: Option<String>,
}

/// The topics that a member asks for. Equal subscriptions resolve to the same topics.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Subscription {
    /// Sorted, without duplicates.
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
    /// Empty if there is none.
    #[prost(string, tag = "2")]
    pub(crate) regex: String,
    /// The role whose permissions apply.
    #[prost(string, tag = "3")]
    pub(crate) role: String,
}

/// The epochs of a member of the consumer protocol.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Epochs {
    #[prost(int32, tag = "1")]
    pub(crate) current: i32,
    /// The epoch that the member still uses if it missed a response.
    #[prost(int32, tag = "2")]
    pub(crate) previous: i32,
    /// The member has lost no partition since this epoch, so its commits from then on are valid.
    #[prost(int32, tag = "3")]
    pub(crate) oldest_for_commit: i32,
}

/// A topic id with its partition count.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopicSize {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) id: Bytes,
    #[prost(uint32, tag = "2")]
    pub(crate) partitions: u32,
}

/// A topic id with partition indexes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopicPartitions {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) id: Bytes,
    #[prost(int32, repeated, tag = "2")]
    pub(crate) partitions: Vec<i32>,
}

/// An offset.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OffsetRow {
    /// The offset is void unless the topic still has this id.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) topic_id: Bytes,
    #[prost(int64, tag = "2")]
    pub(crate) offset: i64,
    #[prost(sint32, tag = "3")]
    pub(crate) leader_epoch: i32,
    #[prost(string, tag = "4")]
    pub(crate) metadata: String,
    #[prost(uint64, tag = "5")]
    pub(crate) commit_ms: u64,
    /// Orders the commits of a group: a transaction does not overwrite an offset that arrived after its own.
    #[prost(uint64, tag = "6")]
    pub(crate) sequence: u64,
    /// Replaces the default retention. Only OffsetCommit 2 to 4 can set it.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) retention_ms: Option<u64>,
    /// A mirror has copied it from its source.
    #[prost(bool, tag = "8")]
    pub(crate) is_mirrored: bool,
}

impl OffsetRow {
    pub(crate) fn is_for(&self, topic_id: uuid::Uuid) -> bool {
        self.topic_id[..] == topic_id.as_bytes()[..]
    }
}
