//! The stored formats of the topic record, the tombstone and the topic id counter. The first two are protobuf
//! messages whose field 1 is the version. `docs/internals/broker-storage-formats.md` has the field tables.
//!
//! Decoding rejects an unknown version and an inconsistent list of ledgers.

pub use super::error::RecordError;
use super::history::format::{StoredLayout, StoredSegment, parse_list, store_list};
use super::side::objects::StoredObject;
use super::side::summary::Summary;
use super::side::{Purpose, SideLedger};
use super::state::{OpenTail, State};
use bytes::Bytes;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, Position, TopicId};
use geminga_offload::state::OffloadState;
use prost::Message;
use std::collections::BTreeMap;

/// The format version of topic records and of tombstones.
const VERSION: u32 = 1;
/// Version of a topic record with offloaded ledgers. It stops builds without offloading from rewriting the
/// record.
const VERSION_OFFLOAD: u32 = 2;
/// Version of a topic record with side ledgers.
const VERSION_SIDE: u32 = 3;
/// Version of a topic record that refers to pages or to an archive.
const VERSION_PAGED: u32 = 4;

#[derive(Clone, PartialEq, Message)]
struct StoredTopic {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint64, tag = "2")]
    topic_id: u64,
    #[prost(uint64, tag = "3")]
    writer_epoch: u64,
    #[prost(fixed64, tag = "4")]
    op_id: u64,
    #[prost(message, repeated, tag = "5")]
    segments: Vec<StoredSegment>,
    #[prost(message, optional, tag = "6")]
    open: Option<StoredOpen>,
    /// The message index after the last closed ledger, which is also the open ledger's first index.
    #[prost(uint64, tag = "7")]
    next_index: u64,
    #[prost(uint64, optional, tag = "8")]
    topic_epoch: Option<u64>,
    #[prost(bool, tag = "9")]
    terminated: bool,
    #[prost(uint64, optional, tag = "10")]
    last_ledger: Option<u64>,
    #[prost(uint64, tag = "11")]
    last_entry: u64,
    #[prost(btree_map = "string, string", tag = "12")]
    properties: BTreeMap<String, String>,
    #[prost(uint64, tag = "13")]
    created_ms: u64,
    #[prost(uint64, tag = "14")]
    last_stamp_ms: u64,
    #[prost(uint64, tag = "15")]
    next_ordinal: u64,
    /// The batch size of the last entry, with 0 for an unbatched message. Absent if unknown.
    #[prost(uint32, optional, tag = "16")]
    last_batch: Option<u32>,
    #[prost(message, repeated, tag = "17")]
    side: Vec<StoredSide>,
    #[prost(message, repeated, tag = "30")]
    side_objects: Vec<StoredObject>,
    #[prost(message, optional, tag = "18")]
    layout: Option<StoredLayout>,
    #[prost(uint64, optional, tag = "19")]
    restored_through: Option<u64>,
    #[prost(uint64, tag = "20")]
    gap_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredSide {
    /// 1 for the compacted view, 2 for a run of the delay index.
    #[prost(uint32, tag = "1")]
    purpose: u32,
    /// The ledger's metadata, encoded by `ClosedLedger::encode`.
    #[prost(bytes = "bytes", tag = "2")]
    ledger: Bytes,
    #[prost(uint64, tag = "3")]
    footer: u64,
    #[prost(bytes = "bytes", tag = "4")]
    summary: Bytes,
}

impl StoredSide {
    fn new(side: &SideLedger) -> Self {
        let purpose = match side.purpose {
            Purpose::Compacted => 1,
            Purpose::DelayRun => 2,
        };
        Self { purpose, ledger: side.ledger.encode(), footer: side.footer.0, summary: side.summary.clone() }
    }

