//! Namespaces: creation, deletion and topic lists.

use super::namespace_path;
use super::{policies, replication};
use crate::deletion::delete_all;
use crate::extract::policies_of;
use crate::query::{Query, QueryKind};
use crate::record_schemas::Stored;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult, names};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::{ALL_POLICIES, NamespaceOperation, Permission, PolicyOperation};
use geminga_broker_catalog::{BundlesData, DeletionScope, DomainMode, NamespaceError, Policies, is_listed};
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use serde_json::Value;
use std::collections::BTreeSet;

/// Maximum number of bundles in a new namespace, as in Pulsar.
const BUNDLES_MAX: i32 = 128;

pub(super) const FORCE: Query = Query::flag(
    "force",
    "With `recursive`, disconnect clients instead of failing. Alone, it is refused with 405.",
);
pub(super) const RECURSIVE: Query = Query::flag(
    "recursive",
    "Also delete everything in it, or nothing if a topic refuses (Geminga extension).",
);
const INCLUDE_SYSTEM_TOPIC: Query = Query::flag("includeSystemTopic", "Also list `__rocketmq-half`.");
const MODE: Query = Query::new(
    "mode",
    QueryKind::OneOf(&["PERSISTENT", "NON_PERSISTENT", "ALL"]),
    "The domains to list; PERSISTENT by default.",
);

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Namespace, NamespacePolicy, SuperUser, TenantAdmin};
    use PolicyOperation::Read;
    let at = namespace_path;
    let of_tenant = "/admin/v2/namespaces/{tenant}";
    vec![
        Route::new(GET, of_tenant, TenantAdmin, list).doc("List the namespaces of a tenant"),
        Route::other_methods::<()>(of_tenant, Permission::Authenticated),
        Route::new(GET, at(""), NamespacePolicy(Read(ALL_POLICIES)), get)
            .doc("Get all policies of a namespace"),
        Route::new(PUT, at(""), TenantAdmin, create)
            .optional_body::<Stored<Policies>>()
            .doc("Create a namespace"),
        Route::new(DELETE, at(""), TenantAdmin, delete).query(&[FORCE, RECURSIVE]).doc("Delete a namespace"),
        Route::other_methods::<NamespaceName>(at(""), TenantAdmin),
        Route::new(GET, at("/topics"), Namespace(NamespaceOperation::GetTopics), list_topics)
            .query(&[MODE, INCLUDE_SYSTEM_TOPIC])
            .doc("List the topics of a namespace"),
        Route::unsupported::<NamespaceName>(POST, at("/migration"), SuperUser, "cluster migration"),
    ]
}

/// Fallback routes for unknown paths below a namespace. As in Pulsar, one unknown segment answers 405, and a
/// longer unknown path answers 404.
pub(crate) fn unknown_paths() -> Vec<Route> {
    let permission = Permission::Authenticated;
    vec![
        Route::other_methods::<NamespaceName>(namespace_path("/{unknown}"), permission),
        Route::refuse::<NamespaceName>(ANY, namespace_path("/*"), permission, RestError::unknown_path()),
    ]
}

fn check_tenant(rest: &Rest, tenant: &TenantName) -> RestResult<()> {
    rest.namespaces.tenant(tenant).map(drop).ok_or_else(|| RestError::not_found("Tenant not found"))
}

async fn list(rest: &Rest, _: &Request, tenant: &TenantName) -> RestResult<Json<Vec<String>>> {
    check_tenant(rest, tenant)?;
    Ok(names(rest.namespaces.namespaces_of(tenant)))
}

async fn get(rest: &Rest, _: &Request, name: &NamespaceName) -> RestResult<Json<Stored<Policies>>> {
    check_tenant(rest, name.tenant())?;
    let mut policies = Policies::clone(&*policies_of(rest, name)?);
    policies.auth_policies = policies.auth_policies.with_acls(name, &rest.namespaces.acls().of(name));
    (policies.incarnation, policies.acls, policies.client_quotas) = Default::default();
    policies.bounds_sessions = false;
    policies.deletion_decided = false;
    policies.is_allow_auto_update_schema.get_or_insert(rest.namespaces.settings().get().schema_auto_update);
    replication::rename_clusters(&mut policies, |name| rest.namespaces.clusters().names().to_public(name));
    Ok(Json(Stored(policies)))
}

