//! Detects missing copies that an open ledger's record does not show: a bookie found corruption, or the
//! writer stopped before all members had the last entries. This module repairs nothing. Such a ledger counts
//! as under-replicated until its owner closes it and repair checks it.
//!
//! The corruption count in a bookie's record does not say which ledgers are affected, and it stays until the
//! corrupt file is deleted. This module therefore asks the bookie which entries it has.

use super::plan::{self, Job};
use crate::record::LedgerRecord;
use crate::rpc::{BookieRef, BookieRpc, ControlError, IdRange, Presence};
use geminga_common::ids::{EntryId, LedgerId};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The highest valid entry id, used as the end of an unbounded range.
const NO_END: EntryId = EntryId(u64::MAX - 1);

/// Finds a member of an open ledger's last fragment that lacks an entry up to `last`, and returns it with
/// `last`. If `last` is `None`, the highest id on any member is used. Entries in flight are briefly missing
/// on some members, so confirm the result with a second call for the same id. Returns `None` for a deleted
/// ledger.
///
/// # Errors
/// A member could not be asked which entries it has.
pub async fn lagging_member(
    rpc: &dyn BookieRpc,
    record: &LedgerRecord,
    last: Option<EntryId>,
) -> Result<Option<(BookieRef, EntryId)>, ControlError> {
    let Some((fragment, tail)) = record.fragments.iter().enumerate().next_back() else { return Ok(None) };
    let mut answers = Vec::new();
    for (slot, member) in (0..).zip(&tail.ensemble) {
        let Some(member) = member else { continue };
        match rpc.presence(member, record.id, IdRange { first: tail.first, last: NO_END }).await {
            Err(ControlError::Tombstoned) => return Ok(None),
            has => answers.push((slot, member, has?.present)),
        }
    }
    let highest = answers.iter().filter_map(|(.., present)| present.last()).map(|run| run.last).max();
    let Some(last) = last.or(highest) else { return Ok(None) };
    Ok(answers.into_iter().find_map(|(slot, member, present)| {
        let job = Job { fragment, slot, ids: IdRange { first: tail.first, last }, keep: None, copies: 0 };
        plan::first_missing(record.quorum, &job, &present).map(|_| (member.clone(), last))
    }))
}

/// One scan of open ledgers for missing copies.
pub struct OpenLedgerScan<'i> {
    rpc: &'i dyn BookieRpc,
    /// Bookies that failed to answer a request. The scan skips them, so that it does not wait for a timeout
    /// on every ledger.
    silent: Mutex<BTreeSet<BookieRef>>,
}

impl<'i> OpenLedgerScan<'i> {
    /// Starts a scan of open ledgers for missing copies.
    #[must_use]
    pub fn new(rpc: &'i dyn BookieRpc) -> Self {
        Self { rpc, silent: Mutex::default() }
    }

    /// Returns whether any of this ledger's bookies for which `damaged` is true lacks an entry that it should
    /// hold, or does not answer.
    pub async fn may_lack_copies(&self, record: &LedgerRecord, damaged: impl Fn(&BookieRef) -> bool) -> bool {
        for (at, fragment) in record.fragments.iter().enumerate() {
            let last = record.fragments.get(at + 1).and_then(|next| next.first.previous());
            let ids = IdRange { first: fragment.first, last: last.unwrap_or(NO_END) };
            for (slot, member) in (0..).zip(&fragment.ensemble) {
                let Some(member) = member.as_ref().filter(|member| damaged(member)) else { continue };
                if self.lacks(record, Job { fragment: at, slot, ids, keep: None, copies: 0 }, member).await {
                    return true;
                }
            }
        }
        false
    }

    async fn lacks(&self, record: &LedgerRecord, mut job: Job, member: &BookieRef) -> bool {
        if self.ask(member, record.id, job.ids).await.is_some_and(|has| has.doubtful.is_empty()) {
            return false;
        }
        // A range that is in doubt because of corruption may cover ids that were never written. Find the last
        // entry first and then ask the member again, because the ledger is still growing.
        if job.ids.last == NO_END {
            let mut last = None;
            let mut sure = 0;
            for any in &record.fragments[job.fragment].ensemble {
                let has = match any {
                    Some(any) => self.ask(any, record.id, job.ids).await,
                    None => Some(Presence::default()),
                };
                let Some(has) = has else { continue };
                last = last.max(has.present.last().map(|run| run.last));
                sure += u32::from(has.doubtful.is_empty());
            }
            // No bookie reported an entry. The ledger is empty, unless the bookies that are corrupt or did
            // not answer could form an ack quorum.
            let Some(last) = last else { return record.quorum.ensemble() - sure >= record.quorum.ack() };
            job.ids.last = last;
        }
        let has = self.ask(member, record.id, job.ids).await;
        has.is_none_or(|has| plan::first_missing(record.quorum, &job, &has.present).is_some())
    }

    /// Asks a bookie which of the entries `ids` it has. Returns `None` if the bookie does not answer, and an
    /// empty result for a deleted ledger.
    async fn ask(&self, member: &BookieRef, ledger: LedgerId, ids: IdRange) -> Option<Presence> {
        if self.silent.lock().contains(member) {
            return None;
        }
        match self.rpc.presence(member, ledger, ids).await {
            Ok(presence) => Some(presence),
            Err(ControlError::Tombstoned) => Some(Presence::default()),
            Err(_) => {
                self.silent.lock().insert(member.clone());
                None
            }
        }
    }
}
