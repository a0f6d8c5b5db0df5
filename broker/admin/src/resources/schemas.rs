//! Schemas of topics.

use super::namespace_path;
use super::topics::{partitions, partitions_of};
use crate::api::{ApiError, StatsOptions};
use crate::extract::KnownNamespace;
use crate::fan_out::{FanOut, each};
use crate::query::Query;
use crate::record_schemas::Stored;
use crate::request::{Request, number};
use crate::response::{Json, RestError, RestResult};
use crate::route::{ANY, DELETE, GET, POST, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use bytes::Bytes;
use geminga_api::schemas::{
    CompatibilityResult, SchemaInfo, SchemaList, SchemaMetadata, SchemaUpload, UploadedSchema,
    VersionLocation, VersionNumber,
};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::{Deleted, SchemaCompatibility, TableRecords};
use geminga_broker_rules::policies::schema_compatibility;
use geminga_broker_schema::{
    SchemaData, SchemaError, SchemaType, SchemaVersion, StoredSchema, join_key_value, split_key_value,
};
use geminga_common::error::Code;
use geminga_common::names::{Domain, TopicName};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

const FORCE: Query = Query::flag("force", "Also restart the version numbers at 0.");

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Authenticated, TenantAdmin, Topic};
    let at = |suffix: &str| format!("/admin/v2/schemas/{{tenant}}/{{namespace}}/{{topic}}{suffix}");
    let read = Topic(TopicOperation::GetMetadata);
    let write = Topic(TopicOperation::Produce);
    vec![
        Route::new(GET, at("/schema"), read, latest).doc("Get the latest schema"),
        Route::new(GET, at("/schema/{version}"), read, by_version).doc("Get a schema by version"),
        Route::new(GET, at("/schemas"), read, all).doc("Get all schemas"),
        Route::new(DELETE, at("/schema"), TenantAdmin, delete).query(&[FORCE]).doc("Delete all schemas"),
        Route::new(POST, at("/schema"), write, upload).body::<SchemaUpload>().doc("Upload a schema"),
        Route::new(POST, at("/compatibility"), read, compatibility)
            .body::<SchemaUpload>()
            .doc("Test whether a schema is compatible"),
        Route::new(POST, at("/version"), read, version_of)
            .body::<SchemaUpload>()
            .doc("Get the version of a schema, or -1"),
        Route::new(GET, at("/metadata"), read, metadata).doc("List the stored versions"),
        Route::other_methods::<TopicName>(
            at("/schema|schemas|compatibility|version|metadata/*"),
            Authenticated,
        ),
        Route::refuse::<TopicName>(ANY, at("/*"), Authenticated, RestError::unknown_path()),
    ]
}

/// This route must precede those of policies, which match any path below a namespace.
pub(crate) fn namespace_routes() -> Vec<Route> {
    vec![
        Route::new(
            GET,
            namespace_path("/schemas"),
            Permission::Namespace(NamespaceOperation::GetTopics),
            topics,
        )
        .doc("List the local names of the topics that have a schema (Geminga extension)"),
    ]
}

fn version_number(version: SchemaVersion) -> VersionNumber {
    VersionNumber { version: version.0 as i64 }
}

