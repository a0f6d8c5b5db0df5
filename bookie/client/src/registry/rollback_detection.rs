//! Metadata rollback detection. Restoring an old metadata backup erases ledgers, closes and ensemble changes
//! that bookies have seen. Recovery could then truncate acknowledged entries, and ledger ids could be reused.
//!
//! Each bookie periodically advances a counter, first in its record `seen/{id}` and then on its disk. The
//! disk is therefore ahead of the record only if the metadata was rolled back:
//!
//! | State of the metadata | Action of the bookie |
//! |---|---|
//! | The counter is at least that on disk | Serves and keeps counting |
//! | The counter is lower, or a stored ledger's id is not leased | Stops serving and sets `waits` |
//! | Current again, after [`accept`] or a newer backup | Resumes serving |
//!
//! A bookie advances the counter when it starts writing, then every [`COUNTER_INTERVAL`], and at a clean
//! shutdown. After a crash, a rollback of up to the last minute may go undetected.
//!
//! The same counter detects a rollback of the bookie's *disk*. Once a value is on disk, the bookie stores it
//! in the record as `kept`. A disk with a lower value than `kept` is an older copy and has lost data. This
//! check can also miss the last minute before a crash.

use super::record::{BookieRecord, DecodeError, NodeState, framed, unframed};
use crate::ledgers::client::watermark_value;
use crate::ledgers::{next_unleased, raise_ids};
use crate::watermark;
use bytes::Bytes;
use geminga_common::ids::{BookieId, Incarnation, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome, list_all};
use prost::Message;
use std::time::Duration;

/// Interval at which a bookie checks for a metadata rollback and, while it is writing, advances the counter
/// that detects one.
pub const COUNTER_INTERVAL: Duration = Duration::from_secs(60);

/// Far more ids than a cluster uses in a millisecond. Ids stay below 2⁵³ until the year 2248, so JavaScript reads them exactly.
const IDS_PER_MS: u64 = 1024;
/// Far more ids than can have been leased since a backup.
const SKIPPED_IDS: u64 = 1 << 32;

/// A ledger or topic id above all that were issued before a rollback. It follows the clock, because a backup that is restored
/// twice shows the same `highest_known` each time.
#[must_use]
pub fn id_after_rollback(highest_known: u64, wall_ms: u64) -> u64 {
    let by_clock = wall_ms.saturating_mul(IDS_PER_MS);
    if by_clock > highest_known.max(SKIPPED_IDS) {
        by_clock
    } else {
        highest_known.saturating_add(SKIPPED_IDS)
    }
}

/// The most recent metadata state that a bookie has observed. Older metadata must have been rolled back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ObservedMetadata {
    /// The counter that a bookie advances to detect rollbacks: the time of its last update in ms since the
    /// Unix epoch, or the previous value plus one if the clock went backwards.
    pub count: u64,
    /// The highest ledger id that the bookie knows, or 0 if it knows none.
    pub ledger: LedgerId,
}

/// A bookie's rollback detection record, stored at `seen/{id}`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct RollbackRecord {
    /// The latest value of the counter that the bookie advances, first here and then on its disk.
    pub count: u64,
    /// Set if the bookie has detected a rollback: the state that it had observed before. It serves nothing
    /// until an operator resolves the rollback.
    pub waits: Option<ObservedMetadata>,
    /// A bookie incarnation, and a value of `count` that is known to be on its disk. A disk with a lower
    /// value was restored from an older copy.
    pub kept: Option<(Incarnation, u64)>,
}

#[derive(Clone, PartialEq, Message)]
struct PbSeen {
    #[prost(uint64, tag = "1")]
    count: u64,
    /// The counter value that the bookie had observed before it detected a metadata rollback; 0 if it is not
    /// waiting for an operator to resolve one.
    #[prost(uint64, tag = "2")]
    waits_count: u64,
    #[prost(uint64, tag = "3")]
    waits_ledger: u64,
    #[prost(uint64, tag = "4")]
    kept_by: u64,
    /// A value of `count` that is known to be on the bookie's disk; 0 if none is known.
    #[prost(uint64, tag = "5")]
    kept_count: u64,
}

