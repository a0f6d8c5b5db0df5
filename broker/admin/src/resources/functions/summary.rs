//! The functions, sources and sinks of a namespace in one list, for the command line and the console.

use super::{FunctionName, collection_path};
use crate::concurrent::try_buffered;
use crate::extract::KnownNamespace;
use crate::functions::workers;
use crate::request::Request;
use crate::resources::namespace_path;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::functions::{FunctionKind, FunctionSummary};
use geminga_broker_auth::Permission;
use geminga_common::names::{NamespaceName, TopicName};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Each request holds a thread of a worker.
const CONCURRENCY: usize = 4;
const EFFECTIVELY_ONCE: &str = "Effectively-once with deduplication keeps only one output of each batch of inputs. \
    Turn batching off in the producers of the inputs, or use at-least-once.";

pub(super) fn routes() -> Vec<Route> {
    let route = Route::new(GET, namespace_path("/functions"), Permission::TenantAdmin, list);
    vec![route.doc("List functions, sources and sinks with their status and backlog (Geminga extension)")]
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Settings {
    parallelism: u32,
    input_specs: Option<BTreeMap<String, Input>>,
    #[serde(alias = "sourceSubscriptionName")]
    sub_name: Option<String>,
    processing_guarantees: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Input {
    #[serde(default)]
    regex_pattern: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    num_running: u32,
    instances: Vec<Instance>,
}

#[derive(Deserialize)]
struct Instance {
    status: InstanceStatus,
}

#[derive(Deserialize)]
struct InstanceStatus {
    error: Option<String>,
}

async fn list(
    rest: &Rest,
    _: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<Vec<FunctionSummary>>> {
    let namespace = &namespace.name;
    let mut names = Vec::new();
    for kind in FunctionKind::ALL {
        let of_kind: Option<Vec<String>> = workers::get(rest, collection_path(kind, namespace)).await?;
        names.extend(of_kind.into_iter().flatten().map(|name| (kind, name)));
    }
    let described = names.into_iter().map(|(kind, name)| describe(rest, namespace, kind, name));
    let mut all: Vec<_> = try_buffered(CONCURRENCY, described).await?.into_iter().flatten().collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Json(all))
}

/// `None` if the function has just been deleted.
async fn describe(
    rest: &Rest,
    namespace: &NamespaceName,
    kind: FunctionKind,
    name: String,
) -> RestResult<Option<FunctionSummary>> {
    let path = FunctionName { namespace: namespace.clone(), name: name.clone() }.path(kind);
    let Some(settings) = workers::get::<Settings>(rest, path.clone()).await? else { return Ok(None) };
    let Some(status) = workers::get::<Status>(rest, path + "/status").await? else { return Ok(None) };
    let running = status.num_running;
    let mut problems: Vec<_> = status.instances.into_iter().filter_map(|it| it.status.error).collect();
    problems.retain(|problem| !problem.is_empty());
    problems.dedup();
    if kind == FunctionKind::Function && settings.processing_guarantees.as_deref() == Some("EFFECTIVELY_ONCE")
    {
        problems.push(EFFECTIVELY_ONCE.to_owned());
    }
    let inputs = settings.input_specs.unwrap_or_default();
    let subscription =
        settings.sub_name.filter(|it| !it.is_empty()).unwrap_or_else(|| format!("{namespace}/{name}"));
    let backlog =
        if kind == FunctionKind::Source { None } else { backlog(rest, &inputs, &subscription).await };
    let inputs = inputs.into_keys().collect();
    Ok(Some(FunctionSummary {
        name,
        kind,
        instances: settings.parallelism,
        running,
        inputs,
        backlog,
        problems,
    }))
}

async fn backlog(rest: &Rest, inputs: &BTreeMap<String, Input>, subscription: &str) -> Option<u64> {
    let mut total = 0;
    for (name, input) in inputs {
        let topic = TopicName::parse(name).ok().filter(|_| !input.regex_pattern)?;
        let stats = rest.session.topic(&topic).stats().await.ok()?;
        let counts = stats.subscriptions.get(subscription)?;
        total += counts.depth + counts.in_flight + counts.deferred;
    }
    Some(total)
}
