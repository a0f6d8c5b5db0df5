//! Metrics of the consumer groups that this broker coordinates.

use geminga_api::groups::GroupStatus;
use geminga_broker_rules::MetricsLevel;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::NamespaceName;

const GROUP: &[Metric<GroupStatus>] = &[
    Metric::gauge("geminga_group_members", "Members of a consumer group.", |g| g.members.len() as f64),
    Metric::gauge("geminga_group_rebalancing", "1 while a consumer group is rebalancing.", |g| {
        g.state.is_rebalancing().into()
    }),
];

fn add_lag(page: &mut Page, labels: &Labels, lag: u64) {
    page.gauge(
        "geminga_group_lag_messages",
        "Messages from a group's committed offset on.",
        labels,
        lag as f64,
    );
}

pub(super) fn add<'a>(
    page: &mut Page,
    cluster: &Labels,
    namespaces: impl Iterator<Item = &'a (NamespaceName, Vec<GroupStatus>)>,
    level: MetricsLevel,
) {
    for (namespace, groups) in namespaces.filter(|(_, groups)| !groups.is_empty()) {
        let labels = cluster.with("namespace", namespace);
        if level == MetricsLevel::Namespace {
            page.add_sums(GROUP, &labels, &groups.iter().collect::<Vec<_>>());
            add_lag(page, &labels, groups.iter().flat_map(|it| &it.partitions).filter_map(|it| it.lag).sum());
        } else {
            groups.iter().for_each(|group| add_group(page, &labels.with("group", &group.name), group));
        }
    }
}

fn add_group(page: &mut Page, labels: &Labels, group: &GroupStatus) {
    page.add_all(GROUP, labels, group);
    let help = "The generation or epoch of a consumer group.";
    page.gauge("geminga_group_generation", help, labels, group.generation.into());
    for partition in &group.partitions {
        let labels = labels.with("topic", &partition.topic);
        if let Some(offset) = partition.committed_offset {
            page.gauge(
                "geminga_group_committed_offset",
                "A group's committed offset.",
                &labels,
                offset as f64,
            );
        }
        if let Some(lag) = partition.lag {
            add_lag(page, &labels, lag);
        }
    }
}
