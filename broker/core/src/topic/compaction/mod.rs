//! Topic compaction: keeps the latest message of each key in a *compacted view*.
//!
//! The view replaces the entries below its *horizon* for consumers that ask for it. The log itself is not
//! changed. One transaction adds the new view's ledger and deletes the previous one, so a crash leaves one of
//! them. Entries from the horizon on are not trimmed, because the next compaction needs them.
//!
//! | Module | Contents |
//! |---|---|
//! | `job` | one compaction, on a background task |
//! | `selection` | the choice of the messages to keep |
//! | `view` | the current view, and the positions that its readers see |

mod job;
mod selection;
mod view;

pub(super) use view::{CompactedView, Positions, START, ViewReader};

use super::continuation::Resume;
use super::snapshot::{CompactionSnapshot, CompactionStatus};
use super::state::TopicState;
use crate::error::TopicError;
use crate::reply::Reply;
use geminga_broker_storage::managed_ledger::side::SideChange;
use geminga_common::ids::Position;
use job::{Compacted, Job};
use tokio_util::sync::DropGuard;

/// The shortest time between a compaction and the next automatic one, in milliseconds.
const PAUSE_MIN_MS: u64 = 2000;
/// The time between a failed compaction and the next automatic one, in milliseconds.
const RETRY_MS: u64 = 30_000;

enum Phase {
    Idle,
    /// A job is running. Dropping the guard cancels it.
    Running {
        _job: DropGuard,
    },
    /// A transaction that replaces or deletes the view is in flight.
    Committing,
}

pub(super) struct Compactor {
    phase: Phase,
    /// Counts the jobs, so that the result of a cancelled one is recognised.
    jobs: u64,
    stats: CompactionSnapshot,
    started_ms: u64,
    /// No automatic compaction starts before this time.
    next_ms: u64,
    /// Entries below this position were deleted by a truncation, though they may not be trimmed yet.
    truncated: Position,
    /// The first entry after a view that expires.
    after_view: Option<Position>,
    resume: Resume<Self>,
}

impl Compactor {
    pub(super) fn new(resume: Resume<Self>) -> Self {
        let (stats, truncated) = (CompactionSnapshot::default(), START);
        Self {
            phase: Phase::Idle,
            jobs: 0,
            stats,
            started_ms: 0,
            next_ms: 0,
            truncated,
            after_view: None,
            resume,
        }
    }

    pub(super) fn snapshot(&self, topic: &TopicState) -> CompactionSnapshot {
        let view = topic.compacted.as_ref().map(|view| (view.ledger, view.summary.entries, view.bytes));
        CompactionSnapshot { view, ..self.stats.clone() }
    }

    /// The first entry that the next compaction reads from the log.
    fn uncompacted(&self, topic: &TopicState) -> Position {
        topic.compacted.as_ref().map_or(self.truncated, |view| view.summary.horizon.max(self.truncated))
    }

    /// When an automatic compaction is due, in milliseconds since 1970.
    pub(super) fn wake_ms(&self, topic: &TopicState) -> Option<u64> {
        let threshold = topic.policies.compaction_threshold?;
        let is_due = matches!(self.phase, Phase::Idle)
            && topic.stores_state()
            && topic.log.size_between(self.uncompacted(topic), topic.stable_end()) > threshold;
        is_due.then_some(self.next_ms)
    }

    /// Deletes a view that expires once a later entry is trimmed. Earlier entries prove nothing, because they may
    /// have been trimmed under the short retention of a compacted log.
    fn expire_view(&mut self, topic: &mut TopicState) {
        if !(topic.policies.view_expires && topic.compacted.is_some() && matches!(self.phase, Phase::Idle)) {
            self.after_view = None;
        } else if self.after_view.is_none() {
            self.after_view =
                Some(topic.log.clamp(self.uncompacted(topic))).filter(|it| *it < topic.log.end());
        } else if self.after_view.take_if(|it| *it < topic.log.first_position()).is_some() {
            self.discard(topic, false, Reply::channel().0);
        }
    }

    /// Starts an automatic compaction, or deletes the view, if that is due.
    pub(super) fn run(&mut self, topic: &mut TopicState) {
        self.expire_view(topic);
        if self.wake_ms(topic).is_some_and(|at_ms| at_ms <= topic.wall_ms()) && self.start(topic).is_err() {
            self.next_ms = topic.wall_ms() + RETRY_MS;
        }
    }