async fn delete(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    if req.flag(RECURSIVE) {
        delete_all(rest, DeletionScope::Namespace(name), req.flag(FORCE)).await?;
        return Ok(NoContent);
    }
    if req.flag(FORCE) {
        return Err(RestError::not_allowed("Broker doesn't allow forced deletion of namespaces"));
    }
    match rest.namespaces.delete_namespace(name).await {
        Err(NamespaceError::NamespaceNotFound(_)) => {
            Err(RestError::not_found(format!("Namespace {name} does not exist.")))
        }
        Err(error @ NamespaceError::NamespaceNotEmpty(_)) => {
            let topics = all_topics(rest, name, DomainMode::Persistent).await?;
            let Some(hidden) = topics.iter().find(|topic| !is_listed(topic)) else {
                return Err(error.into());
            };
            Err(RestError::conflict(format!(
                "{error}. It has the system topic {}. List such topics with includeSystemTopic=true, and delete them.",
                hidden.base()
            )))
        }
        other => Ok(other.map(|()| NoContent)?),
    }
}

async fn create(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let given: Option<Value> = req.json()?;
    let fresh = rest.namespaces.initial_policies();
    let policies = match given {
        None => fresh,
        Some(value) => {
            let bundles = value.get("bundles").filter(|bundles| !bundles.is_null()).cloned();
            let mut policies: Policies = typed(value)?;
            replication::rename_clusters(&mut policies, |name| {
                rest.namespaces.clusters().names().to_stored(name)
            });
            policies.bundles = match bundles {
                None => fresh.bundles,
                Some(_) => checked_bundles(&policies.bundles, fresh.bundles)?,
            };
            if policies.replication_clusters.is_empty() {
                policies.replication_clusters = fresh.replication_clusters;
            }
            if !policies.acls.is_empty() {
                return Err(RestError::precondition(
                    "a new namespace has no ACLs. Add them with POST …/acls",
                ));
            }
            policies.deleted = false;
            policies.deletion_decided = false;
            policies
        }
    };
    for clusters in [&policies.replication_clusters, &policies.allowed_clusters] {
        replication::check_allowed(rest, name.tenant(), &policies.allowed_clusters, clusters)?;
    }
    policies::check_all(rest, name.tenant().as_str(), &policies).await?;
    if let Some(policy) = &policies.persistence {
        super::ledger_placement::check_persistence(rest, name, Some(policy)).await?;
    }
    match rest.namespaces.create_namespace(name, &policies).await {
        Err(NamespaceError::TenantNotFound(_)) => Err(RestError::not_found("Tenant does not exist")),
        other => Ok(other.map(|()| NoContent)?),
    }
}

/// Validates the bundles of a new namespace. A count of 0 selects the default.
fn checked_bundles(given: &BundlesData, fresh: BundlesData) -> Result<BundlesData, RestError> {
    if given.boundaries.is_empty() {
        return match given.num_bundles {
            0 => Ok(fresh),
            count @ 1..=BUNDLES_MAX => Ok(BundlesData::equal(count as u32)),
            _ => Err(RestError::precondition(format!(
                "The number of bundles must be between 1 and {BUNDLES_MAX}"
            ))),
        };
    }
    match given.bounds() {
        Some(bounds) if bounds.len() - 1 <= BUNDLES_MAX as usize => {
            Ok(BundlesData { boundaries: given.boundaries.clone(), num_bundles: bounds.len() as i32 - 1 })
        }
        _ => Err(RestError::precondition(
            "The bundle boundaries do not cover 0x00000000 to 0xffffffff in order",
        )),
    }
}

async fn list_topics(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult<Json<Vec<String>>> {
    let mode = match req.query(MODE).unwrap_or("PERSISTENT") {
        "PERSISTENT" => DomainMode::Persistent,
        "NON_PERSISTENT" => DomainMode::NonPersistent,
        "ALL" => DomainMode::All,
        other => {
            return Err(RestError::not_found(format!(
                "invalid mode '{other}'. Use PERSISTENT, NON_PERSISTENT or ALL."
            )));
        }
    };
    let mut topics = all_topics(rest, name, mode).await?;
    if !req.flag(INCLUDE_SYSTEM_TOPIC) {
        topics.retain(is_listed);
    }
    Ok(names(topics))
}

/// Lists a namespace's topics and partitions.
pub(super) async fn all_topics(
    rest: &Rest,
    name: &NamespaceName,
    mode: DomainMode,
) -> Result<BTreeSet<TopicName>, RestError> {
    policies_of(rest, name)?;
    Ok(rest.namespaces.topics(name, mode).await?.into_iter().collect())
}
