//! The policies that name clusters: where namespaces and topics are replicated, and where they may be.
//!
//! Requests and responses have public names, and records have [stored ones](geminga_broker_catalog::clusters::ClusterNames).

use super::applied_policies::{APPLIED, GLOBAL, refuse_global};
use super::{namespace_path, topic_path};
use crate::api::ApiError;
use crate::extract::{KnownNamespace, PolicyTopic, policies_of};
use crate::maps::CollectMap as _;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{EmptyOk, Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use crate::{every_broker, paths};
use axum::http::StatusCode;
use geminga_broker_auth::{Permission, PolicyOperation};
use geminga_broker_catalog::{NamespaceError, Policies, TopicRecord};
use geminga_common::names::{Domain, NamespaceName, TenantName, TopicName};
use std::collections::{BTreeMap, BTreeSet};

type Clusters = BTreeSet<String>;

const RELOAD: Query =
    Query::flag("reload", "Read the policies from the metadata store first (Geminga extension).");
const TOPIC: Query =
    Query::new("topic", QueryKind::Text, "With reload, also those of this topic of the namespace.");

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{NamespacePolicy, TenantAdmin, TopicPolicy};
    use PolicyOperation::{Read, Write};
    let namespace = namespace_path("/replication");
    let allowed = namespace_path("/allowedClusters");
    let topic = topic_path("/replication");
    let read = Read("replication");
    let write = Write("replication");
    vec![
        Route::new(GET, &namespace, NamespacePolicy(read), of_namespace)
            .query(&[RELOAD, TOPIC])
            .doc("Get the replication clusters of a namespace"),
        Route::new(POST, &namespace, NamespacePolicy(write), set_on_namespace)
            .body::<Clusters>()
            .doc("Set the replication clusters of a namespace"),
        Route::other_methods::<NamespaceName>(&namespace, TenantAdmin),
        Route::new(GET, &allowed, NamespacePolicy(Read("allowedClusters")), get_allowed)
            .doc("Get the clusters that a namespace may use"),
        Route::new(POST, &allowed, NamespacePolicy(Write("allowedClusters")), set_allowed)
            .body::<Clusters>()
            .doc("Set the clusters that a namespace may use"),
        Route::other_methods::<KnownNamespace>(&allowed, TenantAdmin),
        Route::new(GET, &topic, TopicPolicy(read), of_topic)
            .query(&[APPLIED])
            .doc("Get the replication clusters of a topic"),
        Route::new(POST, &topic, TopicPolicy(write), set_on_topic)
            .query(&[GLOBAL])
            .body::<Clusters>()
            .doc("Set the replication clusters of a topic"),
        Route::new(DELETE, &topic, TopicPolicy(write), remove_from_topic)
            .query(&[GLOBAL])
            .doc("Remove the replication clusters of a topic"),
        Route::other_methods::<PolicyTopic>(&topic, TopicPolicy(read)),
    ]
}

pub(super) fn to_public(rest: &Rest, stored: &Clusters) -> Clusters {
    stored.iter().map(|name| rest.namespaces.clusters().names().to_public(name)).collect()
}

pub(super) fn to_stored(rest: &Rest, public: &Clusters) -> Clusters {
    public.iter().map(|name| rest.namespaces.clusters().names().to_stored(name)).collect()
}

/// Translates every cluster name in a namespace's policies.
pub(super) fn rename_clusters(policies: &mut Policies, rename: impl Fn(&str) -> String) {
    fn rename_keys<V>(map: &mut BTreeMap<String, V>, rename: &dyn Fn(&str) -> String) {
        *map = std::mem::take(map).into_iter().map(|(name, value)| (rename(&name), value)).collect_map();
    }
    for set in [&mut policies.replication_clusters, &mut policies.allowed_clusters] {
        *set = set.iter().map(|name| rename(name)).collect();
    }
    rename_keys(&mut policies.topic_dispatch_rate, &rename);
    rename_keys(&mut policies.subscription_dispatch_rate, &rename);
    rename_keys(&mut policies.replicator_dispatch_rate, &rename);
    rename_keys(&mut policies.cluster_subscribe_rate, &rename);
    rename_keys(&mut policies.publish_max_message_rate, &rename);
}

fn forbidden(text: String) -> RestError {
    RestError::new(StatusCode::FORBIDDEN, text)
}

/// Checks stored names against the tenant's allowed clusters, and against the namespace's unless it has none.
pub(super) fn check_allowed(
    rest: &Rest,
    tenant: &TenantName,
    of_namespace: &Clusters,
    wanted: &Clusters,
) -> RestResult<()> {
    let record =
        rest.namespaces.tenant(tenant).ok_or_else(|| RestError::not_found("Tenant does not exist"))?;
    let clusters = rest.namespaces.clusters();
    for stored in wanted {
        let name = clusters.names().to_public(stored);
        let missing = |list| {
            forbidden(format!("Cluster [{name}] is not in the list of allowed clusters list for {list}"))
        };
        if !record.allowed_clusters.contains(stored) || !clusters.exists(&name) {
            return Err(missing(format!("tenant [{tenant}]")));
        }
        if !of_namespace.is_empty() && !of_namespace.contains(stored) {
            return Err(missing("the namespace".to_owned()));
        }
    }
    // Pulsar deletes the local topics in this case.
    if !wanted.is_empty() && !wanted.contains(&rest.namespaces.defaults().cluster) {
        let own = clusters.names().own;
        return Err(RestError::precondition(format!("the list must include this cluster, {own}")));
    }
    Ok(())
}