    /// Starts to compact all entries before the first open transaction.
    pub(super) fn start(&mut self, topic: &mut TopicState) -> Result<(), TopicError> {
        if !matches!(self.phase, Phase::Idle) {
            return Err(TopicError::Conflict("Compaction already in progress".to_owned()));
        }
        if topic.closing {
            return Err(TopicError::NotReady);
        }
        let Some(ledgers) = topic.side_factory() else {
            return Err(TopicError::NotAllowed("only persistent topics can be compacted".to_owned()));
        };
        let (from, horizon) = (self.uncompacted(topic), topic.stable_end());
        if topic.log.clamp(from) >= horizon {
            self.stats.status = CompactionStatus::Success;
            return Ok(());
        }
        let (context, name, previous) = (topic.context.clone(), topic.name.clone(), topic.view_reader());
        let first = topic.log.first_position();
        let job = Job { first, context, name, topic: topic.resume.clone(), ledgers, previous, from, horizon };
        (self.jobs, self.started_ms) = (self.jobs + 1, topic.wall_ms());
        let (id, resume) = (self.jobs, self.resume.clone());
        let job = topic.spawn_guarded(format!("compaction of {}", topic.name), async move {
            let result = job.run().await;
            resume.run(move |this, topic| {
                if id == this.jobs && matches!(this.phase, Phase::Running { .. }) {
                    this.commit(topic, result);
                }
            });
        });
        (self.phase, self.stats.status) = (Phase::Running { _job: job }, CompactionStatus::Running);
        (topic.is_compacting, topic.trim_due) = (true, true);
        Ok(())
    }

    fn commit(&mut self, topic: &mut TopicState, result: Result<Compacted, TopicError>) {
        match result {
            Ok(Compacted { ledger, removed }) => {
                let done =
                    self.resume.reply(move |this, topic, done| this.finish(topic, done.map(|()| removed)));
                self.replace_view(topic, SideChange { add: Some(ledger), remove: Vec::new() }, done);
            }
            Err(error) => self.finish(topic, Err(error)),
        }
    }

    fn replace_view(&mut self, topic: &mut TopicState, mut change: SideChange, done: Reply<()>) {
        self.phase = Phase::Committing;
        change.remove.extend(topic.compacted.as_ref().map(|view| view.ledger));
        topic.change_side(change, move |topic, result| {
            // At once, because the previous view can no longer be read.
            topic.compacted = topic.log.ledgers().and_then(|ledgers| CompactedView::of(ledgers));
            done.send(result);
        });
    }

    fn finish(&mut self, topic: &mut TopicState, removed: Result<u64, TopicError>) {
        let (now_ms, stats) = (topic.wall_ms(), &mut self.stats);
        (self.phase, topic.is_compacting, topic.trim_due) = (Phase::Idle, false, true);
        match removed {
            Ok(removed) => {
                (stats.status, stats.removed, stats.succeeded_ms) =
                    (CompactionStatus::Success, removed, now_ms);
                stats.duration_ms = now_ms.saturating_sub(self.started_ms);
                // Each compaction rewrites the whole view, so a topic may spend only a fifth of its time on it.
                self.next_ms = now_ms + PAUSE_MIN_MS.max(4 * stats.duration_ms);
            }
            Err(error) => {
                if !topic.closing {
                    tracing::warn!(topic = %topic.name, %error, "compaction failed; the previous view stays in use");
                }
                (stats.status, stats.failed_ms) = (CompactionStatus::Error(error.to_string()), now_ms);
                self.next_ms = now_ms + RETRY_MS;
            }
        }
    }

    /// Cancels a running compaction and deletes the view. With `truncate`, later compactions also leave out
    /// all current entries.
    pub(super) fn discard(&mut self, topic: &mut TopicState, truncate: bool, reply: Reply<()>) {
        if matches!(self.phase, Phase::Committing) {
            return reply.send(Err(TopicError::NotReady));
        }
        if truncate {
            self.truncated = topic.log.end();
        }
        (self.phase, self.stats.status) = (Phase::Idle, CompactionStatus::NotRun);
        (topic.is_compacting, topic.trim_due) = (false, true);
        if topic.compacted.is_none() {
            return reply.send(Ok(()));
        }
        let done = self.resume.reply(|this, topic, result| {
            (this.phase, topic.trim_due) = (Phase::Idle, true);
            reply.send(result);
        });
        self.replace_view(topic, SideChange::default(), done);
    }
}
