//! DescribeAcls, CreateAcls and DeleteAcls.

use super::acl_bindings::{binding, matches, matches_grant, parse};
use super::{audited, check_count, cluster_admin, invalid_request};
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::{Acl, Operation};
use geminga_broker_catalog::{AclSelection, NamespaceError, Policies};
use geminga_broker_gateway::session::Admin;
use geminga_common::names::NamespaceName;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use std::collections::BTreeSet;

/// The most ACLs or filters in one request. Each filter is compared with every ACL.
const ACLS_MAX: usize = 1000;

fn authorize(cx: &Context, operation: Operation) -> Result<Admin, Refusal> {
    if cx.shared.core.access_changes().is_none() {
        return Err(Refusal::new(ResponseError::SecurityDisabled, "authentication is off on this broker"));
    }
    cluster_admin(cx, operation)
}

async fn matching(cx: &Context, request: DescribeAclsRequest) -> Result<BTreeSet<Acl>, Refusal> {
    let admin = authorize(cx, Operation::Describe)?;
    cx.shared.catalog.topology.refresh_namespace(&cx.namespace).await?;
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    admin.namespaces().acls().refresh(&cx.namespace).await.map_err(NamespaceError::from)?;
    let policies = admin.namespaces().live_policies(&cx.namespace)?;
    let grants = policies.auth_policies.as_acls().into_iter().filter(|it| matches_grant(it, &filter));
    Ok(cx
        .session
        .acls(&cx.namespace)
        .all()
        .iter()
        .filter(|it| matches(it, &filter))
        .cloned()
        .chain(grants)
        .collect())
}

pub(crate) async fn describe_acls(cx: &Context, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let found = matching(cx, request).await;
    let mut response = DescribeAclsResponse::default();
    (response.error_code, response.error_message) = Refusal::fields(&found);
    let found = Vec::from_iter(found.unwrap_or_default());
    for acls in found.chunk_by(|a, b| (a.resource, a.pattern, &a.name) == (b.resource, b.pattern, &b.name)) {
        let first = binding(&acls[0]);
        let entries = acls.iter().map(binding);
        let entries = entries.map(|it| {
            AclDescription::default()
                .with_principal(it.principal)
                .with_host(it.host)
                .with_operation(it.operation)
                .with_permission_type(it.permission_type)
        });
        let resource = DescribeAclsResource::default()
            .with_resource_type(first.resource_type)
            .with_resource_name(first.resource_name)
            .with_pattern_type(first.resource_pattern_type);
        response.resources.push(resource.with_acls(entries.collect()));
    }
    response
}

/// A result for each item of a request, and the ACLs that it has added or removed.
type Outcome<T> = (Vec<Result<T, Refusal>>, BTreeSet<Acl>);

/// Authorizes and runs a change of `count` items. The audit log gets a line for each ACL that was added or removed.
async fn change<T: Clone, F: Future<Output = Result<Outcome<T>, Refusal>> + Send>(
    cx: &Context,
    api: &str,
    count: usize,
    edit: impl FnOnce(Admin) -> F,
) -> Vec<Result<T, Refusal>> {
    let admin = match check_count(count, ACLS_MAX).and_then(|()| authorize(cx, Operation::Alter)) {
        Ok(admin) => admin,
        Err(refusal) => return vec![Err(refusal); count],
    };
    let request = format!("{api} in {}", cx.namespace);
    let stored = audited(cx, request.clone(), edit(admin)).await;
    let changed = stored.iter().flat_map(|(_, changed)| changed);
    for mut record in changed.filter_map(|acl| cx.session.audit(format!("Kafka {request}: {acl}"))) {
        record.status = Some(Refusal::status(&stored));
        drop(record); // writes it to the audit log
    }
    stored.map_or_else(|refusal| vec![Err(refusal); count], |(results, _)| results)
}

async fn create(
    admin: Admin,
    namespace: &NamespaceName,
    parsed: Vec<Result<Acl, Refusal>>,
) -> Result<Outcome<()>, Refusal> {
    let valid = parsed.iter().flatten().cloned().collect();
    let added = admin.namespaces().acls().add(namespace, &valid).await.map_err(|error| match error {
        NamespaceError::Refused(limit) => invalid_request(limit),
        other => other.into(),
    })?;
    Ok((parsed.into_iter().map(|acl| acl.map(drop)).collect(), added.into_iter().collect()))
}

pub(crate) async fn create_acls(cx: &Context, request: CreateAclsRequest) -> CreateAclsResponse {
    let edit = |admin| create(admin, &cx.namespace, request.creations.iter().map(parse).collect());
    let mut response = CreateAclsResponse::default();
    for outcome in change(cx, "GrantPermission", request.creations.len(), edit).await {
        let (code, message) = Refusal::fields(&outcome);
        response.results.push(AclCreationResult::default().with_error_code(code).with_error_message(message));
    }
    response
}

/// An ACL is reported for the first filter that matches it.
async fn delete(
    admin: Admin,
    namespace: &NamespaceName,
    filters: &[DeleteAclsFilter],
) -> Result<Outcome<BTreeSet<Acl>>, Refusal> {
    // Grants go first, so that no denial ends while a grant that it overrides still exists.
    let mut removed = Vec::<BTreeSet<Acl>>::new();
    let update = |policies: &mut Policies| {
        let remove =
            |filter| policies.auth_policies.remove(|it| matches_grant(it, filter)).into_iter().collect();
        removed = filters.iter().map(remove).collect();
        Ok(())
    };
    admin.namespaces().update_policies(namespace, update).await?;
    let first_match = |acl: &Acl| filters.iter().position(|filter| matches(acl, filter));
    let selection = AclSelection { role: None, filter: &|acl| first_match(acl).is_some() };
    for acl in admin.namespaces().acls().remove(namespace, selection).await? {
        if let Some(at) = first_match(&acl) {
            removed[at].insert(acl);
        }
    }
    let all = removed.iter().flatten().cloned().collect();
    Ok((removed.into_iter().map(Ok).collect(), all))
}

pub(crate) async fn delete_acls(cx: &Context, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let edit = |admin| delete(admin, &cx.namespace, &request.filters);
    let mut response = DeleteAclsResponse::default();
    for outcome in change(cx, "RevokePermission", request.filters.len(), edit).await {
        let mut result = DeleteAclsFilterResult::default();
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response
            .filter_results
            .push(result.with_matching_acls(outcome.iter().flatten().map(deleted_acl).collect()));
    }
    response
}

fn deleted_acl(acl: &Acl) -> DeleteAclsMatchingAcl {
    let binding = binding(acl);
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(binding.resource_type)
        .with_resource_name(binding.resource_name)
        .with_pattern_type(binding.resource_pattern_type)
        .with_principal(binding.principal)
        .with_host(binding.host)
        .with_operation(binding.operation)
        .with_permission_type(binding.permission_type)
}
