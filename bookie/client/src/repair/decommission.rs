//! Returns bookies that lost data to service (*releases* their stores), and removes bookies permanently.
//!
//! A store in the `DataLoss` state serves reads but accepts no adds. Without a spare bookie to take its
//! copies, it would stay in that state forever. Once no ledger depends on it, repair sets its state to
//! `Lost`. The bookie then restarts under a new incarnation with its readable data, and receives the missing
//! copies like any new store.
//!
//! A release requires a complete scan that shows the following for every ledger:
//! - Closed ledger: other healthy members report that they hold each of the store's entries.
//! - Open ledger: fewer than Qa slots of each fragment are unhealthy. Every acknowledged entry is then on a
//!   healthy member, and recovery can find the end. A vacant slot in an earlier fragment does not count,
//!   because it acknowledged nothing.
//!
//! Ledgers created during the scan cannot use the store, because placement skips the `DataLoss` state.

use super::drain::DrainRecord;
use super::plan::MemberStatus;
use super::status::BookieStatuses;
use crate::record::LedgerRecord;
use crate::registry::record::{BookieRecord, NodeState};
use crate::registry::settings::{FreeSpace, ScrubReport};
use crate::rpc::BookieRef;
use geminga_common::ids::{BookieId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome, list_all};
use std::collections::BTreeMap;

/// Finds the bookies that lost data and may safely return to service. Maps each of them to a ledger that
/// still depends on its copies, if the scan of all ledgers has found one.
#[derive(Clone, Debug, Default)]
pub struct Releases(BTreeMap<BookieRef, Option<LedgerId>>);

impl Releases {
    /// Starts a scan of all ledgers. Every running bookie that lost data is a candidate for return to
    /// service.
    #[must_use]
    pub fn of(statuses: &BookieStatuses) -> Self {
        Self(statuses.damaged().map(|store| (store, None)).collect())
    }

    /// Returns the bookies that lost data and on which no known ledger depends. After a scan of all ledgers,
    /// they can return to service.
    #[must_use]
    pub fn open(&self) -> Vec<BookieRef> {
        self.0.iter().filter(|(_, needed)| needed.is_none()).map(|(store, _)| store.clone()).collect()
    }

    /// Ensures that this scan returns no bookie to service. Call it when the scan did not cover all ledgers.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns whether a ledger still depends on the copies of any bookie that lost data.
    #[must_use]
    pub fn any_needed(&self) -> bool {
        self.0.values().any(Option::is_some)
    }

    /// Records that ledger `by` depends on the copies on `store`, so that this bookie cannot return to
    /// service.
    pub fn mark_needed(&mut self, store: &BookieRef, by: LedgerId) {
        if let Some(needed) = self.0.get_mut(store) {
            needed.get_or_insert(by);
        }
    }

    /// Records which of the bookies that lost data an open or recovering ledger still depends on.
    pub fn check_open_ledger(&mut self, record: &LedgerRecord, status: impl Fn(&BookieRef) -> MemberStatus) {
        let last = record.fragments.len().saturating_sub(1);
        for (at, fragment) in record.fragments.iter().enumerate() {
            // An ensemble position without a bookie counts as unhealthy only in the last fragment, which
            // recovery must fence. Every entry of an earlier fragment reached an ack quorum of actual
            // bookies.
            let unsound = |slot: &&Option<BookieRef>| match slot {
                Some(member) => status(member) != MemberStatus::Healthy,
                None => at == last,
            };
            let unsound = fragment.ensemble.iter().filter(unsound).count();
            if unsound >= record.quorum.ack() as usize {
                fragment.ensemble.iter().flatten().for_each(|member| self.mark_needed(member, record.id));
            }
        }
    }

