//! The reading half of Iceberg's REST catalog API, below `/iceberg`. A warehouse is a tenant, and a table is a topic. A client
//! sees only the tables whose topics it may consume.

use crate::extract::KnownNamespace;
use crate::query::{Query, QueryKind};
use crate::request::{Request, tenant_of};
use crate::response::{HttpResponse, Json, RawJson, RestError, RestResult, with_type};
use crate::route::{ANY, GET, Route};
use crate::state::Rest;
use axum::body::Bytes;
use axum::http::StatusCode;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::TableRecords;
use geminga_common::names::{TenantName, TopicName};
use serde_json::{Value, json};

const WAREHOUSE: Query = Query::new("warehouse", QueryKind::Text, "The tenant. Default: public.");
const PARENT: Query = Query::new("parent", QueryKind::Text, "A namespace. It has no children.");
const CLIENT: Permission = Permission::Namespace(NamespaceOperation::DescribeAny);
const CONSUMER: Permission = Permission::Topic(TopicOperation::Consume);
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

pub(crate) fn routes() -> Vec<Route> {
    let namespace = |suffix: &str| format!("/iceberg/v1/{{tenant}}/namespaces/{{namespace}}{suffix}");
    let read_only =
        RestError::new(StatusCode::NOT_ACCEPTABLE, "this catalog is read-only, and has only tables");
    vec![
        Route::new(GET, "/iceberg/v1/config", Permission::Authenticated, config)
            .query(&[WAREHOUSE])
            .doc("Get the settings of an Iceberg client"),
        Route::new(GET, "/iceberg/v1/{tenant}/namespaces", Permission::Authenticated, namespaces)
            .query(&[PARENT])
            .doc("List the namespaces of a tenant that the caller may use"),
        Route::new(GET, namespace(""), CLIENT, describe).doc("Get an Iceberg namespace"),
        Route::new(GET, namespace("/tables"), CLIENT, tables)
            .doc("List the Iceberg tables that the caller may load"),
        Route::new(GET, namespace("/tables/{topic}"), CONSUMER, load).doc("Load an Iceberg table"),
        Route::refuse::<()>(ANY, "/iceberg/v1/{tenant}/*", Permission::Authenticated, read_only),
    ]
}

/// An error with the body that Iceberg's clients expect.
pub(crate) fn error_response(path: &str, error: RestError) -> HttpResponse {
    let kind = match error.status {
        StatusCode::NOT_FOUND if path.contains("/tables/") => "NoSuchTableException",
        StatusCode::NOT_FOUND => "NoSuchNamespaceException",
        StatusCode::UNAUTHORIZED => "NotAuthorizedException",
        StatusCode::FORBIDDEN => "ForbiddenException",
        StatusCode::NOT_ACCEPTABLE => "UnsupportedOperationException",
        status if status.is_client_error() => "BadRequestException",
        _ => "ServiceUnavailableException",
    };
    let body = json!({ "error": { "message": error.reason, "type": kind, "code": error.status.as_u16() } });
    with_type(error.status, "application/json", body.to_string())
}

/// It answers for any tenant, so that it does not show which exist.
async fn config(_: &Rest, req: &Request, (): &()) -> RestResult<Json<Value>> {
    let tenant = tenant_of(req.query(WAREHOUSE).filter(|it| !it.is_empty()).unwrap_or("public"))?;
    Ok(Json(json!({ "defaults": {}, "overrides": { "prefix": tenant.as_str() }, "endpoints": ENDPOINTS })))
}

async fn namespaces(rest: &Rest, req: &Request, tenant: &TenantName) -> RestResult<Json<Value>> {
    let mut names = rest.namespaces.namespaces_of(tenant);
    let is_top_level = req.query(PARENT).is_none_or(str::is_empty);
    names.retain(|name| is_top_level && rest.session.allows(CLIENT, &Resource::Namespace(name.clone())));
    Ok(Json(json!({ "namespaces": names.iter().map(|name| [name.local()]).collect::<Vec<_>>() })))
}

async fn describe(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Value>> {
    Ok(Json(json!({ "namespace": [namespace.name.local()], "properties": {} })))
}

async fn tables(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Value>> {
    let mut tables = TableRecords(&rest.namespaces).list(Some(&namespace.name));
    tables.retain(|(topic, it)| {
        it.metadata.is_some() && rest.session.allows(CONSUMER, &Resource::Topic(topic.clone()))
    });
    let identifier =
        |topic: &TopicName| json!({ "namespace": [namespace.name.local()], "name": topic.local() });
    Ok(Json(json!({ "identifiers": tables.iter().map(|(topic, _)| identifier(topic)).collect::<Vec<_>>() })))
}

async fn load(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<RawJson> {
    // The grant on one partition does not cover the table.
    let found =
        if topic.partition_index().is_none() { rest.backend.1.tables().metadata(topic).await? } else { None };
    let (url, metadata) =
        found.ok_or_else(|| RestError::not_found(format!("Topic {topic} has no table in this catalog")))?;
    let start = format!(r#"{{"metadata-location":{},"config":{{}},"metadata":"#, json!(url));
    Ok(RawJson(Bytes::from([start.as_bytes(), &metadata, b"}"].concat())))
}
