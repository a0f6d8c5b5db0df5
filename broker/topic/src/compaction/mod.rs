//! Topic compaction: keeps the latest message of each key in a *compacted view*.
//!
//! The view replaces the entries below its *horizon* for consumers that ask for it. The log itself is not
//! changed. One transaction adds the new view's ledger and deletes the previous one, so a crash leaves one of
//! them. Entries from the horizon on are not trimmed, because the next compaction needs them.
//!
//! | Module | Contents |
//! |---|---|
//! | `job` | one compaction, on a background task |
//! | `schedule` | when a compaction is due |

mod job;
mod schedule;

use super::snapshot::{CompactionSnapshot, CompactionStatus};
use super::state::TopicState;
use crate::compacted_view::{CompactedView, START};
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use crate::state::continuation::Resume;
use crate::subscriptions::{Subscriptions, has_reader_before};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::compacted::BlockIndex;
use geminga_broker_storage::managed_ledger::side::{FinishedSide, SideChange};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use job::{Compacted, Job, Tombstones};
pub(crate) use schedule::Progress;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The shortest time between a compaction and the next automatic one, in milliseconds.
const PAUSE_MIN_MS: u64 = 2000;
/// The time between a failed compaction and the next automatic one, in milliseconds.
const RETRY_MS: u64 = 30_000;
/// The longest that a topic's first requests wait for the spans of its view.
const SPANS_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the spans that the topic record omits. After a failure, the next read of the view tries again.
pub(crate) async fn load_spans(topic: &mut TopicState) {
    let Some(reader) = topic.view_reader().filter(|it| it.view.has_gap()) else { return };
    let error = match tokio::time::timeout(SPANS_TIMEOUT, reader.index()).await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(topic = %topic.name, error, "cannot read the index of the compacted view");
}

/// The view, if it predates cluster level 7 and must be written again to shorten the topic record.
fn oversized(topic: &TopicState) -> Option<&CompactedView> {
    topic.compacted.as_deref().filter(|view| view.summary.is_oversized())
}

enum Phase {
    Idle,
    /// Retention is being applied, and the horizon is being searched.
    Planning,
    /// A job is running. Dropping the guard cancels it.
    Running {
        _job: DropGuard,
    },
    /// The job has written its view, and the readers of the previous one have yet to be checked.
    Written {
        view: Box<Compacted>,
        horizon: Position,
        horizon_ms: Option<u64>,
    },
    /// A transaction that replaces or deletes the view is in flight.
    Committing,
}

pub(crate) struct Compactor {
    phase: Phase,
    /// Counts the jobs, so that the result of a cancelled one is recognised.
    jobs: u64,
    stats: CompactionSnapshot,
    started_ms: u64,
    /// No automatic compaction starts before this time.
    next_ms: u64,
    /// Entries below this position were deleted by a truncation, though they may not be trimmed yet.
    truncated: Position,
    resume: Resume<Self>,
}

impl Compactor {
    pub(crate) fn new(resume: Resume<Self>) -> Self {
        let stats = CompactionSnapshot::default();
        let truncated = START;
        Self { phase: Phase::Idle, jobs: 0, stats, started_ms: 0, next_ms: 0, truncated, resume }
    }

    pub(crate) fn snapshot(&self, topic: &TopicState) -> CompactionSnapshot {
        let view = topic.compacted.as_ref().map(|view| (view.ledger, view.summary.entries, view.bytes));
        CompactionSnapshot { view, ..self.stats.clone() }
    }

    /// The first entry that is neither deleted nor expired.
    fn first_kept(&self, topic: &TopicState) -> Position {
        let deleted = topic.batches.as_ref().map_or(START, |index| index.truncated.1);
        self.truncated.max(deleted).max(topic.start.view)
    }

    /// The first entry that the next compaction reads from the log.
    fn uncompacted(&self, topic: &TopicState) -> Position {
        topic.compacted.as_ref().map_or(START, |view| view.summary.horizon).max(self.first_kept(topic))
    }

    fn progress(&self, topic: &TopicState, horizon: Position) -> Progress {
        let from = self.uncompacted(topic);
        Progress {
            view: topic.compacted.as_ref().map(|view| (view.summary.times, view.bytes)),
            dirty_bytes: topic.log.size_between(from, horizon),
            dirty_since_ms: topic.log.ledger_start_ms(from),
        }
    }

    pub(crate) fn rules_changed(&mut self) {
        self.next_ms = 0;
    }

