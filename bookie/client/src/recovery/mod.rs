//! Ledger recovery. [`state`] makes the decisions and `recover` performs the I/O. Steps R0 to R7 are
//! specified in `docs/internals/ledger-protocol.md`.
//!
//! Recovering a healthy ledger takes one metadata write, one round trip to the bookies and a second metadata
//! write. The future can be dropped at any point: the ledger stays `Recovering`, and the next recovery starts
//! again at a higher term. The deadline applies to each attempt. An attempt that cannot determine the last
//! entry never closes the ledger.

mod diagnostics;
mod member;
pub mod resume;
pub(crate) mod slow_bookies;
pub mod state;
#[cfg(test)]
mod tests;

use crate::ledgers::client::{Inner, seal};
use crate::ledgers::{RecoverError, Recovered, read};
use crate::ownership::{Ownership, READMITTED_TERM};
use crate::placement::Scope;
use crate::quorum::SlotSet;
use crate::record::{ClosedLedger, LedgerRecord, LedgerState};
use crate::repair::former_holders::{self, members};
use crate::rpc::{
    Add, AddError, BookieRef, ControlError, IdRange, Read, ReadAnswer, ReadClass, Skipped, Tail,
};
use crate::writer::state::ChangeOutcome;
use diagnostics::Diagnostics;
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn, TxnOutcome};
use geminga_common::retry::Backoff;
use geminga_common::tasks::OnFailure;
use slow_bookies::FenceWait;
use state::{BATCH_BYTES, Effect, State, Verdict};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Maximum number of attempts to recover a ledger, when other processes keep changing its metadata record.
const ROUNDS_MAX: u32 = 8;
/// Delay, before jitter, between attempts to recover a ledger whose record another process has changed.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(2560));
/// Delay, before jitter, between retries of a metadata write whose outcome is unknown.
const WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

/// Recovery timeouts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timing {
    /// The shortest time that an attempt waits for all bookies to confirm the fence; it waits longer for a
    /// bookie that is only busy. It then proceeds as soon as enough have confirmed it to stop the old writer.
    pub slow_bookie_wait: Duration,
    /// How long one attempt to recover a ledger may take.
    pub deadline: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self { slow_bookie_wait: Duration::from_millis(300), deadline: Duration::from_secs(10) }
    }
}

/// A bookie response or timer that a recovery attempt waits for.
enum Event {
    Tail(u32, Result<Tail, ControlError>),
    Read(u32, EntryId, ReadAnswer),
    Last(Option<crate::entry::Entry>),
    Added(u32, u32, (EntryId, EntryId), Result<(), AddError>),
    Patience,
    Deadline,
}

type Waiting = FuturesUnordered<BoxFuture<'static, Event>>;

/// How one attempt to recover a ledger ended.
enum Attempt {
    Close(Box<LedgerRecord>, Box<State>, BTreeSet<BookieRef>),
    /// The last entry could not be determined. The string lists the bookies that failed.
    Undecided(String),
    Superseded,
}

