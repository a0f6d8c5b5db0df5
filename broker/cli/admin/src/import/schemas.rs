//! Imports the schema versions of a topic, oldest first.

use super::job::{Job, Outcome};
use super::policies::of_source;
use crate::client::Client;
use crate::output::items;
use crate::refusal::unless;
use crate::resource::Resource;
use crate::units::text;
use anyhow::Result;
use geminga_common::names::TopicName;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) async fn copy(job: &mut Job<'_>, topic: &TopicName) -> Result<()> {
    let resource = Resource::schemas(topic);
    let all = resource.at("schemas");
    let mut versions = items(&of_source(job, &all).await?["getSchemaResponses"]).to_vec();
    versions.sort_by_key(|version| version["version"].as_u64());
    let existing = job.existing(&all).await?;
    let existing = items(&existing["getSchemaResponses"]);
    // A version is appended only if every version of the target is an earlier one of the source.
    let mut unmatched: BTreeSet<_> = existing.iter().filter_map(|it| it["version"].as_u64()).collect();
    for version in versions {
        let item = format!("schema version {}", version["version"]);
        let kind = text(&version["type"]);
        let schema = json!({ "type": kind, "schema": version["data"], "properties": version["properties"] });
        let found: Value = match existing {
            [] => Value::Null,
            // This POST only looks the schema up.
            _ => job.target.exchange(Method::POST, &resource.at("version"), &schema).await?,
        };
        if let Some(number) = found["version"].as_u64() {
            unmatched.remove(&number);
            job.record(Outcome::Same, &item, kind);
        } else if let Some(other) = unmatched.first() {
            job.record(
                Outcome::Fail,
                &item,
                format_args!("the target has another schema as version {other}"),
            );
            break;
        } else if !job.change(&item, kind, upload(job.target, topic, &schema)).await? {
            break;
        }
    }
    Ok(())
}

/// The source may have accepted a version under another strategy. If the target refuses it, the topic's
/// compatibility check is turned off for that one upload.
async fn upload(target: &Client, topic: &TopicName, schema: &Value) -> Result<()> {
    let latest = Resource::schemas(topic).at("schema");
    if unless(StatusCode::CONFLICT, target.write(Method::POST, &latest, schema).await)?.is_some() {
        return Ok(());
    }
    let strategy = Resource::topic(topic).at("schemaCompatibilityStrategy");
    let before: Value = target.get(&strategy).await?;
    target.write(Method::PUT, &strategy, &"ALWAYS_COMPATIBLE").await?;
    let uploaded = target.write(Method::POST, &latest, schema).await;
    target.write(Method::PUT, &strategy, &before).await.and(uploaded)
}
