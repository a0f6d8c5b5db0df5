//! Resource groups, and the group that a namespace belongs to.

use super::applied_policies::object;
use super::namespace_path;
use super::tenant_quotas::limit_fields;
use crate::extract::{Extract, KnownNamespace};
use crate::record_schemas::Stored;
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult, Text, names};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::{Permission, PolicyOperation};
use geminga_broker_catalog::{NamespaceError, Policies, ResourceGroup};
use geminga_common::names::{TenantName, percent_decode};

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let all = "/admin/v2/resourcegroups";
    let one = "/admin/v2/resourcegroups/{group}";
    let member = namespace_path("/resourcegroup");
    let join = namespace_path("/resourcegroup/{group}");
    let read = Permission::NamespacePolicy(PolicyOperation::Read("resourcegroup"));
    vec![
        Route::new(GET, all, SuperUser, list).doc("List resource groups"),
        Route::other_methods::<()>(all, SuperUser),
        Route::new(GET, one, SuperUser, get).doc("Get a resource group"),
        Route::new(PUT, one, SuperUser, put)
            .body::<Stored<ResourceGroup>>()
            .doc("Create a resource group, or change the given rates of an existing one"),
        Route::new(DELETE, one, SuperUser, delete).doc("Delete a resource group that no namespace uses"),
        Route::other_methods::<()>(one, SuperUser),
        Route::new(GET, &member, read, of_namespace).doc("Get the resource group of a namespace"),
        Route::new(DELETE, &member, SuperUser, detach).doc("Take a namespace out of its resource group"),
        Route::other_methods::<KnownNamespace>(&member, read),
        Route::new(POST, &join, SuperUser, attach).doc("Put a namespace into a resource group"),
        Route::other_methods::<KnownNamespace>(&join, SuperUser),
        Route::unsupported::<()>(
            ANY,
            "/admin/v2/resource-quotas/*",
            Permission::Authenticated,
            "resource quotas",
        ),
    ]
}

/// The name of a resource group. It follows the rules for a tenant's name.
struct GroupName(String);

impl Extract for GroupName {
    async fn extract(_: &Rest, req: &Request) -> RestResult<Self> {
        let name = percent_decode(req.param("group")).filter(|name| TenantName::parse(name).is_ok());
        name.map(Self).ok_or_else(|| {
            RestError::precondition("ResourceGroup name is not valid. Use letters, digits and any of -=:._")
        })
    }
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    Ok(names(rest.namespaces.quotas().groups()))
}

async fn get(
    rest: &Rest,
    _: &Request,
    GroupName(name): &GroupName,
) -> RestResult<Json<Stored<ResourceGroup>>> {
    Ok(Json(Stored(rest.namespaces.quotas().group(name).ok_or(NamespaceError::ResourceGroupNotFound)?)))
}

async fn put(rest: &Rest, req: &Request, GroupName(name): &GroupName) -> RestResult {
    let given = limit_fields::<ResourceGroup>(req)?;
    let merge = |group: ResourceGroup| {
        let mut fields = object(&group);
        fields.extend(given.clone());
        serde_json::from_value(fields.into()).map_err(|_| NamespaceError::Refused("invalid resource group"))
    };
    rest.namespaces.quotas().update_group(name, merge).await?;
    Ok(NoContent)
}

async fn delete(rest: &Rest, _: &Request, GroupName(name): &GroupName) -> RestResult {
    rest.namespaces.quotas().delete_group(name).await?;
    Ok(NoContent)
}

async fn of_namespace(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Option<Text>> {
    Ok(namespace.policies.resource_group_name.clone().map(Text))
}

async fn attach(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    let GroupName(group) = GroupName::extract(rest, req).await?;
    match rest.namespaces.quotas().attach(&namespace.name, &group).await {
        // Pulsar answers 412 here, and 404 on the routes of the group itself.
        Err(error @ NamespaceError::ResourceGroupNotFound) => Err(RestError::precondition(error.to_string())),
        other => Ok(other.map(|()| NoContent)?),
    }
}

async fn detach(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult {
    let clear = |policies: &mut Policies| {
        policies.resource_group_name = None;
        Ok(())
    };
    rest.namespaces.update_policies(&namespace.name, clear).await?;
    Ok(NoContent)
}
