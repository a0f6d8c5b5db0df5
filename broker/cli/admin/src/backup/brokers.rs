//! The requests of backups and restores. Their bodies have the format of a backup's files.

use super::retry::persist;
use crate::client::Client;
use crate::error::coded;
use crate::resource::Resource;
use anyhow::Result;
use bytes::Bytes;
use geminga_broker_backup::file::{self, Body};
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use prost::Message;
use reqwest::Method;
use std::time::Duration;

/// One request may cover all topics of a namespace.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A namespace, or one of its topics, below `backup` or `restore`.
pub(super) fn resource(root: &str, namespace: &NamespaceName, topic: Option<&str>) -> Resource {
    let resource = Resource::of_namespace(&format!("{root}/namespaces"), namespace);
    match topic {
        Some(topic) => Resource { label: format!("topic {namespace}/{topic}"), ..resource.named(topic) },
        None => resource,
    }
}

/// Sends a request once, and returns the head and the body of the answer.
pub(super) async fn exchange<T: Message + Default>(
    client: &Client,
    method: Method,
    resource: &Resource,
    request: &impl Message,
) -> Result<(T, Body)> {
    let body = if method == Method::GET { Bytes::new() } else { file::seal(request) };
    let answer = client.transfer(method, resource, TIMEOUT, &|| body.clone().into()).await?;
    file::open("", &answer).map_err(|error| {
        coded(Code::UNSUPPORTED_VERSION, format_args!("unexpected response from {}: {error}", client.url))
    })
}

/// Repeats a request while the cluster is unavailable, and returns the head of the answer.
pub(super) async fn call<T: Message + Default>(
    client: &Client,
    method: Method,
    resource: &Resource,
    request: &impl Message,
) -> Result<T> {
    Ok(persist(|| exchange(client, method.clone(), resource, request)).await?.0)
}
