//! Imports the topics of a namespace.

use super::job::{Job, Outcome};
use super::{policies, schemas};
use crate::admin::scope::Topic;
use crate::output::items;
use crate::resource::Resource;
use crate::units::{plural, text};
use anyhow::Result;
use futures::StreamExt as _;
use geminga_api::PartitionedTopicMetadata;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PARALLEL_TOPICS: usize = 8;

fn is_system(topic: &TopicName) -> bool {
    let name = topic.base_local();
    name == "__change_events"
        || name.starts_with("__transaction_")
        || name.ends_with("__transaction_pending_ack")
}

/// Returns the names of the topics. A non-persistent topic without partitions has no stored record to copy.
pub(super) async fn copy_all(job: &mut Job<'_>, namespace: &NamespaceName) -> Result<BTreeSet<String>> {
    let mut partitioned = BTreeSet::new();
    for domain in ["persistent", "non-persistent"] {
        let list = Resource::of_namespace(domain, namespace).at("partitioned");
        partitioned.extend(job.source.get::<Vec<String>>(&list).await?);
    }
    let mut names: BTreeSet<String> =
        job.source.get(&Resource::of_namespace("persistent", namespace)).await?;
    names.retain(|name| {
        !TopicName::parse(name).is_ok_and(|topic| partitioned.contains(topic.base().as_str()))
    });
    names.append(&mut partitioned);
    names.retain(|name| !TopicName::parse(name).is_ok_and(|topic| is_system(&topic)));

    let parts: Vec<_> = names.iter().map(|name| (job.fork(name), name.clone())).collect();
    let running = futures::stream::iter(parts).map(|(mut part, name)| async move {
        let outcome = copy(&mut part, &name).await;
        (part, outcome)
    });
    let mut finished = running.buffered(PARALLEL_TOPICS);
    while let Some((part, outcome)) = finished.next().await {
        job.join(part, outcome)?;
    }
    Ok(names)
}

async fn copy(job: &mut Job<'_>, name: &str) -> Result<()> {
    let topic = TopicName::parse(name)?;
    let resource = Resource::topic(&topic);
    if topic.partition_index().is_some() {
        job.record(Outcome::Skip, "topic", "a partition without a partitioned topic");
        return Ok(());
    }
    if !create(job, &topic).await? {
        return Ok(());
    }
    schemas::copy(job, &topic).await?;
    if topic.is_persistent() {
        policies::copy_properties(job, &resource).await?;
        copy_subscription_rates(job, &resource).await?;
        list_termination(job, &resource).await?;
    }
    policies::copy(job, &Topic { topic }).await
}

/// Creates the topic, or adds partitions. Returns false if that is not possible.
async fn create(job: &mut Job<'_>, topic: &TopicName) -> Result<bool> {
    let resource = Resource::topic(topic);
    let counted = resource.at("partitions");
    let wanted = u64::from(job.source.get::<PartitionedTopicMetadata>(&counted).await?.partitions);
    let metadata = job.existing_as::<PartitionedTopicMetadata>(&counted).await?;
    // Every name counts as a non-persistent topic without partitions.
    let existing = metadata.map(|it| u64::from(it.partitions)).filter(|it| *it > 0 || topic.is_persistent());
    let detail = plural(wanted, "partition");
    let count = json!(wanted);
    match existing {
        None | Some(0) if wanted == 0 => {
            job.write("topic", "", existing.is_some(), Method::PUT, &resource, &json!({})).await
        }
        None => job.write("topic", detail, false, Method::PUT, &counted, &count).await,
        Some(existing @ 1..) if existing <= wanted => {
            job.write("topic", detail, existing == wanted, Method::POST, &counted, &count).await
        }
        Some(existing) => {
            job.record(
                Outcome::Fail,
                "topic",
                format_args!("{detail} on the source, but {existing} on the target"),
            );
            Ok(false)
        }
    }
}

/// Lists a terminated topic. Terminating it on the target would refuse the messages that have yet to be copied.
async fn list_termination(job: &mut Job<'_>, topic: &Resource) -> Result<()> {
    let metadata: PartitionedTopicMetadata = job.source.get(&topic.at("partitions")).await?;
    let path = topic.at(if metadata.partitions > 0 { "partitioned-internalStats" } else { "internalStats" });
    let is_terminated = |stats: &Value| {
        let partitions = stats["partitions"].as_object().into_iter().flat_map(|all| all.values());
        partitions.chain([stats]).any(|it| it["state"] == "Terminated")
    };
    if is_terminated(&policies::of_source(job, &path).await?) && !is_terminated(&job.existing(&path).await?) {
        job.record(
            Outcome::Skip,
            "terminated",
            "run `geminga admin topics terminate` once its messages are copied",
        );
    }
    Ok(())
}

/// Also lists the subscriptions that the target lacks.
async fn copy_subscription_rates(job: &mut Job<'_>, topic: &Resource) -> Result<()> {
    let list = topic.at("subscriptions");
    let names = policies::of_source(job, &list).await?;
    let existing = job.existing(&list).await?;
    for name in items(&names).iter().filter(|name| *name != "__compaction") {
        let item = format!("subscription {}", text(name));
        if !items(&existing).contains(name) {
            job.record(Outcome::Skip, &item, "positions differ between clusters; replicate or create it");
        }
        let Ok(name) = SubscriptionName::parse(&text(name)) else { continue };
        let path = topic.with_subscription(&name).at("dispatchRate");
        let rate = policies::of_source(job, &path).await?;
        if !rate.is_null() {
            let is_same = job.existing(&path).await? == rate;
            job.write(&format!("dispatch-rate of {item}"), text(&rate), is_same, Method::POST, &path, &rate)
                .await?;
        }
    }
    Ok(())
}
