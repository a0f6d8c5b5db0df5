//! The offload state machine of one closed ledger. The topic record stores the state.
//!
//! The machine does no I/O. Applying a change returns the next state and any garbage that results. The caller
//! must commit both in the same metadata transaction.
//!
//! ```text
//!            prepare            commit             release
//!   Bookies ────────▶ Prepared ───────▶ Committed ────────▶ Released
//!      ▲                │  │ ▲            │ (lag passed; the ledger is tombstoned)
//!      ├────abandon─────┘  └─┘ prepare    │
//!      └────return (the object is gone)────┘
//! ```
//!
//! Invariants:
//! - A referenced attempt is never listed as garbage ([`Step::is_safe`]).
//! - Bookie copies are deleted only by `release` or when the ledger leaves the topic. `release` requires
//!   `Committed` (the object was read back and verified) and [`ObjectPresent`] (the object was just checked
//!   again).
//! - An object reference is dropped only by [`OffloadState::remove`], together with the ledger, or by
//!   `return`. `return` requires that bookies still have the ledger, and [`ObjectMissing`] (the cluster's
//!   store reported the object missing).
//!
//! Several ledgers of a topic may share one attempt and its object. [`across_ledgers`] has the rules for that case.

use crate::injected_bugs::{InjectedBug, active};
use crate::key::{self, AttemptId};
use crate::store_name::StoreName;
use crate::writer::ObjectLayout;
use geminga_common::ids::{LedgerId, OwnerEpoch, TopicId};

pub mod across_ledgers;

/// One upload attempt. Every attempt has its own object key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Attempt {
    /// The random id of this upload attempt. Part of the object key.
    pub id: AttemptId,
    /// When the attempt started, in ms since 1970. Part of the key.
    pub begun_ms: u64,
    /// The *settle time*, in ms since 1970: the attempt's timeout plus `settle_s`. After it, no request of
    /// this attempt can still write to the key.
    pub settled_ms: u64,
    /// Epoch of the topic owner that started the attempt.
    pub owner_epoch: OwnerEpoch,
    /// If several ledgers share the object, the first of them, whose id is in the key. Otherwise `None`.
    pub compound_first: Option<LedgerId>,
    /// The store that holds the object.
    pub store: StoreName,
}

/// The location of a ledger in a compound object, which holds several ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Part {
    /// The first ledger of the object, whose id is in the key.
    pub first: LedgerId,
    /// Offset of this ledger's bytes in the object.
    pub offset: u64,
    /// Bytes of the whole object.
    pub whole: u64,
}

/// Identifies one ledger's bytes in the store: the attempt id and the offset in the object.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PartId(pub(crate) AttemptId, pub(crate) u64);

/// Locates an offloaded ledger in the object store. The object was read back and verified after its upload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ObjectRef {
    /// The upload attempt that wrote the object.
    pub attempt: AttemptId,
    /// When the upload started, in ms since 1970. Part of the object key.
    pub begun_ms: u64,
    /// Size and footer location of this ledger's bytes.
    pub shape: ObjectLayout,
    /// The ledger's location in an object that it shares with other ledgers; `None` if it has its own object.
    pub part: Option<Part>,
    /// The store that holds the object.
    pub store: StoreName,
}

impl ObjectRef {
    /// Returns the object key.
    #[must_use]
    pub fn key(&self, cluster: &str, topic: TopicId, ledger: LedgerId) -> String {
        let named = self.part.map_or(ledger, |part| part.first);
        key::object(cluster, self.begun_ms, topic, named, self.attempt)
    }

    /// Offset of the ledger's bytes in the object. Offsets in the index are relative to it.
    #[must_use]
    pub fn base(&self) -> u64 {
        self.part.map_or(0, |part| part.offset)
    }

    /// Returns the size of the whole object in bytes, including any other ledgers in it.
    #[must_use]
    pub fn whole(&self) -> u64 {
        self.part.map_or(self.shape.size, |part| part.whole)
    }

    /// Identifies the ledger's bytes, for example in caches.
    #[must_use]
    pub fn id(&self) -> PartId {
        PartId(self.attempt, self.base())
    }
}

/// The offload state of a closed ledger.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum OffloadState {
    /// The ledger is only on bookies.
    #[default]
    Bookies,
    /// The ledger is on bookies, and this upload attempt may be in progress.
    Prepared(Attempt),
    /// The ledger is on bookies and in the object store. The second field is when the finished upload was
    /// recorded, in ms since 1970.
    Committed(ObjectRef, u64),
    /// The ledger is only in the object store.
    Released(ObjectRef),
}

