//! Isolation policies, failure domains and anti-affinity groups, which restrict the brokers of a namespace.

use super::clusters::OwnCluster;
use super::namespace_path;
use crate::extract::KnownNamespace;
use crate::maps::JsonMap;
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult, Text, names};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission::{NamespacePolicy, SuperUser};
use geminga_broker_auth::PolicyOperation::{Read, Write};
use geminga_broker_catalog::{IsolationPolicy, PlacementPolicies, Policies, whole_name_pattern};
use geminga_broker_cluster::placement::Rules;
use geminga_common::names::{TenantName, percent_decode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most patterns in one isolation policy, and the most policies. They are compiled for each assignment.
const PATTERNS_MAX: usize = 100;
const POLICIES_MAX: usize = 100;
const TENANT: Query = Query::new("tenant", QueryKind::Text, "List only the namespaces of this tenant.");
const PROPERTY: Query = Query::new("property", QueryKind::Text, TENANT.description);

pub(crate) fn routes() -> Vec<Route> {
    let policies =
        |suffix: &str| format!("/admin/v2/clusters/{{cluster}}/namespaceIsolationPolicies{suffix}");
    let domains = |suffix: &str| format!("/admin/v2/clusters/{{cluster}}/failureDomains{suffix}");
    let member = namespace_path("/antiAffinity");
    let [read, write] = [Read, Write].map(|operation| NamespacePolicy(operation("antiAffinity")));
    vec![
        Route::new(GET, &member, read, group_of).doc("Get the anti-affinity group of a namespace"),
        Route::new(POST, &member, write, join_group)
            .body::<String>()
            .doc("Put a namespace into an anti-affinity group"),
        Route::new(DELETE, &member, write, leave_group)
            .doc("Take a namespace out of its anti-affinity group"),
        Route::other_methods::<KnownNamespace>(&member, read),
        // Pulsar's Java client uses this older path.
        Route::new(GET, "/admin/namespaces/{cluster}/antiAffinity/{group}", SuperUser, group)
            .query(&[PROPERTY])
            .doc("List the namespaces of an anti-affinity group"),
        Route::new(GET, policies(""), SuperUser, list_policies).doc("List isolation policies"),
        Route::new(GET, policies("/brokers"), SuperUser, brokers)
            .doc("List the isolation policy of each broker"),
        Route::new(GET, policies("/brokers/{broker}"), SuperUser, broker)
            .doc("Get the isolation policy of a broker"),
        Route::new(GET, policies("/{name}"), SuperUser, get_policy).doc("Get an isolation policy"),
        Route::new(POST, policies("/{name}"), SuperUser, set_policy)
            .body::<IsolationData>()
            .doc("Set an isolation policy"),
        Route::new(DELETE, policies("/{name}"), SuperUser, delete_policy).doc("Delete an isolation policy"),
        Route::new(GET, domains(""), SuperUser, list_domains).doc("List failure domains"),
        Route::new(GET, domains("/{name}"), SuperUser, get_domain).doc("Get a failure domain"),
        Route::new(POST, domains("/{name}"), SuperUser, set_domain)
            .body::<FailureDomain>()
            .doc("Set a failure domain"),
        Route::new(DELETE, domains("/{name}"), SuperUser, delete_domain).doc("Delete a failure domain"),
        Route::new(GET, "/admin/v2/namespaces/{cluster}/antiAffinity/{group}", SuperUser, group)
            .query(&[TENANT])
            .doc("List the namespaces of an anti-affinity group"),
    ]
}

/// An isolation policy. The three lists hold regular expressions.
#[derive(Serialize, Deserialize, JsonSchema)]
struct IsolationData {
    namespaces: Vec<String>,
    primary: Vec<String>,
    secondary: Option<Vec<String>>,
    auto_failover_policy: FailoverPolicy,
    /// Bundles that a change makes misplaced always move, so `none` is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    unload_scope: Option<String>,
}

/// When secondary brokers are used.
#[derive(Serialize, Deserialize, JsonSchema)]
struct FailoverPolicy {
    /// Always `min_available`.
    policy_type: String,
    /// `min_limit` and `usage_threshold`, as decimal text.
    parameters: BTreeMap<String, String>,
}

/// The isolation policy that names a broker.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BrokerIsolation {
    broker_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy_name: Option<String>,
    primary: bool,
    namespace_regex: Vec<String>,
}

