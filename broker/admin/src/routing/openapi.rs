//! Generates the OpenAPI 3.1 document from the route table.

use crate::path_pattern::Segment;
use crate::query::{Query, QueryKind};
use crate::route::Route;
use geminga_api::ErrorBody;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DESCRIPTION: &str = "The admin API, HTTP lookup and metrics of a Geminga broker. Every GET operation also \
    answers HEAD, and every path answers OPTIONS. x-permission names the permission that an operation needs \
    when authentication is on.";

/// Separate schema generators for requests and responses, because a type can be parsed more leniently than it
/// is serialized.
struct Generators {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

/// Builds the document for these routes and this broker version.
pub(crate) fn document(routes: &[Route], version: &str) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|s| s.definitions_path = "/components/schemas".into());
    let mut generators = Generators {
        requests: settings.clone().with(|s| s.inline_subschemas = true).into_generator(),
        responses: settings.for_serialize().into_generator(),
    };
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for route in routes {
        let (Some(method), Some(summary)) = (&route.method, &route.schema.summary) else { continue };
        let method = method.as_str().to_ascii_lowercase();
        for path in route.pattern.templates() {
            let mut operation = operation(route, &mut generators);
            operation["summary"] = json!(summary);
            operation["operationId"] = json!(operation_id(&method, &path));
            paths.entry(path).or_default().insert(method.clone(), operation);
        }
    }
    let error = generators.responses.subschema_for::<ErrorBody>();
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Geminga REST API", "version": version, "description": DESCRIPTION },
        "paths": paths,
        "components": {
            "schemas": generators.responses.take_definitions(true),
            "responses": { "Error": {
                "description": "An error, or a 307 redirect to the broker that owns the topic.",
                "content": { "application/json": { "schema": error } },
            } },
        },
    })
}

/// Builds an OpenAPI operation id, for example `get_tenants_tenant` for `GET /admin/v2/tenants/{tenant}`.
fn operation_id(method: &str, path: &str) -> String {
    let path = path.strip_prefix("/admin/v2").unwrap_or(path);
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    std::iter::once(method).chain(words).collect::<Vec<_>>().join("_")
}

fn operation(route: &Route, generators: &mut Generators) -> Value {
    let path = route.pattern.segments.iter().filter_map(path_parameter);
    let parameters: Vec<Value> = path.chain(route.schema.query.iter().map(query_parameter)).collect();
    let mut responses = json!({ "default": { "$ref": "#/components/responses/Error" } });
    for spec in &route.schema.responses {
        let mut response = json!({ "description": spec.description });
        if let Some((media_type, schema)) = spec.content {
            response["content"] = json!({ media_type: { "schema": schema(&mut generators.responses) } });
        }
        responses[spec.status.as_str()] = response;
    }
    let mut operation =
        json!({ "parameters": parameters, "responses": responses, "x-permission": route.permission });
    if let Some(body) = &route.schema.body {
        let schema = (body.schema)(&mut generators.requests);
        operation["requestBody"] =
            json!({ "required": body.required, "content": { "application/json": { "schema": schema } } });
    }
    operation
}

fn path_parameter(segment: &Segment) -> Option<Value> {
    let Segment::Parameter { name, .. } = segment else { return None };
    let (kind, description) = match name.as_str() {
        "domain" => ("string", "persistent or non-persistent."),
        "topic" => ("string", "The topic's local name, URL-encoded."),
        "subscription" => ("string", "The subscription name. The broker URL-decodes it twice."),
        "bundle" => ("string", "A hash range, such as 0x00000000_0x40000000."),
        "range" => ("string", "A hash range without its first 0x, such as 00000000_0x40000000."),
        "timestamp" => ("integer", "Milliseconds since 1970."),
        "position" => ("integer", "The position in the backlog, from 1."),
        "ledger" | "entry" | "count" | "seconds" | "version" => ("integer", ""),
        _ => ("string", ""),
    };
    let mut parameter = json!({ "name": name, "in": "path", "required": true, "schema": { "type": kind } });
    if !description.is_empty() {
        parameter["description"] = json!(description);
    }
    Some(parameter)
}

fn query_parameter(query: &Query) -> Value {
    let schema = match query.kind {
        QueryKind::Flag { default } => json!({ "type": "boolean", "default": default }),
        QueryKind::Integer => json!({ "type": "integer" }),
        QueryKind::Text => json!({ "type": "string" }),
        QueryKind::OneOf(values) => json!({ "type": "string", "enum": values }),
    };
    json!({ "name": query.name, "in": "query", "description": query.description, "schema": schema })
}
