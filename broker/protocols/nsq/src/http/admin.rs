//! `/topic/*` and `/channel/*`.

use super::call::{Call, Reply};
use crate::error::HttpError;
use crate::names::Name;
use geminga_broker_gateway::Start;
use geminga_broker_gateway::topic_changes::TopicChanges;
use hyper::StatusCode;

#[derive(Clone, Copy)]
pub(super) enum Change {
    Topic(Action),
    Channel(Action),
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    Create,
    Delete,
    Empty,
    SetPaused(bool),
}

impl Action {
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "create" => Self::Create,
            "delete" => Self::Delete,
            "empty" => Self::Empty,
            "pause" => Self::SetPaused(true),
            "unpause" => Self::SetPaused(false),
            _ => return None,
        })
    }
}

/// Makes a change and records it in the audit log.
pub(super) async fn apply(
    call: Call<'_>,
    path: &str,
    change: Change,
    deleter: &dyn TopicChanges,
) -> Result<Reply, HttpError> {
    let audit = |topic: &Name, rest: &str| {
        call.session
            .audit(format!("NSQ {path} {} {rest}", topic.topic(call.cx.namespace)).trim_end().to_owned())
    };
    let (record, result) = match change {
        Change::Topic(action) => {
            let topic = call.topic()?;
            (audit(&topic, ""), change_topic(call, &topic, action, deleter).await)
        }
        Change::Channel(action) => {
            let (topic, channel) = call.topic_and_channel()?;
            (audit(&topic, channel.as_str()), change_channel(call, &topic, &channel, action).await)
        }
    };
    if let Some(mut record) = record {
        record.status = Some(result.as_ref().err().map_or(StatusCode::OK, |error| error.status).as_u16());
    }
    result.map(|()| Reply::EMPTY)
}

async fn change_topic(
    call: Call<'_>,
    name: &Name,
    action: Action,
    deleter: &dyn TopicChanges,
) -> Result<(), HttpError> {
    let topic = call.cx.topic(call.session, name);
    match action {
        Action::Create => topic.create().await?,
        Action::Empty => topic.empty(None).await?,
        Action::SetPaused(paused) => topic.set_paused(None, paused).await?,
        Action::Delete => {
            let name = name.topic(call.cx.namespace);
            let is_partitioned = topic.partitions(false).await? > 0;
            deleter.delete(call.session, &name, is_partitioned).await.map_err(HttpError::of_rest)?;
        }
    }
    Ok(())
}

async fn change_channel(
    call: Call<'_>,
    topic: &Name,
    channel: &Name,
    action: Action,
) -> Result<(), HttpError> {
    let topic = call.cx.topic(call.session, topic);
    let subscription = channel.subscription();
    match action {
        Action::Create if channel.is_ephemeral() => {
            return Err(
                HttpError::bad_request("INVALID_ARG_CHANNEL").with("only SUB creates an ephemeral channel")
            );
        }
        Action::Create => topic.create_subscription(&subscription, Start::Unclaimed).await?,
        Action::Delete => topic.delete_subscription(&subscription).await?,
        Action::Empty => topic.empty(Some(&subscription)).await?,
        Action::SetPaused(paused) => topic.set_paused(Some(&subscription), paused).await?,
    }
    Ok(())
}