/// Brokers that may fail together.
#[derive(Serialize, Deserialize, JsonSchema)]
struct FailureDomain {
    brokers: BTreeSet<String>,
}

impl From<&IsolationPolicy> for IsolationData {
    fn from(policy: &IsolationPolicy) -> Self {
        let parameters = [("min_limit", policy.min_available), ("usage_threshold", policy.usage_threshold)];
        Self {
            namespaces: policy.namespaces.clone(),
            primary: policy.primary.clone(),
            secondary: Some(policy.secondary.clone()),
            auto_failover_policy: FailoverPolicy {
                policy_type: "min_available".to_owned(),
                parameters: parameters.map(|(name, value)| (name.to_owned(), value.to_string())).into(),
            },
            unload_scope: None,
        }
    }
}

impl TryFrom<IsolationData> for IsolationPolicy {
    type Error = RestError;

    fn try_from(data: IsolationData) -> RestResult<Self> {
        let invalid = |why: &str| RestError::bad_request(format!("invalid isolation policy: {why}"));
        let FailoverPolicy { policy_type, parameters } = data.auto_failover_policy;
        let number = |name: &str, max: u32| {
            let value = parameters.get(name).and_then(|text| text.parse().ok()).filter(|value| *value <= max);
            value.ok_or_else(|| invalid(&format!("the parameter {name} must be a number from 0 to {max}")))
        };
        if policy_type != "min_available" {
            return Err(invalid("policy_type must be min_available"));
        }
        if !matches!(data.unload_scope.as_deref(), None | Some("" | "changed" | "all_matching")) {
            return Err(invalid(
                "unload_scope must be changed or all_matching; misplaced bundles always move",
            ));
        }
        let namespaces = data.namespaces;
        let primary = data.primary;
        let secondary = data.secondary.unwrap_or_default();
        if namespaces.is_empty()
            || primary.is_empty()
            || namespaces.len() + primary.len() + secondary.len() > PATTERNS_MAX
        {
            return Err(invalid(&format!(
                "it needs namespaces and primary brokers, and at most {PATTERNS_MAX} patterns"
            )));
        }
        for pattern in namespaces.iter().chain(&primary).chain(&secondary) {
            whole_name_pattern(pattern).map_err(|error| invalid(&error.to_string()))?;
        }
        let min_available = number("min_limit", 10_000)?;
        let usage_threshold = number("usage_threshold", 100)?;
        Ok(Self { namespaces, primary, secondary, min_available, usage_threshold })
    }
}

/// The name of a policy or failure domain. It follows the rules for a tenant's name.
fn name(req: &Request) -> RestResult<String> {
    let name = percent_decode(req.param("name")).filter(|name| TenantName::parse(name).is_ok());
    name.ok_or_else(|| RestError::precondition("invalid name; use letters, digits and any of -=:._"))
}

fn missing(what: &str, name: &str) -> RestError {
    RestError::not_found(format!("{what} {name} does not exist"))
}

async fn update(
    rest: &Rest,
    change: impl Fn(&mut PlacementPolicies) -> RestResult<()> + Send + Sync,
) -> RestResult {
    if !rest.balancing.in_cluster() {
        return Err(RestError::precondition(
            "isolation policies and failure domains need a cluster; this is a standalone server",
        ));
    }
    rest.namespaces.placement().update(change).await?.map(|()| NoContent)
}

async fn list_policies(
    rest: &Rest,
    req: &Request,
    _: &OwnCluster,
) -> RestResult<Json<JsonMap<IsolationData>>> {
    let policies = rest.namespaces.placement().get();
    if policies.isolation.is_empty() {
        return Err(missing("NamespaceIsolationPolicies for cluster", req.param("cluster")));
    }
    Ok(Json(policies.isolation.iter().map(|(name, policy)| (name.clone(), policy.into())).collect()))
}

