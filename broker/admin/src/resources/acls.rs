//! The access control lists of a namespace. Pulsar has none.

use super::namespace_path;
use crate::api::ApiError;
use crate::extract::KnownNamespace;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{GET, POST, Route};
use crate::state::Rest;
use geminga_api::acls::{Acl, ResourceType};
use geminga_broker_auth::{NamespaceOperation, Permission, check_role_name};
use geminga_broker_catalog::acls::check_pattern;
use geminga_broker_catalog::{AclSelection, NamePattern, NamePatternError, NamespaceError, Policies};
use geminga_common::names::NamespaceName;
use geminga_common::tenant_pool::CpuBudget;
use std::collections::BTreeSet;

type Acls = BTreeSet<Acl>;

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{GetPermission, GrantPermission, RevokePermission};
    use Permission::Namespace;
    let all = namespace_path("/acls");
    let removal = namespace_path("/acls/remove");
    vec![
        Route::new(GET, &all, Namespace(GetPermission), list)
            .doc("List the ACLs, including the grants (Geminga extension)"),
        Route::new(POST, &all, Namespace(GrantPermission), add)
            .body::<Acls>()
            .doc("Add ACLs (Geminga extension)"),
        Route::new(POST, &removal, Namespace(RevokePermission), remove)
            .body::<Acls>()
            .doc("Remove ACLs, and return those that existed (Geminga extension)"),
        Route::other_methods::<NamespaceName>(namespace_path("/acls/*"), Namespace(GetPermission)),
    ]
}

async fn list(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Acls>> {
    Ok(Json(rest.namespaces.acls().of(&namespace.name).with_grants(&namespace.policies.auth_policies)))
}

/// Compiles the patterns of new ACLs. Those of one RabbitMQ permission may revoke a right, and so do not wait for the
/// tenant's schemas. Light ones do not wait at all.
pub(super) async fn check_patterns(
    rest: &Rest,
    namespace: &NamespaceName,
    acls: &Acls,
) -> RestResult<Result<(), NamePatternError>> {
    const PERMISSION_ACLS: usize = 3;
    const INLINE_WEIGHT_MAX: usize = 200;
    let with_patterns: Vec<_> =
        acls.iter().filter(|acl| acl.resource == ResourceType::Amqp).cloned().collect();
    if with_patterns.is_empty() {
        return Ok(Ok(()));
    }
    let classes = rest.namespaces.acls().classes().await.map_err(NamespaceError::from)?;
    let is_permission = with_patterns.len() <= PERMISSION_ACLS;
    let is_light =
        |acl: &Acl| NamePattern::weigh(&acl.name, classes).is_ok_and(|weight| weight <= INLINE_WEIGHT_MAX);
    if is_permission && with_patterns.iter().all(is_light) {
        return Ok(with_patterns.iter().try_for_each(|acl| check_pattern(acl, classes)));
    }
    let check = move || {
        let budget = CpuBudget::start();
        let mut patterns = BTreeSet::new();
        with_patterns.iter().filter(|acl| patterns.insert(&acl.name)).try_for_each(|acl| {
            if budget.allows_more() { check_pattern(acl, classes) } else { Err(NamePatternError::TooMany) }
        })
    };
    let pool = rest.forwarder.core.tenant_pool();
    let tenant = namespace.tenant();
    let checked =
        if is_permission { pool.run_for_routing(tenant, check).await } else { pool.run(tenant, check).await };
    Ok(checked.map_err(|stopped| ApiError::Unavailable(stopped.to_string()))?)
}

/// Writes a line to the audit log for each ACL, because the request's own line lacks the body.
pub(super) fn audit(rest: &Rest, action: &str, namespace: &NamespaceName, acls: &Acls) {
    for mut record in
        acls.iter().filter_map(|acl| rest.session.audit(format!("{action} in {namespace}: {acl}")))
    {
        record.status = Some(204);
        drop(record); // writes it
    }
}

async fn add(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult {
    let acls: Acls = typed(req.json_required()?)?;
    acls.iter()
        .try_for_each(|acl| acl.check_name().and(check_role_name(&acl.role)))
        .map_err(RestError::precondition)?;
    check_patterns(rest, namespace, &acls)
        .await?
        .map_err(|error| RestError::precondition(error.to_string()))?;
    rest.namespaces.acls().add(namespace, &acls).await?;
    audit(rest, "GrantPermission", namespace, &acls);
    Ok(NoContent)
}

async fn remove(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Json<Acls>> {
    let acls: Acls = typed(req.json_required()?)?;
    // Grants go first, so that no denial ends while a grant that it overrides still exists.
    let mut removed = Acls::new();
    let change = |policies: &mut Policies| {
        removed = policies.auth_policies.remove(|acl| acls.contains(acl)).into_iter().collect();
        Ok(())
    };
    rest.namespaces.update_policies(namespace, change).await?;
    let role =
        acls.first().map(|acl| acl.role.as_str()).filter(|role| acls.iter().all(|acl| acl.role == *role));
    let selection = AclSelection { role, filter: &|acl| acls.contains(acl) };
    removed.extend(rest.namespaces.acls().remove(namespace, selection).await?);
    audit(rest, "RevokePermission", namespace, &removed);
    Ok(Json(removed))
}
