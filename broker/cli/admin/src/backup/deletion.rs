//! Deletes a namespace that a restore replaces, or has left unfinished.

use super::brokers::{call, resource};
use crate::client::Client;
use crate::refusal::{unless, unless_unsupported};
use crate::resource::Resource;
use anyhow::Result;
use geminga_broker_backup::calls::{STAGED, Unfinished};
use geminga_common::names::NamespaceName;
use reqwest::{Method, StatusCode};
use serde_json::json;

/// The staged restores from a place: the name of each namespace in the target, and its name in the backup.
pub(super) async fn staged_from(client: &Client, place: u64) -> Result<Vec<(NamespaceName, String)>> {
    let listed = call(client, Method::GET, &Resource::cluster("restore/namespaces"), &()).await;
    // Release 0.3 has neither the route nor staged restores.
    let Unfinished { origins } = unless_unsupported(listed)?.unwrap_or_default();
    let prefix = format!("{STAGED}{place:x} ");
    let staged = origins.iter().filter_map(|(name, origin)| Some((name, origin.strip_prefix(&prefix)?)));
    staged.map(|(name, old)| Ok((NamespaceName::parse(name)?, old.to_owned()))).collect()
}

/// Deletes a namespace with its topics, and disconnects their clients. That needs its tenant, which a staged restore has
/// not created.
pub(super) async fn delete(client: &Client, name: &NamespaceName) -> Result<()> {
    let tenant = Resource::tenant(name.tenant());
    if unless(StatusCode::NOT_FOUND, client.call(Method::GET, &tenant).await)?.is_some() {
        return delete_in_tenant(client, name).await;
    }
    let clusters: Vec<String> = client.get(&Resource::cluster("clusters")).await?;
    client.write(Method::PUT, &tenant, &json!({ "allowedClusters": clusters })).await?;
    delete_in_tenant(client, name).await?;
    client.call(Method::DELETE, &tenant).await.map(drop)
}

async fn delete_in_tenant(client: &Client, name: &NamespaceName) -> Result<()> {
    call::<()>(client, Method::DELETE, &resource("restore", name, None), &()).await?;
    let namespace = Resource::namespace(name).with("recursive", true).with("force", true);
    client.wait_for(Method::DELETE, &namespace).await.map(drop)
}
