//! Whether an open ledger lacks copies that its record does not tell of: by damage that a store has found, or because its writer ended before
//! all members had the tail. Nothing is repaired here: its owner closes it for that. But it is not whole meanwhile, and must be looked at once
//! it is closed.
//!
//! A store counts damage for as long as it keeps the file, so that the count says nothing of one ledger: the store is asked.

use super::plan::{self, Job};
use crate::record::LedgerRecord;
use crate::rpc::{BookieRef, BookieRpc, ControlError, IdRange, Presence};
use geminga_common::ids::{EntryId, LedgerId};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The highest id that a store tells of.
const NO_END: EntryId = EntryId(u64::MAX - 1);

/// A member of an open ledger's last fragment that lacks something up to `last`, and that id. `None` for `last`: the highest that a member has.
/// What is being written is on its way to some for a moment: ask again, up to the same id. Of a ledger that is being deleted nobody lacks anything.
///
/// # Errors
/// A member cannot tell.
pub async fn behind(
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

/// One look at open ledgers.
pub struct Inquiry<'i> {
    rpc: &'i dyn BookieRpc,
    /// Who did not answer is not waited for once more for each ledger.
    silent: Mutex<BTreeSet<BookieRef>>,
}

impl<'i> Inquiry<'i> {
    /// One that has asked nobody yet.
    #[must_use]
    pub fn new(rpc: &'i dyn BookieRpc) -> Self {
        Self { rpc, silent: Mutex::default() }
    }

    /// Whether a member that is `damaged` cannot read something that it is to hold of this ledger, or cannot be asked.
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
        // Doubt may be of ids that were never written. The end is found first and the member asked anew: the ledger grows meanwhile.
        if job.ids.last == NO_END {
            let (mut last, mut sure) = (None, 0);
            for any in &record.fragments[job.fragment].ensemble {
                let has = match any {
                    Some(any) => self.ask(any, record.id, job.ids).await,
                    None => Some(Presence::default()),
                };
                let Some(has) = has else { continue };
                last = last.max(has.present.last().map(|run| run.last));
                sure += u32::from(has.doubtful.is_empty());
            }
            // Nobody has anything: it is empty unless so many are in doubt as acknowledge.
            let Some(last) = last else { return record.quorum.ensemble() - sure >= record.quorum.ack() };
            job.ids.last = last;
        }
        let has = self.ask(member, record.id, job.ids).await;
        has.is_none_or(|has| plan::first_missing(record.quorum, &job, &has.present).is_some())
    }

    /// `None`: it cannot tell now. Of a ledger that was deleted meanwhile nothing is in doubt.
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
