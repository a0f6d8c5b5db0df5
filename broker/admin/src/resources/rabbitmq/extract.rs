//! The virtual hosts of a request, with the permission on them, and its names and body.

use super::replies::{not_found, refused};
use crate::extract::Extract;
use crate::json_size;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use crate::state::Rest;
use geminga_broker_amqp::Management;
use geminga_broker_auth::{Permission, Resource};
use geminga_common::names::{NamespaceName, TenantName, percent_decode};
use serde_json::{Value, json};

/// A path parameter, decoded.
pub(super) fn name(req: &Request, parameter: &str) -> RestResult<String> {
    percent_decode(req.param(parameter))
        .ok_or_else(|| RestError::bad_request("invalid percent-encoding in the path"))
}

/// The JSON object in the body. RabbitMQ does not look at the content type.
pub(super) fn body(req: &Request) -> RestResult<Value> {
    object(req.body())
}

pub(super) fn object(body: &[u8]) -> RestResult<Value> {
    let invalid = |cause: String| RestError::bad_request(format!("the body must be a JSON object{cause}"));
    if body.is_empty() {
        return Ok(json!({}));
    }
    let parsed =
        serde_json::from_slice(&json_size::check(body)?).map_err(|error| invalid(format!(": {error}")))?;
    Some(parsed).filter(Value::is_object).ok_or_else(|| invalid(String::new()))
}

/// A list of words, which tools send as an array or separated by commas.
pub(super) fn words(value: &Value) -> Vec<String> {
    let texts =
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().filter_map(Value::as_str);
    texts.flat_map(|it| it.split(',')).map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

pub(super) fn is_admin(rest: &Rest, tenant: &TenantName) -> bool {
    rest.session.allows(Permission::TenantAdmin, &Resource::Tenant(tenant.clone()))
}

pub(super) async fn check_admin(rest: &Rest, tenant: &TenantName) -> RestResult<()> {
    rest.session.check(Permission::TenantAdmin, &Resource::Tenant(tenant.clone())).map_err(refused)
}

/// The namespace of a virtual host, which need not exist.
pub(super) fn namespace(rest: &Rest, virtual_host: &str) -> RestResult<NamespaceName> {
    let invalid =
        || RestError::bad_request("a virtual host is /, or a name of letters, digits and any of -=:._");
    rest.amqp.namespace(&rest.session, virtual_host).ok_or_else(invalid)
}

/// The namespace in the path, or else `/` and those of the client's tenant that it may use.
pub(super) fn namespaces(rest: &Rest, req: &Request) -> RestResult<Vec<NamespaceName>> {
    if req.has_param("vhost") {
        return Ok(vec![namespace(rest, &name(req, "vhost")?).map_err(|_| not_found())?]);
    }
    let root = rest.amqp.root(&rest.session);
    let mut all = rest.namespaces.namespaces_of(&rest.amqp.tenant(&rest.session));
    all.retain(|it| *it != root);
    all.insert(0, root);
    all.retain(|it| rest.namespaces.live_policies(it).is_ok() && rest.amqp.admits(&rest.session, it));
    Ok(all)
}

/// The virtual hosts of [`namespaces`].
pub(super) struct Hosts(pub(super) Vec<Management>);

impl Extract for Hosts {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let mut hosts = Vec::new();
        for namespace in namespaces(rest, req)? {
            hosts.push(rest.amqp.manage(&rest.session, &namespace).await?);
        }
        Ok(Self(hosts))
    }
}

/// The virtual host in the path.
impl Extract for Management {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        Hosts::extract(rest, req).await?.0.pop().ok_or_else(not_found)
    }
}

/// The client's tenant, or that of the virtual host in the path. The client administers it.
pub(super) struct OwnTenant(pub(super) TenantName);

impl Extract for OwnTenant {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let tenant = match req.has_param("vhost") {
            true => namespace(rest, &name(req, "vhost")?)?.tenant().clone(),
            false => rest.amqp.tenant(&rest.session),
        };
        check_admin(rest, &tenant).await.map(|()| Self(tenant))
    }
}
