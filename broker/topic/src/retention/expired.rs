//! Finds the first entry that a retention keeps, in the log or in the compacted view.

use crate::compacted_view::{START, ViewReader};
use crate::expiry_rule::Rule;
use crate::indexed::bounds;
use crate::state::continuation::Resume;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::ids::Position;

/// A position, with the index and timestamp of the next entry. The timestamp is 0 at the end of the log.
#[derive(Clone, Copy)]
pub(crate) struct Found {
    pub(crate) position: Position,
    pub(crate) index: u64,
    pub(super) time_ms: u64,
}

/// Finds the first entry that the rule keeps, or `limit` if that comes first.
pub(crate) async fn find(topic: Resume<()>, rule: Rule, limit: Position) -> Result<Found, TopicError> {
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
