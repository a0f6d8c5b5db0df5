//! Continues a cursor log whose ledgers have been deleted, in those that replaced them on the bookies.
//!
//! Each ledger of a log starts with a snapshot, so any later ledger holds a valid state. A deleted ledger stays in the
//! list without entries. That makes the next owner add the subscription `lost-cursors`.

use super::context::Context;
use super::error::ReconcileError;
use geminga_bookie_client::record::LedgerKind;
use geminga_broker_storage::cursor::ledger_list::Chain;
use geminga_common::metadata::{Op, Record};

pub(super) enum Outcome {
    /// A ledger with entries remains, or was found.
    Continued,
    Lost,
}

/// `None` if no ledger of the log has been deleted.
pub(super) async fn reconcile(
    context: &Context<'_>,
    stored: &Record,
) -> Result<Option<Outcome>, ReconcileError> {
    let old = Chain::decode(&stored.value).map_err(|_| ReconcileError::Record(stored.key.clone()))?;
    let mut chain = old.clone();
    let mut ops = Vec::new();
    for ledger in &mut chain.closed {
        if context.is_deleted(ledger).await? {
            ledger.last = None;
            ledger.length = 0;
            ledger.fragments.truncate(1);
            ledger.repair.clear();
            ops.push(Op::delete(context.keys.ledger(ledger.id)));
        }
    }
    if let Some(id) = chain.open {
        if let Some(held) = context.of.logs.held(id) {
            if held.has_gap || held.entries == 0 {
                chain = chain.closed(held.emptied(id));
                ops.push(Op::delete(context.keys.wal_ledger(id)));
            }
        } else if let (record, true) = context.open_on_bookies(id).await? {
            chain = chain.closed(record.emptied());
            ops.push(Op::delete(context.keys.ledger(id)));
        }
    }
    if chain == old {
        return Ok(None);
    }
    if chain.open.is_none()
        && let Some(locator) = context.of.locator
        && let Some((newest, quorum)) = chain.closed.last().map(|ledger| (ledger.id, ledger.quorum))
    {
        for &id in
            context.inventory.ledgers(LedgerKind::CursorLog, chain.log_id).iter().filter(|id| **id > newest)
        {
            let Some(record) = locator.adopt(id, quorum, context.of.op_id).await? else {
                continue;
            };
            chain.next_ordinal = chain.next_ordinal.max(record.attributes.ordinal + 1);
            chain.closed.extend(record.closed());
            ops.push(context.own_record(&record));
        }
    }
    context.replace(stored, chain.encode(), ops).await?;
    let has_entries = chain.open.is_some() || chain.closed.iter().any(|ledger| ledger.last.is_some());
    Ok(Some(if has_entries { Outcome::Continued } else { Outcome::Lost }))
}
