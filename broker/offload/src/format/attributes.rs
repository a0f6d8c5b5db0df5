//! Ledger attributes stored in the footer. They are enough to reattach the ledger to its topic after all
//! metadata is lost. Encoded as protobuf so that fields can be added; covered by the footer checksum.

use super::FormatError;
use super::derived::Derived;
use bytes::Bytes;
use geminga_common::ids::{LedgerId, MessageIndex, OwnerEpoch, TopicId};
use prost::Message;

/// Describes the ledger in an object and the topic that it belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attributes {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the topic; `None` if `hide_names` is set.
    pub topic: Option<String>,
    /// The topic's id.
    pub topic_id: TopicId,
    /// The id of the offloaded ledger.
    pub ledger: LedgerId,
    /// Topic-wide index of the ledger's first message.
    pub first_index: MessageIndex,
    /// When the ledger was closed, in ms since 1970.
    pub closed_ms: u64,
    /// Epoch of the topic owner that uploaded the ledger.
    pub owner_epoch: OwnerEpoch,
    /// Id of the upload attempt, as in the object key.
    pub attempt: u64,
    /// The encoded metadata of the closed ledger: quorum sizes, fragments and term.
    pub record: Bytes,
    /// What the topic knows about the ledger's entries.
    pub derived: Derived,
}

#[derive(Clone, PartialEq, Message)]
struct StoredAttributes {
    #[prost(string, tag = "1")]
    cluster: String,
    #[prost(string, optional, tag = "2")]
    topic: Option<String>,
    #[prost(uint64, tag = "3")]
    topic_id: u64,
    #[prost(uint64, tag = "4")]
    ledger: u64,
    #[prost(uint64, tag = "5")]
    first_index: u64,
    #[prost(uint64, tag = "6")]
    closed_ms: u64,
    #[prost(uint64, tag = "7")]
    owner_epoch: u64,
    #[prost(fixed64, tag = "8")]
    attempt: u64,
    #[prost(bytes = "bytes", tag = "9")]
    record: Bytes,
    #[prost(message, optional, tag = "10")]
    derived: Option<Derived>,
}

impl Attributes {
    pub(super) fn encode(&self) -> Vec<u8> {
        StoredAttributes {
            cluster: self.cluster.clone(),
            topic: self.topic.clone(),
            topic_id: self.topic_id.0,
            ledger: self.ledger.0,
            first_index: self.first_index.0,
            closed_ms: self.closed_ms,
            owner_epoch: self.owner_epoch.0,
            attempt: self.attempt,
            record: self.record.clone(),
            derived: (!self.derived.is_empty()).then(|| self.derived.clone()),
        }
        .encode_to_vec()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let stored = StoredAttributes::decode(bytes)
            .map_err(|_| FormatError::Inconsistent("attributes cannot be decoded"))?;
        Ok(Self {
            cluster: stored.cluster,
            topic: stored.topic,
            topic_id: TopicId(stored.topic_id),
            ledger: LedgerId(stored.ledger),
            first_index: MessageIndex(stored.first_index),
            closed_ms: stored.closed_ms,
            owner_epoch: OwnerEpoch(stored.owner_epoch),
            attempt: stored.attempt,
            record: stored.record,
            derived: stored.derived.unwrap_or_default(),
        })
    }
}
