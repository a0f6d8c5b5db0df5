//! The writable end of the chain: the open ledger's writer, and the preparation of the next ledger.

use super::commit::BACKOFF;
use super::context::Context;
use super::error::AppendFailure;
use super::event::{Event, EventKind, writer_events};
use super::state::State;
use crate::early_rollover::RepairRoll;
use futures::FutureExt as _;
use geminga_bookie_client::ledgers::{
    AppendError, ClosePlan, CreateError, CreatePlan, ID_LIFETIME, ReplicationStatus, Resumed, StorageClass,
    Target, Writer,
};
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::LedgerId;
use geminga_common::log_limit::LogLimiter;
use geminga_common::metadata::Revision;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use std::task::Poll;
use std::time::Duration;

/// How long a closing ledger, with all entries acknowledged, waits for them to reach the full write quorum.
const LAFR_WAIT: Duration = Duration::from_secs(1);
/// How long the open ledger stays in use after a failed rollover, before the next attempt.
const ROLL_RETRY: Duration = Duration::from_secs(5);
/// How long an ended ledger waits for a producer, so that one transaction closes it and opens the next.
const ENDED_WAIT: Duration = Duration::from_secs(15);
/// After the take-over of an ended ledger, trims wait between this and twice as long, in milliseconds. All topics of
/// the former owner close a ledger then, and deleting those would slow their return.
const TRIM_WAIT_MS: u64 = 15_000;
/// A ledger on object storage closes once it has both this size and this age. That bounds its part of the write-ahead
/// log's manifest, which every flush rewrites.
const OBJECT_ROLL: (u64, Duration) = (16 << 20, Duration::from_secs(600));

#[derive(Debug, Default, PartialEq, Eq)]
enum NextId {
    #[default]
    Unknown,
    Requested,
    /// The id allocated for the next ledger, and the time of its allocation. It expires after
    /// [`ID_LIFETIME`].
    Ready(LedgerId, Mono),
}

/// Counters for stats. Times are in ms since 1970, and 0 means never.
#[derive(Debug, Default)]
pub(super) struct TailCounters {
    pub(super) last_created_ms: u64,
    pub(super) last_creation_failure_ms: u64,
    pub(super) rolls_for_repair: u64,
}

/// The open ledger's writer and the rollover state.
#[derive(Default)]
pub(super) struct Tail {
    /// The open ledger's writer. `None` while no ledger is open.
    pub(super) writer: Option<Box<dyn Writer>>,
    pub(super) counters: TailCounters,
    /// How new ledgers are stored, if a policy overrides the default.
    pub(super) target: Option<Target>,
    next_id: NextId,
    /// When the open ledger stopped taking entries in order to close.
    sealed: Option<Mono>,
    /// When the open ledger was taken over, if it cannot be continued.
    ended: Option<Mono>,
    /// No trim starts before this time, in milliseconds since 1970.
    pub(super) trims_from_ms: u64,
    /// Set when a rollover fails. Until this time the open ledger may exceed its limits.
    postponed_until: Option<Mono>,
    /// Rate-limits the warning about failed ledger creation, because clients retry immediately and
    /// indefinitely.
    no_ledger: LogLimiter,
    repair_roll: RepairRoll,
}

impl Tail {
    /// The tail of a topic whose open ledger, created at `created_ms`, was resumed.
    pub(super) fn resumed(resumed: Resumed, created_ms: u64, clock: &dyn Clock) -> Self {
        let trim_time = || clock.wall_ms() + TRIM_WAIT_MS + Rng::from_system().below(TRIM_WAIT_MS);
        let counters = TailCounters { last_created_ms: created_ms, ..TailCounters::default() };
        Self {
            writer: Some(resumed.writer),
            ended: resumed.has_ended.then(|| clock.mono()),
            trims_from_ms: if resumed.has_ended { trim_time() } else { 0 },
            counters,
            ..Self::default()
        }
    }

    /// Whether no entry can be sent until a ledger is created.
    pub(super) fn needs_ledger(&self) -> bool {
        self.writer.is_none() || self.ended.is_some()
    }

    /// Whether there is an open ledger that is not about to close.
    pub(super) fn is_writable(&self) -> bool {
        !self.needs_ledger() && self.sealed.is_none()
    }

    /// Whether the open ledger must stay in use even if it is full.
    pub(super) fn roll_is_postponed(&self, cx: &Context) -> bool {
        let postponed = self.postponed_until.is_some_and(|until| cx.deps.clock.mono() < until);
        postponed || !(cx.deps.may_change)()
    }

    /// Whether the open ledger should close now because it is under-replicated. Only closed ledgers are
    /// repaired.
    pub(super) fn repair_is_due(&mut self, now: Mono, rng: &mut Rng) -> bool {
        let copies =
            self.writer.as_ref().filter(|_| self.ended.is_none()).map(|writer| writer.progress().copies);
        self.repair_roll.observe(copies == Some(ReplicationStatus::RepairDue), now, rng);
        self.repair_roll.is_due(now)
    }

    /// When the open ledger must close because it has ended, or because of its storage class.
    pub(super) fn forced_roll_time(&self, cx: &Context, state: &State) -> Option<Mono> {
        if let Some(ended) = self.ended {
            return Some(ended + ENDED_WAIT);
        }
        let class = self.writer.as_ref()?.class();
        let open = state.open()?;
        if class != self.next_target(cx).class() {
            return Some(Mono::ZERO);
        }
        (class == StorageClass::Object && open.confirmed_bytes >= OBJECT_ROLL.0)
            .then(|| open.created + OBJECT_ROLL.1)
    }

