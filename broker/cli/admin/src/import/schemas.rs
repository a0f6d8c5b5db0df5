//! Imports the schema versions of a topic, oldest first.

use super::job::{Job, Outcome};
use super::policies::of_source;
use crate::client::Client;
use crate::refusal::unless;
use crate::resource::Resource;
use anyhow::Result;
use geminga_api::schemas::{SchemaList, SchemaUpload, VersionNumber};
use geminga_common::names::TopicName;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) async fn copy(job: &mut Job<'_>, topic: &TopicName) -> Result<()> {
    let resource = Resource::schemas(topic);
    let all = resource.at("schemas");
    let answer = of_source(job, &all).await?;
    let mut versions = job.parse_source::<SchemaList>(&all, answer)?.get_schema_responses;
    versions.sort_by_key(|version| version.version);
    let existing = job.existing_as::<SchemaList>(&all).await?.unwrap_or_default().get_schema_responses;
    // A version is appended only if every version of the target is an earlier one of the source.
    let mut unmatched: BTreeSet<u64> = existing.iter().map(|it| it.version).collect();
    for version in versions {
        let item = format!("schema version {}", version.version);
        let kind = version.kind.unwrap_or_default();
        let schema = SchemaUpload {
            kind: kind.clone(),
            schema: Some(version.data),
            properties: Some(version.properties),
        };
        let on_target = if existing.is_empty() {
            None
        } else {
            // This POST only looks the schema up. It answers -1 if the target lacks it.
            let found: VersionNumber =
                job.target.exchange(Method::POST, &resource.at("version"), &schema).await?;
            u64::try_from(found.version).ok()
        };
        if let Some(number) = on_target {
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
async fn upload(target: &Client, topic: &TopicName, schema: &SchemaUpload) -> Result<()> {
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
