//! The write path: orders appends, ledger rollovers and other changes of the topic record.
//!
//! At most one transaction on the record is in flight. A rollover is a single transaction that closes ledger
//! n, adds it to the chain and opens ledger n+1. Nothing is sent to n+1 until that transaction is known to be
//! committed; appends queue in the meantime. The id of n+1 is allocated early, while n still takes appends.

use super::append::Appends;
use super::background::Background;
use super::commit::{self, Committed, Outcome};
use super::committed_record::{CommittedRecord, Obsolete, PendingUpdate, Update};
use super::config::Retention;
use super::context::Context;
use super::entry::Append;
use super::error::{AppendFailure, AppendRefused, ChangeError, PoisonReason};
use super::event::{Event, EventKind, Output, RefreshedRecord};
use super::history::{LayoutChange, Lookup};
use super::jobs::Job;
use super::state::{Change, OpenTail};
use super::tail::Tail;
use super::tombstones;
use geminga_bookie_client::ledgers::{ClosePlan, Target, WriterEvent};
use geminga_common::ids::{LedgerId, Position};
use geminga_common::metadata::Txn;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use std::collections::VecDeque;
use std::task::Poll;
use tracing::Instrument as _;

/// Maximum number of entries that are passed to the ledger writer in one call.
const BATCH_MAX: usize = 1024;
/// Maximum number of ledgers that one transaction trims. Each may add a tombstone and an object deletion
/// record, and the transaction's other writes must fit too.
const TRIM_MAX: usize = 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Life {
    Alive,
    /// New appends are refused. Accepted ones are still sent.
    Closing,
    /// The managed ledger is closed, deleted or permanently failed.
    Dead,
}

/// The state of a managed ledger that appends and changes of the topic record modify.
pub(super) struct WritePath {
    pub(super) record: CommittedRecord,
    pub(super) tail: Tail,
    pub(super) appends: Appends,
    pub(super) life: Life,
    /// Entries made durable since the topic was opened.
    pub(super) entries_added: u64,
    jobs: VecDeque<Job>,
    pub(super) background: Background,
    /// A ledger is to be opened although no entry waits for it.
    opens_early: bool,
    /// The open ledger has an outdated storage class, or is empty and has an outdated quorum, so entries wait for its rollover.
    awaits_roll: bool,
    /// The metadata transaction in flight, and the requested change, if any, that it completes.
    committing: Option<(PendingUpdate, Option<Job>)>,
    /// The durable cursor floor and the retention from the latest trim request.
    trim_limits: Option<(Option<Position>, Retention)>,
    /// Outputs that the topic's task collects with its next event or tick.
    deferred: Vec<Output>,
    rng: Rng,
}

impl WritePath {
    pub(super) fn new(record: CommittedRecord, tail: Tail) -> Self {
        Self {
            record,
            tail,
            appends: Appends::default(),
            life: Life::Alive,
            entries_added: 0,
            jobs: VecDeque::new(),
            background: Background::default(),
            opens_early: false,
            awaits_roll: false,
            committing: None,
            trim_limits: None,
            deferred: Vec::new(),
            rng: Rng::from_system(),
        }
    }

    // ---- requests -----------------------------------------------------------------------------------------

    pub(super) fn append(&mut self, cx: &Context, entries: Vec<Append>) -> Result<(), AppendRefused> {
        match self.life {
            _ if self.record.state.terminated => return Err(AppendRefused::Terminated),
            Life::Dead => return Err(AppendRefused::Dead),
            Life::Closing => return Err(AppendRefused::Closing),
            Life::Alive => {}
        }
        let bytes = self.appends.check(&entries, &cx.deps.config)?;
        // The caller does not know yet that earlier entries failed. Fail these too, or they would be stored
        // ahead of the retries of the earlier ones.
        let unreported = self.deferred.iter_mut().find_map(|output| match output {
            Output::AppendFailed { count, .. } => Some(count),
            _ => None,
        });
        if let Some(failed) = unreported {
            *failed += entries.len() as u32;
            return Ok(());
        }
        self.appends.push(entries, bytes, &mut self.record.state, cx.deps.clock.wall_ms());
        self.advance_and_wake(cx);
        Ok(())
    }

    pub(super) fn expect_appends(&mut self, cx: &Context) {
        if self.tail.needs_ledger() {
            self.opens_early = true;
            self.advance_and_wake(cx);
        }
    }

