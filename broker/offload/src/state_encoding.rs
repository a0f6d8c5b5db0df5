//! Protobuf encoding of the offload state in a topic record, and of garbage records. Never reuse a field
//! number.

use crate::key::AttemptId;
use crate::state::{Attempt, Garbage, ObjectRef, OffloadState, Part};
use crate::store_name::StoreName;
use crate::writer::ObjectLayout;
use bytes::Bytes;
use geminga_common::ids::{LedgerId, OwnerEpoch, TopicId};
use prost::Message;

/// Format version of a garbage record, which schedules the deletion of an unreferenced object.
const VERSION: u32 = 1;

/// A stored record cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoredError {
    /// Invalid protobuf.
    #[error("offload state cannot be decoded: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The record of an object to delete has a format version that this build does not know.
    #[error("unknown version of an object deletion record: {0}")]
    Version(u32),
    /// A state this build does not know.
    #[error("offload state {0} is not known")]
    State(u32),
    /// The ledger's byte range exceeds the object that it shares with other ledgers.
    #[error("the ledger's byte range exceeds the object that it shares with other ledgers")]
    Part,
    /// The name of the store is invalid.
    #[error("invalid name of an object store")]
    Store,
}

#[derive(Clone, PartialEq, Message)]
struct StoredOffload {
    /// The offload state: 1 is `Prepared`, 2 `Committed`, 3 `Released`. 4, 5 and 6 are the same states for a
    /// ledger that shares its object with others.
    #[prost(uint32, tag = "1")]
    state: u32,
    #[prost(fixed64, tag = "2")]
    attempt: u64,
    #[prost(uint64, tag = "3")]
    begun_ms: u64,
    #[prost(uint64, tag = "4")]
    settled_ms: u64,
    #[prost(uint64, tag = "5")]
    owner_epoch: u64,
    // Field 6 is reserved; it held a multipart upload id.
    #[prost(uint64, tag = "7")]
    size: u64,
    #[prost(uint64, tag = "8")]
    footer_offset: u64,
    #[prost(fixed32, tag = "9")]
    footer_crc: u32,
    #[prost(uint64, tag = "10")]
    committed_ms: u64,
    /// The first ledger of an object that holds several. This field and the following ones are unused for
    /// single-ledger objects.
    #[prost(uint64, tag = "11")]
    first: u64,
    /// Offset of the ledger in the compound object.
    #[prost(uint64, tag = "12")]
    offset: u64,
    /// Bytes of the whole object.
    #[prost(uint64, tag = "13")]
    whole: u64,
    /// Empty for the default store.
    #[prost(string, tag = "14")]
    store: String,
}

/// Added to the state number if the ledger shares its object with others, so that builds that do not support
/// such compound objects reject the record.
const COMPOUND_STATE_OFFSET: u32 = 3;

#[derive(Clone, PartialEq, Message)]
struct StoredGarbage {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint64, tag = "2")]
    topic_id: u64,
    #[prost(uint64, tag = "3")]
    ledger: u64,
    #[prost(fixed64, tag = "4")]
    attempt: u64,
    #[prost(uint64, tag = "5")]
    begun_ms: u64,
    // Field 6 is reserved; it held a multipart upload id.
    #[prost(uint64, tag = "7")]
    not_before_ms: u64,
    #[prost(string, tag = "8")]
    store: String,
}

impl OffloadState {
    /// Encodes the state. Returns `None` for a ledger that is only on bookies, which needs no stored state.
    #[must_use]
    pub fn encode(&self) -> Option<Bytes> {
        let object = |state, object: &ObjectRef| StoredOffload {
            state: state + object.part.map_or(0, |_| COMPOUND_STATE_OFFSET),
            first: object.part.map_or(0, |part| part.first.0),
            offset: object.part.map_or(0, |part| part.offset),
            whole: object.part.map_or(0, |part| part.whole),
            attempt: object.attempt.0,
            begun_ms: object.begun_ms,
            size: object.shape.size,
            footer_offset: object.shape.footer_offset,
            footer_crc: object.shape.footer_crc,
            store: object.store.to_string(),
            ..StoredOffload::default()
        };
        let stored = match self {
            OffloadState::Bookies => return None,
            OffloadState::Prepared(attempt) => StoredOffload {
                state: 1 + attempt.compound_first.map_or(0, |_| COMPOUND_STATE_OFFSET),
                first: attempt.compound_first.map_or(0, |first| first.0),
                attempt: attempt.id.0,
                begun_ms: attempt.begun_ms,
                settled_ms: attempt.settled_ms,
                owner_epoch: attempt.owner_epoch.0,
                store: attempt.store.to_string(),
                ..StoredOffload::default()
            },
            OffloadState::Committed(at, committed_ms) => {
                StoredOffload { committed_ms: *committed_ms, ..object(2, at) }
            }
            OffloadState::Released(at) => object(3, at),
        };
        Some(stored.encode_to_vec().into())
    }

    /// Decodes the state.
    ///
    /// # Errors
    /// The bytes are corrupt, or the state number is unknown.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredError> {
        let stored = StoredOffload::decode(bytes)?;
        let attempt = AttemptId(stored.attempt);
        let begun_ms = stored.begun_ms;
        let shape = ObjectLayout {
            size: stored.size,
            footer_offset: stored.footer_offset,
            footer_crc: stored.footer_crc,
        };
        let (state, first) = match stored.state {
            4..=6 => (stored.state - COMPOUND_STATE_OFFSET, Some(LedgerId(stored.first))),
            alone => (alone, None),
        };
        let part = first.map(|first| Part { first, offset: stored.offset, whole: stored.whole });
        let holds = |part: Part| part.offset.checked_add(shape.size).is_some_and(|end| end <= part.whole);
        if state != 1 && !part.is_none_or(holds) {
            return Err(StoredError::Part);
        }
        let store = StoreName::parse(&stored.store).ok_or(StoredError::Store)?;
        let object = ObjectRef { attempt, begun_ms, shape, part, store };
        match state {
            1 => Ok(OffloadState::Prepared(Attempt {
                id: attempt,
                begun_ms,
                settled_ms: stored.settled_ms,
                owner_epoch: OwnerEpoch(stored.owner_epoch),
                compound_first: first,
                store,
            })),
            2 => Ok(OffloadState::Committed(object, stored.committed_ms)),
            3 => Ok(OffloadState::Released(object)),
            _ => Err(StoredError::State(stored.state)),
        }
    }
}

