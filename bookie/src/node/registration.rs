//! Reconciles a starting store with its record `b/{id}` in metadata.
//!
//! | Record | Store | Result |
//! |---|---|---|
//! | none | healthy | a new read-write record |
//! | same incarnation, boot count not higher | healthy | updated; the state, such as Draining, is kept |
//! | same incarnation, higher boot count | any | DataLoss: the volume was rolled back |
//! | same incarnation, DataLoss | any | stays DataLoss until repair releases the store (sets Lost) |
//! | same incarnation, Lost | lost data | the store is promoted to a new incarnation |
//! | same incarnation, Gone or Lost | otherwise | refused: the store is decommissioned |
//! | another incarnation | healthy | replaced, with a warning; ledgers detect the change |
//! | this incarnation under another name | any | refused: wrong directory, or a changed name |
//! | any other | lost data | DataLoss |
//!
//! [`decide`] is pure, and its result is written by compare-and-swap. A store increments its boot count on
//! disk before it registers, so equal counts mean that the same start is retrying after a lost response.

use super::NodeError;
use geminga_bookie_client::registry::record::{BookieRecord, NodeState};
use geminga_common::error::Code;
use geminga_common::ids::{BookieId, Incarnation};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome, cluster_level as level, list_all,
};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use std::time::Duration;

pub(super) const BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(100), max: Duration::from_secs(5), attempts_max: None };

/// What a starting bookie knows about itself from its disk and settings, to compare with its metadata record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalState {
    /// The metadata record that this bookie would register.
    pub record: BookieRecord,
    /// Whether the store has lost data.
    pub data_loss: bool,
}

/// The decision on whether and how a starting bookie may register in the metadata store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// The bookie may start after writing this record to the metadata store.
    Write(BookieRecord),
    /// The cluster has decommissioned this store.
    Refused,
    /// The store lost data and no ledger depends on it any more, so it can get a new incarnation.
    Released,
}

/// Decides whether and how a starting bookie registers, from its existing metadata record `known` and its
/// local state. The module documentation lists the cases.
#[must_use]
pub fn decide(known: Option<&BookieRecord>, mine: &LocalState) -> Start {
    let same = known.filter(|known| known.incarnation == mine.record.incarnation);
    let state = match same {
        Some(known) if known.state == NodeState::Lost && mine.data_loss => return Start::Released,
        Some(known) if matches!(known.state, NodeState::Gone | NodeState::Lost) => return Start::Refused,
        Some(known) if known.boot > mine.record.boot => NodeState::DataLoss,
        Some(known) if known.state == NodeState::Provisioning => NodeState::ReadWrite,
        Some(known) => known.state,
        None => NodeState::ReadWrite,
    };
    let state = if mine.data_loss { NodeState::DataLoss } else { state };
    let boot = same.map_or(0, |known| known.boot).max(mine.record.boot);
    Start::Write(BookieRecord { state, boot, ..mine.record.clone() })
}

/// Fails if the store is registered under another name.
pub(super) async fn check_not_another_bookie(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    store: Incarnation,
) -> Result<(), NodeError> {
    with_retries(async || match other_name_of(meta, keys, id, store).await? {
        Some(other) => Err(NodeError::OtherBookie { id: id.to_string(), other: other.to_string() }),
        None => Ok(Some(())),
    })
    .await
}

/// Writes the bookie's metadata record, retrying while the metadata store is unavailable. Returns the
/// registered state.
pub(super) async fn register(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    mine: &LocalState,
) -> Result<NodeState, NodeError> {
    with_retries(async || attempt(meta, keys, id, mine).await).await
}