    /// When [`Self::run`] may have work, in milliseconds since 1970.
    pub(crate) fn wake_ms(&self, topic: &TopicState) -> Option<u64> {
        let is_used = topic.policies.compaction_threshold.is_some() || topic.compacted.is_some();
        if !(is_used && matches!(self.phase, Phase::Idle) && topic.stores_state()) || topic.is_copying_view {
            return None;
        }
        if oversized(topic).is_some() {
            return Some(self.next_ms);
        }
        let due_ms = self.progress(topic, topic.stable_end()).due_ms(&topic.policies)?;
        Some(due_ms.max(self.next_ms))
    }

    /// Starts an automatic compaction, or deletes an expired view, if that is due.
    pub(crate) fn run(&mut self, topic: &mut TopicState) {
        if !topic.closing && self.wake_ms(topic).is_some_and(|at_ms| at_ms <= topic.wall_ms()) {
            match topic.context.held_until_ms(&topic.name) {
                Some(until_ms) => self.next_ms = until_ms,
                None => self.plan(topic, false),
            }
        }
    }

    /// Starts to compact all entries before the first open transaction that have the minimum age.
    pub(crate) fn start(&mut self, topic: &mut TopicState) -> Result<(), TopicError> {
        if !matches!(self.phase, Phase::Idle | Phase::Planning) {
            return Err(TopicError::Conflict("Compaction already in progress".to_owned()));
        }
        if topic.closing {
            return Err(TopicError::NotReady);
        }
        if !topic.stores_state() {
            return Err(TopicError::NotAllowed("only persistent topics can be compacted".to_owned()));
        }
        self.stats.status = CompactionStatus::Running;
        self.plan(topic, true);
        Ok(())
    }

    fn plan(&mut self, topic: &mut TopicState, is_requested: bool) {
        let end = topic.stable_end();
        let lag_ms = topic.policies.timed_compaction().map(|it| it.lag_min_ms);
        let horizon_ms = lag_ms.map(|ms| topic.wall_ms().saturating_sub(ms).max(1));
        let expires = topic.policies.view_retention().is_some();
        let searched_ms = horizon_ms.filter(|_| lag_ms > Some(0));
        if !expires && searched_ms.is_none() {
            return self.planned(topic, end, horizon_ms, is_requested);
        }
        self.jobs += 1;
        self.phase = Phase::Planning;
        let id = self.jobs;
        let state = topic.resume.clone();
        let found = self.resume.reply(move |this, topic, horizon| match horizon {
            _ if id != this.jobs || !matches!(this.phase, Phase::Planning) => {}
            Ok(horizon) => this.planned(topic, end.min(horizon), horizon_ms, is_requested),
            Err(error) => this.finish(topic, Err(error)),
        });
        let search = state.reply(move |(), topic, _: Result<(), _>| match searched_ms {
            Some(ms) => topic.find_by_time(ms, found),
            None => found.send(Ok(end)),
        });
        // Through the mailbox, because retention may have run already in this turn.
        state.run(|(), topic| topic.start_requests.push(search));
    }

    fn planned(
        &mut self,
        topic: &mut TopicState,
        horizon: Position,
        horizon_ms: Option<u64>,
        is_requested: bool,
    ) {
        self.phase = Phase::Idle;
        let from = self.uncompacted(topic);
        let now_ms = topic.wall_ms();
        let tombstones = Tombstones::of(topic);
        let is_due =
            self.progress(topic, horizon).compaction_ms(&topic.policies).is_some_and(|ms| ms <= now_ms);
        if is_due || (is_requested && topic.log.clamp(from) < horizon) {
            return self.start_job(topic, horizon.max(from), horizon_ms, tombstones);
        }
        let lag_ms = topic.policies.timed_compaction().map_or(u64::MAX, |it| it.lag_min_ms);
        self.next_ms = now_ms + (lag_ms / 10).clamp(PAUSE_MIN_MS, RETRY_MS);
        if topic.compacted.as_ref().is_some_and(|view| view.summary.horizon <= self.first_kept(topic)) {
            self.discard(topic, false, Reply::channel().0);
        } else if let Some(horizon_ms) = oversized(topic).map(|view| view.summary.times.horizon_ms) {
            return self.start_job(topic, from, horizon_ms, tombstones);
        }
        if is_requested {
            self.stats.status = CompactionStatus::Success;
        }
    }

