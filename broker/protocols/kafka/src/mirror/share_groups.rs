//! Copies the start offsets of the source's share groups, when their topics are promoted.

use super::connection::check;
use super::link::{Failures, Link, local_end};
use super::source::Source;
use crate::catalog::TopicInfo;
use crate::share::offsets::{self, Action};
use anyhow::{Context as _, Result};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{BrokerId, DescribeShareGroupOffsetsRequest, GroupId};
use std::sync::Arc;

/// `groups` has the coordinator of each. Returns the topics for which a position could not be copied.
pub(super) async fn copy(
    link: &Link,
    source: &mut Source<'_>,
    groups: &[(GroupId, BrokerId)],
    topics: &[Arc<TopicInfo>],
) -> Failures {
    let mut failures = Failures::new();
    for (group, coordinator) in groups.iter().filter(|_| !topics.is_empty()) {
        let reason = |error: &anyhow::Error| format!("share group {:?}: {error:#}", group.as_str());
        let shared = match read(source, group, *coordinator).await {
            Ok(shared) => shared,
            Err(error) => {
                source.disconnect(*coordinator);
                // The group may read any of them.
                return topics.iter().map(|topic| (topic.name.to_string(), reason(&error))).collect();
            }
        };
        for remote in &shared {
            if let Some(topic) = topics.iter().find(|topic| topic.name == remote.topic_name.0)
                && let Err(error) = store(link, group, topic, remote).await
            {
                failures.insert(topic.name.to_string(), reason(&error));
            }
        }
    }
    failures
}

async fn read(
    source: &mut Source<'_>,
    group: &GroupId,
    coordinator: BrokerId,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>> {
    let asked =
        DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group.clone()).with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
    let mut response = source.broker(coordinator).await?.call(&request, 0..=0).await?;
    let described = response.groups.pop().context("the source has left it out")?;
    check(described.error_code)?;
    Ok(described.topics)
}

/// The group itself is created by its first member here.
async fn store(
    link: &Link,
    group: &str,
    topic: &TopicInfo,
    remote: &DescribeShareGroupOffsetsResponseTopic,
) -> Result<()> {
    for partition in &remote.partitions {
        check(partition.error_code)?;
        let index = partition.partition_index;
        let Ok(start) = u64::try_from(partition.start_offset) else { continue };
        // Aborted records and markers may follow the last record that is here.
        let start = start.min(local_end(&link.shared, topic, index).await?);
        offsets::call(&link.shared.core, topic, group, index, Action::Move(start as i64)).await?;
    }
    Ok(())
}
