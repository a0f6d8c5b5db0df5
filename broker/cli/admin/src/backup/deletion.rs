//! Deletes a namespace that a restore replaces, or has left unfinished.

use super::CONCURRENCY;
use super::brokers::{call, resource};
use crate::client::Client;
use crate::error::coded;
use crate::refusal::{status_of, unless, unless_unsupported};
use crate::resource::Resource;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{RestoreStatus, STAGED, Unfinished};
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TopicName};
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::collections::BTreeSet;

/// The maximum number of deletion passes. Connected clients can create new topics during a pass.
const ATTEMPTS: usize = 5;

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
    let namespace = Resource::namespace(name);
    let mut attempts = 1..ATTEMPTS;
    let policy = json!({ "allowAutoTopicCreation": false });
    client.write(Method::POST, &namespace.clone().at("autoTopicCreation"), &policy).await?;
    loop {
        delete_topics(client, name).await?;
        let Err(error) = client.call(Method::DELETE, &namespace).await else { return Ok(()) };
        if status_of(&error) != Some(StatusCode::CONFLICT) || attempts.next().is_none() {
            let text = format_args!(
                "the topics of {name} are deleted, but the namespace is not. Stop its clients and repeat the command"
            );
            return Err(error.context(coded(Code::CONFLICT, text)));
        }
    }
}

async fn delete_topics(client: &Client, name: &NamespaceName) -> Result<()> {
    let RestoreStatus { partitioned, others, .. } =
        call(client, Method::GET, &resource("restore", name, None), &()).await?;
    let parse =
        |names: Vec<String>| names.iter().map(|it| TopicName::parse(it)).collect::<Result<BTreeSet<_>, _>>();
    let partitioned = parse(partitioned)?;
    let others = parse(others)?;
    // Partitions are deleted with their topic.
    let single = others.iter().filter(|it| !partitioned.contains(&it.base())).map(Resource::topic);
    let all = partitioned.iter().map(|it| Resource::topic(it).at("partitions")).chain(single);
    let delete = async |topic: Resource| {
        unless(StatusCode::NOT_FOUND, client.call(Method::DELETE, &topic.with("force", true)).await).map(drop)
    };
    stream::iter(all).map(delete).buffer_unordered(CONCURRENCY).try_collect().await
}
