//! Letting go of stores that lost something. A store in DataLoss serves what it has and takes nothing; where no other bookie can take
//! its copies it would stay so for ever. Once nothing counts on what it was, its record says Lost: it then starts again under a new
//! incarnation, with all that could be read of it, and the copies it lacks are brought to it like to any new store.
//!
//! Proven by a look at every ledger, none of which was missed: of a closed one, other sound members hold each of its ids (asked); of an
//! open one, fewer slots than acknowledge are unsound, so that each acknowledged entry is on a sound one and a recovery can decide;
//! slots that were vacant in an earlier fragment held nothing that was acknowledged there.
//! Ledgers begun meanwhile cannot have it: nobody places anything on a store in DataLoss.

use super::plan::Standing;
use super::standing::Standings;
use crate::record::LedgerRecord;
use crate::registry::record::{BookieRecord, NodeState};
use crate::rpc::BookieRef;
use geminga_common::ids::{BookieId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome, list_all};
use std::collections::BTreeMap;

/// What a look has found of each damaged store: a ledger that counts on it, if there is one.
#[derive(Clone, Debug, Default)]
pub struct Releases(BTreeMap<BookieRef, Option<LedgerId>>);

impl Releases {
    /// All stores of a picture that may be let go of, before anything was looked at.
    #[must_use]
    pub fn of(standings: &Standings) -> Self {
        Self(standings.damaged().map(|store| (store, None)).collect())
    }

    /// Those that are not known to be counted on: after a look at everything, those that may be let go of.
    #[must_use]
    pub fn open(&self) -> Vec<BookieRef> {
        self.0.iter().filter(|(_, needed)| needed.is_none()).map(|(store, _)| store.clone()).collect()
    }

    /// Something could not be looked at: nothing is let go of.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether something counts on one.
    #[must_use]
    pub fn counted(&self) -> bool {
        self.0.values().any(Option::is_some)
    }

    /// A ledger counts on a store.
    pub fn counted_on(&mut self, store: &BookieRef, by: LedgerId) {
        if let Some(needed) = self.0.get_mut(store) {
            needed.get_or_insert(by);
        }
    }

    /// A ledger that is open or in recovery.
    pub fn look_at_open(&mut self, record: &LedgerRecord, standing: impl Fn(&BookieRef) -> Standing) {
        let last = record.fragments.len().saturating_sub(1);
        for (at, fragment) in record.fragments.iter().enumerate() {
            // A recovery asks the last fragment, and a vacant slot answers nothing. Of the others all is acknowledged: on so many members.
            let unsound = |slot: &&Option<BookieRef>| match slot {
                Some(member) => standing(member) != Standing::Sound,
                None => at == last,
            };
            let unsound = fragment.ensemble.iter().filter(unsound).count();
            if unsound >= record.quorum.ack() as usize {
                fragment.ensemble.iter().flatten().for_each(|member| self.counted_on(member, record.id));
            }
        }
    }

    /// Lets go of those on which nothing counts. To be called after a look at everything, never after a part of it.
    ///
    /// # Errors
    /// Those of metadata; what was not let go of is found by the next look.
    pub async fn publish(&self, store: &dyn MetadataStore, keys: &Keys) -> Result<(), MetaError> {
        for (bookie, needed) in &self.0 {
            if let Some(ledger) = needed {
                tracing::warn!(%bookie, %ledger, "a store that lost data is still counted on");
                continue;
            }
            let key = keys.bookie(&bookie.id);
            let Some(stored) = store.get(&key).await? else { continue };
            let Some(txn) = letting_go(bookie, &stored) else { continue };
            // Whatever comes of it: a record that is still the same is found by the next look.
            let outcome = store.txn(txn).await?;
            tracing::warn!(%bookie, ?outcome, "nothing counts on this store that lost data: it may start again as a new one");
        }
        Ok(())
    }
}

/// What became of [`remove`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Removed {
    /// Nobody waits for it any more; its copies are made anew from others.
    Done,
    /// The cluster does not know one of this name.
    Unknown,
    /// It is running.
    Alive,
    /// This other one is away or has lost data: together they may have the only copies of something.
    OtherAway(BookieId),
}