async fn get_policy(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult<Json<IsolationData>> {
    let name = name(req)?;
    let policies = rest.namespaces.placement().get();
    Ok(Json(policies.isolation.get(&name).ok_or_else(|| missing("isolation policy", &name))?.into()))
}

async fn set_policy(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult {
    let name = name(req)?;
    let policy = IsolationPolicy::try_from(typed::<IsolationData>(req.json_required()?)?)?;
    update(rest, |policies| {
        policies.isolation.insert(name.clone(), policy.clone());
        let too_many =
            || RestError::precondition(format!("a cluster has at most {POLICIES_MAX} isolation policies"));
        (policies.isolation.len() <= POLICIES_MAX).then_some(()).ok_or_else(too_many)
    })
    .await
}

async fn delete_policy(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult {
    let name = name(req)?;
    update(rest, |policies| {
        policies.isolation.remove(&name).map(drop).ok_or_else(|| missing("isolation policy", &name))
    })
    .await
}

fn isolation_of(rest: &Rest, brokers: Vec<String>) -> Vec<BrokerIsolation> {
    let policies = rest.namespaces.placement().get();
    let rules = Rules::current(&rest.namespaces);
    let describe = |broker_name: String| {
        let (policy_name, primary) = rules.policy_of(&broker_name).unzip();
        let namespace_regex =
            policy_name.and_then(|name| policies.isolation.get(name)).map(|policy| policy.namespaces.clone());
        let policy_name = policy_name.map(str::to_owned);
        let namespace_regex = namespace_regex.unwrap_or_default();
        BrokerIsolation { broker_name, policy_name, primary: primary == Some(true), namespace_regex }
    };
    brokers.into_iter().map(describe).collect()
}

async fn brokers(rest: &Rest, _: &Request, _: &OwnCluster) -> RestResult<Json<Vec<BrokerIsolation>>> {
    Ok(Json(isolation_of(rest, rest.backend.brokers().await?)))
}

async fn broker(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult<Json<BrokerIsolation>> {
    let name = percent_decode(req.param("broker")).ok_or_else(RestError::unknown_path)?;
    Ok(Json(isolation_of(rest, vec![name]).remove(0)))
}

async fn list_domains(rest: &Rest, _: &Request, _: &OwnCluster) -> RestResult<Json<JsonMap<FailureDomain>>> {
    let domains = rest.namespaces.placement().get().failure_domains.clone();
    Ok(Json(domains.into_iter().map(|(name, brokers)| (name, FailureDomain { brokers })).collect()))
}

async fn get_domain(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult<Json<FailureDomain>> {
    let name = name(req)?;
    let brokers = rest.namespaces.placement().get().failure_domains.get(&name).cloned();
    Ok(Json(FailureDomain { brokers: brokers.ok_or_else(|| missing("failure domain", &name))? }))
}

async fn set_domain(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult {
    let name = name(req)?;
    let FailureDomain { brokers } = typed(req.json_required()?)?;
    update(rest, |policies| {
        policies.failure_domains.remove(&name);
        for (other, members) in &policies.failure_domains {
            if let Some(broker) = members.intersection(&brokers).next() {
                return Err(RestError::conflict(format!(
                    "broker {broker} is already in failure domain {other}"
                )));
            }
        }
        policies.failure_domains.insert(name.clone(), brokers.clone());
        Ok(())
    })
    .await
}

async fn delete_domain(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult {
    let name = name(req)?;
    update(rest, |policies| {
        policies.failure_domains.remove(&name).map(drop).ok_or_else(|| missing("failure domain", &name))
    })
    .await
}

async fn group_of(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Option<Text>> {
    Ok(namespace.policies.namespace_anti_affinity_group.clone().map(Text))
}

async fn join_group(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    set_group(rest, namespace, Some(req.name_in_body()?)).await
}

async fn leave_group(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult {
    set_group(rest, namespace, None).await
}

async fn set_group(rest: &Rest, namespace: &KnownNamespace, group: Option<String>) -> RestResult {
    let set = |policies: &mut Policies| {
        policies.namespace_anti_affinity_group.clone_from(&group);
        Ok(())
    };
    rest.namespaces.update_policies(&namespace.name, set).await?;
    Ok(NoContent)
}

async fn group(rest: &Rest, req: &Request, _: &OwnCluster) -> RestResult<Json<Vec<String>>> {
    let group = percent_decode(req.param("group")).ok_or_else(RestError::unknown_path)?;
    let mut members = rest.namespaces.placement().anti_affinity_groups().remove(&group).unwrap_or_default();
    members.retain(|name| {
        req.query(TENANT)
            .or(req.query(PROPERTY))
            .is_none_or(|tenant| tenant.is_empty() || name.tenant().as_str() == tenant)
    });
    Ok(names(members))
}
