//! Finds the rows of Iceberg tables that replacing a namespace would destroy. No backup has a table's rows.

use crate::admin::tables::table_of;
use crate::client::Client;
use crate::error::coded;
use crate::partitions::{each, partitions};
use crate::refusal::{unless, unless_unsupported};
use crate::resource::Resource;
use crate::units::plural;
use anyhow::Result;
use geminga_api::MessageCount;
use geminga_api::stats::TopicStats;
use geminga_api::tables::TableStatus;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TopicName};
use reqwest::StatusCode;
use std::collections::BTreeSet;

/// Fails if a table of the namespace may have rows that its topic no longer keeps.
pub(super) async fn refuse(client: &Client, namespace: &NamespaceName) -> Result<()> {
    let listed = client.get::<Vec<TopicName>>(&Resource::of_namespace("persistent", namespace)).await;
    // A namespace whose restore is unfinished has no record, and no tables.
    let listed = unless(StatusCode::NOT_FOUND, listed)?.unwrap_or_default();
    let topics: BTreeSet<_> = listed.iter().map(TopicName::base).collect();
    let at_risk = each(&topics, async |topic| {
        let rows = unless(StatusCode::NOT_FOUND, rows_at_risk(client, topic).await)?;
        Ok(rows.flatten().map(|rows| format!("{topic} ({})", plural(rows, "row"))))
    });
    let at_risk: Vec<_> = at_risk.await?.into_iter().flatten().collect();
    if at_risk.is_empty() {
        return Ok(());
    }
    let text = format_args!(
        "replacing {namespace} would delete tables that may have rows of messages that their topics no longer keep, and no \
         backup has those rows: {}. Nothing was changed. Restore under another name with --as, or pass --drop-tables to \
         lose them",
        at_risk.join(", ")
    );
    Err(coded(Code::PRECONDITION_FAILED, text))
}

/// All rows of a topic's table, unless the topic still has every message that it ever stored.
async fn rows_at_risk(client: &Client, topic: &TopicName) -> Result<Option<u64>> {
    let status = unless_unsupported(client.get::<TableStatus>(&table_of(topic)).await)?;
    let Some(table) = status.filter(|table| table.rows > 0) else { return Ok(None) };
    let counts = each(partitions(client, topic).await?, async |partition| {
        let resource = Resource::topic(&partition);
        let stats = client.get::<TopicStats>(&resource.at("stats").with("extended", true)).await;
        let published =
            unless(StatusCode::NOT_FOUND, stats)?.and_then(|stats| stats.extended?.end_offset).unwrap_or(0);
        let stored: MessageCount = client.get(&resource.at("messageCount")).await?;
        Ok((stored.exact && stored.messages >= published).then_some(stored.messages))
    });
    // After a rollback of the metadata, a table can have more rows than its topic has offsets.
    let stored: Option<u64> = counts.await?.into_iter().sum();
    Ok(stored.is_none_or(|stored| stored < table.rows).then_some(table.rows))
}
