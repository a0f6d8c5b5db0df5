//! Enforces TTL, backlog quotas and retention, by carrying out the decisions of the pure [`planner`].
//!
//! Expired entries are acknowledged like any others: written to the cursor log first, and trimmed only after that.

mod adoption;
pub(crate) mod expired;
mod log_start;
pub(crate) mod preview;

use crate::expiry_rule::Rule;
use crate::part::{Effect, Part, Turn};
use crate::state::log_start::LogStart;

use super::state::TopicState;
use super::subscriptions::{Subscriptions, expire_all, follow_retention};
use crate::context::Now;
use crate::state::continuation::Resume;
use geminga_broker_rules::policies::Exceeded;
use geminga_broker_rules::retention::{Action, Planner, View, eviction_target};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::{self as ml, ReadEntry, ReadOutcome};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use log_start::StartMover;

/// The most times that one call of `enforce` asks the planner for actions and carries them out.
const ROUNDS_MAX: usize = 8;
const ADOPTION_RETRY_MS: u64 = 30_000;

pub(crate) struct Retention {
    planner: Planner,
    start: StartMover,
    /// When [`adoption::check`] may run next; `None` once it has found no Kafka batch.
    adoption_ms: Option<u64>,
    /// Retention keeps no ledger that ends below this position, because the topic was truncated.
    truncated: Option<Position>,
    /// Set when a search for expired entries has finished. Holds the position to expire up to, if any.
    expiry_found: Option<Option<Position>>,
    /// A size quota needs older ledgers that are being read.
    awaits_ledgers: bool,
    resume: Resume<Self>,
}

/// Whether a size quota needs ledgers that are not in memory yet. It then postpones an eviction, which would stop early.
fn awaits_ledgers(topic: &mut TopicState, view: &mut View) -> bool {
    let rules = topic.policies.backlog;
    let Some(log) = rules.size.and_then(|_| topic.log.ledgers()).filter(|it| it.has_unlisted()) else {
        return false;
    };
    if let Some(limit) = rules.evict_above_bytes().filter(|limit| view.backlog_bytes > *limit)
        && !log.knows_position_leaving(eviction_target(limit))
    {
        view.backlog_bytes = limit;
        return true;
    }
    view.oldest.is_some_and(|floor| !topic.log.is_listed(floor))
}

impl Retention {
    pub(crate) fn new(resume: Resume<Self>) -> Self {
        Self {
            planner: Planner::new(),
            start: StartMover::default(),
            adoption_ms: Some(0),
            truncated: None,
            expiry_found: None,
            awaits_ledgers: false,
            resume,
        }
    }

