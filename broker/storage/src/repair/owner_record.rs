//! Finds and updates closed ledgers in their owner's record, which is a topic record or a cursor log record.
//!
//! While a closed ledger has repair ranges (entries that lack a copy), it also keeps its own record `l/{id}`.
//! A repair changes the ensembles and repair ranges in both records, in one transaction that checks their
//! revisions. The owner record's op id (the random id of the owner's last write) stays unchanged, so that the
//! owner can tell a repair from a takeover. The transaction also records each replaced bookie: it may return
//! with its copies, and the ledger's deletion must reach it.

use super::owner_list::OwnerList;
use geminga_bookie_client::record::{ClosedLedger, LedgerKind, LedgerRecord, LedgerState, OpId};
use geminga_bookie_client::repair::former_holders;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, TXN_OPS_MAX, Txn, TxnOutcome};
use geminga_common::names::{Bundle, TopicName};
use std::collections::BTreeSet;

/// Attempts to update a topic or cursor log record that its broker keeps changing, before the ledger is left
/// for the next repair scan.
const ATTEMPTS: u32 = 5;

/// The key of the topic or cursor log record that lists the ledger, derived from the ledger's attributes.
pub(super) fn key_of(keys: &Keys, record: &LedgerRecord) -> Option<String> {
    let owner = &record.attributes.owner;
    match record.attributes.kind {
        LedgerKind::TopicData => TopicName::parse(owner).ok().map(|topic| keys.topic(&topic)),
        LedgerKind::CursorLog => Bundle::parse(owner).ok().map(|bundle| keys.cursor_log(&bundle)),
    }
}

/// The name of the topic or bundle whose record has this key; empty for any other key.
pub(super) fn name_of(keys: &Keys, key: &str) -> String {
    let bundle = || keys.bundle_of_cursor_log_key(key).map(|bundle| bundle.to_string());
    keys.topic_of_key(key).map(|topic| topic.as_str().to_owned()).or_else(bundle).unwrap_or_default()
}

/// A change of a closed ledger's ensembles or repair ranges.
pub(super) struct Change {
    pub(super) old: ClosedLedger,
    pub(super) new: ClosedLedger,
    /// A bookie that leaves the ledger, and whose copy is then to be deleted.
    pub(super) surplus: Option<BookieRef>,
}

/// The outcome of storing a repaired ledger's metadata with [`publish`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Published {
    /// The ledger's repaired metadata is stored.
    Done,
    /// The record of the ledger's topic or cursor log no longer lists it as closed, or does not yet.
    Absent,
    /// Another writer changed the ledger's metadata during the repair.
    Moved,
}

/// Stores changes of distinct ledgers, both in the record of their topic or cursor log and in the ledgers' own
/// records. Uses as few transactions as possible, and returns the outcome of each change.
pub(super) async fn publish(
    store: &dyn MetadataStore,
    keys: &Keys,
    key: &str,
    changes: &[Change],
    op_id: OpId,
) -> Result<Vec<Published>, MetaError> {
    let mut outcomes = vec![None; changes.len()];
    let mut failures = 0;
    let mut doubt = None;
    while failures < ATTEMPTS && outcomes.contains(&None) {
        let Some(owner) = store.get(key).await? else {
            return Ok(outcomes.into_iter().map(|it| it.unwrap_or(Published::Absent)).collect());
        };
        let pending = changes.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_none());
        let pending: Vec<_> = pending.map(|(change, _)| change.old.id).collect();
        let Some(listed) = OwnerList::read(store, keys, &owner, &pending).await? else {
            failures += 1;
            continue;
        };
        let (mut txn, included) = ledger_updates(store, keys, &listed, changes, &mut outcomes, op_id).await?;
        if included.is_empty() {
            break;
        }
        let ledgers: Vec<_> = included.iter().map(|at| &changes[*at].new).collect();
        let Some(writes) = listed.replace(keys, &owner, &ledgers) else { break };
        txn.compares.push(Compare::ModRevision(owner.key.clone(), owner.mod_revision));
        txn.ops.extend(writes);
        let bytes = txn.bytes();
        match store.txn(txn).await {
            Ok(TxnOutcome::Committed(_)) => {
                included.iter().for_each(|at| outcomes[*at] = Some(Published::Done))
            }
            Ok(TxnOutcome::CompareFailed) => failures += 1,
            // The next iteration reads the record and finds out whether this committed.
            Err(error @ MetaError::Unknown(_)) => (failures, doubt) = (failures + 1, Some(error)),
            Err(error) => return Err(error),
        }
        // A wait between the read and the write would let a busy owner win every race.
        store.pace(bytes).await;
    }
    match doubt {
        Some(error) if outcomes.contains(&None) => Err(error),
        _ => Ok(outcomes.into_iter().map(|it| it.unwrap_or(Published::Moved)).collect()),
    }
}

/// Sets the outcome of each change that does not apply to the `listed` ledgers. Returns a transaction for as many
/// of the others as fit, without the write of the list, and their indexes.
async fn ledger_updates(
    store: &dyn MetadataStore,
    keys: &Keys,
    listed: &OwnerList,
    changes: &[Change],
    outcomes: &mut [Option<Published>],
    op_id: OpId,
) -> Result<(Txn, Vec<usize>), MetaError> {
    let own_keys: Vec<_> = changes.iter().map(|change| keys.ledger(change.old.id)).collect();
    let reads: Vec<_> = own_keys.iter().map(|key| store.get(key)).collect();
    let own = futures::future::try_join_all(reads).await?;
    let mut txn = Txn::default();
    let mut included = Vec::new();
    let mut pages = BTreeSet::new();
    for (at, outcome) in outcomes.iter_mut().enumerate().filter(|(_, outcome)| outcome.is_none()) {
        let change = &changes[at];
        match (listed.closed(change.old.id), ledger_update(keys, own[at].as_ref(), change, op_id)) {
            (None, _) => *outcome = Some(Published::Absent),
            (Some(now), _) if *now == change.new => *outcome = Some(Published::Done),
            (Some(now), Some((compare, ops))) if *now == change.old => {
                pages.extend(listed.page_of(now.id));
                let writes = txn.ops.len() + ops.len() + pages.len();
                if included.is_empty() || writes.max(included.len() + 1) < TXN_OPS_MAX {
                    txn.compares.push(compare);
                    txn.ops.extend(ops);
                    included.push(at);
                }
            }
            (Some(_), _) => *outcome = Some(Published::Moved),
        }
    }
    Ok((txn, included))
}

/// The condition and the writes of one change, apart from its owner's record. Returns `None` if the ledger's own
/// record is not closed, because its recovery is then still in progress.
fn ledger_update(
    keys: &Keys,
    own: Option<&Record>,
    change: &Change,
    op_id: OpId,
) -> Option<(Compare, Vec<Op>)> {
    let Change { old, new, surplus } = change;
    let mut ops = former_holders::holder_updates(keys, new.id, &old.fragments, &new.fragments);
    ops.extend(surplus.iter().map(|bookie| super::surplus::schedule(keys, new.id, bookie)));
    let key = keys.ledger(new.id);
    let Some(stored) = own else { return Some((Compare::Absent(key), ops)) };
    let record = LedgerRecord::decode(&stored.value).ok()?;
    let LedgerState::Closed { .. } = record.state else { return None };
    let next = LedgerRecord { fragments: new.fragments.clone(), repair: new.repair.clone(), op_id, ..record };
    ops.push(if next.repair.is_empty() { Op::delete(&key) } else { Op::put(&key, next.encode()) });
    Some((Compare::ModRevision(key, stored.mod_revision), ops))
}
