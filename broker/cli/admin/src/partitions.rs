//! Runs requests on all partitions of a topic, for the routes that take only one.

use crate::client::Client;
use crate::refusal::status_of;
use crate::resource::Resource;
use anyhow::Result;
use futures::future::LocalBoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_api::PartitionedTopicMetadata;
use geminga_common::names::{SubscriptionName, TopicName};
use reqwest::StatusCode;

const PARALLEL_REQUESTS: usize = 8;

/// The partitions of a partitioned topic, or else the topic itself. Fails if the topic does not exist.
pub(crate) async fn partitions(client: &Client, topic: &TopicName) -> Result<Vec<TopicName>> {
    let PartitionedTopicMetadata { partitions, .. } =
        client.get(&Resource::topic(topic).at("partitions")).await?;
    Ok(if partitions == 0 {
        vec![topic.clone()]
    } else {
        (0..partitions).map(|index| topic.partition(index)).collect()
    })
}

/// Whether `partitions` are those of a partitioned `topic`.
pub(crate) fn is_partitioned(topic: &TopicName, partitions: &[TopicName]) -> bool {
    partitions.first() != Some(topic)
}

/// Runs `request` for each item, a few at a time, and returns the results in order.
pub(crate) async fn each<I, T>(
    items: impl IntoIterator<Item = I>,
    request: impl AsyncFn(I) -> Result<T>,
) -> Result<Vec<T>> {
    let items: Vec<I> = items.into_iter().collect();
    let mut results = Vec::new();
    results.resize_with(items.len(), || None);
    let request = &request;
    run(&mut items.into_iter().zip(&mut results).map(|(item, result)| -> Job<'_> {
        Box::pin(async move {
            *result = Some(request(item).await?);
            Ok(())
        })
    }))
    .await?;
    Ok(results.into_iter().flatten().collect())
}

type Job<'a> = LocalBoxFuture<'a, Result<()>>;

/// Not generic, because a buffered stream generates much code for each type of future.
async fn run(jobs: &mut dyn Iterator<Item = Job<'_>>) -> Result<()> {
    futures::stream::iter(jobs).buffered(PARALLEL_REQUESTS).try_collect().await
}

/// Runs `request` on the subscription of each partition that has it. Fails if none has it.
pub(crate) async fn each_subscribed<T>(
    partitions: &[TopicName],
    name: &SubscriptionName,
    request: impl AsyncFn(Resource) -> Result<T>,
) -> Result<Vec<T>> {
    let attempt = async |topic| match request(Resource::subscription(topic, name)).await {
        Err(error) if status_of(&error) != Some(StatusCode::NOT_FOUND) => Err(error),
        answer => Ok(answer),
    };
    let answers = each(partitions, attempt).await?;
    let is_found = answers.iter().any(Result::is_ok);
    answers.into_iter().filter(|answer| answer.is_ok() || !is_found).collect()
}