    pub(super) fn set_target(&mut self, cx: &Context, target: Option<Target>) {
        let is_changed = std::mem::replace(&mut self.tail.target, target) != target;
        let is_opening = self.committing.as_ref().is_some_and(|(pending, _)| pending.update.create.is_some());
        let is_empty = self.record.state.open().map_or(is_opening, |open| open.sent == 0);
        let class = self.tail.next_target(cx).class();
        let has_other_class = self.tail.writer.as_ref().is_some_and(|writer| writer.class() != class);
        if is_changed && (is_empty || has_other_class) && self.life == Life::Alive && (cx.deps.may_change)() {
            self.awaits_roll = true;
            self.jobs.push_back(Job::Roll(None));
            self.advance_and_wake(cx);
        }
    }

    /// The number of ledgers that the transaction in flight removes.
    pub(super) fn trimming(&self) -> usize {
        self.committing.as_ref().map_or(0, |(pending, _)| pending.update.change.trim)
    }

    pub(super) fn trim(&mut self, cx: &Context, durable_floor: Option<Position>, retention: Retention) {
        if self.trim_limits.replace((durable_floor, retention)) != self.trim_limits {
            // The new limits may not need the ledgers for which a trim waits.
            self.background.waiting.retain(|job| !matches!(job, Job::Trim));
        }
        if self.life != Life::Dead
            && cx.deps.clock.wall_ms() >= self.tail.trims_from_ms
            && !self.pending_jobs().any(|job| matches!(job, Job::Trim))
            && (cx.deps.may_change)()
        {
            self.jobs.push_back(Job::Trim);
            self.advance_and_wake(cx);
        }
    }

    fn pending_jobs(&self) -> impl Iterator<Item = &Job> {
        let in_flight = self.committing.as_ref().and_then(|(_, job)| job.as_ref());
        self.jobs.iter().chain(&self.background.waiting).chain(in_flight)
    }

    pub(super) fn is_committing(&self) -> bool {
        self.committing.is_some()
    }