/// Recovers and closes a ledger (steps R0 to R7 in `docs/internals/ledger-protocol.md`).
pub(crate) async fn recover(
    inner: Arc<Inner>,
    id: LedgerId,
    owner: Ownership,
) -> Result<Recovered, RecoverError> {
    let guarded = |ops| Txn { compares: owner.recovery_guard().to_vec(), ops };
    let mut reported = Term(0);
    for round in 0..ROUNDS_MAX {
        if round > 0 {
            tokio::time::sleep(inner.jitter(ROUND_BACKOFF.bound(round - 1))).await;
        }
        let Some((record, revision)) = inner.record(id).await? else {
            return Err(RecoverError::NoRecord(id));
        };
        if record.closed().is_some() {
            return recovered(&inner, record, revision, None).await;
        }
        let state = LedgerState::Recovering;
        let term = owner.recovery_term(record.term.max(reported));
        let ours = LedgerRecord { state, term, op_id: inner.op_id(), resumable: false, ..record };
        let Some(revision) = write_record(&inner, &ours, revision, &guarded(Vec::new())).await? else {
            continue;
        };
        let members = members(&ours.fragments);
        let before = ours.fragments.clone();
        match attempt(&inner, ours, revision, &mut reported).await {
            Attempt::Undecided(why) => {
                let damaged = inner.only_copy_damaged(&members, id);
                return Err(damaged
                    .map_or(RecoverError::Undecided(id, why), |place| RecoverError::Damaged(id, place)));
            }
            Attempt::Superseded => {}
            Attempt::Close(record, state, bookies) => {
                let closed = LedgerRecord { op_id: inner.op_id(), ..*record };
                let notes = former_holders::holder_updates(&inner.keys, id, &before, &closed.fragments);
                let Some(revision) = write_record(&inner, &closed, revision, &guarded(notes)).await? else {
                    continue;
                };
                let last = closed.closed().expect("`Effect::Close` carries a closed record").last;
                let sealing = inner.clone();
                inner.tasks.spawn(
                    "seal",
                    OnFailure::Log,
                    async move { seal(&sealing, bookies, id, last).await },
                );
                return recovered(&inner, closed, revision, Some(*state)).await;
            }
        }
    }
    Err(RecoverError::Superseded(id))
}

/// Writes the record if the stored one is at revision `over`. Returns `None` if another write came first.
/// Retries a few times while the outcome is unknown.
async fn write_record(
    inner: &Inner,
    record: &LedgerRecord,
    over: Revision,
    with: &Txn,
) -> Result<Option<Revision>, RecoverError> {
    let mut tries = 0;
    loop {
        match inner.replace_once(record, over, with).await {
            Ok(ChangeOutcome::Committed(revision)) => return Ok(Some(revision)),
            Ok(ChangeOutcome::Lost(Some((_, now)))) if now == over => {
                return Err(RecoverError::NotOwner(record.id));
            }
            Ok(ChangeOutcome::Lost(_)) => return Ok(None),
            Err(error) => back_off_or_fail(inner, error, &mut tries).await?,
        }
    }
}

/// Sleeps before retrying an idempotent write whose outcome is unknown. Returns the error if it is of another
/// kind or after five retries.
async fn back_off_or_fail(inner: &Inner, error: MetaError, tries: &mut u32) -> Result<(), MetaError> {
    if !matches!(error, MetaError::Unknown(_)) || *tries >= 5 {
        return Err(error);
    }
    tokio::time::sleep(inner.jitter(WRITE_BACKOFF.bound(*tries))).await;
    *tries += 1;
    Ok(())
}

/// Commits `notes`, which list bookies that may receive copies of the ledger, so that deleting the ledger
/// reaches them. Returns false and writes nothing if the ledger's record is no longer at revision `over`.
async fn record_holders(
    inner: &Inner,
    id: &LedgerId,
    over: Revision,
    notes: Vec<Op>,
) -> Result<bool, MetaError> {
    let mut tries = 0;
    while !notes.is_empty() {
        let compares = vec![Compare::ModRevision(inner.keys.ledger(*id), over)];
        match inner.meta.txn(Txn { compares, ops: notes.clone() }).await {
            Ok(TxnOutcome::Committed(_)) => break,
            Ok(TxnOutcome::CompareFailed) => return Ok(false),
            Err(error) => back_off_or_fail(inner, error, &mut tries).await?,
        }
    }
    Ok(true)
}

