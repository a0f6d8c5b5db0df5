//! The parts of requests and responses that several routes share.

use super::access::Registry;
use super::errors::{INVALID_SCHEMA, coded};
use crate::api::ApiError;
use crate::json_size;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::state::Rest;
use geminga_api::registry::{RegisteredSchema, SubjectUpload, SubjectVersion};
use geminga_broker_schema::subjects::{Format, Imported, Origin, Reference, Schema, Version, serialized};
use geminga_common::low_priority::INLINE_BYTES;
use serde_json::{Map, Value, json};

pub(super) const DELETED: Query = Query::flag("deleted", "Include soft deleted versions.");
pub(super) const FORMAT: Query =
    Query::new("format", QueryKind::Text, "`serialized` returns a Protobuf schema as a base64 descriptor.");
pub(super) const PREFIX: Query =
    Query::new("subjectPrefix", QueryKind::Text, "Only subjects that start with this.");
pub(super) const PAGE: [Query; 2] = [
    Query::new("offset", QueryKind::Integer, "The number of items to skip."),
    Query::new("limit", QueryKind::Integer, "The most items; all if it is negative."),
];

pub(super) type Answer = RestResult<Json<Value>>;

/// The body as an object. Confluent's registry accepts it with any content type.
pub(super) fn object(body: &[u8]) -> RestResult<Map<String, Value>> {
    let body = serde_json::from_slice::<Map<String, Value>>(&json_size::check(body)?);
    let mut body =
        body.map_err(|error| RestError::bad_request(format!("the body is not a JSON object: {error}")))?;
    body.retain(|_, value| !is_empty(value));
    Ok(body)
}

/// Clients send the fields that they do not use as null, or as empty lists and objects.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.values().all(is_empty),
        other => other.is_null(),
    }
}

fn parse_schema(body: &[u8]) -> RestResult<SubjectUpload<Format, Reference>> {
    let body = object(body)?;
    if let Some(field) =
        ["metadata", "ruleSet", "schemaTagsToAdd"].into_iter().find(|it| body.contains_key(*it))
    {
        return Err(coded(INVALID_SCHEMA, format!("{field} is not supported")));
    }
    serde_json::from_value(body.into()).map_err(|it| coded(INVALID_SCHEMA, format!("Invalid schema: {it}")))
}

/// The schema in the body. The client must be allowed to read those that it refers to.
pub(super) async fn schema(
    rest: &Rest,
    req: &Request,
    registry: &Registry,
) -> RestResult<(Schema, Imported)> {
    let bytes = req.body().clone();
    let body = if bytes.len() < INLINE_BYTES {
        parse_schema(&bytes)?
    } else {
        let parsed =
            rest.forwarder.core.tenant_pool().run(registry.namespace.tenant(), move || parse_schema(&bytes));
        parsed.await.map_err(|stopped| ApiError::Unavailable(stopped.to_string()))??
    };
    body.references.iter().try_for_each(|it| registry.check(rest, &it.subject, false))?;
    let positive = |number: Option<i32>| number.filter(|it| *it > 0).map(|it| it as u32);
    let imported = Imported { id: positive(body.id), number: positive(body.version), origin: Origin::Client };
    Ok((Schema::new(body.schema_type, body.schema, body.references), imported))
}

/// The schema with this id, in the format that the query asks for.
pub(super) async fn describe(req: &Request, registry: &Registry, id: u32) -> RestResult<RegisteredSchema> {
    let schema = registry.subjects.schema(id).await?;
    let guid = schema.source_guid.as_ref().unwrap_or(&schema.guid).clone();
    let references = schema.references.iter().map(|it| json!(it)).collect();
    let schema_type = match schema.format {
        Format::Avro => None,
        Format::Protobuf => Some("PROTOBUF".to_owned()),
        Format::Json => Some("JSON".to_owned()),
    };
    let text = match req.query(FORMAT) {
        None | Some("") => schema.text,
        Some("serialized") => serialized(&registry.subjects, schema).await?,
        Some(_) => return Err(RestError::bad_request("the only format is serialized")),
    };
    Ok(RegisteredSchema { guid, references, schema: text, schema_type })
}

/// A version with its schema.
pub(super) async fn describe_version(
    req: &Request,
    registry: &Registry,
    subject: &str,
    version: &Version,
) -> RestResult<SubjectVersion> {
    let definition = describe(req, registry, version.id).await?;
    Ok(SubjectVersion {
        subject: subject.to_owned(),
        version: version.number,
        id: version.id,
        deleted: version.deleted,
        definition,
    })
}

/// The items that `offset` and `limit` select.
pub(super) fn page<T>(req: &Request, items: impl IntoIterator<Item = T>) -> RestResult<Vec<T>> {
    let number = |parameter: Query| {
        let given = req.query(parameter).map(str::parse::<i64>).transpose();
        let invalid = |_| RestError::bad_request(format!("{} must be a whole number", parameter.name));
        given.map(|it| usize::try_from(it?).ok()).map_err(invalid)
    };
    Ok(items
        .into_iter()
        .skip(number(PAGE[0])?.unwrap_or(0))
        .take(number(PAGE[1])?.unwrap_or(usize::MAX))
        .collect())
}

/// The start of the subjects to list. Clients use `:*:` for all contexts.
pub(super) fn prefix(req: &Request) -> &str {
    let given = req.query(PREFIX).unwrap_or_default();
    given.strip_prefix(":*:").or_else(|| given.strip_prefix(":.:")).unwrap_or(given)
}
