//! What consumer groups add to the backlog and the consumers of topics.

use crate::backend::Backend;
use geminga_api::Activity;
use geminga_api::groups::GroupStatus;
use geminga_broker_gateway::groups::GroupQuery;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// The groups' activity in each partition, and in each whole topic.
pub(crate) struct GroupLoad(Option<HashMap<TopicName, Activity>>);

impl GroupLoad {
    /// Asks the coordinators about one topic, or about all of a namespace.
    pub(crate) async fn query(
        backend: &Backend,
        namespace: &NamespaceName,
        topic: Option<&TopicName>,
    ) -> Self {
        let query =
            backend.0.groups().query(namespace, GroupQuery { topic: topic.cloned(), ..Default::default() });
        let groups = tokio::time::timeout(QUERY_TIMEOUT, query).await.ok().and_then(Result::ok);
        Self(groups.map(|groups| by_topic(&groups)))
    }

    /// If a coordinator did not answer, the result only marks the backlog as an estimate.
    pub(crate) fn of(&self, topic: &TopicName) -> Activity {
        let unknown = Activity { backlog_is_estimate: true, ..Activity::default() };
        self.0.as_ref().map_or(unknown, |all| all.get(topic).copied().unwrap_or_default())
    }
}

fn by_topic(groups: &[GroupStatus]) -> HashMap<TopicName, Activity> {
    let mut all = HashMap::<_, Activity>::new();
    for group in groups {
        let mut topics = HashSet::new();
        let mut members = HashSet::new();
        for partition in &group.partitions {
            let whole = partition.topic.partition_index().map(|_| partition.topic.base());
            for topic in whole.into_iter().chain([partition.topic.clone()]) {
                let sum = all.entry(topic.clone()).or_default();
                sum.backlog_messages += partition.unread().unwrap_or(0);
                sum.backlog_is_estimate |= partition.unread().is_none();
                let is_new_member =
                    partition.member.as_ref().is_some_and(|id| members.insert((topic.clone(), id)));
                sum.connected_consumers += u64::from(is_new_member);
                sum.groups += u64::from(topics.insert(topic));
            }
        }
    }
    all
}

/// A group's activity in all its topics.
pub(crate) fn of_group(group: &GroupStatus) -> Activity {
    Activity {
        groups: 1,
        connected_consumers: group.members.len() as u64,
        backlog_messages: group.partitions.iter().filter_map(|it| it.unread()).sum(),
        backlog_is_estimate: group.partitions.iter().any(|it| it.unread().is_none()),
        ..Activity::default()
    }
}
