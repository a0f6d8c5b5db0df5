//! The repair driver: runs the copy jobs of one closed ledger and verifies each result.

use super::plan::{self, Job, MemberStatus, Needs};
use crate::injected_bugs::{InjectedBug, active};
use crate::placement::{Placement, Scope};
use crate::record::ClosedLedger;
use crate::rpc::{AddError, BookieRef, BookieRpc, ControlError, Replicate, ReplicateError};
use futures::future::BoxFuture;
use geminga_common::ids::EntryId;
use std::fmt;

/// The most bytes that one repair RPC asks a bookie to copy.
const CALL_BYTES: u64 = 16 << 20;
/// After this many consecutive repair RPCs that make no progress, the range is left to the next repair
/// attempt.
const IDLE_CALLS_MAX: u32 = 3;

/// Why a ledger is still under-replicated. The repair status endpoint returns the `Display` text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stuck {
    /// No bookie can take the copies.
    NoPlace,
    /// No source bookie returned this entry.
    Unreadable(EntryId),
    /// The destination bookie could not be recorded in the metadata store as holding copies, so a later
    /// deletion of the ledger would miss them.
    Unnoted(BookieRef),
    /// The destination rejected the copies.
    Refused(BookieRef, AddError),
    /// A call to the destination failed.
    Unreachable(BookieRef, ControlError),
    /// The destination bookie still lacks this entry after it was asked to copy it.
    Unproven(BookieRef, EntryId),
    /// Bookies of the ensemble that lack entries are unreachable, and repair waits for them to return.
    Waiting,
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPlace => write!(
                f,
                "no other bookie can take the copies; add a bookie, unless one is being repaired or will return"
            ),
            Self::Unreadable(id) => write!(f, "entry {id} cannot be read from any bookie now"),
            Self::Unnoted(to) => write!(f, "cannot record in the metadata that bookie {to} receives copies"),
            Self::Refused(to, error) => write!(f, "bookie {to} rejected the copies: {error}"),
            Self::Unreachable(to, error) => write!(f, "cannot copy entries to bookie {to}: {error}"),
            Self::Unproven(to, id) => write!(f, "bookie {to} does not have entry {id} after copying"),
            Self::Waiting => write!(f, "waiting for an unreachable bookie that lacks entries of this ledger"),
        }
    }
}

/// The dependencies of a repair.
pub struct RepairDeps<'m> {
    /// The transport for calls to bookies.
    pub rpc: &'m dyn BookieRpc,
    /// Chooses destination bookies.
    pub placement: &'m dyn Placement,
    /// The name of the ledger's topic, or of the bundle of its cursor log.
    pub owner: &'m str,
    /// Returns the status of an ensemble member.
    pub status: &'m (dyn Fn(&BookieRef) -> MemberStatus + Sync),
    /// Called after each repair RPC with the number of entries and bytes that the bookie copied.
    pub copied: &'m (dyn Fn(u64, u64) + Sync),
    /// Durably records that a bookie outside the ensemble is about to receive copies
    /// ([`super::former_holders::record_holder`]), so that deleting the ledger reaches it even if this repair
    /// fails. Returns false if the write failed.
    pub note: &'m (dyn Fn(&BookieRef) -> BoxFuture<'m, bool> + Sync),
    /// Limits the rate of copying: awaited after each repair RPC, with the bytes that it copied.
    pub throttle: Option<&'m (dyn Fn(u64) -> BoxFuture<'m, ()> + Sync)>,
}

/// The result of a repair attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The updated ledger, which the caller must write to the metadata store. It equals the input if nothing
    /// was repaired.
    pub ledger: ClosedLedger,
    /// Why the ledger is still under-replicated; `None` if it is fully replicated.
    pub stuck: Option<Stuck>,
}

/// Repairs as much of a ledger as is currently possible. Dropping the future is safe: the next attempt reuses
/// the copies already made.
pub async fn repair(deps: &RepairDeps<'_>, ledger: ClosedLedger) -> Outcome {
    let mut now = ledger;
    let mut stuck = None;
    let Needs { jobs, waiting } = plan::needs(&now, deps.status);
    for job in jobs {
        match run(deps, &now, &job).await {
            Ok(member) => now = plan::apply(&now, &job, &member),
            Err(why) => stuck = Some(why),
        }
    }
    let stuck = stuck.or_else(|| (waiting > 0).then_some(Stuck::Waiting));
    Outcome { ledger: now, stuck }
}

/// Replaces `bookie` in every fragment of a ledger that has entries, as far as is currently possible. The
/// bookie may serve as a source. Dropping the future is safe.
pub async fn move_off(deps: &RepairDeps<'_>, ledger: ClosedLedger, bookie: &BookieRef) -> Outcome {
    let mut outcome = Outcome { ledger, stuck: None };
    for job in plan::jobs_to_leave(&outcome.ledger, bookie) {
        match run(deps, &outcome.ledger, &job).await {
            Ok(member) => outcome.ledger = plan::apply(&outcome.ledger, &job, &member),
            Err(why) => outcome.stuck = Some(why),
        }
    }
    outcome
}

/// Checks that bookies with known corruption still hold their entries of this ledger, and makes them copy any
/// missing ones. Returns whether anything was copied. The ledger's record does not change.
///
/// # Errors
/// A member cannot be checked, or its missing entries cannot be copied now.
pub async fn restore_corrupt_copies(
    deps: &RepairDeps<'_>,
    ledger: &ClosedLedger,
    damaged: impl Fn(&BookieRef) -> bool,
) -> Result<bool, Stuck> {
    let mut fetched = false;
    for (fragment, members) in ledger.fragments.iter().map(|fragment| &fragment.ensemble).enumerate() {
        let Some(ids) = plan::ids_of(ledger, fragment) else { continue };
        for (slot, member) in members.iter().enumerate() {
            let Some(member) = member.as_ref().filter(|member| damaged(member)) else { continue };
            let job = Job { fragment, slot: slot as u32, ids, keep: Some(member.clone()), copies: 0 };
            match verify(deps, ledger, &job, member).await {
                Ok(()) => {}
                Err(Stuck::Unproven(..)) => {
                    run(deps, ledger, &job).await?;
                    fetched = true;
                }
                Err(stuck) => return Err(stuck),
            }
        }
    }
    Ok(fetched)
}