    /// Whether no change of the topic record is queued or in flight.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_committing() && self.pending_jobs().next().is_none()
    }

    pub(super) fn may_change_layout(&self) -> bool {
        self.life == Life::Alive && !self.pending_jobs().any(|job| matches!(job, Job::Layout(_)))
    }

    pub(super) fn change_layout(&mut self, cx: &Context, change: LayoutChange) {
        self.jobs.push_back(Job::Layout(Box::new(change)));
        self.advance_and_wake(cx);
    }

    /// Lets the changes that wait for a page or for their turn try again.
    pub(super) fn resume_background(&mut self) {
        self.jobs.extend(self.background.waiting.drain(..));
    }

    fn set_aside(&mut self, cx: &Context, job: Job, lookup: Option<Lookup>) -> bool {
        self.background.waiting.push(job);
        if let Some(lookup) = lookup {
            self.background.lookups.push(lookup);
            (cx.events)(Event(EventKind::Wake));
        }
        true
    }

    /// Queues a requested change of the topic record, or reports why it is refused.
    pub(super) fn request(&mut self, cx: &Context, job: Job) {
        if matches!(job, Job::Delete(_)) && self.life != Life::Dead {
            self.fail_queued(AppendFailure::Deleted);
        }
        let refused = match job {
            _ if self.life == Life::Dead => Some(ChangeError::Dead),
            Job::Terminate(_) if self.record.state.terminated => Some(ChangeError::Terminated),
            // A close is always attempted. If it cannot be committed, the next owner recovers the ledger.
            Job::Close(_) => None,
            // This broker's lease may have expired. Refuse the change, because it could stop the ledger
            // writer and then fail to commit.
            _ if !(cx.deps.may_change)() => Some(ChangeError::MetadataUnavailable),
            _ => None,
        };
        if let Some(error) = refused {
            self.reply(&job, Err(error));
        } else {
            if job.stops_appends() {
                self.life = Life::Closing;
            }
            self.jobs.push_back(job);
        }
        self.advance_and_wake(cx);
    }

    /// Queues a rollover if the open ledger is ended, idle, full, old, under-replicated or of an outdated storage class.
    pub(super) fn roll_if_due(&mut self, cx: &Context) {
        let now = cx.deps.clock.mono();
        let CommittedRecord { state, rolls, .. } = &self.record;
        let repair = self.tail.repair_is_due(now, &mut self.rng);
        let by_time = self.tail.forced_roll_time(cx, state).is_some_and(|at| at <= now);
        let due = repair || by_time || state.idle(rolls, now) || state.roll_due(rolls, now);
        let quiet = self.appends.queued() == 0 && self.jobs.is_empty();
        if due && quiet && self.life == Life::Alive && !self.tail.roll_is_postponed(cx) {
            self.jobs.push_back(Job::Roll(None));
            if repair {
                self.tail.rolling_for_repair(cx, state, now);
            }
        }
    }

    // ---- events -------------------------------------------------------------------------------------------

    /// Handles an event of the ledger writer, and acknowledges entries up to the LAC, in order.
    pub(super) fn on_writer(&mut self, cx: &Context, event: WriterEvent, out: &mut Vec<Output>) {
        let Some(writer) = self.tail.writer.as_mut().filter(|w| w.ledger() == event.ledger) else { return };
        let progress = writer.on_event(event);
        if self.life == Life::Dead {
            return;
        }
        let confirmed = self.record.state.open().map_or(0, |open| open.confirmed);
        let durable = progress.lac.map_or(0, |lac| lac.0 + 1);
        let count = durable.saturating_sub(confirmed) as usize;
        if count > 0 {
            let done = self.appends.confirm(count, &mut self.record.state);
            let first = done[0].position;
            cx.cache.push_tail(done.into_iter());
            self.entries_added += count as u64;
            out.push(Output::Appended { first, count: count as u32 });
        }
        if let Some(error) = progress.failed {
            self.poison(cx, PoisonReason::Writer(error));
        }
    }

    pub(super) fn on_allocated(&mut self, cx: &Context, result: Result<LedgerId, AppendFailure>) {
        self.tail.on_allocated(cx, result.as_ref().ok().copied());
        self.opens_early &= result.is_ok();
        if let Err(error) = result
            && self.life != Life::Dead
            && self.appends.queued() > 0
        {
            self.creation_failed(cx, error);
        }
    }

    pub(super) fn on_refreshed(&mut self, stored: &RefreshedRecord) {
        if self.life != Life::Dead {
            self.record.on_refreshed(stored);
        }
    }

    pub(super) fn on_committed(&mut self, cx: &Context, outcome: Outcome, out: &mut Vec<Output>) {
        if self.life == Life::Dead {
            return;
        }
        let Some((done, job)) = self.committing.take() else { return };
        match outcome {
            Outcome::Committed(committed) => self.committed(cx, done, job, &committed, out),
            Outcome::Repaired(stored, revision) if self.record.adopt(&stored, revision) => {
                // Build the transaction again, so that its tombstones name the ledgers' new ensembles.
                if done.update.change.trim > 0 || matches!(job, Some(Job::Offload(..) | Job::Layout(_))) {
                    return job.into_iter().for_each(|job| self.jobs.push_front(job));
                }
                let mut update = done.update;
                update.change.close = None;
                self.commit(cx, update, Obsolete::default(), job);
            }
            Outcome::NotWritten(_) if done.update.change.close.is_none() => {
                if done.update.create.is_some() {
                    self.creation_failed(cx, AppendFailure::MetadataUnavailable);
                }
                if done.update.change.layout.is_some() {
                    self.background.pause(cx);
                }
                if job.as_ref().is_some_and(Job::stops_appends) {
                    self.life = Life::Alive;
                }
                if let Some(token) = job.and_then(|job| job.token()) {
                    out.push(Output::RecordChanged { token, result: Err(ChangeError::MetadataUnavailable) });
                }
            }
            // The writer is already stopped, or another owner wrote the record. Only reopening the topic can
            // establish its state.
            conflict_or_unknown => {
                self.committing = Some((done, job));
                let reason = match conflict_or_unknown {
                    Outcome::Conflict | Outcome::Repaired(..) => PoisonReason::RecordLost,
                    _ => PoisonReason::OutcomeUnknown,
                };
                self.poison(cx, reason);
            }
        }
    }

    /// Sends queued entries and starts queued changes after an event or tick, then moves pending outputs to
    /// `out`.
    pub(super) fn advance_and_report(&mut self, cx: &Context, out: &mut Vec<Output>) {
        self.advance(cx);
        out.append(&mut self.deferred);
    }

    // ---- progress -----------------------------------------------------------------------------------------

    /// Sends queued entries and starts queued changes after a request. Requests return no outputs, so a
    /// wake-up event makes the topic's task collect them.
    fn advance_and_wake(&mut self, cx: &Context) {
        self.advance(cx);
        if !self.deferred.is_empty() {
            (cx.events)(Event(EventKind::Wake));
        }
    }

    fn advance(&mut self, cx: &Context) {
        loop {
            self.send(cx);
            if self.life == Life::Dead || self.committing.is_some() || !self.step(cx) {
                return;
            }
        }
    }

    fn may_send(&self, cx: &Context) -> bool {
        let due = self.record.state.roll_due(&self.record.rolls, cx.deps.clock.mono());
        let full = due && !self.tail.roll_is_postponed(cx);
        self.life != Life::Dead && self.tail.is_writable() && !full && !self.awaits_roll
    }

    /// Sends as many queued entries as fit into the open ledger.
    fn send(&mut self, cx: &Context) {
        while self.appends.queued() > 0 && self.may_send(cx) {
            let now = cx.deps.clock.mono();
            let CommittedRecord { state, rolls, .. } = &mut self.record;
            let room = if self.tail.roll_is_postponed(cx) { BATCH_MAX } else { state.room(rolls) };
            let count = room.min(BATCH_MAX).min(self.appends.queued());
            let mut batch = Vec::with_capacity(count);
            for _ in 0..count {
                if !batch.is_empty() && state.room(rolls) == 0 && !self.tail.roll_is_postponed(cx) {
                    break;
                }
                let Some(entry) = self.appends.send_next(state, now) else { break };
                batch.push(entry);
            }
            let Some(writer) = self.tail.writer.as_mut() else { return };
            if let Err(error) = writer.append(batch) {
                self.poison(cx, PoisonReason::Writer(error));
            }
        }
    }

    /// Starts the next queued change or rollover. Returns whether another step may follow immediately.
    fn step(&mut self, cx: &Context) -> bool {
        let flushed = self.appends.queued() == 0;
        match self.jobs.front() {
            None => {}
            Some(
                Job::Trim
                | Job::Properties(..)
                | Job::Epoch(..)
                | Job::Offload(..)
                | Job::Side(..)
                | Job::Layout(_),
            ) => {
                return self.change_record(cx);
            }
            Some(Job::Roll(_)) => return self.close_for_job(cx),
            Some(Job::Terminate(_) | Job::Close(_) | Job::Delete(_)) if flushed => {
                return self.close_for_job(cx);
            }
            Some(_) => {}
        }
        self.opens_early = self.opens_early
            && self.tail.needs_ledger()
            && self.life == Life::Alive
            && !self.record.state.terminated
            && (cx.deps.may_change)();
        if self.opens_early || (!flushed && !self.may_send(cx)) {
            return self.open_next_ledger(cx);
        }
        if self.record.state.roll_near(&self.record.rolls) {
            self.tail.request_id(cx, &self.record.state);
        }
        false
    }

    /// Starts the oldest queued change, which must be one that leaves the open ledger alone, such as a trim.
    fn change_record(&mut self, cx: &Context) -> bool {
        let Some(job) = self.jobs.pop_front() else { return false };
        let mut change = Change::default();
        let mut obsolete = Obsolete::default();
        let mut side_close = Txn::default();
        if let Job::Offload(_, changes) = &job
            && let Some(lookup) =
                changes.iter().find_map(|(ledger, _)| self.record.state.list.page_lookup(*ledger))
        {
            return self.set_aside(cx, job, Some(lookup));
        }
        match &job {
            Job::Trim => {
                let Some((floor, kept)) = self.trim_limits else { return true };
                let state = &self.record.state;
                let now = cx.deps.clock.wall_ms();
                match state.list.plan_trim(|it| state.may_trim(it, floor, kept, now), TRIM_MAX) {
                    Ok(0) => return true,
                    Ok(count) => change.trim = count,
                    Err(lookup) => return self.set_aside(cx, job, Some(*lookup)),
                }
            }
            Job::Layout(layout) if self.record.state.list.allows(layout) => {
                change.layout = Some((**layout).clone())
            }
            Job::Layout(_) => return true,
            Job::Properties(_, properties) => change.properties = Some(properties.clone()),
            Job::Epoch(_, epoch) => change.topic_epoch = Some(*epoch),
            Job::Offload(_, changes) => match self.record.plan_offload(changes) {
                Ok(plan) => (change, obsolete) = plan,
                Err(refused) => {
                    self.reply(&job, Err(refused.into()));
                    return true;
                }
            },
            Job::Side(_, side) => {
                change.side_objects.clone_from(&side.objects);
                change.side_removed.clone_from(&side.remove);
                if let Some(added) = &side.add {
                    change.side_added = Some(added.side.clone());
                    side_close = added.close.clone();
                }
            }
            Job::Roll(_) | Job::Terminate(_) | Job::Close(_) | Job::Delete(_) => {}
        }
        let is_background = matches!(job, Job::Trim | Job::Offload(..) | Job::Layout(_))
            || matches!(change.side_objects.as_deref(), Some(super::side::ObjectChange::Put(_)));
        if is_background && !self.background.may_write(cx, self.record.bytes_for(&change)) {
            return self.set_aside(cx, job, None);
        }
        self.commit(cx, Update { change, side_close, ..Update::default() }, obsolete, Some(job));
        false
    }

    /// Starts the oldest queued change, which must be one that also closes the open ledger, such as a
    /// terminate.
    fn close_for_job(&mut self, cx: &Context) -> bool {
        let Poll::Ready(close) = self.poll_close(cx) else { return false };
        let Some(job) = self.jobs.pop_front() else { return false };
        if close.is_none() && matches!(job, Job::Roll(_) | Job::Close(_)) {
            self.job_done(&job);
            return self.life != Life::Dead;
        }
        let change = Change { terminate: matches!(job, Job::Terminate(_)), ..Change::default() };
        let mut update =
            Update { change, close, deletes: matches!(job, Job::Delete(_)), ..Update::default() };
        let state = &self.record.state;
        let is_paged = state.list.inline().len() as u64 != state.list.count();
        if update.deletes && (is_paged || state.segments().len() + state.side.len() >= TRIM_MAX) {
            // Too many ledgers for one transaction: remove some, then run the job again.
            update.deletes = false;
            update.change.side_removed =
                state.side.iter().take(TRIM_MAX).map(|side| side.ledger.id).collect();
            if update.close.is_none() && state.side.is_empty() {
                match state.list.plan_trim(|_| true, TRIM_MAX) {
                    Ok(count) => update.change.trim = count,
                    Err(lookup) => return self.set_aside(cx, job, Some(*lookup)),
                }
            }
            self.jobs.push_front(job);
            self.commit(cx, update, Obsolete::default(), None);
            return false;
        }
        self.commit(cx, update, Obsolete::default(), Some(job));
        false
    }

    /// Polls for the plan that closes the open ledger; see [`Tail::poll_close`]. If the ledger writer has
    /// failed, fails the managed ledger permanently and returns `Pending`.
    fn poll_close(&mut self, cx: &Context) -> Poll<Option<ClosePlan>> {
        match self.tail.poll_close(cx, self.appends.in_flight()) {
            Poll::Ready(Ok(close)) => Poll::Ready(close),
            Poll::Ready(Err(error)) => {
                self.poison(cx, PoisonReason::Writer(error));
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    }

    /// Opens a ledger for the queued entries, and closes the previous one in the same transaction.
    fn open_next_ledger(&mut self, cx: &Context) -> bool {
        let Some(id) = self.tail.next_id(cx, &self.record.state) else { return false };
        self.opens_early = false;
        let plan = match self.tail.plan_create(cx, &self.record.state, id) {
            Ok(plan) => plan,
            Err(error) => {
                self.creation_failed(cx, AppendFailure::NoLedger(error));
                return true;
            }
        };
        // Plan the close last, because it stops the writer permanently.
        let Poll::Ready(close) = self.poll_close(cx) else { return false };
        let clock = &cx.deps.clock;
        let open = OpenTail::new(id, self.record.state.next_index, clock.wall_ms(), clock.mono());
        let change = Change { open: Some(open), ..Change::default() };
        self.commit(
            cx,
            Update { change, close, create: Some(plan), ..Update::default() },
            Obsolete::default(),
            None,
        );
        false
    }

    fn commit(&mut self, cx: &Context, update: Update, obsolete: Obsolete, job: Option<Job>) {
        let span = geminga_common::span!(
            if update.create.is_some();
            "ledger.create", topic = %cx.topic, ledger = update.create.as_ref().map(|plan| display(plan.id))
        );
        let (transaction, pending) = self.record.prepare(cx, update, obsolete, self.rng.next_u64());
        self.committing = Some((pending, job));
        let deps = cx.deps.clone();
        let events = cx.events.clone();
        cx.deps.tasks.spawn("topic transaction", OnFailure::StopProcess, async move {
            let outcome = commit::run(&deps, transaction).instrument(span.clone()).await;
            if !matches!(outcome, Outcome::Committed(_)) {
                geminga_common::trace::fail(&span, "the transaction was not committed");
            }
            events(Event(EventKind::Committed(outcome)));
        });
    }

    fn committed(
        &mut self,
        cx: &Context,
        done: PendingUpdate,
        job: Option<Job>,
        committed: &Committed,
        out: &mut Vec<Output>,
    ) {
        if !self.record.apply(&cx.deps, &done, committed) {
            self.committing = Some((done, job));
            return self.poison(cx, PoisonReason::RecordLost);
        }
        let Update { change, create, .. } = done.update;
        if change.close.is_some() {
            self.tail.closed();
        }
        if let Some(plan) = create {
            self.tail.opened(cx, plan, committed.ledger);
        }
        if change.trim > 0 {
            let first = self.record.state.first();
            cx.cache.trim(first);
            out.push(Output::Trimmed { first, ledgers: change.trim });
        }
        if !done.tombstoned.is_empty() {
            tombstones::delete_ledgers(&cx.deps, done.tombstoned);
        }
        match job {
            // There may be more to trim than fitted into one transaction.
            Some(Job::Trim) => self.jobs.push_back(Job::Trim),
            Some(job) => self.job_done(&job),
            None => {}
        }
    }

    fn job_done(&mut self, job: &Job) {
        match job {
            Job::Close(_) | Job::Delete(_) => {
                self.life = Life::Dead;
                self.tail.writer = None;
            }
            // A terminated topic still serves reads. Its `terminated` flag rejects appends.
            Job::Terminate(_) => self.life = Life::Alive,
            Job::Roll(_) => self.awaits_roll = false,
            Job::Trim
            | Job::Properties(..)
            | Job::Epoch(..)
            | Job::Offload(..)
            | Job::Side(..)
            | Job::Layout(_) => {}
        }
        self.reply(job, Ok(()));
        if self.life == Life::Dead {
            self.fail_jobs();
        }
    }

    fn reply(&mut self, job: &Job, result: Result<(), ChangeError>) {
        if let Some(token) = job.token() {
            self.deferred.push(Output::RecordChanged { token, result });
        }
    }

    // ---- failures -----------------------------------------------------------------------------------------

    /// Handles a failure to create the next ledger. With an open ledger, appends continue there. Without one,
    /// the queued entries fail.
    fn creation_failed(&mut self, cx: &Context, error: AppendFailure) {
        self.tail.creation_failed(cx);
        if self.tail.needs_ledger() {
            self.fail_queued(error);
        }
    }

    /// Fails the entries that are not yet sent. The managed ledger stays usable.
    fn fail_queued(&mut self, error: AppendFailure) {
        let count = self.appends.drop_queued();
        if count > 0 {
            self.deferred.push(Output::AppendFailed { count, error });
        }
    }

    fn fail_jobs(&mut self) {
        self.resume_background();
        let in_flight = self.committing.take().and_then(|(_, job)| job);
        for token in in_flight.into_iter().chain(self.jobs.drain(..)).filter_map(|job| job.token()) {
            self.deferred.push(Output::RecordChanged { token, result: Err(ChangeError::Dead) });
        }
    }

    /// Fails the managed ledger permanently, with all pending appends and jobs.
    fn poison(&mut self, cx: &Context, reason: PoisonReason) {
        if self.life == Life::Dead {
            return;
        }
        // Debug level only: the topic's task logs the failure together with its consequence.
        tracing::debug!(topic = %cx.topic.as_str(), %reason, "managed ledger failed permanently");
        self.life = Life::Dead;
        let error = match &reason {
            PoisonReason::Writer(error) => AppendFailure::Writer(error.clone()),
            PoisonReason::RecordLost | PoisonReason::OutcomeUnknown => AppendFailure::Poisoned,
        };
        let count = self.appends.drop_all();
        if count > 0 {
            self.deferred.push(Output::AppendFailed { count, error });
        }
        self.fail_jobs();
        self.deferred.push(Output::Poisoned(reason));
    }
}