    /// Lets each bookie that lost data restart with a new incarnation, if no ledger depends on it. Call it
    /// only after all ledgers have been checked.
    ///
    /// # Errors
    /// The metadata store returned an error. The next scan of all ledgers retries the remaining bookies.
    pub async fn publish(&self, store: &dyn MetadataStore, keys: &Keys) -> Result<(), MetaError> {
        for (bookie, needed) in &self.0 {
            if let Some(ledger) = needed {
                tracing::warn!(
                    %bookie, %ledger,
                    "a bookie that lost data cannot return to service yet: a ledger still depends on it"
                );
                continue;
            }
            let key = keys.bookie(&bookie.id);
            let Some(stored) = store.get(&key).await? else { continue };
            let Some(txn) = release_txn(bookie, &stored) else { continue };
            // If the bookie's record changed since it was read, this fails and the next repair scan retries it.
            let outcome = store.txn(txn).await?;
            tracing::warn!(
                %bookie, ?outcome,
                "a bookie that lost data can return to service: no ledger depends on it, so it can restart \
                 with a new incarnation"
            );
        }
        Ok(())
    }
}

/// The result of a request to permanently remove a bookie ([`remove`]).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Removed {
    /// The bookie is removed. Repair re-replicates its entries from other bookies.
    Done,
    /// The bookie is removed. It had been drained, so no repair is needed.
    Drained,
    /// No bookie with this id is registered.
    Unknown,
    /// The bookie is running and was not removed.
    Alive,
    /// Not removed, because this other bookie is unreachable or has lost data. The two may hold the only
    /// copies of some entries.
    OtherAway(BookieId),
}

/// Permanently removes a bookie. Repair replaces it immediately, deletions stop waiting for it, and it is
/// rejected if it starts again. If it is drained or `alone` is set, it is removed even while another bookie
/// is unreachable or has lost data.
///
/// # Errors
/// The metadata store returned an error. The bookie may or may not have been removed.
pub async fn remove(
    store: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    alone: bool,
) -> Result<Removed, MetaError> {
    let live = keys.live_bookie(id);
    loop {
        let Some(stored) = store.get(&keys.bookie(id)).await? else { return Ok(Removed::Unknown) };
        let record = BookieRecord::decode(&stored.value);
        let record = record.map_err(|_| MetaError::Invalid("cannot decode the bookie record"))?;
        if record.state == NodeState::Gone {
            return Ok(Removed::Done);
        }
        let drain = store.get(&keys.drain(id)).await?.filter(|_| record.state == NodeState::Draining);
        let drained = drain.is_some_and(|it| DrainRecord::from_bytes(&it.value).is_ok_and(|it| it.drained));
        if !alone
            && !drained
            && let Some(other) = other_away(store, keys, id).await?
        {
            return Ok(Removed::OtherAway(other));
        }
        if store.get(&live).await?.is_some() {
            return Ok(Removed::Alive);
        }
        let unchanged = Compare::ModRevision(stored.key.clone(), stored.mod_revision);
        let gone = BookieRecord { state: NodeState::Gone, ..record }.encode();
        let txn = Txn {
            compares: vec![unchanged, Compare::Absent(live.clone())],
            ops: vec![
                Op::put(stored.key, gone),
                Op::delete(keys.drain(id)),
                Op::delete(FreeSpace::key(keys, id)),
                Op::delete(ScrubReport::key(keys, id)),
            ],
        };
        if let TxnOutcome::Committed(_) = store.txn(txn).await? {
            return Ok(if drained { Removed::Drained } else { Removed::Done });
        }
    }
}

/// Finds another registered bookie that is unreachable or has lost data.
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

/// Returns the transaction that sets a bookie's state to `Lost`, so that it can restart with a new
/// incarnation. It is conditional on `stored`. Returns `None` unless `stored` is the record of this
/// incarnation in the `DataLoss` state.
#[must_use]
pub fn release_txn(bookie: &BookieRef, stored: &Record) -> Option<Txn> {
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
    async fn only_a_registered_stopped_bookie_can_be_removed() {
        let store = MemoryStore::new(Arc::new(ManualClock::default()));
        let keys = Keys::new("c");
        let id = BookieId::new("b1").unwrap();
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