impl RollbackRecord {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (waits_count, waits_ledger) = self.waits.map_or((0, 0), |sight| (sight.count, sight.ledger.0));
        let (kept_by, kept_count) = self.kept.map_or((0, 0), |(store, count)| (store.0, count));
        framed(&PbSeen { count: self.count, waits_count, waits_ledger, kept_by, kept_count })
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    /// The version is unknown or the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let PbSeen { count, waits_count, waits_ledger, kept_by, kept_count } = unframed(bytes)?;
        let sight = ObservedMetadata { count: waits_count, ledger: LedgerId(waits_ledger) };
        let kept = (kept_count > 0).then_some((Incarnation(kept_by), kept_count));
        Ok(Self { count, waits: (waits_count > 0).then_some(sight), kept })
    }

    /// Returns whether the metadata is older than the state `mine` that a bookie has observed. `next` is the
    /// first unreserved ledger id, read after this record. A lower counter is ignored if the bookie has no
    /// ledger above `accepted` (see [`accepted()`]), because an operator has already accepted that rollback.
    #[must_use]
    pub fn is_behind(&self, next: LedgerId, accepted: Option<LedgerId>, mine: ObservedMetadata) -> bool {
        let is_decided = accepted.is_some_and(|up_to| mine.ledger <= up_to);
        self.count < mine.count && !is_decided || mine.ledger >= next
    }

    /// Returns whether a bookie's disk, which holds the counter value `count`, was restored from an older
    /// copy.
    #[must_use]
    pub fn is_ahead(&self, store: Incarnation, count: u64) -> bool {
        self.kept.is_some_and(|(by, kept)| by == store && count < kept)
    }

    /// Returns the record with its counter advanced.
    #[must_use]
    pub fn counted(&self, now_ms: u64) -> Self {
        Self { count: now_ms.max(self.count + 1), waits: None, ..*self }
    }
}

/// Reads a bookie's rollback detection record, and returns it with the transaction condition that it is
/// unchanged.
///
/// # Errors
/// The metadata store returned an error, or the record cannot be decoded.
pub async fn read(meta: &dyn MetadataStore, key: &str) -> Result<(RollbackRecord, Compare), MetaError> {
    let stored = meta.get(key).await?;
    let unchanged = match &stored {
        Some(stored) => Compare::ModRevision(key.to_owned(), stored.mod_revision),
        None => Compare::Absent(key.to_owned()),
    };
    Ok((stored.as_ref().map_or(Ok(RollbackRecord::default()), decode)?, unchanged))
}

fn decode(stored: &Record) -> Result<RollbackRecord, MetaError> {
    RollbackRecord::decode(&stored.value)
        .map_err(|_| MetaError::Invalid("cannot decode a bookie's rollback detection record"))
}

/// Writes a bookie's rollback detection record. Returns false if it has changed since it was read.
///
/// # Errors
/// The metadata store returned an error. The write may still have been applied.
pub async fn write(
    meta: &dyn MetadataStore,
    key: &str,
    record: &RollbackRecord,
    unchanged: Compare,
) -> Result<bool, MetaError> {
    let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key, record.encode())] };
    Ok(matches!(meta.txn(txn).await?, TxnOutcome::Committed(_)))
}

/// A bookie that has stopped serving because it detected a metadata rollback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// The bookie's id.
    pub bookie: BookieId,
    /// The most recent metadata state that the bookie had observed before the rollback.
    pub saw: ObservedMetadata,
    /// The value of this bookie's rollback detection counter in the rolled-back metadata.
    pub known: u64,
}

