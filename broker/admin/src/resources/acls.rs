//! The access control lists of a namespace. Pulsar has none.

use super::namespace_path;
use crate::extract::KnownNamespace;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::{NamespaceOperation, Permission, check_role_name};
use geminga_broker_catalog::acls::Acl;
use geminga_broker_catalog::{NamespaceError, Policies};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::NamespaceName;
use std::collections::BTreeSet;

type Acls = BTreeSet<Acl>;

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{GetPermission, GrantPermission, RevokePermission};
    use Permission::Namespace;
    let (all, removal) = (namespace_path("/acls"), namespace_path("/acls/remove"));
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

async fn list(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Acls>> {
    Ok(Json(namespace.policies.all_acls()))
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
    super::require_level(rest, Level::ACCESS_CONTROL, "ACLs").await?;
    let change = |it: &mut Policies| {
        acls.iter().try_for_each(|acl| it.acls.insert(acl)).map_err(NamespaceError::Refused)
    };
    rest.namespaces.update_policies(namespace, change).await?;
    audit(rest, "GrantPermission", namespace, &acls);
    Ok(NoContent)
}

async fn remove(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Json<Acls>> {
    let (acls, mut removed) = (typed::<Acls>(req.json_required()?)?, Acls::new());
    let change = |policies: &mut Policies| {
        let grants = policies.auth_policies.remove(|acl| acls.contains(acl));
        removed = policies.acls.remove(|acl| acls.contains(acl)).into_iter().chain(grants).collect();
        Ok(())
    };
    rest.namespaces.update_policies(namespace, change).await?;
    audit(rest, "RevokePermission", namespace, &removed);
    Ok(Json(removed))
}