/// Proof that the object was found in the cluster's store and matches the topic record. Returned by
/// [`crate::release::check_present`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ObjectPresent(PartId);

impl ObjectPresent {
    pub(crate) fn of(object: &ObjectRef) -> Self {
        Self(object.id())
    }
}

/// Proof that a referenced object is missing from the cluster's store. Returned by
/// [`crate::release::confirm_missing`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ObjectMissing(PartId);

impl ObjectMissing {
    pub(crate) fn of(object: &ObjectRef) -> Self {
        Self(object.id())
    }
}

/// A requested state transition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Records the start of an upload attempt. Abandons the previous attempt, if any, whichever topic owner
    /// started it.
    Prepare(Attempt),
    /// Abandons this upload attempt and schedules the deletion of anything that it uploaded.
    Abandon(AttemptId),
    /// Records that this attempt's object was verified. The last field is the time, in ms since 1970.
    Commit(AttemptId, ObjectLayout, Option<Part>, u64),
    /// Deletes the bookie copies, provided that the deletion lag has passed and the object was just checked.
    Release {
        /// Proof that the object exists.
        seen: ObjectPresent,
        /// The current time, in ms since 1970.
        now_ms: u64,
        /// The deletion lag: how long bookie copies are kept after the commit, in ms.
        lag_ms: u64,
    },
    /// Drops the reference to a missing object while bookies still have the ledger, so that it can be
    /// uploaded again.
    Return {
        /// Proof that the object is missing.
        gone: ObjectMissing,
        /// The current time, in ms since 1970.
        now_ms: u64,
        /// How long to wait before deleting anything under the key, in ms. The same as for a trimmed ledger.
        grace_ms: u64,
    },
}

/// An object key that is no longer referenced. The periodic cleanup (the sweep) deletes the object and any
/// multipart uploads under it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Garbage {
    /// The upload attempt whose object is to be deleted.
    pub attempt: AttemptId,
    /// When the upload started, in ms since 1970. Part of the object key.
    pub begun_ms: u64,
    /// Earliest time of deletion, in ms since 1970.
    pub not_before_ms: u64,
    /// The store that holds the object.
    pub store: StoreName,
}

/// The result of changing a ledger's offload state: the new state, and the data that may now be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The new state.
    pub next: OffloadState,
    /// The key to delete from the store, if any.
    pub garbage: Option<Garbage>,
    /// Whether to write a tombstone for the ledger, which deletes the bookie copies.
    pub tombstone: bool,
}

impl Step {
    /// Returns `false` if this step would delete an object that the new state still references.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.garbage.as_ref().is_none_or(|garbage| self.next.attempt() != Some(garbage.attempt))
    }
}

/// The current state does not allow the change. Nothing is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// The ledger has an object already.
    #[error("the ledger is already offloaded")]
    Offloaded,
    /// The ledger's current upload attempt is a different one, or there is none.
    #[error("the topic record does not reference this upload attempt")]
    OtherAttempt,
    /// The change omits some of the ledgers that are uploaded together as one object.
    #[error("the offload state change must cover all ledgers of the same upload")]
    OtherLedgers,
    /// There is no verified object, the deletion lag has not passed, or a different object was checked.
    #[error("the bookie copies are still needed: the object is unverified or too recent")]
    StillNeeded,
    /// The reference to a missing object cannot be dropped: the ledger does not reference that object, or is
    /// no longer on bookies.
    #[error("the ledger is no longer on bookies, or does not reference the missing object")]
    NotOnBookies,
}

impl OffloadState {
    /// Returns the id of the ledger's running or finished upload attempt, if any.
    #[must_use]
    pub fn attempt(&self) -> Option<AttemptId> {
        match self {
            OffloadState::Bookies => None,
            OffloadState::Prepared(attempt) => Some(attempt.id),
            OffloadState::Committed(object, _) | OffloadState::Released(object) => Some(object.attempt),
        }
    }

    /// Returns the ledger id in the object key: the first ledger of a compound object, otherwise `ledger`.
    #[must_use]
    pub fn key_ledger(&self, ledger: LedgerId) -> LedgerId {
        let first = match self {
            OffloadState::Bookies => None,
            OffloadState::Prepared(attempt) => attempt.compound_first,
            OffloadState::Committed(object, _) | OffloadState::Released(object) => {
                object.part.map(|part| part.first)
            }
        };
        first.unwrap_or(ledger)
    }

    /// Returns the ledger's object, or `None` if no upload has been verified and recorded.
    #[must_use]
    pub fn object(&self) -> Option<&ObjectRef> {
        match self {
            OffloadState::Bookies | OffloadState::Prepared(_) => None,
            OffloadState::Committed(object, _) | OffloadState::Released(object) => Some(object),
        }
    }

