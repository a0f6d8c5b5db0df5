//! Whether cluster metadata went back in time. Somebody who puts an older copy of them back takes ledgers, ends and ensembles away that
//! bookies know of: a recovery would then close a ledger short of what was acknowledged, and ids would be given twice.
//!
//! Each bookie counts what it sees, in its record `seen/{id}` and on its disk, in this order. So what it has on its disk is never ahead of
//! its record, unless the record is an older one:
//!
//! | the record says | the bookie |
//! |---|---|
//! | as much as its disk, or more | counts on, and serves |
//! | less, or ledger ids are still to be leased that it stores | serves nothing, and says so in the record (`waits`) |
//! | as much, after [`accept`] or after newer metadata were put back | goes on |
//!
//! A bookie counts once it writes, then each [`COUNTED_EVERY`], and at its orderly end: of a crash the last minute before it may be missing
//! without anybody noticing.
//!
//! The same count shows a *disk* that went back. Once it is on the disk the record says so (`kept`), which is therefore never ahead of the
//! disk, unless the disk is an older one: then the store has lost data. Here too the last minute before a crash may be missed.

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

/// A bookie looks this often, and counts this often while it writes.
pub const COUNTED_EVERY: Duration = Duration::from_secs(60);

/// So many ids are passed over when older metadata are accepted: far more than were leased since, by any bookie's or broker's knowledge.
pub const PASSED_OVER: u64 = 1 << 32;

/// What a store has seen of the metadata.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Sight {
    /// Rises with each count: the time of the last one in ms since 1970, or one more than before where the clock went back.
    pub count: u64,
    /// The highest ledger it knows of; 0 where there is none.
    pub ledger: LedgerId,
}

/// A bookie's record of it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct SeenRecord {
    /// Its last count.
    pub count: u64,
    /// What it saw before these metadata were put back: it serves nothing until somebody decides.
    pub waits: Option<Sight>,
    /// A store, and a count that is known to be on its disk.
    pub kept: Option<(Incarnation, u64)>,
}

#[derive(Clone, PartialEq, Message)]
struct PbSeen {
    #[prost(uint64, tag = "1")]
    count: u64,
    /// 0: does not wait.
    #[prost(uint64, tag = "2")]
    waits_count: u64,
    #[prost(uint64, tag = "3")]
    waits_ledger: u64,
    #[prost(uint64, tag = "4")]
    kept_by: u64,
    /// 0: none is known.
    #[prost(uint64, tag = "5")]
    kept_count: u64,
}

impl SeenRecord {
    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (waits_count, waits_ledger) = self.waits.map_or((0, 0), |sight| (sight.count, sight.ledger.0));
        let (kept_by, kept_count) = self.kept.map_or((0, 0), |(store, count)| (store.0, count));
        framed(&PbSeen { count: self.count, waits_count, waits_ledger, kept_by, kept_count })
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// Unknown version, damage.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let PbSeen { count, waits_count, waits_ledger, kept_by, kept_count } = unframed(bytes)?;
        let sight = Sight { count: waits_count, ledger: LedgerId(waits_ledger) };
        let kept = (kept_count > 0).then_some((Incarnation(kept_by), kept_count));
        Ok(Self { count, waits: (waits_count > 0).then_some(sight), kept })
    }

    /// Whether metadata that say this are older than what a store has seen; `next` is the first ledger id that nobody has leased, read
    /// after this record. Of a store without ledgers beyond `accepted` ([`accepted()`]) that is known, and decided.
    #[must_use]
    pub fn is_behind(&self, next: LedgerId, accepted: Option<LedgerId>, mine: Sight) -> bool {
        let is_decided = accepted.is_some_and(|up_to| mine.ledger <= up_to);
        self.count < mine.count && !is_decided || mine.ledger >= next
    }

    /// Whether a store whose disk remembers this count is an older copy of itself.
    #[must_use]
    pub fn is_ahead(&self, store: Incarnation, count: u64) -> bool {
        self.kept.is_some_and(|(by, kept)| by == store && count < kept)
    }

    /// The record after the next count.
    #[must_use]
    pub fn counted(&self, now_ms: u64) -> Self {
        Self { count: now_ms.max(self.count + 1), waits: None, ..*self }
    }
}

/// A bookie's record as it is stored, and the condition that it is still so.
///
/// # Errors
/// Those of metadata; a record that cannot be read.
pub async fn read(meta: &dyn MetadataStore, key: &str) -> Result<(SeenRecord, Compare), MetaError> {
    let stored = meta.get(key).await?;
    let unchanged = match &stored {
        Some(stored) => Compare::ModRevision(key.to_owned(), stored.mod_revision),
        None => Compare::Absent(key.to_owned()),
    };
    Ok((stored.as_ref().map_or(Ok(SeenRecord::default()), decode)?, unchanged))
}

fn decode(stored: &Record) -> Result<SeenRecord, MetaError> {
    SeenRecord::decode(&stored.value)
        .map_err(|_| MetaError::Invalid("what a bookie has seen of the metadata cannot be read"))
}

/// Writes a record; false when it was changed meanwhile.
///
/// # Errors
/// Those of metadata; an unknown outcome among them.
pub async fn write(
    meta: &dyn MetadataStore,
    key: &str,
    record: &SeenRecord,
    unchanged: Compare,
) -> Result<bool, MetaError> {
    let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key, record.encode())] };
    Ok(matches!(meta.txn(txn).await?, TxnOutcome::Committed(_)))
}