/// Raises `reported` to the terms that bookies report. After a metadata rollback, they can be from higher epochs.
async fn attempt(inner: &Arc<Inner>, record: LedgerRecord, over: Revision, reported: &mut Term) -> Attempt {
    let mut effects = Vec::new();
    let mut bookies = members(&record.fragments);
    let mut state = State::start(record, &mut effects);
    let mut waiting = Waiting::new();
    let mut diagnostics = Diagnostics::default();
    let mut fences = FenceWait::new(&inner.silences, &inner.recovery, Instant::now());
    let fence_timer = |until| sleep_until(until).map(|()| Event::Patience).boxed();
    waiting.push(fence_timer(fences.until));
    waiting.push(tokio::time::sleep(inner.recovery.deadline).map(|()| Event::Deadline).boxed());
    loop {
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                diagnostics.on_call(&effect);
                if let Effect::Fence { slot, to, .. } = &effect {
                    fences.sent(*slot, &to.id);
                }
                match effect {
                    Effect::Close(record) => return Attempt::Close(record, Box::new(state), bookies),
                    Effect::Stop(Verdict::Undecided) => {
                        return Attempt::Undecided(diagnostics.describe(state.record()));
                    }
                    Effect::Stop(Verdict::Superseded) => return Attempt::Superseded,
                    Effect::Place(slots) => {
                        let Some(found) = replacements(inner, &state, slots, over).await else {
                            return Attempt::Superseded;
                        };
                        bookies.extend(found.iter().map(|(_, bookie)| bookie.clone()));
                        state.on_replacements(&found, &mut effects);
                    }
                    effect => waiting.push(start_call(inner, state.record(), effect)),
                }
            }
        }
        // This cannot wait forever: `waiting` includes the deadline timer, which ends the attempt.
        match waiting.next().await.inspect(|answer| diagnostics.on_answer(state.record().id, answer)) {
            Some(Event::Tail(slot, result)) => {
                fences.ended(slot, result.is_ok());
                if let Err(ControlError::StaleTerm(term)) = result
                    && term < READMITTED_TERM
                {
                    *reported = term.max(*reported);
                }
                state.on_tail(slot, result, &mut effects);
            }
            Some(Event::Read(slot, first, answer)) => state.on_read(slot, first, answer, &mut effects),
            Some(Event::Last(entry)) => state.on_last(entry, &mut effects),
            Some(Event::Added(slot, generation, ids, result)) => {
                state.on_added(slot, generation, ids, result, &mut effects);
            }
            Some(Event::Patience) if fences.extend(Instant::now()) => waiting.push(fence_timer(fences.until)),
            Some(Event::Patience) => state.on_slow_bookie_timeout(&mut effects),
            Some(Event::Deadline) => state.on_deadline(&mut effects),
            None => return Attempt::Undecided(diagnostics.describe(state.record())),
        }
    }
}

/// Chooses bookies for `slots`, and records them in metadata before they receive copies, so that a deletion
/// reaches them even if this attempt fails. Returns `None` if the ledger's record is no longer at `over`.
async fn replacements(
    inner: &Inner,
    state: &State,
    slots: SlotSet,
    over: Revision,
) -> Option<Vec<(u32, BookieRef)>> {
    let ledger = state.record().id;
    let members = state.members().cloned().collect::<Vec<_>>();
    let found = inner.placement.place(
        Scope::of(state.record()),
        slots.len() as usize,
        &state.staying(slots),
        &members,
    );
    let notes = found.iter().map(|to| former_holders::record_holder(&inner.keys, ledger, to));
    match record_holders(inner, &ledger, over, notes.collect()).await {
        Ok(recorded) => recorded.then(|| slots.iter().zip(found).collect()),
        Err(error) => {
            tracing::warn!(%ledger, %error, "cannot record a replacement bookie; recovery continues without it");
            Some(Vec::new())
        }
    }
}

