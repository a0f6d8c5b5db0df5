//! The destination's side of a repair: a bookie reads the entries that it lacks from the other members of a
//! fragment and stores them.
//!
//! It stores only entries with a valid checksum and skips those that it already has. A call returns after
//! [`Replicate::bytes_max`] bytes, so that the driver sees progress and can switch to another destination.

use crate::entry::Entry;
use crate::ledgers::LedgerView;
use crate::ledgers::hedge::Hedge;
use crate::ledgers::read;
use crate::record::Fragment;
use crate::rpc::{
    AddError, BookieRef, BookieRpc, ControlError, IdRange, Presence, ReadClass, Replicate, ReplicateError,
    Replicated,
};
use futures::future::BoxFuture;
use geminga_common::ids::{EntryId, LedgerId};

/// The most bytes that a repair requests from a source bookie in one read. This bounds its memory use.
const READ_BYTES: usize = 1 << 20;

/// The destination bookie's storage, to which a repair writes the copied entries.
pub trait Sink: Send + Sync {
    /// Returns the destination bookie's id and incarnation.
    fn me(&self) -> BookieRef;
    /// Returns which of the entries `ids` of a ledger the destination bookie durably holds.
    fn presence(&self, ledger: LedgerId, ids: IdRange) -> BoxFuture<'_, Result<Presence, ControlError>>;
    /// Stores copies regardless of the ledger's term. Completes when they are durable.
    fn store(&self, ledger: LedgerId, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), AddError>>;
}

/// Returns the first range of consecutive ids at or after `from` that the destination bookie should hold and
/// that are not in `present`.
fn next_gap(request: &Replicate, present: &[IdRange], from: EntryId) -> Option<IdRange> {
    let wanted = |id: EntryId| request.quorum.write_set(id).contains(request.slot);
    let mut first = from;
    loop {
        if first > request.ids.last {
            return None;
        }
        if let Some(run) = present.iter().find(|run| run.first <= first && first <= run.last) {
            first = run.last.next();
        } else if wanted(first) {
            break;
        } else {
            first = first.next();
        }
    }
    let until = present.iter().map(|run| run.first).find(|at| *at > first);
    let end = until.and_then(EntryId::previous).map_or(request.ids.last, |end| end.min(request.ids.last));
    let mut last = first;
    while last < end && wanted(last.next()) {
        last = last.next();
    }
    Some(IdRange { first, last })
}

/// Copies missing entries until the range is complete or `request.bytes_max` is reached.
///
/// # Errors
/// No source returned an entry, or the local store failed the presence check or rejected the entries.
pub async fn pull(
    rpc: &dyn BookieRpc,
    sink: &dyn Sink,
    request: &Replicate,
) -> Result<Replicated, ReplicateError> {
    let me = sink.me();
    let mut ensemble = request.ensemble.clone();
    for member in ensemble.iter_mut().filter(|member| member.as_ref() == Some(&me)) {
        *member = None;
    }
    let fragments = vec![Fragment { first: EntryId(0), ensemble }];
    let view = LedgerView { id: request.ledger, quorum: request.quorum, fragments, wal: None };
    let presence = sink.presence(request.ledger, request.ids).await?;
    let hedge = Hedge::default();
    let mut done = Replicated { next: None, entries: 0, bytes: 0 };
    let mut at = request.ids.first;
    while let Some(gap) = next_gap(request, &presence.present, at) {
        if done.bytes >= request.bytes_max {
            done.next = Some(gap.first);
            return Ok(done);
        }
        let unreadable = ReplicateError::Unreadable(gap.first);
        let plan = read::plan(&view, gap.first, gap.last, READ_BYTES, ReadClass::Repair)
            .ok_or(unreadable.clone())?;
        let entries = read::run(rpc, &hedge, plan).await.map_err(|_| unreadable)?;
        at = entries.last().map_or(gap.last, |entry| entry.id).next();
        done.entries += entries.len() as u64;
        done.bytes += entries.iter().map(|entry| entry.size() as u64).sum::<u64>();
        sink.store(request.ledger, entries).await.map_err(ReplicateError::Store)?;
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::QuorumSpec;

    #[test]
    fn gaps_are_the_missing_entries_of_the_slot() {
        let ids = |first, last| IdRange { first: EntryId(first), last: EntryId(last) };
        let request = |quorum: QuorumSpec, slot| Replicate {
            ledger: LedgerId(1),
            quorum,
            slot,
            ensemble: Vec::new(),
            ids: ids(0, 9),
            bytes_max: 1,
        };
        let all = request(QuorumSpec::new(3, 3, 2).unwrap(), 0);
        assert_eq!(next_gap(&all, &[], EntryId(0)), Some(ids(0, 9)));
        assert_eq!(next_gap(&all, &[ids(0, 3), ids(6, 7)], EntryId(0)), Some(ids(4, 5)));
        assert_eq!(next_gap(&all, &[ids(0, 3), ids(6, 7)], EntryId(6)), Some(ids(8, 9)));
        assert_eq!(next_gap(&all, &[ids(0, 20)], EntryId(0)), None);
        let striped = request(QuorumSpec::new(4, 2, 2).unwrap(), 1);
        let wanted: Vec<u64> =
            (0..10).filter(|id| striped.quorum.write_set(EntryId(*id)).contains(1)).collect();
        let mut seen = Vec::new();
        let mut at = EntryId(0);
        while let Some(gap) = next_gap(&striped, &[], at) {
            seen.extend(gap.first.0..=gap.last.0);
            at = gap.last.next();
        }
        assert_eq!(seen, wanted);
    }
}
