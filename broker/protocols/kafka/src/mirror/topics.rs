//! Creates the topics of a mirror, and follows their partition counts and configs.

use super::connection::{Connection, check};
use super::link::{Failures, Link};
use super::source::Source;
use crate::catalog::{Catalog, TopicInfo, topic_name};
use crate::configs::{Configs, Inherited, Kind, definition};
use crate::refusal::Refusal;
use anyhow::{Context as _, Result, anyhow};
use geminga_broker_catalog::mirrors::TopicMirror;
use geminga_broker_catalog::{NamespaceError, PartitionedTopicMetadata};
use geminga_common::names::NamespaceName;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

const TOPIC_RESOURCE: i8 = 2;
const SET_ON_TOPIC: i8 = 1;
/// These are also copied if the topic inherits them from its brokers, because they decide which records stay.
const ALWAYS_COPIED: [&str; 4] =
    ["cleanup.policy", "message.timestamp.type", "retention.bytes", "retention.ms"];
/// The most topics in one DescribeConfigs.
const DESCRIBED_MAX: usize = 200;

/// What a topic of the source is here.
pub(super) enum Counterpart {
    Missing,
    Mirror(Arc<TopicInfo>, TopicMirror),
    /// It cannot be created, for this reason.
    Blocked(&'static str),
}

pub(super) async fn counterpart(link: &Link, name: &str) -> Result<Counterpart> {
    look_up(&link.shared.catalog, link.namespace(), name, link.selects(name)).await
}

async fn look_up(
    catalog: &Catalog,
    namespace: &NamespaceName,
    name: &str,
    is_selected: bool,
) -> Result<Counterpart> {
    let Ok(topic) = topic_name(namespace, name) else {
        return Ok(Counterpart::Blocked("a name may not end in -partition-N"));
    };
    let mut found = catalog.by_name(namespace, name).await?;
    // A topic and its settings arrive through separate watches, so a new copy can look like another topic.
    if is_selected && found.as_ref().is_some_and(|it| it.record.mirror.is_none()) {
        found = catalog.read(&topic).await?;
    }
    let Some(info) = found else { return Ok(Counterpart::Missing) };
    Ok(match info.record.mirror.clone() {
        Some(mirror) => Counterpart::Mirror(info, mirror),
        None => Counterpart::Blocked("another topic has this name here. Delete that one"),
    })
}

/// Configs that do not exist here, and those that name the source's brokers, are left out.
fn configs(described: &DescribeConfigsResult, inherited: Inherited) -> Result<Configs> {
    check(described.error_code).context("cannot read its configs")?;
    let copied = described.configs.iter().filter_map(|it| {
        let known = definition(&it.name).ok().filter(|known| !matches!(known.kind, Kind::Replicas))?;
        let value = known.parse(it.value.as_deref()).ok()?;
        let matters = ALWAYS_COPIED.contains(&known.name) && value != inherited.default_of(known);
        (it.config_source == SET_ON_TOPIC || matters).then(|| (known.name.to_owned(), value.to_owned()))
    });
    Ok(copied.collect())
}

pub(super) fn describe(names: impl IntoIterator<Item = StrBytes>) -> DescribeConfigsRequest {
    let resource = |name| {
        let resource = DescribeConfigsResource::default().with_resource_type(TOPIC_RESOURCE);
        resource.with_resource_name(name).with_configuration_keys(None)
    };
    DescribeConfigsRequest::default().with_resources(names.into_iter().map(resource).collect())
}

/// Whether the source compacts a topic now.
pub(super) async fn compacts(source: &mut Connection, name: StrBytes) -> Result<bool> {
    let described =
        source.call(&describe([name]), 1..=4).await?.results.pop().context("its configs are missing")?;
    check(described.error_code).context("cannot read its configs")?;
    let policy = described.configs.iter().find(|it| it.name.as_str() == "cleanup.policy");
    Ok(policy.and_then(|it| it.value.as_deref()).is_some_and(|value| value.contains("compact")))
}

fn refused(refusal: Refusal) -> anyhow::Error {
    anyhow!("{}", refusal.message.unwrap_or_default())
}

async fn follow(
    link: &Link,
    remote: &MetadataResponseTopic,
    described: &DescribeConfigsResult,
) -> Result<()> {
    let (session, admin) = link.creator().await?;
    let name = described.resource_name.as_str();
    let retention = admin.namespaces().policies(link.namespace()).and_then(|it| it.retention_policies);
    let inherited = Inherited::new(retention, admin.max_message_size());
    let configs = configs(described, inherited)?;
    let partitions = remote.partitions.len() as u32;
    let source_id = remote.topic_id.simple().to_string();
    match counterpart(link, name).await? {
        Counterpart::Missing => {
            let factor =
                remote.partitions.first().map_or(1, |it| it.replica_nodes.len().clamp(1, 100) as i16);
            let mut record = inherited.new_record(configs, factor).map_err(refused)?;
            record.mirror = Some(TopicMirror { source_id, ..TopicMirror::default() });
            let metadata =
                PartitionedTopicMetadata::new(partitions, Some(admin.clock().wall_ms()), Default::default());
            let topic = topic_name(link.namespace(), name)?;
            let created =
                admin.namespaces().create_partitioned_record(&topic, &metadata, Some(&record)).await;
            // A promotion and the periodic copy can both create it.
            let is_copied = async || matches!(link.shared.catalog.read(&topic).await, Ok(Some(it)) if it.record.mirror.is_some());
            if !matches!(created, Err(NamespaceError::TopicExists(_))) || !is_copied().await {
                created?;
            }
        }
        Counterpart::Mirror(info, mirror) if mirror.is_active() && mirror.source_id != source_id => {
            link.fail(&info, "the source has another topic of this name now".to_owned()).await?;
        }
        Counterpart::Mirror(info, mirror) if mirror.is_active() => {
            if partitions > info.partitions {
                link.ports
                    .topic_changes
                    .grow(&session, &info.topic, partitions)
                    .await
                    .map_err(|(_, reason)| anyhow!(reason))?;
            }
            let mut changed = (*info.record).clone();
            inherited.write(&mut changed, configs.clone()).map_err(refused)?;
            if changed != *info.record {
                let update = admin.namespaces().update_topic_record(&info.topic, |record| {
                    let _checked_above = inherited.write(record, configs.clone());
                    Ok(())
                });
                update.await?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Follows some topics, or all that the mirror selects. Returns those for which it fails.
pub(super) async fn copy(
    link: &Link,
    source: &mut Source<'_>,
    only: Option<Vec<StrBytes>>,
) -> Result<Failures> {
    let mut wanted = Vec::new();
    let mut failures = Failures::new();
    for (name, topic) in source.topics(only).await?.into_iter().filter(|(_, it)| it.error_code == 0) {
        match counterpart(link, &name).await? {
            Counterpart::Missing if link.selects(&name) => wanted.push((name, topic)),
            Counterpart::Mirror(_, mirror) if mirror.is_active() => wanted.push((name, topic)),
            Counterpart::Blocked(reason) if link.selects(&name) => {
                failures.insert(name.to_string(), reason.to_owned());
            }
            _ => {}
        }
    }
    for some in wanted.chunks(DESCRIBED_MAX) {
        let request = describe(some.iter().map(|(name, _)| name.clone()));
        for described in source.ask(&request, 1..=4).await?.results {
            if let Some((name, topic)) = some.iter().find(|(name, _)| *name == described.resource_name)
                && let Err(error) = follow(link, topic, &described).await
            {
                failures.insert(name.to_string(), format!("{error:#}"));
            }
        }
    }
    Ok(failures)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_catalog::TopicRecord;
    use geminga_broker_node::simulated_cluster::{Cluster, elapse};
    use geminga_broker_node::testing::topic;
    use geminga_common::metadata::keys::Keys;

    #[tokio::test(start_paused = true)]
    async fn a_new_copy_is_recognised_before_its_settings_arrive() {
        let mut cluster = Cluster::new().await;
        let creator = cluster.add_broker().await.server;
        cluster.silent_watches.push(Keys::new(&creator.core.config().cluster).all_topic_settings_prefix());
        let catalog = Catalog::new(cluster.add_broker().await.server.core.clone());
        let namespace = NamespaceName::public_default();
        let metadata = PartitionedTopicMetadata::new(1, None, Default::default());
        let record = TopicRecord { mirror: Some(TopicMirror::default()), ..TopicRecord::default() };
        for (name, record) in [("copy", Some(&record)), ("other", None)] {
            let namespaces = creator.admin.namespaces();
            namespaces.create_partitioned_record(&topic(name), &metadata, record).await.unwrap();
        }
        elapse(100).await;
        assert!(catalog.by_name(&namespace, "copy").await.unwrap().unwrap().record.mirror.is_none());
        assert!(matches!(look_up(&catalog, &namespace, "copy", true).await, Ok(Counterpart::Mirror(..))));
        assert!(matches!(look_up(&catalog, &namespace, "other", true).await, Ok(Counterpart::Blocked(_))));
    }
}