    /// When [`Self::enforce`] must run again, in milliseconds since 1970.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        self.planner.wake_ms()
    }

    /// Whether a read or a search for the age or size of the backlog is in progress.
    pub(crate) fn is_checking(&self) -> bool {
        self.planner.is_checking_age() || self.awaits_ledgers
    }

    /// The time stamp of the oldest unacknowledged entry, if it has been read.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.planner.oldest_ms()
    }

    pub(crate) fn rules_changed(&mut self) {
        self.planner.rules_changed();
    }

    /// `old` is the rule from before the change.
    pub(crate) fn retention_changed(&mut self, old: Option<Rule>) {
        self.start.rule_changed(old);
    }

    /// The retention that hides the topic's messages, and whether it also covers the compacted view.
    pub(crate) fn hiding(topic: &TopicState) -> Option<(ml::Retention, bool)> {
        Some((
            topic.policies.view_retention().unwrap_or(topic.policies.backlog.retention),
            Rule::of(topic)?.covers_view,
        ))
    }

    /// Like [`Self::retention_changed`], for a result of [`Self::hiding`] that applied until `at_ms`.
    pub(crate) fn replaced(&mut self, (old, covers_view): (ml::Retention, bool), at_ms: u64) {
        let before_ms = old.time_ms.map(|ms| at_ms.saturating_sub(ms));
        self.retention_changed(Some(Rule { before_ms, bytes: old.size_bytes, covers_view }));
    }

    /// Whether a request that could see expired entries must wait in `start_requests`.
    pub(crate) fn is_start_outdated(&self, topic: &TopicState, subs: &Subscriptions) -> bool {
        self.start.is_outdated(topic, subs)
    }

    fn check_adoption(&mut self, topic: &TopicState) {
        if self.adoption_ms.is_some_and(|at_ms| adoption::is_needed(topic) && at_ms <= topic.wall_ms()) {
            self.adoption_ms = Some(topic.wall_ms() + ADOPTION_RETRY_MS);
            let checked = self.resume.reply(|this, _, is_adopted| {
                if is_adopted == Ok(false) {
                    this.adoption_ms = None;
                }
            });
            adoption::check(topic, checked);
        }
    }

    /// Applies TTL, backlog quotas and retention; the topic's task calls this whenever it wakes. Returns a
    /// quota that has just been exceeded, for which producers must be closed.
    pub(crate) fn enforce(&mut self, topic: &mut TopicState, subs: &mut Subscriptions) -> Option<Exceeded> {
        if topic.closing {
            return None;
        }
        self.check_adoption(topic);
        self.start.run(topic, subs, &self.resume);
        follow_retention(subs, topic);
        if let Some(below) = self.expiry_found.take() {
            let expired = below.map_or(0, |below| expire_all(subs, topic, below));
            self.planner.expired(expired > 0, topic.wall_ms());
        }
        let mut actions = Vec::new();
        let mut blocked = None;
        for _ in 0..ROUNDS_MAX {
            let mut view = self.view(topic, subs);
            self.awaits_ledgers = awaits_ledgers(topic, &mut view);
            self.planner.decide(&topic.policies.backlog, &view, &mut actions);
            let mut decide_again = false;
            for action in actions.drain(..) {
                match action {
                    Action::ReadTime(at) => decide_again |= self.read_time(topic, at),
                    Action::Expire { before_ms, at_least } => self.find_expired(topic, before_ms, at_least),
                    Action::Shrink(bytes) => {
                        let dropped = expire_all(subs, topic, topic.log.position_leaving(bytes));
                        tracing::info!(topic = %topic.name, dropped, "backlog quota exceeded: dropped the oldest unacknowledged entries");
                        decide_again = true;
                    }
                    Action::Block(exceeded) => {
                        let why = exceeded.name();
                        tracing::info!(topic = %topic.name, why, "backlog quota exceeded: closing producers");
                        blocked = Some(exceeded);
                    }
                    Action::Trim => self.trim(topic, subs),
                }
            }
            if !decide_again {
                break;
            }
        }
        topic.quota_exceeded = self.planner.exceeded();
        blocked
    }

    fn view(&self, topic: &TopicState, subs: &Subscriptions) -> View {
        let log = &topic.log;
        let now_ms = topic.wall_ms();
        let end = log.end();
        let backlog_from =
            |floor: Option<Position>| floor.map(|floor| log.settle(floor)).filter(|floor| *floor < end);
        let lowest = backlog_from(subs.lowest_floor());
        // The history that a new table copies, or a failed catalog, must not block producers.
        let [largest, oldest] = topic.policies.backlog.blocks_producers().map(|blocks| {
            if blocks && subs.table_copy.is_some() {
                backlog_from(subs.lowest_floor_besides_table())
            } else {
                lowest
            }
        });
        let (floor, retention) = self.trim_limits(topic, subs);
        let postponed = |at_ms| (at_ms <= now_ms).then(|| topic.context.held_until_ms(&topic.name)).flatten();
        View {
            now_ms,
            oldest,
            end,
            backlog_bytes: largest.map_or(0, |floor| log.size_between(floor, end)),
            trim_at_ms: log.next_trim_ms(floor, retention, now_ms).map(|at| postponed(at).unwrap_or(at)),
        }
    }

    /// Starts reading an entry's time stamp for the planner. Returns `true` if the read completed at once.
    fn read_time(&mut self, topic: &mut TopicState, at: Position) -> bool {
        let time_of = move |entries: &[ReadEntry]| {
            entries.first().filter(|entry| entry.position == at).map(|entry| entry.entry.header.timestamp_ms)
        };
        let time_ms = match topic.log.read_at(&[at], 0) {
            ReadOutcome::Ready(entries) => time_of(&entries),
            ReadOutcome::AtEnd => None,
            pending @ ReadOutcome::Pending(_) => {
                let read = self.resume.reply(move |this, topic, read: Result<Vec<ReadEntry>, TopicError>| {
                    this.planner.time_read(
                        at,
                        read.ok().and_then(|entries| time_of(&entries)),
                        topic.wall_ms(),
                    );
                });
                topic.when_read(pending, read);
                return false;
            }
        };
        self.planner.time_read(at, time_ms, topic.wall_ms());
        true
    }

    fn find_expired(&self, topic: &mut TopicState, before_ms: u64, at_least: Option<Position>) {
        let found = self.resume.reply(move |this, topic, found: Result<Position, TopicError>| {
            // If the search failed, the one entry that is known to be old still expires.
            this.expiry_found = Some(found.ok().max(at_least.map(|at| topic.log.next(at))));
        });
        topic.find_by_time(before_ms, found);
    }

    /// Deletes ledgers that all durable subscriptions have durably passed and that retention does not keep.
    /// Also call it when the floor falls or retention grows, so that a trim in progress uses the new limits.
    pub(crate) fn trim(&self, topic: &mut TopicState, subs: &Subscriptions) {
        let (floor, retention) = self.trim_limits(topic, subs);
        let held = topic.context.held_until_ms(&topic.name).map(|_| topic.log.first_position());
        topic.log.trim(held.or(floor), retention);
    }

    /// Exempts all current entries from retention, and closes the open ledger so that it can be deleted.
    /// Once the returned reply has succeeded, it hides the entries, and then answers `reply`.
    pub(crate) fn truncate(&mut self, topic: &mut TopicState, reply: Reply<()>) -> Reply<()> {
        let end = topic.log.end();
        let index = topic.log.ledgers().map_or(0, |it| it.stored_indexes().end);
        self.truncated = Some(end);
        topic.log.roll_now();
        topic.trim_due = true;
        self.resume.reply(move |this, _, result: Result<(), TopicError>| match result {
            Ok(()) => this.start.truncations.push((LogStart { log: end, view: end, index }, reply)),
            result => reply.send(result),
        })
    }

    fn trim_limits(&self, topic: &TopicState, subs: &Subscriptions) -> (Option<Position>, ml::Retention) {
        let first_open = topic.transactions.as_ref().and_then(|buffer| buffer.first_open());
        let holds =
            [topic.deduplication_hold, first_open, topic.batches.as_ref().map(|index| index.trim_floor())];
        let floor = holds.into_iter().flatten().chain(subs.trim_floor(topic)).min();
        let truncated = self
            .truncated
            .max(topic.batches.as_ref().map(|index| index.truncated.1))
            .max(Some(topic.start.log));
        // A ledger that received entries after the truncation follows retention, as do all later ledgers.
        match truncated.filter(|to| topic.log.first_ledger_ends_before(*to)) {
            Some(to) => (Some(floor.map_or(to, |floor| floor.min(to))), ml::Retention::NONE),
            None if self.adoption_ms.is_some() && adoption::is_needed(topic) => {
                (floor, ml::Retention::FOREVER)
            }
            None => (
                floor.into_iter().chain(topic.compaction_hold()).chain(subs.ephemeral_floor(topic)).min(),
                topic.policies.backlog.retention,
            ),
        }
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn set_truncated(&mut self, to: Position) {
        self.truncated = Some(to);
    }
}

impl Part for Retention {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        let exceeded = self.enforce(turn.topic, turn.subs);
        turn.is_checking_backlog = self.is_checking();
        exceeded.map(|quota| Effect::DrainProducers(TopicError::QuotaExceeded(quota)))
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(self.wake_ms(), now)
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        self.is_checking()
    }
}