/// Lists the bookies that have stopped serving because they detected a metadata rollback. Omits removed
/// bookies, and those whose rollback an operator has accepted.
///
/// # Errors
/// The metadata store returned an error, or a record cannot be decoded.
pub async fn waiting(meta: &dyn MetadataStore, keys: &Keys) -> Result<Vec<Waiting>, MetaError> {
    let mut all = Vec::new();
    let decided = accepted(meta, keys).await?;
    for stored in list_all(meta, &keys.seen_prefix()).await? {
        let record = decode(&stored)?;
        if let (Some(bookie), Some(saw)) = (keys.bookie_of_seen_key(&stored.key), record.waits)
            && Some(saw.ledger) > decided
            && !is_given_up(meta, keys, &bookie).await?
        {
            all.push(Waiting { bookie, saw, known: record.count });
        }
    }
    Ok(all)
}

async fn is_given_up(meta: &dyn MetadataStore, keys: &Keys, bookie: &BookieId) -> Result<bool, MetaError> {
    let stored = meta.get(&keys.bookie(bookie)).await?;
    let record = stored.and_then(|stored| BookieRecord::decode(&stored.value).ok());
    Ok(record.is_some_and(|record| matches!(record.state, NodeState::Gone | NodeState::Lost)))
}

/// Accepts a metadata rollback, so that the bookies that detected it resume serving. It first raises the
/// ledger id counter and the lowest id allowed for a new ledger, so that no new ledger reuses an id. This
/// also covers bookies that have not started yet and brokers that have reserved a block of ids.
///
/// # Errors
/// The metadata store returned an error. Some bookies may still be waiting; it is safe to call this again.
pub async fn accept(
    meta: &dyn MetadataStore,
    keys: &Keys,
    all: &[Waiting],
    wall_ms: u64,
) -> Result<(), MetaError> {
    let highest = all.iter().map(|one| one.saw.ledger).max().unwrap_or_default();
    let next = next_unleased(meta, &keys.ids()).await?;
    let passed = LedgerId(id_after_rollback(highest.max(next).0, wall_ms));
    let older = Op::put(keys.rollback_boundary(), watermark_value(passed));
    meta.txn(Txn { compares: Vec::new(), ops: vec![older] }).await?;
    raise_ids(meta, &keys.ids(), passed).await?;
    watermark::run(meta, keys, passed).await?;
    for one in all {
        let key = keys.seen(&one.bookie);
        loop {
            let (record, unchanged) = read(meta, &key).await?;
            let accepted = RollbackRecord { count: record.count.max(one.saw.count), waits: None, ..record };
            if record.waits != Some(one.saw) || write(meta, &key, &accepted, unchanged).await? {
                break;
            }
        }
    }
    Ok(())
}

