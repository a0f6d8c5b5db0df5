//! Hides expired entries before their ledgers can be deleted.
//!
//! The start moves on demand: before a request that could see expired entries, and before a retention is replaced.
//! Quiet topics and readers at the tail therefore cause no search. It never passes an entry that a subscription
//! needs. It is stored before it takes effect, so a longer retention brings back no entry that a client has missed.
//!
//! The same requests wait while the batch is read that Kafka's DeleteRecords has cut.

use super::expired::{self, Found};
use crate::expiry_rule::Rule;
use crate::state::TopicState;
use crate::state::batch_index::CutBatch;
use crate::state::continuation::Resume;
use crate::state::log_start::LogStart;
use crate::subscriptions::Subscriptions;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AttachmentKey, WriteError};
use geminga_common::ids::Position;
use std::time::Duration;

/// The shortest time between two searches under one retention.
const PAUSE_MS: u64 = 1000;
/// After a search has failed, requests see the previous start for this long instead of waiting.
const RETRY_MS: u64 = 30_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Moves a topic's [`LogStart`].
#[derive(Default)]
pub(super) struct StartMover {
    /// A search or the write of its result is in progress.
    is_working: bool,
    found: Option<Box<(Rule, Found)>>,
    /// The previous retention, at the time when it was replaced.
    replaced: Option<Box<Rule>>,
    /// A lower bound of the timestamps of the entries that are not hidden.
    oldest_ms: u64,
    /// The end of the log when the size was last within the retention.
    sized_at: Option<Position>,
    not_before_ms: u64,
    cut_retry_ms: u64,
    /// Requests to truncate the topic, which wait until its cursors are stored.
    pub(super) truncations: Vec<(LogStart, Reply<()>)>,
}

/// The first entry that must stay readable whatever its age.
fn limit(topic: &TopicState, subs: &Subscriptions) -> Position {
    let uncompacted = topic.compaction_hold().filter(|_| topic.policies.view_retention().is_none());
    uncompacted.into_iter().chain(subs.ephemeral_floor(topic)).fold(first_needed(topic, subs), Position::min)
}

/// The first entry that not even a truncation may hide.
fn first_needed(topic: &TopicState, subs: &Subscriptions) -> Position {
    let holds = [subs.trim_floor(topic), topic.batches.as_ref().and_then(|index| index.pinned)];
    holds.into_iter().flatten().fold(topic.stable_end(), Position::min)
}

/// Reads the entry that holds the first index, from the log or else from the compacted view.
async fn cut_batch(topic: Resume<()>, (index, at): (u64, Position)) -> Result<Option<CutBatch>, TopicError> {
    let in_log = topic.ask(move |topic, reply| {
        let view = topic.view_reader();
        if !topic.log.holds(at) {
            return reply.send(Ok((Vec::new(), view)));
        }
        let outcome = topic.log.read_at(&[at], 0);
        topic.after_read(outcome, move |read| {
            reply.send(read.map(|entries| (entries, None)).map_err(|error| TopicError::read(&error)));
        });
    });
    let (mut entries, view) = in_log.await?;
    if let Some(view) = view {
        let block = view.read(at).await.map_err(|error| TopicError::storage(&error))?;
        entries.extend(block.into_iter().take(1).map(|entry| entry.read));
    }
    Ok(entries.first().filter(|read| read.indexes().contains(&index)).map(|read| CutBatch {
        position: read.position,
        deleted: (index - read.indexes().start) as u32,
        messages: read.entry.header.messages,
    }))
}

impl StartMover {
    /// `old` is the rule that has just been replaced.
    pub(super) fn rule_changed(&mut self, old: Option<Rule>) {
        self.replaced = self.replaced.take().or(old.map(Box::new));
        self.oldest_ms = 0;
        self.sized_at = None;
        self.not_before_ms = 0;
    }

    /// Whether a request that could see expired entries must wait.
    pub(super) fn is_outdated(&self, topic: &TopicState, subs: &Subscriptions) -> bool {
        let has_work = self.is_working || self.replaced.is_some() || self.unread_cut(topic).is_some();
        !topic.closing && (has_work || self.due(topic, subs).is_some())
    }

    /// The first index and its entry, unless that has been read.
    fn unread_cut(&self, topic: &TopicState) -> Option<(u64, Position)> {
        let index = topic.batches.as_ref().filter(|index| index.cut_at != index.truncated.0)?;
        (topic.wall_ms() >= self.cut_retry_ms).then_some(index.truncated)
    }

    fn read_cut(&mut self, cut: (u64, Position), topic: &TopicState, resume: &Resume<super::Retention>) {
        self.is_working = true;
        let done = resume.reply(move |retention, topic, read| {
            retention.start.is_working = false;
            match (read, &mut topic.batches) {
                (Ok(batch), Some(index)) => {
                    index.cut_at = cut.0;
                    index.cut = batch;
                }
                (Ok(_), None) => {}
                (Err(error), _) => {
                    tracing::warn!(topic = %topic.name, %error, "cannot read the batch at the log's start; its deleted records stay readable for now");
                    retention.start.cut_retry_ms = topic.wall_ms() + RETRY_MS;
                }
            }
        });
        let read = tokio::time::timeout(SEARCH_TIMEOUT, cut_batch(topic.resume.clone(), cut));
        topic.spawn(format!("retention of {}", topic.name), async move {
            done.send(read.await.unwrap_or(Err(TopicError::NotReady)));
        });
    }