    fn start_job(
        &mut self,
        topic: &mut TopicState,
        horizon: Position,
        horizon_ms: Option<u64>,
        tombstones: Tombstones,
    ) {
        let Some(ledgers) = topic.side_factory().filter(|_| !topic.closing) else {
            return self.finish(topic, Err(TopicError::NotReady));
        };
        let job = Job {
            context: topic.context.clone(),
            name: topic.name.clone(),
            topic: topic.resume.clone(),
            ledgers,
            previous: topic.view_reader().map(|view| (view, self.first_kept(topic))),
            from: self.uncompacted(topic),
            horizon,
            horizon_ms,
            tombstones,
        };
        self.jobs += 1;
        self.started_ms = topic.wall_ms();
        let id = self.jobs;
        let resume = self.resume.clone();
        let job = topic.spawn_guarded(format!("compaction of {}", topic.name), async move {
            let result = job.run().await;
            resume.run(move |this, topic| {
                if id == this.jobs && matches!(this.phase, Phase::Running { .. }) {
                    match result {
                        Ok(view) => this.phase = Phase::Written { view: Box::new(view), horizon, horizon_ms },
                        Err(error) => this.finish(topic, Err(error)),
                    }
                }
            });
        });
        self.phase = Phase::Running { _job: job };
        self.stats.status = CompactionStatus::Running;
        topic.is_compacting = true;
        topic.trim_due = true;
    }

    /// Replaces the view with the one that has been written. A reader that has got a key's value must get its tombstone
    /// too, so if one has yet to, the view is written again with its tombstones. With Kafka's rules, their age decides.
    fn commit(&mut self, subs: &Subscriptions, topic: &mut TopicState) {
        let (view, horizon, horizon_ms) = match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Written { view, horizon, horizon_ms } => (view, horizon, horizon_ms),
            other => return self.phase = other,
        };
        let Compacted { ledger, index, removed, last_tombstone } = *view;
        if topic.policies.cleanup.is_none() && last_tombstone.is_some_and(|at| has_reader_before(subs, at)) {
            return self.start_job(topic, horizon, horizon_ms, Tombstones::KEPT);
        }
        let done = self.resume.reply(move |this, topic, done| this.finish(topic, done.map(|()| removed)));
        self.replace_view(topic, Some((ledger, index)), done);
    }

    fn replace_view(
        &mut self,
        topic: &mut TopicState,
        new: Option<(FinishedSide, BlockIndex)>,
        done: Reply<()>,
    ) {
        self.phase = Phase::Committing;
        let (add, index) = new.unzip();
        let old = topic.compacted.as_ref().map(|view| view.ledger);
        let change = SideChange { add, remove: old.into_iter().collect(), objects: None };
        topic.change_side(change, move |topic, result| {
            // At once, because the previous view can no longer be read.
            let index = index.filter(|_| result.is_ok());
            let listed = topic.log.ledgers().and_then(|ledgers| CompactedView::of(ledgers, index));
            if listed.as_ref().map(|view| view.ledger) != old {
                topic.compacted = listed;
            }
            done.send(result);
        });
    }

    fn finish(&mut self, topic: &mut TopicState, removed: Result<u64, TopicError>) {
        let now_ms = topic.wall_ms();
        let stats = &mut self.stats;
        self.phase = Phase::Idle;
        topic.is_compacting = false;
        topic.trim_due = true;
        match removed {
            Ok(removed) => {
                stats.status = CompactionStatus::Success;
                stats.removed = removed;
                stats.succeeded_ms = now_ms;
                stats.duration_ms = now_ms.saturating_sub(self.started_ms);
                // Each compaction rewrites the whole view, so a topic may spend only a fifth of its time on it.
                self.next_ms = now_ms + PAUSE_MIN_MS.max(4 * stats.duration_ms);
            }
            Err(error) => {
                if !topic.closing {
                    tracing::warn!(topic = %topic.name, %error, "compaction failed; the previous view stays in use");
                }
                stats.status = CompactionStatus::Error(error.to_string());
                stats.failed_ms = now_ms;
                self.next_ms = now_ms + RETRY_MS;
            }
        }
    }

    /// Cancels a running compaction and deletes the view. With `truncate`, later compactions also leave out
    /// all current entries.
    pub(crate) fn discard(&mut self, topic: &mut TopicState, truncate: bool, reply: Reply<()>) {
        if matches!(self.phase, Phase::Committing) {
            return reply.send(Err(TopicError::NotReady));
        }
        if truncate {
            self.truncated = topic.log.end();
        }
        self.phase = Phase::Idle;
        self.stats.status = CompactionStatus::NotRun;
        topic.is_compacting = false;
        topic.trim_due = true;
        if topic.compacted.is_none() {
            return reply.send(Ok(()));
        }
        let done = self.resume.reply(|this, topic, result| {
            this.phase = Phase::Idle;
            topic.trim_due = true;
            reply.send(result);
        });
        self.replace_view(topic, None, done);
    }
}

impl Part for Compactor {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.commit(turn.subs, turn.topic);
        self.run(turn.topic);
        None
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(self.wake_ms(turn.topic), now)
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        turn.topic.is_compacting
    }
}
