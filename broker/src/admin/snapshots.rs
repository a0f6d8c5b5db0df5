//! Collecting stats from topic tasks without letting one stuck topic hold up the caller.

use crate::topic::admin::Request;
use crate::topic::messages::Message;
use crate::topic::snapshot::Snapshot;
use crate::topic::{TopicError, TopicHandle};
use futures::StreamExt as _;
use geminga_common::names::TopicName;
use std::time::Duration;

/// Topics that are asked at a time. Asking all at once would queue publishers behind every topic of the broker.
const CONCURRENCY: usize = 64;
/// How long a scrape of all topics waits for the next answer before it leaves out the remaining topics.
const SCRAPE_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request for one topic's stats waits.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(10);

async fn ask(topic: &TopicHandle) -> Result<Snapshot, TopicError> {
    topic.ask(|reply| Message::Admin(Request::Snapshot(reply))).await
}

/// The snapshot of one topic; `None` if the topic does not answer in time.
pub(super) async fn of_topic(topic: &TopicHandle) -> Option<Result<Snapshot, TopicError>> {
    tokio::time::timeout(TOPIC_TIMEOUT, ask(topic)).await.ok()
}

/// Passes the snapshot of each topic that answers to `each`, and returns how many topics did not answer in time.
pub(super) async fn of_all(topics: Vec<TopicHandle>, mut each: impl FnMut(&TopicName, Snapshot)) -> usize {
    let mut unanswered = topics.len();
    let asked = topics.into_iter().map(|topic| async move { (ask(&topic).await, topic) });
    let mut answers = futures::stream::iter(asked).buffer_unordered(CONCURRENCY);
    while let Ok(Some((answer, topic))) = tokio::time::timeout(SCRAPE_IDLE_TIMEOUT, answers.next()).await {
        unanswered -= 1;
        // A topic that has been unloaded since it was listed returns an error.
        if let Ok(snapshot) = answer {
            each(topic.name(), snapshot);
        }
    }
    unanswered
}