    fn due(&self, topic: &TopicState, subs: &Subscriptions) -> Option<Rule> {
        let rule = Rule::of(topic).filter(|_| topic.wall_ms() >= self.not_before_ms)?;
        self.exceeded(rule, topic, subs)
    }

    /// The limits of a rule that may be exceeded, if any.
    fn exceeded(&self, mut rule: Rule, topic: &TopicState, subs: &Subscriptions) -> Option<Rule> {
        let first = topic.positions(rule.covers_view).first();
        let in_log = topic.log.ledger_start_ms(first).filter(|_| first >= topic.log.first_position());
        rule.before_ms.take_if(|ms| *ms <= self.oldest_ms.max(in_log.unwrap_or(0)));
        rule.bytes.take_if(|max| self.sized_at == Some(topic.log.end()) || topic.log.stored_bytes() <= *max);
        (rule.before_ms.or(rule.bytes).is_some() && first < limit(topic, subs)).then_some(rule)
    }

    pub(super) fn run(
        &mut self,
        topic: &mut TopicState,
        subs: &Subscriptions,
        resume: &Resume<super::Retention>,
    ) {
        if let Some(found) = self.found.take() {
            self.apply(*found, topic, subs, resume.clone());
        }
        self.truncate(topic, subs, resume);
        if self.is_working || (topic.start_requests.is_empty() && self.replaced.is_none()) {
            return;
        }
        if let Some(cut) = self.unread_cut(topic) {
            return self.read_cut(cut, topic, resume);
        }
        let replaced = self.replaced.take().and_then(|rule| self.exceeded(*rule, topic, subs));
        let Some(rule) = replaced.or_else(|| self.due(topic, subs)) else {
            return topic.start_requests.drain(..).for_each(|reply| reply.send(Ok(())));
        };
        self.is_working = true;
        let limit = limit(topic, subs);
        let end = topic.log.end();
        let is_current = replaced.is_none();
        let done = resume.reply(move |retention, topic, found: Result<Found, TopicError>| {
            let this = &mut retention.start;
            match found {
                Ok(found) => {
                    if is_current && this.replaced.is_none() {
                        this.sized_at = (found.position < limit).then_some(end);
                        this.oldest_ms = found.time_ms;
                        this.not_before_ms = topic.wall_ms() + PAUSE_MS;
                    }
                    this.found = Some(Box::new((rule, found)));
                }
                Err(error) => {
                    tracing::warn!(topic = %topic.name, %error, "cannot find the expired messages; they stay readable for now");
                    this.is_working = false;
                    this.not_before_ms = topic.wall_ms() + RETRY_MS;
                }
            }
        });
        let search = tokio::time::timeout(SEARCH_TIMEOUT, expired::find(topic.resume.clone(), rule, limit));
        topic.spawn(format!("retention of {}", topic.name), async move {
            done.send(search.await.unwrap_or(Err(TopicError::NotReady)));
        });
    }

    fn truncate(&mut self, topic: &mut TopicState, subs: &Subscriptions, resume: &Resume<super::Retention>) {
        let Some(&(to, _)) = self.truncations.last().filter(|_| !self.is_working) else { return };
        if to.log <= first_needed(topic, subs) && to.view > topic.start.view {
            self.store(LogStart { log: to.log.max(topic.start.log), ..to }, topic, subs, resume.clone());
        } else if subs.is_writing() && subs.trim_floor(topic).is_some_and(|floor| floor < to.log) {
            return;
        }
        topic.start_requests.extend(self.truncations.drain(..).map(|(_, reply)| reply));
    }

    fn apply(
        &mut self,
        (rule, found): (Rule, Found),
        topic: &mut TopicState,
        subs: &Subscriptions,
        resume: Resume<super::Retention>,
    ) {
        let mut start = topic.start;
        // A subscription or a compaction may have started during the search.
        if found.position > limit(topic, subs) {
            self.oldest_ms = 0;
            self.sized_at = None;
        } else {
            start.log = start.log.max(found.position);
            if rule.covers_view && found.position > start.view {
                start.view = found.position;
                start.index = found.index;
            }
        }
        self.store(start, topic, subs, resume);
    }

    fn store(
        &mut self,
        start: LogStart,
        topic: &mut TopicState,
        subs: &Subscriptions,
        resume: Resume<super::Retention>,
    ) {
        self.is_working = topic.start != start;
        if self.is_working {
            let done = move |result: Result<(), WriteError>| {
                resume.try_run(move |retention, topic| {
                    let this = &mut retention.start;
                    this.is_working = false;
                    // A slow write must not start another search for the requests that it has delayed.
                    if this.not_before_ms > 0 {
                        this.not_before_ms = topic.wall_ms() + PAUSE_MS;
                    }
                    result.map(|()| topic.start = start).map_err(|error| TopicError::storage(&error))
                });
            };
            let change = (AttachmentKey::LogStart, start.encode());
            subs.cursor_log().attach_all(topic.log.topic_id(), [change], Box::new(done));
        }
    }
}
