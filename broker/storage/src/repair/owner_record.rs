//! Finds and updates closed ledgers in their owner's record, which is a topic record or a cursor log record.
//!
//! While a closed ledger has repair ranges (entries that lack a copy), it also keeps its own record `l/{id}`.
//! A repair changes the ensembles and repair ranges in both records, in one transaction that checks their
//! revisions. The owner record's op id (the random id of the owner's last write) stays unchanged, so that the
//! owner can tell a repair from a takeover. The transaction also records each replaced bookie: it may return
//! with its copies, and the ledger's deletion must reach it.

use crate::cursor::ledger_list::Chain;
use crate::managed_ledger::record as topic_record;
use bytes::Bytes;
use geminga_bookie_client::record::{ClosedLedger, LedgerKind, LedgerRecord, LedgerState, OpId};
use geminga_bookie_client::repair::former_holders;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome};
use geminga_common::names::{Bundle, TopicName};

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

/// The closed ledgers in a topic or cursor log record; `None` when it cannot be read.
pub(super) fn closed_ledgers(keys: &Keys, record: &Record) -> Option<Vec<ClosedLedger>> {
    if keys.bundle_of_cursor_log_key(&record.key).is_some() {
        return Chain::decode(&record.value).ok().map(|chain| chain.closed);
    }
    topic_record::closed_ledgers(&record.value).ok()
}

/// The record's value with `ledger` replacing the ledger of the same id.
fn with_ledger(keys: &Keys, record: &Record, ledger: &ClosedLedger) -> Option<Bytes> {
    if keys.bundle_of_cursor_log_key(&record.key).is_some() {
        let mut chain = Chain::decode(&record.value).ok()?;
        *chain.closed.iter_mut().find(|closed| closed.id == ledger.id)? = ledger.clone();
        return Some(chain.encode());
    }
    topic_record::with_ledgers(&record.value, &[ledger]).ok()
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

/// Replaces a ledger's metadata `old` with the repaired `new`, both in the record of its topic or cursor log
/// and in the ledger's own record.
pub(super) async fn publish(
    store: &dyn MetadataStore,
    keys: &Keys,
    key: &str,
    (old, new): (&ClosedLedger, &ClosedLedger),
    op_id: OpId,
) -> Result<Published, MetaError> {
    let mut doubt = None;
    for _ in 0..ATTEMPTS {
        let Some(owner) = store.get(key).await? else { return Ok(Published::Absent) };
        let Some(now) = find(keys, &owner, old.id) else { return Ok(Published::Absent) };
        if now == *new {
            return Ok(Published::Done);
        }
        if now != *old {
            return Ok(Published::Moved);
        }
        let own = store.get(&keys.ledger(old.id)).await?;
        let Some(txn) = transaction(keys, &owner, own.as_ref(), (old, new), op_id) else {
            return Ok(Published::Moved);
        };
        match store.txn(txn).await {
            Ok(TxnOutcome::Committed(_)) => return Ok(Published::Done),
            Ok(TxnOutcome::CompareFailed) => {}
            // The next iteration reads the record and finds out whether this committed.
            Err(error @ MetaError::Unknown(_)) => doubt = Some(error),
            Err(error) => return Err(error),
        }
    }
    doubt.map_or(Ok(Published::Moved), Err)
}

/// Whether a topic or cursor log record lists the ledger, as open or closed. An unreadable record counts as
/// listing it.
pub(super) fn has(keys: &Keys, owner: &Record, id: LedgerId) -> bool {
    let open = if keys.bundle_of_cursor_log_key(&owner.key).is_some() {
        Chain::decode(&owner.value).map_or(true, |chain| chain.open == Some(id))
    } else {
        topic_record::decode(&owner.value)
            .map_or(true, |(state, _)| state.open().is_some_and(|open| open.id == id))
    };
    open || find(keys, owner, id).is_some()
}

fn find(keys: &Keys, owner: &Record, id: LedgerId) -> Option<ClosedLedger> {
    closed_ledgers(keys, owner)?.into_iter().find(|ledger| ledger.id == id)
}

/// Builds the transaction that stores a ledger's repaired metadata. Returns `None` if the ledger's own record
/// is not closed, because its recovery is then still in progress.
fn transaction(
    keys: &Keys,
    owner: &Record,
    own: Option<&Record>,
    (old, new): (&ClosedLedger, &ClosedLedger),
    op_id: OpId,
) -> Option<Txn> {
    let value = with_ledger(keys, owner, new)?;
    let mut compares = vec![Compare::ModRevision(owner.key.clone(), owner.mod_revision)];
    let mut ops = vec![Op::put(owner.key.clone(), value)];
    ops.extend(former_holders::holder_updates(keys, new.id, &old.fragments, &new.fragments));
    let key = keys.ledger(new.id);
    match own {
        None => compares.push(Compare::Absent(key)),
        Some(stored) => {
            let record = LedgerRecord::decode(&stored.value).ok()?;
            let LedgerState::Closed { .. } = record.state else { return None };
            compares.push(Compare::ModRevision(key.clone(), stored.mod_revision));
            let next = LedgerRecord {
                fragments: new.fragments.clone(),
                repair: new.repair.clone(),
                op_id,
                ..record
            };
            let whole = next.repair.is_empty();
            ops.push(if whole { Op::delete(key) } else { Op::put(key, next.encode()) });
        }
    }
    Some(Txn { compares, ops })
}