/// Returns whether every entry of this ledger that the bookie `lost` should hold is also on a healthy bookie
/// that readers would ask for it. It asks the bookies instead of trusting the ledger's record.
pub async fn held_elsewhere(deps: &RepairDeps<'_>, ledger: &ClosedLedger, lost: &BookieRef) -> bool {
    if active(InjectedBug::ReleaseUnchecked) {
        return true;
    }
    for (fragment, members) in ledger.fragments.iter().map(|fragment| &fragment.ensemble).enumerate() {
        let Some(ids) = plan::ids_of(ledger, fragment) else { continue };
        let Some(slot) = members.iter().position(|member| member.as_ref() == Some(lost)) else { continue };
        let job = Job { fragment, slot: slot as u32, ids, keep: None, copies: 0 };
        let sound = |member: &&BookieRef| *member != lost && (deps.status)(member) == MemberStatus::Healthy;
        let mut held = Vec::new();
        for (slot, member) in (0..).zip(members) {
            let Some(member) = member.as_ref().filter(sound) else { continue };
            // A bookie that does not answer counts as having no entries.
            held.push((slot, deps.rpc.presence(member, ledger.id, ids).await.unwrap_or_default().present));
        }
        if plan::first_without_other_copy(ledger.quorum, &job, &held).is_some() {
            return false;
        }
    }
    true
}

async fn run(deps: &RepairDeps<'_>, ledger: &ClosedLedger, job: &Job) -> Result<BookieRef, Stuck> {
    let span = geminga_common::span!("ledger.repair", ledger = %ledger.id, owner = deps.owner);
    geminga_common::trace::traced(span, restore_copy(deps, ledger, job)).await
}

async fn restore_copy(deps: &RepairDeps<'_>, ledger: &ClosedLedger, job: &Job) -> Result<BookieRef, Stuck> {
    let to = match &job.keep {
        Some(member) => member.clone(),
        None => {
            let to = destination(deps, ledger, job).ok_or(Stuck::NoPlace)?;
            if !(deps.note)(&to).await {
                return Err(Stuck::Unnoted(to));
            }
            to
        }
    };
    copy(deps, ledger, job, &to).await?;
    verify(deps, ledger, job, &to).await?;
    if let Err(error) = deps.rpc.seal(&to, ledger.id, ledger.last).await {
        // Sealing only tells the bookie where the ledger ends. The copies are valid without it.
        tracing::debug!(ledger = %ledger.id, bookie = %to, %error, "cannot seal the repaired copy");
    }
    Ok(to)
}

/// Chooses a bookie outside the ensemble for the job's slot, taking the location of the remaining members
/// into account.
fn destination(deps: &RepairDeps<'_>, ledger: &ClosedLedger, job: &Job) -> Option<BookieRef> {
    let members = &ledger.fragments[job.fragment].ensemble;
    let slot = job.slot;
    let all: Vec<BookieRef> = members.iter().flatten().cloned().collect();
    let stays = |(at, member): (usize, &Option<BookieRef>)| member.clone().filter(|_| at != slot as usize);
    let keep: Vec<BookieRef> = members.iter().enumerate().filter_map(stays).collect();
    deps.placement.place(Scope { owner: deps.owner, quorum: ledger.quorum }, 1, &keep, &all).pop()
}

async fn copy(deps: &RepairDeps<'_>, ledger: &ClosedLedger, job: &Job, to: &BookieRef) -> Result<(), Stuck> {
    let mut request = Replicate {
        ledger: ledger.id,
        quorum: ledger.quorum,
        slot: job.slot,
        ensemble: ledger.fragments[job.fragment].ensemble.clone(),
        ids: job.ids,
        bytes_max: CALL_BYTES,
    };
    let mut idle = 0;
    loop {
        let done = match deps.rpc.replicate(to, request.clone()).await {
            Ok(done) => done,
            Err(ReplicateError::Unreadable(id)) => return Err(Stuck::Unreadable(id)),
            Err(ReplicateError::Store(error)) => return Err(Stuck::Refused(to.clone(), error)),
            Err(ReplicateError::Call(error)) => return Err(Stuck::Unreachable(to.clone(), error)),
        };
        (deps.copied)(done.entries, done.bytes);
        if let Some(throttle) = deps.throttle {
            throttle(done.bytes).await;
        }
        match done.next {
            None => return Ok(()),
            Some(next) => {
                idle = if next > request.ids.first { 0 } else { idle + 1 };
                if idle >= IDLE_CALLS_MAX {
                    return Err(Stuck::Unproven(to.clone(), next));
                }
                request.ids.first = next;
            }
        }
    }
}

async fn verify(
    deps: &RepairDeps<'_>,
    ledger: &ClosedLedger,
    job: &Job,
    to: &BookieRef,
) -> Result<(), Stuck> {
    let presence = deps.rpc.presence(to, ledger.id, job.ids).await;
    let presence = presence.map_err(|error| Stuck::Unreachable(to.clone(), error))?;
    match plan::first_missing(ledger.quorum, job, &presence.present) {
        None => Ok(()),
        Some(id) => Err(Stuck::Unproven(to.clone(), id)),
    }
}

#[cfg(test)]
mod tests;
