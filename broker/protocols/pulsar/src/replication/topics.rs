//! Creates a topic, or its missing partitions, in the other cluster. That needs the admin API.

use super::connection::{Connection, REQUEST_TIMEOUT, expected, refusal};
use super::credentials;
use super::pool::Pool;
use geminga_broker_catalog::clusters::Endpoint;
use geminga_broker_rules::replication::Stall;
use geminga_broker_rules::replication::StallCause::{self, Partitions};
use geminga_common::error::with_causes;
use geminga_common::names::{TopicName, percent_encode};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_partitioned_topic_metadata_response::LookupType;
use geminga_proto::pulsar::{self as wire, ServerError};
use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Client, Method, Response, StatusCode};

const REDIRECTS_MAX: usize = 10;

/// Makes sure that the other cluster has `topic`. `wanted` is its partition count here, or 0.
pub(super) async fn ensure(
    pool: &Pool,
    service: &Connection,
    topic: &TopicName,
    wanted: u32,
) -> Result<(), Stall> {
    let base = topic.base();
    let endpoint = &pool.endpoint;
    let fits = |count: u32| topic.partition_index().map_or(count == 0, |index| index < count);
    let mismatch = |count| {
        Partitions.with(format!("the topic has {wanted} partitions here and {count} in the other cluster"))
    };
    // The parameters keep Pulsar from repeating the change in the other clusters.
    let (method, suffix) = match partitions(service, &base).await? {
        Some(count) if fits(count) => return Ok(()),
        Some(count) if wanted == 0 => return Err(mismatch(count)),
        // The producer creates it, so that it disappears again when it is unused.
        None if wanted == 0 && !topic.is_persistent() => return Ok(()),
        None if wanted == 0 => (Method::PUT, ""),
        // Older releases of Pulsar report a missing topic as one without partitions.
        None | Some(0) => (Method::PUT, "/partitions?createLocalTopicOnly=true"),
        Some(_) => (Method::POST, "/partitions?updateLocalTopicOnly=true"),
    };
    let path = format!(
        "/admin/v2/{}/{}/{}{suffix}",
        base.domain().as_str(),
        base.namespace(),
        percent_encode(base.local())
    );
    let _permit = pool.creations.acquire().await;
    let changed =
        call(endpoint, method, &path, if wanted == 0 { "{}".to_owned() } else { wanted.to_string() }).await;
    match partitions(service, &base).await? {
        // This holds even if the request failed because another partition's replicator was faster.
        Some(count) if fits(count) => Ok(()),
        // The producer creates the topic if auto-creation is on, and reports it as missing otherwise.
        None if wanted == 0 => Ok(()),
        found => changed.and(Err(mismatch(found.unwrap_or(0)))),
    }
}

/// The topic's partition count in the other cluster; `None` if it does not exist.
async fn partitions(service: &Connection, topic: &TopicName) -> Result<Option<u32>, Stall> {
    let response = service.request(Type::PartitionedMetadata, |c, request_id| {
        c.partition_metadata = Some(Box::new(wire::CommandPartitionedTopicMetadata {
            topic: topic.to_string(),
            request_id,
            metadata_auto_creation_enabled: Some(false),
            ..Default::default()
        }));
    });
    let found = expected(response.await?.partition_metadata_response)?;
    match (found.response(), found.error()) {
        (LookupType::Success, _) => Ok(Some(found.partitions())),
        (LookupType::Failed, ServerError::TopicNotFound) => Ok(None),
        (LookupType::Failed, error) => Err(refusal(error, found.message())),
    }
}

/// Sends a request to the first admin address that answers. A conflict counts as success.
async fn call(endpoint: &Endpoint, method: Method, path: &str, body: String) -> Result<(), Stall> {
    // Redirects are followed here, because the library would drop the token on the way to another broker.
    let builder = Client::builder().timeout(REQUEST_TIMEOUT).redirect(reqwest::redirect::Policy::none());
    let client =
        credentials::secure_http(builder.no_proxy(), endpoint.tls.as_ref())?.build().map_err(failed)?;
    let token = credentials::token(&endpoint.login)?;
    let (scheme, field) =
        if endpoint.tls.is_some() { ("https", "serviceUrlTls") } else { ("http", "serviceUrl") };
    let mut urls: Vec<_> = endpoint.admin.iter().rev().map(|it| format!("{scheme}://{it}{path}")).collect();
    let mut stall = Partitions.with(format!("partitions are missing there, and the cluster has no {field}"));
    for _ in 0..urls.len() + REDIRECTS_MAX {
        let Some(url) = urls.pop() else { break };
        let mut request = client.request(method.clone(), url).header(CONTENT_TYPE, "application/json");
        if let Some(token) = &token {
            request = request.bearer_auth(token);
        }
        stall = match request.body(body.clone()).send().await {
            Ok(response) if response.status() == StatusCode::TEMPORARY_REDIRECT => {
                urls.extend(
                    response.headers().get(LOCATION).and_then(|it| it.to_str().ok()).map(str::to_owned),
                );
                Partitions.with("the request to create the partitions was redirected too often")
            }
            Ok(response) => return outcome(response).await,
            Err(error) => failed(error),
        };
    }
    Err(stall)
}

async fn outcome(mut response: Response) -> Result<(), Stall> {
    let status = response.status();
    let cause = match status.as_u16() {
        200..300 | 409 => return Ok(()),
        401 | 403 => StallCause::Unauthorized,
        _ => Partitions,
    };
    let body = response.chunk().await.ok().flatten().unwrap_or_default();
    Err(cause
        .with(format!("cannot create the partitions: {status}: {:.300}", String::from_utf8_lossy(&body))))
}

fn failed(error: reqwest::Error) -> Stall {
    StallCause::Unreachable.with(with_causes(error))
}
