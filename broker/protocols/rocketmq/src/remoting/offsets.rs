//! The offsets of queues, and those that groups commit. A group's offset is the position of its subscription.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::topics::RETENTION_MINUTES;
use crate::client::{OpenReader, OpenTopic};
use crate::names;
use std::sync::Arc;

async fn open(
    caller: &Caller,
    request: &Command,
    group: &str,
) -> Result<(Arc<OpenTopic>, Arc<OpenReader>, u32)> {
    let topic = caller.topic(request.fields.get("topic"))?;
    let reader = topic.reader(group, !group.is_empty()).await?;
    Ok((topic, reader, request.fields.required("queueId")?))
}

fn answer(offset: u64) -> Command {
    Command::success().with("offset", offset)
}

/// As in RocketMQ, a new group starts at 0 on a queue that is still young, whatever its client would choose.
pub(super) async fn query(caller: &Caller, request: &Command) -> Result<Command> {
    let group = request.fields.get("consumerGroup");
    names::group(group)?;
    let (topic, reader, queue) = open(caller, request, group).await?;
    let name = &topic.resource.name;
    let resets = caller.consumer(group).map(|it| it.membership.resets.clone()).unwrap_or_default();
    // A client that has not pulled yet has no position of its own, so the answer tells it of any reset.
    if !reader.started.lock().contains(&queue) {
        resets.forget(name, queue);
    }
    let target = resets.get(name, queue);
    let find = async {
        let committed = reader.handle.committed(queue).await?;
        if let Some((target, offset)) = target.zip(committed) {
            resets.reported(name, queue, target, offset);
        }
        if committed.is_some() || request.fields.get("setZeroIfNotFound") == "false" {
            return Ok(committed);
        }
        let since_ms = caller.client.now_ms().saturating_sub(RETENTION_MINUTES as u64 * 60_000);
        // A push consumer would ask for the end next, and skip a message that arrives before that.
        let is_empty = reader.handle.bounds(queue).await?.end == 0;
        let starts_at_zero = if is_empty {
            caller.consumer(group).is_some_and(|it| it.has_retries)
        } else {
            reader.handle.index_at(queue, since_ms).await? == 0
        };
        Ok(starts_at_zero.then_some(0))
    };
    Ok(match find.await.map_err(|error| topic.failed(error))? {
        Some(offset) => answer(offset),
        None => request.answer(Err(ResponseCode::QueryNotFound.with("the group has no offset"))),
    })
}

pub(super) async fn commit(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let _in_progress = cx.commits.read().await;
    let group = request.fields.get("consumerGroup");
    names::group(group)?;
    let (topic, reader, queue) = open(caller, request, group).await?;
    if caller
        .consumer(group)
        .is_some_and(|it| it.membership.resets.get(&topic.resource.name, queue).is_some())
    {
        return Ok(Command::default());
    }
    // Clients send -1 for a queue of which they have read nothing.
    if let Ok(offset) = u64::try_from(request.fields.required::<i64>("commitOffset")?) {
        reader.handle.commit(queue, offset).await.map_err(|error| topic.failed(error))?;
    }
    Ok(Command::default())
}

pub(super) async fn bound(caller: &Caller, request: &Command, is_end: bool) -> Result<Command> {
    let (topic, reader, queue) = open(caller, request, "").await?;
    let bounds = reader.handle.bounds(queue).await.map_err(|error| topic.failed(error))?;
    Ok(answer(if is_end { bounds.end } else { bounds.start }))
}

/// Finds the first message at or after a time, or with the boundary `UPPER` the last one at or before it.
pub(super) async fn search(caller: &Caller, request: &Command) -> Result<Command> {
    let (topic, reader, queue) = open(caller, request, "").await?;
    let is_upper = u64::from(request.fields.get("boundaryType").eq_ignore_ascii_case("upper"));
    let time_ms = request.fields.required::<i64>("timestamp")?.max(0) as u64 + is_upper;
    let index = reader.handle.index_at(queue, time_ms).await.map_err(|error| topic.failed(error))?;
    Ok(answer(index.saturating_sub(is_upper)))
}
