//! Deletes a namespace that a restore replaces, or has left unfinished.

use super::CONCURRENCY;
use super::brokers::{call, resource};
use crate::client::Client;
use crate::error::coded;
use crate::refusal::{status_of, unless};
use crate::resource::Resource;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::RestoreStatus;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TopicName};
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::collections::BTreeSet;

/// The maximum number of deletion passes. Connected clients can create new topics during a pass.
const ATTEMPTS: usize = 5;

/// Deletes a namespace with its topics, and disconnects their clients.
pub(super) async fn delete(client: &Client, name: &NamespaceName) -> Result<()> {
    call::<()>(client, (Method::DELETE, &resource("restore", name, None)), &()).await?;
    let (namespace, mut attempts) = (Resource::namespace(name), 1..ATTEMPTS);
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
        call(client, (Method::GET, &resource("restore", name, None)), &()).await?;
    let parse =
        |names: Vec<String>| names.iter().map(|it| TopicName::parse(it)).collect::<Result<BTreeSet<_>, _>>();
    let (partitioned, others) = (parse(partitioned)?, parse(others)?);
    // Partitions are deleted with their topic.
    let single = others.iter().filter(|it| !partitioned.contains(&it.base())).map(Resource::topic);
    let all = partitioned.iter().map(|it| Resource::topic(it).at("partitions")).chain(single);
    let delete = async |topic: Resource| {
        unless(StatusCode::NOT_FOUND, client.call(Method::DELETE, &topic.with("force", true)).await).map(drop)
    };
    stream::iter(all).map(delete).buffer_unordered(CONCURRENCY).try_collect().await
}