/// A bookie that waits because the metadata are older than what it has seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// Who.
    pub bookie: BookieId,
    /// What it has seen.
    pub saw: Sight,
    /// The count that the metadata know of.
    pub known: u64,
}

/// All bookies that wait. One that was given up since, or whose case was decided, does not.
///
/// # Errors
/// Those of metadata; a record that cannot be read.
pub async fn waiting(meta: &dyn MetadataStore, keys: &Keys) -> Result<Vec<Waiting>, MetaError> {
    let (mut all, decided) = (Vec::new(), accepted(meta, keys).await?);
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

/// Has bookies go on with metadata that are older than what they saw. No ledger gets an id that a bookie has, be it one that has not started
/// yet: ids are raised first, also for whoever holds a block of them.
///
/// # Errors
/// Those of metadata. Bookies that were not reached wait on; asking again is safe.
pub async fn accept(meta: &dyn MetadataStore, keys: &Keys, all: &[Waiting]) -> Result<(), MetaError> {
    let Some(highest) = all.iter().map(|one| one.saw.ledger).max() else { return Ok(()) };
    let next = next_unleased(meta, &keys.ids()).await?;
    let passed = LedgerId(highest.max(next).0.saturating_add(PASSED_OVER));
    let older = Op::put(keys.older(), watermark_value(passed));
    meta.txn(Txn { compares: Vec::new(), ops: vec![older] }).await?;
    raise_ids(meta, &keys.ids(), passed).await?;
    watermark::run(meta, keys, passed).await?;
    for one in all {
        let key = keys.seen(&one.bookie);
        loop {
            let (record, unchanged) = read(meta, &key).await?;
            let accepted = SeenRecord { count: record.count.max(one.saw.count), waits: None, ..record };
            if record.waits != Some(one.saw) || write(meta, &key, &accepted, unchanged).await? {
                break;
            }
        }
    }
    Ok(())
}

/// The highest ledger id of the time before older metadata were accepted, if ever they were: see [`crate::older`].
///
/// # Errors
/// Those of metadata; a record that cannot be read.
pub async fn accepted(meta: &dyn MetadataStore, keys: &Keys) -> Result<Option<LedgerId>, MetaError> {
    let Some(stored) = meta.get(&keys.older()).await? else { return Ok(None) };
    let up_to = watermark::decode(Some(&stored.value));
    up_to
        .map(Some)
        .ok_or(MetaError::Invalid("up to which ledger older metadata were accepted cannot be read"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;
    use geminga_common::metadata::memory::MemoryStore;
    use std::sync::Arc;

    fn sight(count: u64, ledger: u64) -> Sight {
        Sight { count, ledger: LedgerId(ledger) }
    }

    #[test]
    fn metadata_are_behind_by_their_count_or_by_their_ids() {
        let record = SeenRecord { count: 7, ..SeenRecord::default() };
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
    fn a_disk_is_behind_only_by_what_that_very_store_is_known_to_have_kept() {
        let (store, other) = (Incarnation(1), Incarnation(2));
        let record = SeenRecord { count: 7, waits: None, kept: Some((store, 7)) }.counted(9);
        assert!(record.is_ahead(store, 6));
        assert!(!record.is_ahead(store, 7), "a crash between the count and the disk");
        assert!(!record.is_ahead(store, 9), "a crash between the disk and the word of it");
        assert!(!record.is_ahead(other, 0), "a new store under the same name");
    }

    #[test]
    fn the_bytes_are_these() {
        let record = SeenRecord { count: 300, waits: Some(sight(2, 3)), kept: None };
        assert_eq!(record.encode().as_ref(), [1, 8, 0xac, 2, 16, 2, 24, 3]);
        assert_eq!(SeenRecord::decode(&record.encode()), Ok(record));
        let record = SeenRecord { count: 9, waits: None, kept: Some((Incarnation(4), 5)) };
        assert_eq!(record.encode().as_ref(), [1, 8, 9, 32, 4, 40, 5]);
        assert_eq!(SeenRecord::decode(&record.encode()), Ok(record));
        assert_eq!(SeenRecord::decode(&SeenRecord::default().encode()), Ok(SeenRecord::default()));
    }

    #[tokio::test]
    async fn who_waits_goes_on_once_it_is_accepted_and_no_id_is_given_twice() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let (keys, id) = (Keys::new("c"), BookieId::new("b").unwrap());
        let saw = sight(9, 25_000);
        let (record, unchanged) = read(&meta, &keys.seen(&id)).await.unwrap();
        let waits = SeenRecord { waits: Some(saw), ..record };
        assert!(write(&meta, &keys.seen(&id), &waits, unchanged.clone()).await.unwrap());
        assert!(!write(&meta, &keys.seen(&id), &waits, unchanged).await.unwrap(), "changed meanwhile");
        let all = waiting(&meta, &keys).await.unwrap();
        assert_eq!(all, [Waiting { bookie: id.clone(), saw, known: 0 }]);
        accept(&meta, &keys, &all).await.unwrap();
        assert_eq!(waiting(&meta, &keys).await.unwrap(), []);
        assert_eq!(accepted(&meta, &keys).await.unwrap(), Some(LedgerId(25_000 + PASSED_OVER)));
        let (record, _) = read(&meta, &keys.seen(&id)).await.unwrap();
        let next = next_unleased(&meta, &keys.ids()).await.unwrap();
        assert!(!record.is_behind(next, None, saw), "{record:?} {next}");
        let refused_below = meta.get(&keys.wm_create()).await.unwrap().unwrap().value;
        assert_eq!(refused_below, [&[1][..], &(25_000 + PASSED_OVER).to_be_bytes()].concat());
    }
}
