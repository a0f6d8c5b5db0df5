//! Imports tenants, namespaces and grants.

use super::job::{Job, Outcome};
use super::{policies, topics};
use crate::admin::scope::Namespace;
use crate::output::items;
use crate::resource::Resource;
use crate::units::text;
use anyhow::Result;
use geminga_api::tenants::TenantInfo;
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The most bundles that a new namespace can have.
const BUNDLES_MAX: u64 = 128;

fn set(list: &Value) -> BTreeSet<&str> {
    items(list).iter().filter_map(Value::as_str).collect()
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

/// An existing tenant keeps its clusters and administrators, and gains the source's administrators.
pub(super) async fn copy_tenant(job: &mut Job<'_>, name: &TenantName) -> Result<()> {
    let resource = Resource::tenant(name);
    let answer: Value = job.source.get(&resource).await?;
    let wanted: TenantInfo = job.parse_source(&resource, answer)?;
    let existing = job.existing_as::<TenantInfo>(&resource).await?;
    let is_same = existing.as_ref().is_some_and(|it| wanted.admin_roles.is_subset(&it.admin_roles));
    let method = if existing.is_some() { Method::POST } else { Method::PUT };
    let mut record = match existing {
        Some(record) => record,
        None => {
            let allowed_clusters = job.target.get(&Resource::cluster("clusters")).await?;
            TenantInfo { allowed_clusters, ..TenantInfo::default() }
        }
    };
    record.admin_roles.extend(wanted.admin_roles);
    job.write("tenant", text(&record.admin_roles), is_same, method, &resource, &json!(record)).await.map(drop)
}

/// Policies follow the topics, which a limit could refuse. Grants come last, so that no client gets access
/// before the policies apply.
pub(super) async fn copy(job: &mut Job<'_>, name: &NamespaceName) -> Result<()> {
    let resource = Resource::namespace(name);
    let wanted: Value = job.source.get(&resource).await?;
    let existing = job.existing(&resource).await?;
    let bundles = wanted["bundles"]["numBundles"].as_u64().unwrap_or(0).min(BUNDLES_MAX);
    let record = json!({ "bundles": { "numBundles": bundles } });
    if !job.write("namespace", "", !existing.is_null(), Method::PUT, &resource, &record).await? {
        return Ok(());
    }
    let topics = topics::copy_all(job, name).await?;
    policies::copy(job, &Namespace { namespace: name.clone() }).await?;

    let wanted = &wanted["auth_policies"];
    let existing = &existing["auth_policies"];
    for (subscription, roles) in entries(&wanted["subscription_auth_roles"]) {
        let is_same = set(roles).is_subset(&set(&existing["subscription_auth_roles"][subscription]));
        let path = resource.at("permissions/subscription").named(subscription);
        let item = format!("roles of subscription {subscription}");
        job.write(&item, text(roles), is_same, Method::POST, &path, roles).await?;
    }
    copy_grants(job, &resource, &wanted["namespace_auth"], &existing["namespace_auth"]).await?;
    for (topic, grants) in entries(&wanted["destination_auth"]) {
        let copy = async |job: &mut Job<'_>| {
            let name = TopicName::parse(topic)?;
            if name.is_persistent() && !topics.contains(name.base().as_str()) {
                job.record(Outcome::Skip, "grants", "the source has no such topic");
                return Ok(());
            }
            copy_grants(job, &Resource::topic(&name), grants, &existing["destination_auth"][topic]).await
        };
        job.part(topic, copy).await?;
    }
    Ok(())
}

async fn copy_grants(job: &mut Job<'_>, resource: &Resource, wanted: &Value, existing: &Value) -> Result<()> {
    for (role, actions) in entries(wanted) {
        let item = format!("grant to {role}");
        let path = resource.at("permissions").named(role);
        if let Err(error) = path.target() {
            job.record(Outcome::Fail, &item, error);
            continue;
        }
        // Pulsar stores an unknown action as null, which `set` drops.
        let is_same = set(actions) == set(&existing[role]);
        let actions = json!(set(actions));
        job.write(&item, text(&actions), is_same, Method::POST, &path, &actions).await?;
    }
    Ok(())
}