    fn parse(self) -> Result<SideLedger, RecordError> {
        let purpose = match self.purpose {
            1 if Summary::decode(&self.summary).is_ok() => Purpose::Compacted,
            2 => Purpose::DelayRun,
            _ => return Err(RecordError::Inconsistent("a side ledger has an unknown purpose or format")),
        };
        let ledger = ClosedLedger::decode(&self.ledger)?;
        Ok(SideLedger { purpose, ledger, footer: EntryId(self.footer), summary: self.summary })
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredOpen {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    first_index: u64,
    #[prost(uint64, tag = "3")]
    created_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredTombstone {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bytes = "bytes", tag = "2")]
    ledger: Bytes,
    #[prost(uint64, tag = "3")]
    topic_id: u64,
    #[prost(uint64, tag = "4")]
    deleted_ms: u64,
}

/// Encodes a topic's metadata record. `op_id` is a random id by which the writer can recognise this write.
#[must_use]
pub fn encode(state: &State, op_id: u64) -> Bytes {
    let open = state.open();
    let (segments, layout) = store_list(&state.list);
    let offloads = state.segments().iter().any(|s| s.offload != OffloadState::Bookies);
    // The record says nothing about the entries of the open ledger. The next owner asks the bookies.
    let last = match (open, state.last) {
        (Some(o), Some(last)) if last.ledger == o.id => {
            state.segments().last().map(|s| Position::new(s.id(), s.last()))
        }
        (_, last) => last,
    };
    StoredTopic {
        version: match (state.side.is_empty(), offloads) {
            _ if layout.is_some() => VERSION_PAGED,
            (false, _) => VERSION_SIDE,
            (true, true) => VERSION_OFFLOAD,
            (true, false) => VERSION,
        },
        topic_id: state.topic_id.0,
        writer_epoch: state.writer_epoch.0,
        op_id,
        segments,
        layout,
        restored_through: state.restored_through.map(|id| id.0),
        gap_ms: state.gap_ms,
        open: open.map(|o| StoredOpen { id: o.id.0, first_index: o.first_index.0, created_ms: o.created_ms }),
        next_index: open.map_or(state.next_index.0, |o| o.first_index.0),
        topic_epoch: state.topic_epoch,
        terminated: state.terminated,
        last_ledger: last.map(|p| p.ledger.0),
        last_entry: last.map_or(0, |p| p.entry.0),
        properties: state.properties.clone(),
        created_ms: state.created_ms,
        last_stamp_ms: state.last_stamp_ms,
        next_ordinal: state.next_ordinal,
        last_batch: state.batch.filter(|(at, _)| Some(*at) == last).map(|(_, messages)| messages),
        side_objects: state.side_objects.iter().map(StoredObject::new).collect(),
        side: state.side.iter().map(StoredSide::new).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Decodes a topic record into its state and op id. If the state has an open ledger, a new owner must resume
/// or recover it.
///
/// # Errors
/// The record is corrupt or has a newer version than this build supports.
pub fn decode(bytes: &[u8]) -> Result<(State, u64), RecordError> {
    let stored = known(bytes)?;
    let mut state = State::new(TopicId(stored.topic_id), stored.properties, stored.created_ms);
    state.writer_epoch = OwnerEpoch(stored.writer_epoch);
    state.topic_epoch = stored.topic_epoch;
    state.terminated = stored.terminated;
    state.restored_through = stored.restored_through.map(LedgerId);
    state.gap_ms = stored.gap_ms;
    state.next_index = MessageIndex(stored.next_index);
    state.next_ordinal = stored.next_ordinal;
    state.last_stamp_ms = stored.last_stamp_ms;
    state.last = stored.last_ledger.map(|l| Position::new(LedgerId(l), EntryId(stored.last_entry)));
    state.batch = state.last.zip(stored.last_batch);
    state.side_objects = stored.side_objects.iter().map(StoredObject::parse).collect::<Result<_, _>>()?;
    state.side = stored.side.into_iter().map(StoredSide::parse).collect::<Result<_, _>>()?;
    let open = stored.open.map(|o| {
        OpenTail::new(LedgerId(o.id), MessageIndex(o.first_index), o.created_ms, std::time::Duration::ZERO)
    });
    if !state.set_list(parse_list(stored.segments, stored.layout)?, open) {
        return Err(RecordError::Inconsistent("ledger ids are not ascending"));
    }
    Ok((state, stored.op_id))
}

/// Decodes the protobuf message of a topic record, and rejects an unknown format version.
fn known(bytes: &[u8]) -> Result<StoredTopic, RecordError> {
    let stored = StoredTopic::decode(bytes)?;
    if !(VERSION..=VERSION_PAGED).contains(&stored.version) {
        return Err(RecordError::Version(stored.version));
    }
    Ok(stored)
}

/// Replaces the closed ledgers that have the ids of `ledgers`, and changes nothing else, not even the op id.
/// This is the write that a repair makes.
///
/// # Errors
/// As [`decode`].
pub fn with_ledgers(bytes: &[u8], ledgers: &[&ClosedLedger]) -> Result<Bytes, RecordError> {
    let mut stored = known(bytes)?;
    let side = stored.side.iter_mut().map(|side| &mut side.ledger);
    for encoded in stored.segments.iter_mut().map(|segment| &mut segment.ledger).chain(side) {
        let id = ClosedLedger::decode(encoded)?.id;
        if let Some(ledger) = ledgers.iter().find(|ledger| ledger.id == id) {
            *encoded = ledger.encode();
        }
    }
    Ok(stored.encode_to_vec().into())
}

/// Encodes a tombstone, which holds everything needed to delete the ledger.
#[must_use]
pub fn encode_tombstone(ledger: &ClosedLedger, topic: TopicId, deleted_ms: u64) -> Bytes {
    StoredTombstone { version: VERSION, ledger: ledger.encode(), topic_id: topic.0, deleted_ms }
        .encode_to_vec()
        .into()
}

/// Reads a tombstone.
///
/// # Errors
/// The tombstone is corrupt or has a newer version than this build supports.
pub fn decode_tombstone(bytes: &[u8]) -> Result<(ClosedLedger, TopicId), RecordError> {
    let stored = StoredTombstone::decode(bytes)?;
    if stored.version != VERSION {
        return Err(RecordError::Version(stored.version));
    }
    Ok((ClosedLedger::decode(&stored.ledger)?, TopicId(stored.topic_id)))
}

/// Encodes the topic id counter: the version byte 1, then the last id that a broker has reserved, as a
/// big-endian `u64`.
#[must_use]
pub fn encode_counter(last: u64) -> Bytes {
    let mut value = vec![1];
    value.extend_from_slice(&last.to_be_bytes());
    value.into()
}

/// Reads the topic id counter.
///
/// # Errors
/// The version or the length is wrong.
pub fn decode_counter(bytes: &[u8]) -> Result<u64, RecordError> {
    match bytes.split_first() {
        Some((1, id)) => {
            let id = id
                .try_into()
                .map_err(|_| RecordError::Inconsistent("the id counter has the wrong length"))?;
            Ok(u64::from_be_bytes(id))
        }
        Some((version, _)) => Err(RecordError::Version(u32::from(*version))),
        None => Err(RecordError::Inconsistent("the id counter has the wrong length")),
    }
}