async fn attempt(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    mine: &LocalState,
) -> Result<Option<NodeState>, NodeError> {
    let key = keys.bookie(id);
    let stored = meta.get(&key).await?;
    let known = stored.as_ref().map(|stored| BookieRecord::decode(&stored.value)).transpose();
    let known = known.map_err(|error| {
        tracing::error!(
            code = %Code::RECORD_UNREADABLE,
            bookie = %id,
            %error,
            "cannot decode this bookie's record in metadata; a newer version may have written it"
        );
        NodeError::Record(id.to_string())
    })?;
    let record = match decide(known.as_ref(), mine) {
        Start::Write(record) => record,
        Start::Refused => return Err(NodeError::Retired(id.to_string())),
        Start::Released => return Err(NodeError::Released),
    };
    if record.state == NodeState::DataLoss {
        tracing::error!(
            code = %Code::DATA_LOSS,
            bookie = %id,
            starts = mine.record.boot,
            starts_known = known.as_ref().map(|known| known.boot),
            "the store has lost data: it serves its remaining entries and rejects writes until it is \
             repaired"
        );
    }
    let compare = match &stored {
        Some(stored) => Compare::ModRevision(key.clone(), stored.mod_revision),
        None => Compare::Absent(key.clone()),
    };
    let txn = Txn { compares: vec![compare], ops: put_record(keys, id, &record) };
    match meta.txn(txn).await? {
        TxnOutcome::Committed(_) => {
            if let Some(known) = known {
                warn_if_replaced(id, &known, mine);
            }
            Ok(Some(record.state))
        }
        // Another process changed the bookie's metadata record since it was read, so retry.
        TxnOutcome::CompareFailed => Ok(None),
    }
}

/// Returns the metadata operations that write a bookie's record and the highest cluster level that it
/// supports. That level counts only if it is written in the same transaction as the record.
fn put_record(keys: &Keys, id: &BookieId, record: &BookieRecord) -> Vec<Op> {
    vec![Op::put(keys.bookie(id), record.encode()), level::announce_bookie(keys, id)]
}

/// Finds another bookie name under which this store is registered, ignoring decommissioned bookies.
async fn other_name_of(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    store: Incarnation,
) -> Result<Option<BookieId>, NodeError> {
    let own = keys.bookie(id);
    let all = list_all(meta, &keys.bookies_prefix()).await?;
    let other = all.iter().filter(|stored| stored.key != own).find(|stored| {
        // Skip a bookie record that does not decode: it does not show that this store has another name.
        BookieRecord::decode(&stored.value).is_ok_and(|other| {
            let decommissioned = matches!(other.state, NodeState::Gone | NodeState::Lost);
            other.incarnation == store && !decommissioned
        })
    });
    Ok(other.and_then(|stored| keys.bookie_of_key(&stored.key)))
}

/// Warns if this store replaces another one under the same name, unless the old one was decommissioned.
fn warn_if_replaced(id: &BookieId, known: &BookieRecord, mine: &LocalState) {
    let decommissioned = matches!(known.state, NodeState::Gone | NodeState::Lost);
    if known.incarnation != mine.record.incarnation && !decommissioned {
        tracing::warn!(
            code = %Code::DATA_DIRECTORY_FOREIGN, bookie = %id,
            known = %known.incarnation, found = %mine.record.incarnation,
            "a different store now serves under this bookie's name; the previous store's ledgers will be \
             copied from other bookies. If the data directory is empty or wrong by mistake, stop this \
             bookie and restore the previous one"
        );
    }
}

/// Updates the bookie's metadata record with the result of `change`, if that is `Some` and the record belongs
/// to this incarnation. Returns `None` if the record was changed concurrently.
pub(super) async fn amend(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    store: Incarnation,
    change: impl FnOnce(BookieRecord) -> Option<BookieRecord>,
) -> Result<Option<()>, NodeError> {
    let key = keys.bookie(id);
    let Some(stored) = meta.get(&key).await? else { return Ok(Some(())) };
    let record = BookieRecord::decode(&stored.value).map_err(|_| NodeError::Record(id.to_string()))?;
    let Some(next) = Some(record).filter(|record| record.incarnation == store).and_then(change) else {
        return Ok(Some(()));
    };
    let compares = vec![Compare::ModRevision(key.clone(), stored.mod_revision)];
    let outcome = meta.txn(Txn { compares, ops: put_record(keys, id, &next) }).await?;
    Ok(matches!(outcome, TxnOutcome::Committed(_)).then_some(()))
}