/// Gives up a bookie that will never come back: repair replaces it at once, and deletions do not wait for it. Should it start again, it is
/// refused. `alone`: also while another one is away.
///
/// # Errors
/// Those of metadata; its record may have changed or not.
pub async fn remove(
    store: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    alone: bool,
) -> Result<Removed, MetaError> {
    let live = keys.live_bookie(id);
    if !alone && let Some(other) = other_away(store, keys, id).await? {
        return Ok(Removed::OtherAway(other));
    }
    loop {
        let Some(stored) = store.get(&keys.bookie(id)).await? else { return Ok(Removed::Unknown) };
        let record = BookieRecord::decode(&stored.value);
        let record = record.map_err(|_| MetaError::Invalid("the bookie's record cannot be read"))?;
        if record.state == NodeState::Gone {
            return Ok(Removed::Done);
        }
        if store.get(&live).await?.is_some() {
            return Ok(Removed::Alive);
        }
        let unchanged = Compare::ModRevision(stored.key.clone(), stored.mod_revision);
        let gone = BookieRecord { state: NodeState::Gone, ..record }.encode();
        let txn = Txn {
            compares: vec![unchanged, Compare::Absent(live.clone())],
            ops: vec![Op::put(stored.key, gone)],
        };
        if let TxnOutcome::Committed(_) = store.txn(txn).await? {
            return Ok(Removed::Done);
        }
    }
}

/// Another bookie on which one cannot count now.
async fn other_away(
    store: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
) -> Result<Option<BookieId>, MetaError> {
    for stored in list_all(store, &keys.bookies_prefix()).await? {
        let Some(other) = keys.bookie_of_key(&stored.key).filter(|other| other != id) else { continue };
        let state = BookieRecord::decode(&stored.value).map_or(NodeState::DataLoss, |record| record.state);
        let given_up = matches!(state, NodeState::Gone | NodeState::Lost);
        let away = store.get(&keys.live_bookie(&other)).await?.is_none();
        if !given_up && (away || state == NodeState::DataLoss) {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// The transaction that lets go of a store, over its record as it is stored now; `None` when that is not the record of a store in DataLoss.
#[must_use]
pub fn letting_go(bookie: &BookieRef, stored: &Record) -> Option<Txn> {
    let record = BookieRecord::decode(&stored.value).ok()?;
    if record.incarnation != bookie.incarnation || record.state != NodeState::DataLoss {
        return None;
    }
    let compares = vec![Compare::ModRevision(stored.key.clone(), stored.mod_revision)];
    let ops = vec![Op::put(stored.key.clone(), BookieRecord { state: NodeState::Lost, ..record }.encode())];
    Some(Txn { compares, ops })
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;
    use geminga_common::ids::Incarnation;
    use geminga_common::metadata::memory::MemoryStore;
    use std::sync::Arc;

    #[tokio::test]
    async fn only_a_known_bookie_that_does_not_run_is_given_up() {
        let store = MemoryStore::new(Arc::new(ManualClock::default()));
        let (keys, id) = (Keys::new("c"), BookieId::new("b1").unwrap());
        let put = async |op| {
            store.txn(Txn { compares: vec![], ops: vec![op] }).await.unwrap();
        };
        assert_eq!(remove(&store, &keys, &id, false).await, Ok(Removed::Unknown));
        let record = BookieRecord {
            incarnation: Incarnation(7),
            boot: 1,
            address: "h:1".into(),
            labels: Default::default(),
            state: NodeState::ReadWrite,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        put(Op::put(keys.bookie(&id), record.encode())).await;
        put(Op::put(keys.live_bookie(&id), "alive")).await;
        assert_eq!(remove(&store, &keys, &id, false).await, Ok(Removed::Alive));
        put(Op::delete(keys.live_bookie(&id))).await;
        let other = BookieId::new("b2").unwrap();
        put(Op::put(keys.bookie(&other), record.encode())).await;
        assert_eq!(remove(&store, &keys, &id, false).await, Ok(Removed::OtherAway(other.clone())));
        put(Op::put(keys.live_bookie(&other), "alive")).await;
        for alone in [false, true] {
            assert_eq!(remove(&store, &keys, &id, alone).await, Ok(Removed::Done));
        }
        let stored = store.get(&keys.bookie(&id)).await.unwrap().unwrap();
        let gone = BookieRecord { state: NodeState::Gone, ..record };
        assert_eq!(BookieRecord::decode(&stored.value).unwrap(), gone);
    }
}