/// Starts the bookie call that the recovery state machine requested with `effect`.
fn start_call(inner: &Arc<Inner>, record: &LedgerRecord, effect: Effect) -> BoxFuture<'static, Event> {
    let ledger = record.id;
    let term = record.term;
    match effect {
        Effect::Fence { slot, to, from } => {
            let fence = inner.rpc.fence_tail(&to, ledger, term, from);
            fence.map(move |result| Event::Tail(slot, result)).boxed()
        }
        Effect::Read { slot, to, first, last } => {
            let read = Read {
                ledger,
                first,
                last,
                bytes_max: BATCH_BYTES,
                class: ReadClass::Tail,
                skipped: Skipped::NONE,
            };
            inner.rpc.read(&to, read).map(move |answer| Event::Read(slot, first, answer)).boxed()
        }
        Effect::ReadLast(id) => {
            let inner = inner.clone();
            let record = record.clone();
            async move { Event::Last(read_one(&inner, &record, id).await) }.boxed()
        }
        Effect::Add(back) => {
            let ids = (back.entries[0].id, back.entries[back.entries.len() - 1].id);
            let slot = back.slot;
            let generation = back.generation;
            let add = Add {
                ledger,
                term,
                lac: back.lac,
                lafr: back.lafr,
                attributes: Some(record.attributes.clone()),
                entries: back.entries,
            };
            let (sender, answer) = futures::channel::oneshot::channel();
            // The receiver is gone if the recovery has ended.
            let done = Box::new(move |result| drop(sender.send(result)));
            inner.rpc.add(&back.to, add, done);
            answer
                .map(move |result| {
                    let result = result
                        .unwrap_or(Err(AddError::Unknown("the add request was dropped without an answer")));
                    Event::Added(slot, generation, ids, result)
                })
                .boxed()
        }
        Effect::Place(_) | Effect::Close(_) | Effect::Stop(_) => {
            // The caller handles these effects, so they never produce an event.
            futures::future::pending().boxed()
        }
    }
}

async fn read_one(inner: &Inner, record: &LedgerRecord, id: EntryId) -> Option<crate::entry::Entry> {
    let view = record.view();
    let plan = read::plan(&view, id, id, BATCH_BYTES, ReadClass::Tail)?;
    read::run(&*inner.rpc, &inner.hedge, plan).await.ok()?.into_iter().next()
}

fn log_accepted_loss(owner: &str, closed: &ClosedLedger, lost: &[IdRange]) {
    let runs: Vec<String> = lost.iter().map(|run| format!("{}..={}", run.first, run.last)).collect();
    let entries: u64 = lost.iter().map(|run| run.last.0 - run.first.0 + 1).sum();
    let last = closed.last.map_or_else(|| "none".to_owned(), |last| last.to_string());
    tracing::warn!(
        code = %Code::LOST_FOR_GOOD, %owner, ledger = %closed.id, %last, entries, lost = %runs.join(" "),
        "ledger closed after an accepted loss, at its last remaining entry; the listed acknowledged entries \
         and any later ones are permanently lost"
    );
}

/// Builds the result that `recover` returns from the ledger's closed metadata record.
async fn recovered(
    inner: &Arc<Inner>,
    record: LedgerRecord,
    revision: Revision,
    state: Option<State>,
) -> Result<Recovered, RecoverError> {
    let closed = record.closed().expect("the record is closed");
    let known = state.as_ref().zip(closed.last).and_then(|(state, last)| state.entry(last));
    let last_header = match (closed.last, known) {
        (None, _) => None,
        (Some(_), Some(entry)) => Some(entry.header),
        (Some(last), None) => {
            let unreadable = || RecoverError::Undecided(record.id, diagnostics::unreadable(&record, last));
            Some(read_one(inner, &record, last).await.ok_or_else(unreadable)?.header)
        }
    };
    let key = inner.keys.ledger(record.id);
    let compares = vec![Compare::ModRevision(key.clone(), revision)];
    // If the ledger needs repair, its closed record stays so that the repair task finds it.
    let ops = if closed.repair.is_empty() { vec![Op::delete(key)] } else { Vec::new() };
    let attributes = state.as_ref().and_then(State::attributes).cloned().unwrap_or(record.attributes);
    let lost = state.as_ref().and_then(State::lost);
    if let Some(lost) = lost {
        log_accepted_loss(&attributes.owner, &closed, lost);
    }
    let lost = lost.unwrap_or_default().to_vec();
    let term = record.term;
    Ok(Recovered { closed, compares, ops, revision, term, last_header, attributes: Some(attributes), lost })
}
