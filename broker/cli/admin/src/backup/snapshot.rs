//! Takes the snapshot of a backup: three rounds over all bundles, and then the records.

use super::brokers::{call, resource};
use crate::client::Client;
use crate::resource::Resource;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{Catalog, Committed, Ends, Positions};
use geminga_broker_backup::image::{NamespaceImage, Record, RecordKind};
use geminga_common::names::{Domain, NamespaceName, TopicName, percent_decode};
use prost::Message;
use reqwest::Method;
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// The most requests at a time.
const CONCURRENCY: usize = 16;

/// The namespaces that still exist, without their chunks.
pub(super) async fn take(
    client: &Client,
    hold: &Resource,
    names: &[NamespaceName],
    closes_ledgers: bool,
) -> Result<Vec<NamespaceImage>> {
    let mut bundles = Vec::new();
    for (nth, catalog) in catalogs(client, names, false).await?.into_iter().enumerate() {
        bundles.extend(catalog.bundles.iter().map(|range| (nth, hold.at(&names[nth]).at(range))));
    }
    if closes_ledgers {
        round::<()>(client, &bundles, "close", &()).await?;
    }
    let positions: Vec<Positions> = round(client, &bundles, "positions", &()).await?;
    let commits: Vec<Committed> = round(client, &bundles, "commits", &()).await?;
    let committed = Committed { transactions: commits.into_iter().flat_map(|it| it.transactions).collect() };
    let ends: Vec<Ends> = round(client, &bundles, "ends", &committed).await?;
    // The records come last, so that every message has its schema.
    let image = |(name, it): (&NamespaceName, Catalog)| NamespaceImage {
        name: name.to_string(),
        records: it.records,
        ..NamespaceImage::default()
    };
    let mut images: Vec<_> = names.iter().zip(catalogs(client, names, true).await?).map(image).collect();
    for (((nth, _), positions), ends) in bundles.iter().zip(positions).zip(ends) {
        let image = &mut images[*nth];
        let mut earlier = HashMap::new();
        earlier.extend(positions.topics.into_iter().map(|it| (it.id, it.entries)));
        image.epoch = image.epoch.max(positions.epoch);
        image.shards.extend(positions.shards);
        for mut topic in ends.topics {
            topic.cursors = earlier.remove(&topic.id).unwrap_or(topic.cursors);
            image.topics.push(topic);
        }
    }
    images.iter_mut().zip(names).for_each(|(image, name)| drop_deleted_partitions(image, name));
    images.retain(|it| !it.records.is_empty());
    Ok(images)
}

async fn catalogs(client: &Client, names: &[NamespaceName], has_records: bool) -> Result<Vec<Catalog>> {
    let get = async |name| {
        call(client, Method::GET, &resource("backup", name, None).with("all", has_records), &()).await
    };
    stream::iter(names).map(get).buffered(CONCURRENCY).try_collect().await
}

async fn round<T: Message + Default>(
    client: &Client,
    bundles: &[(usize, Resource)],
    name: &str,
    request: &impl Message,
) -> Result<Vec<T>> {
    let post =
        async |(_, bundle): &(usize, Resource)| call(client, Method::POST, &bundle.at(name), request).await;
    stream::iter(bundles).map(post).buffered(CONCURRENCY).try_collect().await
}

/// Removes what has been deleted since the snapshot, so that a restore brings back no part of a partitioned topic. The
/// image of a deleted namespace has no records afterwards.
pub(super) async fn drop_deleted(
    client: &Client,
    image: &mut NamespaceImage,
    name: &NamespaceName,
) -> Result<()> {
    let now = catalogs(client, std::slice::from_ref(name), true).await?.pop().unwrap_or_default().records;
    if now.is_empty() {
        image.records.clear();
    }
    let current = incarnations(&now);
    let deleted: HashSet<String> = incarnations(&image.records)
        .into_iter()
        .filter_map(|(topic, incarnation)| (current.get(&topic) != Some(&incarnation)).then_some(topic))
        .collect();
    image.records.retain(|record| {
        let topic = record.name.split('/').next().unwrap_or_default();
        let kinds = [RecordKind::PartitionedTopic, RecordKind::TopicSettings, RecordKind::Schema];
        !(kinds.contains(&record.kind()) && deleted.contains(topic))
    });
    drop_deleted_partitions(image, name);
    Ok(())
}

/// The incarnation of each partitioned topic, by the name of its record.
fn incarnations(records: &[Record]) -> HashMap<String, Option<u64>> {
    let incarnation =
        |value: &[u8]| serde_json::from_slice::<Value>(value).ok()?["r"]["incarnation"].as_u64();
    let partitioned = records.iter().filter(|record| record.kind() == RecordKind::PartitionedTopic);
    partitioned.map(|record| (record.name.clone(), incarnation(&record.value))).collect()
}

/// A partitioned topic may have been deleted since the last round.
fn drop_deleted_partitions(image: &mut NamespaceImage, namespace: &NamespaceName) {
    let records = image.records.iter().filter(|it| it.kind == i32::from(RecordKind::PartitionedTopic));
    let partitioned: HashSet<_> = records.filter_map(|it| percent_decode(&it.name)).collect();
    image.topics.retain(|topic| {
        let name = TopicName::new(Domain::Persistent, namespace.clone(), &topic.name);
        !name.is_ok_and(|it| it.partition_index().is_some() && !partitioned.contains(it.base_local()))
    });
}
