//! Finds the first entry that a retention keeps, in the log or in the compacted view.

use crate::error::TopicError;
use crate::topic::compaction::{START, ViewReader};
use crate::topic::continuation::Resume;
use crate::topic::indexed::bounds;
use crate::topic::state::TopicState;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit, Retention};
use geminga_common::ids::Position;

/// A retention at one moment.
#[derive(Clone, Copy)]
pub(in crate::topic) struct Rule {
    /// Entries with a lower timestamp are expired.
    pub(super) before_ms: Option<u64>,
    /// An entry is expired if this many bytes follow it.
    pub(super) bytes: Option<u64>,
    /// Whether entries also expire for readers of the compacted view.
    pub(super) covers_view: bool,
}

impl Rule {
    /// `None` if the topic has no retention or an unlimited one.
    pub(in crate::topic) fn of(topic: &TopicState) -> Option<Self> {
        let of_view = topic.policies.view_retention();
        let has_view = of_view.is_some() && topic.compacted.is_some();
        let retention = of_view.unwrap_or(topic.policies.backlog.retention);
        (retention != Retention::FOREVER && (retention != Retention::NONE || has_view)).then(|| Self {
            before_ms: retention.time_ms.map(|ms| topic.wall_ms().saturating_sub(ms)),
            bytes: retention.size_bytes,
            covers_view: of_view.is_some() || topic.compaction_hold().is_none(),
        })
    }

    /// Whether an entry may be expired for readers by message index. Sizes are estimated.
    pub(in crate::topic) fn may_hide(self, topic: &TopicState, read: &ReadEntry) -> bool {
        let view = topic.compacted.as_ref().filter(|view| read.position < view.summary.horizon);
        let after = || topic.log.size_between(read.after(), topic.log.end()) + view.map_or(0, |it| it.bytes);
        let is_old = self.before_ms.is_some_and(|ms| read.entry.header.timestamp_ms < ms);
        self.covers_view && (is_old || self.bytes.is_some_and(|max| after() >= max))
    }
}

/// A position, with the index and timestamp of the next entry. The timestamp is 0 at the end of the log.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) position: Position,
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

/// Finds the first entry that the rule keeps, or `limit` if that comes first.
pub(super) async fn find(topic: Resume<()>, rule: Rule, limit: Position) -> Result<Found, TopicError> {
    match search(topic.clone(), rule, limit).await {
        // A ledger may have been trimmed, or the view replaced, during the search.
        Err(_) => Box::pin(search(topic, rule, limit)).await,
        found => found,
    }
}

async fn search(topic: Resume<()>, rule: Rule, limit: Position) -> Result<Found, TopicError> {
    let state = topic.ask(move |topic, reply| {
        let view = topic.view_reader().filter(|_| rule.covers_view);
        reply.send(Ok((topic.positions(rule.covers_view).first(), view)));
    });
    let (mut position, view) = state.await?;
    if let Some(ms) = rule.before_ms {
        position = topic.ask(move |topic, reply| topic.find_for_reader(ms, rule.covers_view, reply)).await?;
    }
    if let Some(bytes) = rule.bytes {
        position = position.max(by_size(&topic, view.as_ref(), bytes).await?);
    }
    let position = position.min(limit);
    let found = move |read: &ReadEntry| Found {
        position,
        index: read.indexes().start,
        time_ms: read.entry.header.timestamp_ms,
    };
    let in_log = topic.ask(move |topic, reply| {
        let at_end = Found { position, index: bounds::known(topic).end, time_ms: 0 };
        let outcome = topic.log.read(position, ReadLimit { entries: 1, bytes: 0 }, ReadClass::CatchUp);
        topic.after_read(outcome, move |read| {
            reply.send(read.map(|it| it.first().map_or(at_end, found)).map_err(|it| TopicError::read(&it)));
        });
    });
    let in_log = in_log.await?;
    let Some(view) = view else { return Ok(in_log) };
    let block = view.read(position).await.map_err(|error| TopicError::storage(&error))?;
    Ok(block.first().map(|it| found(&it.read)).filter(|it| it.index < in_log.index).unwrap_or(in_log))
}

/// Below a view's horizon, only the entries of the view count.
async fn by_size(topic: &Resume<()>, view: Option<&ViewReader>, bytes: u64) -> Result<Position, TopicError> {
    if let Some(view) = view {
        let horizon = view.view.summary.horizon;
        let dirty =
            topic.ask(move |topic, reply| reply.send(Ok(topic.log.size_between(horizon, topic.log.end()))));
        match bytes.saturating_sub(dirty.await?) {
            0 => {}
            rest if rest >= view.view.bytes => return Ok(START),
            rest => {
                let found = view.find_by_size(rest).await.map_err(|error| TopicError::storage(&error))?;
                return Ok(found.unwrap_or(horizon));
            }
        }
    }
    topic.ask(move |topic, reply| topic.find_by_size(bytes, reply)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, topic};
    use crate::topic::message::Message;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[tokio::test]
    async fn a_search_that_fails_at_any_step_is_repeated() {
        let server = TestCluster::new(1).start(Default::default()).await;
        let name = topic("t");
        let last = server.publish(&name, vec!["m".into(); 3]).await[2];
        let rule = Rule { before_ms: Some(u64::MAX), bytes: Some(1), covers_view: true };
        for failing in 0..4 {
            let handle = server.admin.loaded_topic(&name).unwrap();
            let steps = AtomicUsize::new(0);
            let topic = Resume::<()>::new(move |step| {
                if steps.fetch_add(1, Relaxed) != failing {
                    handle.put(Message::Subscriptions(Box::new(|_, topic| step(&mut (), topic))));
                }
            });
            assert_eq!(find(topic, rule, last).await.map(|it| (it.position, it.index)), Ok((last, 2)));
        }
    }
}
