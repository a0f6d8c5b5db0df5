//! DescribeAcls, CreateAcls and DeleteAcls.

use super::acl_grants::{self, ALLOW, Grant, LITERAL, WILDCARD};
use super::{audited, check_count};
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_broker_auth::{NamespaceOperation, Permission};
use geminga_broker_catalog::{AuthPolicies, Policies};
use geminga_broker_core::session::Admin;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use std::collections::HashSet;

/// The most ACLs or filters in one request. Each filter is compared with every grant.
const ACLS_MAX: usize = 1000;

fn authorize(cx: &Context, operation: NamespaceOperation) -> Result<Admin, Refusal> {
    if cx.shared.core.access_changes().is_none() {
        return Err(Refusal::new(ResponseError::SecurityDisabled, "authentication is off on this broker"));
    }
    let admin = cx.session.admin(Permission::Namespace(operation), &cx.namespace_resource());
    admin.map_err(|error| Refusal::new(ResponseError::ClusterAuthorizationFailed, error))
}

async fn matching(cx: &Context, request: DescribeAclsRequest) -> Result<Vec<Grant>, Refusal> {
    let admin = authorize(cx, NamespaceOperation::GetPermission)?;
    cx.shared.catalog.topology.refresh_namespace(&cx.namespace).await?;
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let grants = Grant::list(&admin.namespaces().live_policies(&cx.namespace)?.auth_policies);
    Ok(grants.into_iter().filter(|grant| grant.matches(&filter)).collect())
}

pub(crate) async fn describe_acls(cx: &Context, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let (grants, mut response) = (matching(cx, request).await, DescribeAclsResponse::default());
    (response.error_code, response.error_message) = Refusal::fields(&grants);
    let describe = |grant: &Grant| {
        AclDescription::default()
            .with_principal(grant.principal())
            .with_host(WILDCARD.into())
            .with_operation(grant.operation())
            .with_permission_type(ALLOW)
    };
    for grants in grants.unwrap_or_default().chunk_by(|a, b| a.resource() == b.resource()) {
        let (kind, name) = grants[0].resource();
        let resource = DescribeAclsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name.to_owned().into());
        response
            .resources
            .push(resource.with_pattern_type(LITERAL).with_acls(grants.iter().map(describe).collect()));
    }
    response
}

/// Changes the grants in one write, and returns a result for each of the request's `count` items. The audit log
/// gets a line for each grant that was added or removed.
async fn change<T: Clone + Send>(
    cx: &Context,
    operation: NamespaceOperation,
    count: usize,
    edit: impl Fn(&mut AuthPolicies) -> Vec<Result<T, Refusal>> + Sync,
) -> Vec<Result<T, Refusal>> {
    let admin = match check_count(count, ACLS_MAX).and_then(|()| authorize(cx, operation)) {
        Ok(admin) => admin,
        Err(refusal) => return vec![Err(refusal); count],
    };
    let (mut results, mut changed) = (Vec::new(), Vec::new());
    let update = |policies: &mut Policies| {
        let before = HashSet::<Grant>::from_iter(Grant::list(&policies.auth_policies));
        results = edit(&mut policies.auth_policies);
        changed = Vec::from_iter(&before ^ &HashSet::from_iter(Grant::list(&policies.auth_policies)));
        Ok(())
    };
    let store = async { Ok(admin.namespaces().update_policies(&cx.namespace, update).await?) };
    let request = format!("{operation:?} in {}", cx.namespace);
    let stored = audited(cx, request.clone(), store).await;
    for mut record in changed.iter().filter_map(|grant| cx.session.audit(format!("Kafka {request}: {grant}")))
    {
        record.status = Some(Refusal::status(&stored));
        drop(record); // writes it to the audit log
    }
    stored.map_or_else(|refusal| vec![Err(refusal); count], |()| results)
}

pub(crate) async fn create_acls(cx: &Context, request: CreateAclsRequest) -> CreateAclsResponse {
    let edit = |stored: &mut AuthPolicies| {
        let mut create_all = || -> Vec<_> {
            request.creations.iter().map(|acl| acl_grants::create(stored, &cx.namespace, acl)).collect()
        };
        // Twice, because an ACL may be implied by a later one.
        create_all();
        create_all()
    };
    let mut response = CreateAclsResponse::default();
    for outcome in change(cx, NamespaceOperation::GrantPermission, request.creations.len(), edit).await {
        let (code, message) = Refusal::fields(&outcome);
        response.results.push(AclCreationResult::default().with_error_code(code).with_error_message(message));
    }
    response
}

pub(crate) async fn delete_acls(cx: &Context, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let edit = |stored: &mut AuthPolicies| {
        let mut grants = Grant::list(stored);
        let delete = |filter| {
            let deleted: Vec<_> = grants.extract_if(.., |grant| grant.matches(filter)).collect();
            deleted.iter().for_each(|grant| grant.remove(stored));
            Ok(deleted)
        };
        request.filters.iter().map(delete).collect()
    };
    let mut response = DeleteAclsResponse::default();
    for outcome in change(cx, NamespaceOperation::RevokePermission, request.filters.len(), edit).await {
        let mut result = DeleteAclsFilterResult::default();
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response
            .filter_results
            .push(result.with_matching_acls(outcome.iter().flatten().map(deleted_acl).collect()));
    }
    response
}

fn deleted_acl(grant: &Grant) -> DeleteAclsMatchingAcl {
    let (kind, name) = grant.resource();
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(kind)
        .with_resource_name(name.to_owned().into())
        .with_pattern_type(LITERAL)
        .with_principal(grant.principal())
        .with_host(WILDCARD.into())
        .with_operation(grant.operation())
        .with_permission_type(ALLOW)
}