/// Retries with backoff while the metadata store is unavailable or `ask` returns `None`.
pub(super) async fn with_retries<T>(
    mut ask: impl AsyncFnMut() -> Result<Option<T>, NodeError>,
) -> Result<T, NodeError> {
    let mut rng = Rng::from_system();
    let mut failures = 0;
    loop {
        match ask().await {
            Ok(Some(answer)) => return Ok(answer),
            Ok(None) => {}
            Err(NodeError::Metadata(error @ (MetaError::Unavailable(_) | MetaError::Unknown(_)))) => {
                tracing::warn!(%error, "the bookie is waiting for the metadata store; will retry");
                failures += 1;
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(BACKOFF.delay(failures, &mut rng)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::registry::record::Labels;

    fn record(incarnation: u64, boot: u64, state: NodeState) -> BookieRecord {
        BookieRecord {
            incarnation: Incarnation(incarnation),
            boot,
            address: "h:1".into(),
            labels: Labels::default(),
            state,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        }
    }

    fn mine(incarnation: u64, boot: u64) -> LocalState {
        LocalState { record: record(incarnation, boot, NodeState::ReadWrite), data_loss: false }
    }

    fn after(known: Option<(u64, u64, NodeState)>, mine: &LocalState) -> Option<(u64, u64, NodeState)> {
        let known = known.map(|(incarnation, boot, state)| record(incarnation, boot, state));
        match decide(known.as_ref(), mine) {
            Start::Write(r) => Some((r.incarnation.0, r.boot, r.state)),
            Start::Refused => None,
            Start::Released => panic!("released"),
        }
    }

    #[test]
    fn a_start_is_compared_with_what_the_cluster_knows() {
        use NodeState::*;
        assert_eq!(after(None, &mine(1, 1)), Some((1, 1, ReadWrite)));
        assert_eq!(after(Some((1, 1, ReadWrite)), &mine(1, 2)), Some((1, 2, ReadWrite)));
        assert_eq!(after(Some((1, 2, ReadWrite)), &mine(1, 2)), Some((1, 2, ReadWrite)), "asked twice");
        for state in [ReadOnly, Draining] {
            assert_eq!(after(Some((1, 1, state)), &mine(1, 2)), Some((1, 2, state)), "outlives a restart");
        }
    }

    #[test]
    fn a_rolled_back_volume_stays_in_data_loss() {
        use NodeState::*;
        assert_eq!(after(Some((1, 9, ReadWrite)), &mine(1, 7)), Some((1, 9, DataLoss)));
        assert_eq!(
            after(Some((1, 9, DataLoss)), &mine(1, 10)),
            Some((1, 10, DataLoss)),
            "a higher boot count does not clear it"
        );
        let damaged = LocalState { data_loss: true, ..mine(1, 8) };
        assert_eq!(after(Some((1, 7, Draining)), &damaged), Some((1, 8, DataLoss)));
    }

    #[test]
    fn a_new_incarnation_registers_and_a_decommissioned_one_is_refused() {
        use NodeState::*;
        for state in [ReadWrite, DataLoss, Gone, Lost] {
            assert_eq!(after(Some((1, 9, state)), &mine(2, 1)), Some((2, 1, ReadWrite)));
        }
        let damaged = LocalState { data_loss: true, ..mine(1, 10) };
        assert_eq!(
            decide(Some(&record(1, 9, Lost)), &damaged),
            Start::Released,
            "the old incarnation is released"
        );
        assert_eq!(decide(Some(&record(1, 9, Gone)), &damaged), Start::Refused);
        for state in [Gone, Lost] {
            assert_eq!(after(Some((1, 9, state)), &mine(1, 10)), None);
        }
    }
}