impl Garbage {
    /// Encodes the metadata record that schedules this object's deletion.
    #[must_use]
    pub fn encode(&self, topic: TopicId, ledger: LedgerId) -> Bytes {
        StoredGarbage {
            version: VERSION,
            topic_id: topic.0,
            ledger: ledger.0,
            attempt: self.attempt.0,
            begun_ms: self.begun_ms,
            not_before_ms: self.not_before_ms,
            store: self.store.to_string(),
        }
        .encode_to_vec()
        .into()
    }

    /// Decodes a metadata record that schedules an object's deletion.
    ///
    /// # Errors
    /// The record is corrupt or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<(Self, TopicId, LedgerId), StoredError> {
        let stored = StoredGarbage::decode(bytes)?;
        if stored.version != VERSION {
            return Err(StoredError::Version(stored.version));
        }
        let garbage = Self {
            attempt: AttemptId(stored.attempt),
            begun_ms: stored.begun_ms,
            not_before_ms: stored.not_before_ms,
            store: StoreName::parse(&stored.store).ok_or(StoredError::Store)?,
        };
        Ok((garbage, TopicId(stored.topic_id), LedgerId(stored.ledger)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn states() -> Vec<OffloadState> {
        let attempt = Attempt {
            id: AttemptId(0x0102_0304_0506_0708),
            begun_ms: 9,
            settled_ms: 10,
            owner_epoch: OwnerEpoch(11),
            compound_first: None,
            store: Default::default(),
        };
        let shape = ObjectLayout { size: 12, footer_offset: 13, footer_crc: 14 };
        let object =
            ObjectRef { attempt: attempt.id, begun_ms: 9, shape, part: None, store: Default::default() };
        let part = Some(Part { first: LedgerId(16), offset: 17, whole: 29 });
        let compound = ObjectRef { part, ..object };
        let compound_first = Attempt { compound_first: Some(LedgerId(16)), ..attempt.clone() };
        vec![
            OffloadState::Prepared(attempt),
            OffloadState::Committed(object, 15),
            OffloadState::Released(object),
            OffloadState::Prepared(compound_first),
            OffloadState::Committed(compound, 15),
            OffloadState::Released(compound),
        ]
    }

    #[test]
    fn golden_bytes_never_change() {
        let golden = [
            "08011108070605040302011809200a280b",
            "08021108070605040302011809380c400d4d0e000000500f",
            "08031108070605040302011809380c400d4d0e000000",
            "08041108070605040302011809200a280b5810",
            "08051108070605040302011809380c400d4d0e000000500f58106011681d",
            "08061108070605040302011809380c400d4d0e00000058106011681d",
        ];
        assert_eq!(states().len(), golden.len());
        for (state, golden) in states().iter().zip(golden) {
            let stored = state.encode().unwrap();
            assert_eq!(hex(&stored), golden);
            assert_eq!(OffloadState::decode(&stored), Ok(state.clone()));
        }
        assert_eq!(OffloadState::Bookies.encode(), None);
        assert_eq!(OffloadState::decode(&[8, 7]), Err(StoredError::State(7)));
    }

    #[test]
    fn the_store_is_kept_in_every_state_and_in_its_garbage() {
        for state in states() {
            let stored = [&state.encode().unwrap()[..], b"\x72\x02eu"].concat();
            let named = OffloadState::decode(&stored).unwrap();
            assert_eq!(named.encode().unwrap(), stored);
            let garbage = named.remove(0, 0).0.unwrap().encode(TopicId(1), LedgerId(2));
            assert!(garbage.ends_with(b"\x42\x02eu"));
            assert_eq!(Garbage::decode(&garbage).unwrap().0.store.as_str(), "eu");
        }
        assert_eq!(OffloadState::decode(b"\x08\x03\x72\x01/"), Err(StoredError::Store));
    }

    #[test]
    fn a_ledger_range_outside_its_object_is_rejected() {
        let shape = ObjectLayout { size: 12, footer_offset: 1, footer_crc: 0 };
        for (offset, whole) in [(18, 29), (u64::MAX, 29), (0, 11)] {
            let part = Some(Part { first: LedgerId(1), offset, whole });
            let object =
                ObjectRef { attempt: AttemptId(1), begun_ms: 0, shape, part, store: Default::default() };
            let stored = OffloadState::Released(object).encode().unwrap();
            assert_eq!(OffloadState::decode(&stored), Err(StoredError::Part), "{offset} of {whole}");
        }
    }

    #[test]
    fn garbage_records_round_trip_and_newer_versions_are_rejected() {
        let garbage =
            Garbage { attempt: AttemptId(1), begun_ms: 2, not_before_ms: 3, store: Default::default() };
        let stored = garbage.encode(TopicId(4), LedgerId(5));
        assert_eq!(hex(&stored), "08011004180521010000000000000028023803");
        assert_eq!(Garbage::decode(&stored), Ok((garbage, TopicId(4), LedgerId(5))));
        assert_eq!(Garbage::decode(&[8, 2]), Err(StoredError::Version(2)));
    }
}