/// Returns the highest ledger id from before the last accepted rollback, if there was one. See
/// [`crate::rollback`].
///
/// # Errors
/// The metadata store returned an error, or the value cannot be decoded.
pub async fn accepted(meta: &dyn MetadataStore, keys: &Keys) -> Result<Option<LedgerId>, MetaError> {
    let Some(stored) = meta.get(&keys.rollback_boundary()).await? else { return Ok(None) };
    let up_to = watermark::decode(Some(&stored.value));
    up_to.map(Some).ok_or(MetaError::Invalid("cannot decode the record of the accepted metadata rollback"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;
    use geminga_common::metadata::memory::MemoryStore;
    use std::sync::Arc;

    fn sight(count: u64, ledger: u64) -> ObservedMetadata {
        ObservedMetadata { count, ledger: LedgerId(ledger) }
    }

    #[test]
    fn metadata_rollback_is_detected_by_counter_or_ledger_ids() {
        let record = RollbackRecord { count: 7, ..RollbackRecord::default() };
        let behind = |next, mine| record.is_behind(LedgerId(next), None, mine);
        assert!(!behind(1, sight(7, 0)));
        assert!(!behind(11, sight(6, 10)));
        assert!(behind(11, sight(8, 10)));
        assert!(behind(10, sight(7, 10)), "that id would be given again");
        assert!(
            !record.is_behind(LedgerId(20), Some(LedgerId(10)), sight(8, 10)),
            "one that starts after the decision"
        );
        assert!(record.is_behind(LedgerId(20), Some(LedgerId(10)), sight(8, 11)), "once more since");
        assert_eq!(record.counted(5).count, 8, "a clock that went back does not take the count along");
        assert_eq!(record.counted(50).count, 50);
    }

    #[test]
    fn disk_rollback_is_detected_only_against_the_same_incarnation() {
        let store = Incarnation(1);
        let other = Incarnation(2);
        let record = RollbackRecord { count: 7, waits: None, kept: Some((store, 7)) }.counted(9);
        assert!(record.is_ahead(store, 6));
        assert!(!record.is_ahead(store, 7), "a crash between the count and the disk");
        assert!(!record.is_ahead(store, 9), "a crash between the disk and the word of it");
        assert!(!record.is_ahead(other, 0), "a new store under the same name");
    }

    #[test]
    fn golden_bytes() {
        let record = RollbackRecord { count: 300, waits: Some(sight(2, 3)), kept: None };
        assert_eq!(record.encode().as_ref(), [1, 8, 0xac, 2, 16, 2, 24, 3]);
        assert_eq!(RollbackRecord::decode(&record.encode()), Ok(record));
        let record = RollbackRecord { count: 9, waits: None, kept: Some((Incarnation(4), 5)) };
        assert_eq!(record.encode().as_ref(), [1, 8, 9, 32, 4, 40, 5]);
        assert_eq!(RollbackRecord::decode(&record.encode()), Ok(record));
        assert_eq!(
            RollbackRecord::decode(&RollbackRecord::default().encode()),
            Ok(RollbackRecord::default())
        );
    }

    #[test]
    fn each_restore_of_a_backup_gets_higher_ids() {
        let now_ms = 1_800_000_000_000;
        let first = id_after_rollback(10_000, now_ms);
        for known in [10_000, first + 10_000] {
            assert!(id_after_rollback(known, now_ms + 1000) > first + 100_000);
            assert!(
                id_after_rollback(known, now_ms + 2000) > id_after_rollback(known, now_ms + 1000) + 100_000
            );
        }
        assert_eq!(id_after_rollback(first, now_ms - 1000), first + SKIPPED_IDS, "the clock is late");
    }

    #[tokio::test]
    async fn accepting_a_rollback_resumes_bookies_and_reuses_no_id() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let keys = Keys::new("c");
        let id = BookieId::new("b").unwrap();
        let saw = sight(9, 25_000);
        let (record, unchanged) = read(&meta, &keys.seen(&id)).await.unwrap();
        let waits = RollbackRecord { waits: Some(saw), ..record };
        assert!(write(&meta, &keys.seen(&id), &waits, unchanged.clone()).await.unwrap());
        assert!(!write(&meta, &keys.seen(&id), &waits, unchanged).await.unwrap(), "changed meanwhile");
        let all = waiting(&meta, &keys).await.unwrap();
        assert_eq!(all, [Waiting { bookie: id.clone(), saw, known: 0 }]);
        accept(&meta, &keys, &all, 0).await.unwrap();
        assert_eq!(waiting(&meta, &keys).await.unwrap(), []);
        assert_eq!(accepted(&meta, &keys).await.unwrap(), Some(LedgerId(25_000 + SKIPPED_IDS)));
        let (record, _) = read(&meta, &keys.seen(&id)).await.unwrap();
        let next = next_unleased(&meta, &keys.ids()).await.unwrap();
        assert!(!record.is_behind(next, None, saw), "{record:?} {next}");
        let refused_below = meta.get(&keys.wm_create()).await.unwrap().unwrap().value;
        assert_eq!(refused_below, [&[1][..], &(25_000 + SKIPPED_IDS).to_be_bytes()].concat());
    }
}