/// Refuses allowed clusters that lack one which the namespace uses.
pub(super) fn check_still_allowed(
    rest: &Rest,
    namespace: &NamespaceName,
    stored: &Clusters,
) -> RestResult<()> {
    let mut used = rest.namespaces.clusters().used_by(namespace);
    used.insert(rest.namespaces.clusters().names().own.to_owned());
    match used.difference(&to_public(rest, stored)).next() {
        Some(name) => {
            Err(RestError::conflict(format!("Cluster [{name}] must stay allowed while {namespace} uses it")))
        }
        None => Ok(()),
    }
}

/// The stored names of the clusters in a request.
fn submitted(rest: &Rest, req: &Request) -> RestResult<Clusters> {
    let clusters: Clusters = req.body_as()?.unwrap_or_default();
    match clusters.iter().find(|name| !rest.namespaces.clusters().exists(name)) {
        Some(unknown) => Err(forbidden(format!("Invalid cluster id: {unknown}"))),
        None if clusters.is_empty() => Err(RestError::precondition("ClusterIds should not be null or empty")),
        None => Ok(to_stored(rest, &clusters)),
    }
}

/// Makes every broker read a changed policy, so that each message that is published after the response is
/// replicated.
pub(super) async fn announce(
    rest: &Rest,
    namespace: &NamespaceName,
    topic: Option<&TopicName>,
) -> RestResult<()> {
    if rest.namespaces.clusters().used_by(namespace).is_empty() {
        return Ok(());
    }
    let query = paths::query([(RELOAD.name, Some("true")), (TOPIC.name, topic.map(TopicName::local))]);
    let target = format!("{}/replication{query}", paths::namespace(namespace));
    for (broker, answer) in
        every_broker::ask(rest, &target, every_broker::TIMEOUT, async { Clusters::new() }).await?
    {
        answer.map_err(|reason| {
            let broker = broker.name();
            ApiError::Unavailable(format!(
                "the policy is stored, but broker {broker} has not confirmed it: {reason}. Repeat the request"
            ))
        })?;
    }
    Ok(())
}

async fn of_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult<Json<Clusters>> {
    if req.flag(RELOAD) {
        let topic = req
            .query(TOPIC)
            .map(|local| TopicName::new(Domain::Persistent, name.clone(), local))
            .transpose()?;
        rest.namespaces.clusters().reload(name, topic.as_ref()).await.map_err(NamespaceError::from)?;
    }
    Ok(Json(to_public(rest, &policies_of(rest, name)?.replication_clusters)))
}

async fn set_on_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult<EmptyOk> {
    let clusters = submitted(rest, req)?;
    check_allowed(rest, name.tenant(), &rest.namespaces.live_policies(name)?.allowed_clusters, &clusters)?;
    let change = |policies: &mut Policies| {
        policies.replication_clusters.clone_from(&clusters);
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    announce(rest, name, None).await.map(|()| EmptyOk)
}

async fn get_allowed(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Clusters>> {
    Ok(Json(to_public(rest, &namespace.policies.allowed_clusters)))
}

async fn set_allowed(
    rest: &Rest,
    req: &Request,
    KnownNamespace { name, .. }: &KnownNamespace,
) -> RestResult<EmptyOk> {
    let mut clusters = Clusters::new();
    // Setting null removes the policy.
    if !req.json_required()?.is_null() {
        clusters = submitted(rest, req)?;
        check_allowed(rest, name.tenant(), &Clusters::new(), &clusters)?;
        check_still_allowed(rest, name, &clusters)?;
    }
    let change = |policies: &mut Policies| {
        policies.allowed_clusters.clone_from(&clusters);
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    Ok(EmptyOk)
}

async fn of_topic(
    rest: &Rest,
    req: &Request,
    PolicyTopic(topic): &PolicyTopic,
) -> RestResult<Option<Json<Clusters>>> {
    let own =
        rest.namespaces.topic_record(topic).and_then(|record| record.policies.replication_clusters.clone());
    let namespace = rest.namespaces.policies(topic.namespace()).filter(|_| req.flag(APPLIED));
    let stored = own.or_else(|| Some(namespace?.replication_clusters.clone()));
    Ok(stored.map(|stored| Json(to_public(rest, &stored))))
}

async fn set_on_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    if req.json_required()?.is_null() {
        return store_on_topic(rest, req, topic, None).await;
    }
    let clusters = submitted(rest, req)?;
    check_allowed(rest, topic.tenant(), &policies_of(rest, topic.namespace())?.allowed_clusters, &clusters)?;
    if clusters.len() > 1 && !topic.is_persistent() {
        return Err(RestError::not_implemented("replication of non-persistent topics"));
    }
    store_on_topic(rest, req, topic, Some(clusters)).await
}

async fn remove_from_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    store_on_topic(rest, req, topic, None).await
}

async fn store_on_topic(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
    clusters: Option<Clusters>,
) -> RestResult {
    refuse_global(req)?;
    let change = |record: &mut TopicRecord| {
        record.policies.replication_clusters.clone_from(&clusters);
        Ok(())
    };
    rest.namespaces.update_topic_record(topic, change).await?;
    announce(rest, topic.namespace(), Some(topic)).await.map(|()| NoContent)
}