    /// Returns whether bookies still hold the ledger.
    #[must_use]
    pub fn on_bookies(&self) -> bool {
        !matches!(self, OffloadState::Released(_))
    }

    /// Returns the offload state that follows `change`, and the data that may then be deleted.
    ///
    /// # Errors
    /// See [`Refused`].
    pub fn apply(&self, change: &Change) -> Result<Step, Refused> {
        let step = |next, garbage, tombstone| Ok(Step { next, garbage, tombstone });
        match (self, change) {
            (OffloadState::Bookies, Change::Prepare(new)) => {
                step(OffloadState::Prepared(new.clone()), None, false)
            }
            (OffloadState::Prepared(old), Change::Prepare(new)) => {
                step(OffloadState::Prepared(new.clone()), Some(attempt_garbage(old)), false)
            }
            (OffloadState::Committed(..) | OffloadState::Released(_), Change::Prepare(_)) => {
                Err(Refused::Offloaded)
            }
            (OffloadState::Prepared(old), Change::Abandon(id)) if old.id == *id => {
                step(OffloadState::Bookies, Some(attempt_garbage(old)), false)
            }
            (OffloadState::Prepared(old), Change::Commit(id, shape, part, at_ms))
                if old.id == *id && old.compound_first == part.map(|part| part.first) =>
            {
                let object = ObjectRef {
                    attempt: *id,
                    begun_ms: old.begun_ms,
                    shape: *shape,
                    part: *part,
                    store: old.store,
                };
                step(OffloadState::Committed(object, *at_ms), None, false)
            }
            (OffloadState::Committed(old, _), Change::Commit(id, shape, part, at_ms))
                if active(InjectedBug::CommitTwice) =>
            {
                let object = ObjectRef { attempt: *id, shape: *shape, part: *part, ..*old };
                step(OffloadState::Committed(object, *at_ms), Some(object_garbage(old, 0)), false)
            }
            (_, Change::Abandon(_) | Change::Commit(..)) => Err(Refused::OtherAttempt),
            (OffloadState::Committed(object, at_ms), Change::Release { seen, now_ms, lag_ms })
                if seen.0 == object.id() && *now_ms >= at_ms.saturating_add(*lag_ms) =>
            {
                step(OffloadState::Released(*object), None, true)
            }
            (OffloadState::Committed(object, _), Change::Return { gone, now_ms, grace_ms })
                if gone.0 == object.id() =>
            {
                step(
                    OffloadState::Bookies,
                    Some(object_garbage(object, now_ms.saturating_add(*grace_ms))),
                    false,
                )
            }
            (OffloadState::Released(object), Change::Return { now_ms, .. })
                if active(InjectedBug::ReturnReleased) =>
            {
                step(OffloadState::Bookies, Some(object_garbage(object, *now_ms)), false)
            }
            (OffloadState::Prepared(attempt), Change::Release { .. })
                if active(InjectedBug::ReleaseUnverified) =>
            {
                step(OffloadState::Prepared(attempt.clone()), None, true)
            }
            (_, Change::Release { .. }) => Err(Refused::StillNeeded),
            (_, Change::Return { .. }) => Err(Refused::NotOnBookies),
        }
    }

    /// Returns what to delete when the ledger leaves its topic: the object key, if any, and whether to write
    /// a tombstone for the bookie copies. The object is kept for `grace_ms`, for reads in progress.
    #[must_use]
    pub fn remove(&self, now_ms: u64, grace_ms: u64) -> (Option<Garbage>, bool) {
        let garbage = match self {
            OffloadState::Bookies => None,
            OffloadState::Prepared(attempt) => Some(attempt_garbage(attempt)),
            OffloadState::Committed(object, _) | OffloadState::Released(object) => {
                Some(object_garbage(object, now_ms.saturating_add(grace_ms)))
            }
        };
        (garbage, self.on_bookies())
    }
}

/// Schedules the deletion of an abandoned attempt's key for the time when none of its requests can still
/// arrive.
fn attempt_garbage(attempt: &Attempt) -> Garbage {
    Garbage {
        attempt: attempt.id,
        begun_ms: attempt.begun_ms,
        not_before_ms: attempt.settled_ms,
        store: attempt.store,
    }
}

fn object_garbage(object: &ObjectRef, not_before_ms: u64) -> Garbage {
    Garbage { attempt: object.attempt, begun_ms: object.begun_ms, not_before_ms, store: object.store }
}

#[cfg(test)]
mod tests;