async fn topics(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Vec<String>>> {
    let mut names = rest.schemas.topics(&namespace.name).await?;
    names.retain(|local| {
        TopicName::new(Domain::Persistent, namespace.name.clone(), local).is_ok_and(|it| {
            rest.session.allows(Permission::Topic(TopicOperation::GetMetadata), &Resource::Topic(it))
        })
    });
    Ok(Json(names))
}

async fn latest(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<SchemaInfo>> {
    rest.schema_history(topic).join(None).await?;
    Ok(Json(info(&rest.schemas.latest(topic).await?.ok_or(SchemaError::NotFound)?)))
}

async fn by_version(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<SchemaInfo>> {
    let version: i64 = number(req.param("version"))?;
    let version = SchemaVersion(u64::try_from(version).map_err(|_| SchemaError::NotFound)?);
    Ok(Json(info(&rest.schemas.get(topic, version).await?.ok_or(SchemaError::NotFound)?)))
}

async fn all(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<SchemaList>> {
    rest.schema_history(topic).join(None).await?;
    let all = rest.schemas.all(topic).await?;
    Ok(Json(SchemaList { get_schema_responses: all.iter().map(info).collect() }))
}

async fn metadata(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<SchemaMetadata>> {
    let locate = |version: SchemaVersion| VersionLocation { ledger_id: -1, entry_id: -1, version: version.0 };
    let index: Vec<_> = rest.schemas.versions(topic).await?.into_iter().map(locate).collect();
    Ok(Json(SchemaMetadata { info: *index.last().ok_or(SchemaError::NotFound)?, index }))
}

async fn has_messages(rest: &Rest, topic: &TopicName) -> RestResult<bool> {
    let all =
        partitions_of(rest, topic).map_or_else(|| vec![topic.clone()], |count| partitions(topic, 0..count));
    let stored = each(all, |partition| async move {
        match FanOut::new(rest).topic_stats(&partition, StatsOptions::default()).await {
            Err(ApiError::TopicNotFound(_)) => Ok(false),
            stats => Ok(stats?.storage_size > 0),
        }
    });
    Ok(stored.await?.contains(&true))
}

async fn delete(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<VersionNumber>> {
    if req.flag(FORCE) {
        if TableRecords(&rest.namespaces).policy(&topic.base()).is_some_and(|it| it.enabled) {
            let reason = "the versions would start again at 0, and the table would decode waiting messages with the wrong schema";
            return Err(RestError::conflict(format!("{}: {reason}. Delete without force", Code::CONFLICT)));
        }
        // Stored messages name their schema by its version, so a later schema must not get the same number.
        if has_messages(rest, &topic.base()).await? {
            rest.schemas.delete(topic).await?;
        } else {
            rest.schemas.purge(topic).await?;
        }
        return Ok(Json(VersionNumber { version: -1 }));
    }
    Ok(Json(version_number(rest.schemas.delete(topic).await?)))
}

async fn version_of(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<VersionNumber>> {
    let found = rest.schemas.version_of(topic, &posted_schema(rest, req)?).await?;
    Ok(Json(found.map_or(VersionNumber { version: -1 }, version_number)))
}

async fn upload(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<UploadedSchema>> {
    rest.namespaces.live_policies(topic.namespace())?;
    let schema = posted_schema(rest, req)?;
    let strategy = schema_compatibility(&rest.namespaces, topic);
    // The sweep of a deleted topic of this name must not take the new schema.
    rest.namespaces.incarnations().sweep(Deleted::Topic(topic.base())).await?;
    rest.schema_history(topic).join(Some(&schema)).await?;
    let version = rest.schemas.get_or_create(topic, &schema, strategy, true).await?;
    rest.schema_history(topic).join(Some(&schema)).await?;

    Ok(Json(UploadedSchema { version: version_number(version) }))
}

/// Checks whether the posted schema is compatible with the topic's. An incompatible schema is reported in the
/// response body, whereas Pulsar answers 500.
async fn compatibility(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
) -> RestResult<Json<CompatibilityResult<Stored<SchemaCompatibility>>, 202>> {
    let schema = posted_schema(rest, req)?;
    let strategy = schema_compatibility(&rest.namespaces, topic);
    rest.schema_history(topic).join(Some(&schema)).await?;
    let reason = match rest.schemas.test(topic, &schema, strategy).await {
        Ok(()) => None,
        Err(SchemaError::Incompatible(refusal)) => Some(refusal.to_string()),
        Err(error) => return Err(error.into()),
    };
    Ok(Json(CompatibilityResult {
        compatibility: reason.is_none(),
        schema_compatibility_strategy: Stored(strategy),
        reason,
    }))
}

fn posted_schema(rest: &Rest, req: &Request) -> Result<SchemaData, RestError> {
    let unprocessable = |text: String| RestError::new(StatusCode::UNPROCESSABLE_ENTITY, text);
    let posted: Option<SchemaUpload> = req.body_as()?;
    let posted = posted.ok_or_else(|| RestError::bad_request("The request entity cannot be empty."))?;
    let schema_type = SchemaType::of_name(&posted.kind)
        .ok_or_else(|| unprocessable(format!("unknown schema type '{}'", posted.kind)))?;
    let text = posted.schema.unwrap_or_default();
    let data = match schema_type {
        SchemaType::KEY_VALUE => key_value_bytes(&text).ok_or_else(|| {
            unprocessable(
                "a KEY_VALUE schema must be a JSON object with the members key and value".to_owned(),
            )
        })?,
        _ => Bytes::from(text),
    };
    Ok(SchemaData {
        schema_type,
        name: String::new(),
        data,
        properties: posted.properties.unwrap_or_default(),
        timestamp_ms: rest.clock.wall_ms(),
        user: String::new(),
    })
}

/// The two parts of a key-value schema. They stay raw because parsing would reorder their fields, and schemas
/// are compared by their bytes.
#[derive(Deserialize)]
struct KeyValue<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
}

/// Converts a key-value schema to its stored form. A part that is a JSON string is stored without its quotes.
fn key_value_bytes(text: &str) -> Option<Bytes> {
    let parts: KeyValue = serde_json::from_str(text).ok()?;
    let unquote = |raw: &RawValue| serde_json::from_str(raw.get()).unwrap_or_else(|_| raw.get().to_owned());
    let [key, value]: [String; 2] = [parts.key, parts.value].map(unquote);
    join_key_value([key.as_bytes(), value.as_bytes()])
}

fn key_value_text(data: Bytes) -> Option<String> {
    let [key, value] = split_key_value(data)?.map(|part| {
        let text = String::from_utf8_lossy(&part).into_owned();
        let is_json = serde_json::from_str::<&RawValue>(&text).is_ok();
        if is_json { text } else { Value::String(text).to_string() }
    });
    Some(format!("{{\"key\":{key},\"value\":{value}}}"))
}

fn info(stored: &StoredSchema) -> SchemaInfo {
    let schema = &stored.schema;
    let text = match schema.schema_type {
        SchemaType::KEY_VALUE => key_value_text(schema.data.clone()),
        _ => None,
    };
    SchemaInfo {
        data: text.unwrap_or_else(|| String::from_utf8_lossy(&schema.data).into_owned()),
        properties: schema.properties.clone(),
        timestamp: schema.timestamp_ms,
        kind: schema.schema_type.name().map(str::to_owned),
        version: stored.version.0,
    }
}