    /// Records that a rollover was started because the open ledger is under-replicated.
    pub(super) fn rolling_for_repair(&mut self, cx: &Context, state: &State, now: Mono) {
        let ledger = state.open().map(|open| open.id.0);
        tracing::info!(
            topic = %cx.topic.as_str(), ledger, reason = "repair_due",
            "closing a ledger early so that it can be repaired or moved off a draining bookie"
        );
        self.repair_roll.rolled(now);
        self.counters.rolls_for_repair += 1;
    }

    /// Stops sending entries to the open ledger and, once all are acknowledged, prepares the transaction that
    /// closes it. This stops the writer permanently. Returns `Ok(None)` if no ledger is open. `in_flight`
    /// counts the entries not yet acknowledged.
    pub(super) fn poll_close(
        &mut self,
        cx: &Context,
        in_flight: usize,
    ) -> Poll<Result<Option<ClosePlan>, AppendError>> {
        let Some(writer) = self.writer.as_mut() else { return Poll::Ready(Ok(None)) };
        let now = cx.deps.clock.mono();
        let since = *self.sealed.get_or_insert(now);
        let progress = writer.progress();
        let drained = progress.drained() && in_flight == 0;
        let replicated = progress.lafr == progress.lac || now.saturating_sub(since) >= LAFR_WAIT;
        if !drained || !replicated {
            return Poll::Pending;
        }
        Poll::Ready(writer.plan_close().map(Some))
    }

    /// The id for the next ledger. If none is ready, requests one and returns `None`.
    pub(super) fn next_id(&mut self, cx: &Context, state: &State) -> Option<LedgerId> {
        let is_prepared = || cx.deps.ledgers.prepare(self.next_target(cx)).now_or_never() == Some(Ok(()));
        match self.next_id {
            NextId::Ready(id, since) if cx.deps.clock.mono() < since + ID_LIFETIME && is_prepared() => {
                return Some(id);
            }
            NextId::Ready(..) => self.next_id = NextId::Unknown,
            NextId::Unknown | NextId::Requested => {}
        }
        self.request_id(cx, state);
        None
    }

    /// Starts allocating the next ledger's id and preparing its storage, unless one is ready or already requested.
    pub(super) fn request_id(&mut self, cx: &Context, state: &State) {
        if self.next_id != NextId::Unknown {
            return;
        }
        self.next_id = NextId::Requested;
        let ledgers = cx.deps.ledgers.clone();
        let clock = cx.deps.clock.clone();
        let above = state.highest_ledger();
        let events = cx.events.clone();
        let target = self.next_target(cx);
        let until = clock.mono() + cx.deps.config.metadata_deadline;
        let stop = cx.deps.tasks.token();
        cx.deps.tasks.spawn("ledger id", OnFailure::StopProcess, async move {
            let mut retries = BACKOFF.start();
            let result = loop {
                let result = ledgers.allocate_id(above).await;
                if result.is_ok() || clock.mono() >= until || stop.is_cancelled() {
                    break result;
                }
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = tokio::time::sleep(retries.next_delay()) => {}
                }
            };
            let result = match result {
                Ok(id) => ledgers.prepare(target).await.map(|()| id).map_err(AppendFailure::NoLedger),
                Err(error) => {
                    tracing::warn!(%error, "cannot allocate a ledger id");
                    Err(AppendFailure::MetadataUnavailable)
                }
            };
            events(Event(EventKind::Allocated(result)));
        });
    }

    /// Stores the result of an id allocation.
    pub(super) fn on_allocated(&mut self, cx: &Context, id: Option<LedgerId>) {
        self.next_id = id.map_or(NextId::Unknown, |id| NextId::Ready(id, cx.deps.clock.mono()));
    }

    /// Chooses where the next ledger is stored.
    pub(super) fn plan_create(
        &mut self,
        cx: &Context,
        state: &State,
        id: LedgerId,
    ) -> Result<CreatePlan, CreateError> {
        let resumable = (!cx.deps.guard.is_empty()).then(|| cx.deps.ownership());
        let plan =
            cx.deps.ledgers.plan_create_with(id, cx.attributes(state), self.next_target(cx), resumable);
        if let Err(error) = &plan
            && let Some(suppressed) = self.no_ledger.admit(cx.deps.clock.mono())
        {
            tracing::warn!(topic = %cx.topic.as_str(), %error, suppressed, "cannot create a new ledger");
        }
        plan
    }

    /// How ledgers that are created now are stored.
    pub(super) fn next_target(&self, cx: &Context) -> Target {
        self.target.unwrap_or_else(|| cx.deps.ledgers.default_target())
    }

    /// Records a failed ledger creation. An open ledger takes entries again, and its rollover is postponed.
    pub(super) fn creation_failed(&mut self, cx: &Context) {
        self.counters.last_creation_failure_ms = cx.deps.clock.wall_ms();
        if !self.needs_ledger() {
            self.sealed = None;
            self.postponed_until = Some(cx.deps.clock.mono() + ROLL_RETRY);
        }
    }

    /// Drops the writer. Call it once the close of the open ledger is committed.
    pub(super) fn closed(&mut self) {
        self.writer = None;
        self.ended = None;
        self.sealed = None;
        self.postponed_until = None;
    }

    /// Starts the writer of a new ledger whose creation is committed, with its ledger record at `revision`.
    pub(super) fn opened(&mut self, cx: &Context, plan: CreatePlan, revision: Revision) {
        self.writer = Some(cx.deps.ledgers.writer(plan, revision, writer_events(&cx.events)));
        self.next_id = NextId::Unknown;
        self.counters.last_created_ms = cx.deps.clock.wall_ms();
    }
}
