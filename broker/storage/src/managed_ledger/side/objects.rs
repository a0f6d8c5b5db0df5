//! Side objects: copies of a topic's derived state in the object store, which only a rebuild needs. The topic
//! record lists each before it is uploaded, and the transaction that removes it schedules its deletion.

use geminga_common::ids::LedgerId;
use geminga_offload::key::{self, AttemptId};
use geminga_offload::state::OffloadState;
use geminga_offload::state::across_ledgers::LedgerGarbage;
use geminga_offload::state_encoding::StoredError;

/// A side object, as the topic record lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SideObject {
    /// The id in its key: that of a compacted view's ledger, or a constant such as [`key::SCHEMAS`].
    pub ledger: LedgerId,
    /// Identifies the contents: the ledger of a view's horizon, or a checksum of the schemas or the start.
    pub version: u64,
    /// `Prepared` during the upload, and then `Released`.
    pub offload: OffloadState,
}

impl SideObject {
    /// The constant in the key, or `None` for a compacted view. A topic has one complete object of each kind.
    #[must_use]
    pub fn kind(&self) -> Option<LedgerId> {
        Some(self.ledger).filter(|id| !key::is_ledger(*id))
    }
}

/// A change of a topic's side objects. A topic uploads one at a time, so it also removes any other incomplete one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObjectChange {
    /// Adds an object. A complete one replaces the previous one of its kind.
    Put(SideObject),
    /// Removes the objects of these attempts.
    Remove(Vec<AttemptId>),
}

impl ObjectChange {
    pub(in crate::managed_ledger) fn apply(&self, objects: &mut Vec<SideObject>) {
        objects.retain(|old| {
            old.offload.object().is_some_and(|object| match self {
                Self::Put(new) => new.offload.object().is_none() || new.kind() != old.kind(),
                Self::Remove(attempts) => !attempts.contains(&object.attempt),
            })
        });
        if let Self::Put(new) = self {
            objects.push(new.clone());
        }
    }
}

/// The objects in `before` that are not in `after`, for deletion.
pub(in crate::managed_ledger) fn removed(
    before: &[SideObject],
    after: &[SideObject],
    now_ms: u64,
    grace_ms: u64,
) -> Vec<LedgerGarbage> {
    let gone =
        before.iter().filter(|old| after.iter().all(|new| new.offload.attempt() != old.offload.attempt()));
    gone.filter_map(|old| Some((old.ledger, old.offload.remove(now_ms, grace_ms).0?))).collect()
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::managed_ledger) struct StoredObject {
    #[prost(uint64, tag = "1")]
    ledger: u64,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(bytes = "bytes", tag = "3")]
    offload: bytes::Bytes,
}

impl StoredObject {
    pub(in crate::managed_ledger) fn new(object: &SideObject) -> Self {
        Self {
            ledger: object.ledger.0,
            version: object.version,
            offload: object.offload.encode().unwrap_or_default(),
        }
    }

    pub(in crate::managed_ledger) fn parse(&self) -> Result<SideObject, StoredError> {
        Ok(SideObject {
            ledger: LedgerId(self.ledger),
            version: self.version,
            offload: OffloadState::decode(&self.offload)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn the_objects_of_a_topic_take_less_than_700_bytes_however_often_they_change() {
        use geminga_offload::state::{Attempt, ObjectRef};
        let store = geminga_offload::StoreName::parse(&"s".repeat(24)).unwrap();
        let shape =
            geminga_offload::writer::ObjectLayout { size: 1 << 40, footer_offset: 1 << 39, footer_crc: 1 };
        let mut listed = Vec::new();
        let begun_ms = 1 << 41;
        let owner_epoch = geminga_common::ids::OwnerEpoch(1 << 20);
        for n in 0..1000 {
            let ledger = [key::SCHEMAS, key::ABORTED, key::RESTORED, key::START, LedgerId(n)][n as usize % 5];
            let id = AttemptId(n);
            let steps = [
                OffloadState::Prepared(Attempt {
                    id,
                    begun_ms,
                    settled_ms: begun_ms,
                    owner_epoch,
                    compound_first: None,
                    store,
                }),
                OffloadState::Released(ObjectRef { attempt: id, begun_ms, shape, part: None, store }),
            ];
            // Every third upload fails.
            for offload in steps.into_iter().take(if n % 3 == 0 { 1 } else { 2 }) {
                ObjectChange::Put(SideObject { ledger, version: u64::MAX, offload }).apply(&mut listed);
                assert!(listed.iter().map(|it| StoredObject::new(it).encoded_len() + 3).sum::<usize>() < 700);
            }
        }
    }

    #[test]
    fn an_object_is_deleted_only_when_its_successor_is_complete() {
        let stored = |id: u8, state: u8| [8, id, 16, 9, 26, 11, 8, state, 17, id, 0, 0, 0, 0, 0, 0, 0];
        let mut listed = Vec::new();
        // The state 1 is `Prepared`, and 3 is `Released`.
        for (id, state, deleted) in
            [(1, 1, None), (1, 3, None), (2, 1, None), (3, 1, Some(2)), (3, 3, Some(1))]
        {
            let object = StoredObject::decode(&stored(id, state)[..]).unwrap().parse().unwrap();
            assert_eq!(StoredObject::new(&object).encode_to_vec(), stored(id, state));
            let before = listed.clone();
            ObjectChange::Put(object).apply(&mut listed);
            assert!(removed(&before, &listed, 0, 0).iter().map(|(ledger, _)| ledger.0).eq(deleted));
        }
    }
}
