//! GET_SCHEMA and GET_OR_CREATE_SCHEMA.

use crate::context::{Context, parse_topic};
use crate::respond;
use crate::wire_error::server_error;
use geminga_broker_rules::TopicError;
use geminga_broker_schema::{SchemaData, SchemaError, SchemaType, SchemaVersion};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};

pub(crate) fn from_wire(cx: &Context, schema: &wire::Schema) -> SchemaData {
    SchemaData {
        schema_type: SchemaType(schema.r#type),
        name: schema.name.clone(),
        data: schema.schema_data.clone(),
        properties: schema.properties.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect(),
        timestamp_ms: cx.core.clock().wall_ms(),
        user: String::new(),
    }
}

/// Handles GET_SCHEMA: answers with the requested version of a topic's schema, or with the latest.
pub(crate) fn get(cx: &Context, command: wire::CommandGetSchema) {
    cx.spawn_counted("get schema", |cx| async move {
        let mut response =
            wire::CommandGetSchemaResponse { request_id: command.request_id, ..Default::default() };
        match find(&cx, &command).await {
            Ok((version, schema)) => {
                response.schema_version = Some(version.to_bytes());
                response.schema = Some(schema);
            }
            Err((code, text)) => {
                response.error_code = Some(code as i32);
                response.error_message = Some(text);
            }
        }
        respond::command(&cx.peer, Type::GetSchemaResponse, |c| {
            c.get_schema_response = Some(Box::new(response))
        });
    });
}

async fn find(
    cx: &Context,
    command: &wire::CommandGetSchema,
) -> Result<(SchemaVersion, wire::Schema), (ServerError, String)> {
    let refusal = |error: TopicError| (server_error(&error), error.to_string());
    let name = parse_topic(&command.topic).map_err(refusal)?.base();
    let invalid = || (ServerError::IncompatibleSchema, "a schema version must be 8 bytes long".to_owned());
    let version =
        command.schema_version.as_ref().map(|bytes| SchemaVersion::from_bytes(bytes).ok_or_else(invalid));
    match cx.session.schema(&name, version.transpose()?).await.map_err(refusal)? {
        Ok(Some(stored)) => {
            let properties = stored.schema.properties.into_iter();
            let schema = wire::Schema {
                // Pulsar names a schema after its topic, whatever the client called it.
                name: name.as_str().split_once("://").map_or("", |(_, path)| path).to_owned(),
                schema_data: stored.schema.data,
                r#type: stored.schema.schema_type.0,
                properties: properties.map(|(key, value)| wire::KeyValue { key, value }).collect(),
            };
            Ok((stored.version, schema))
        }
        // Clients read this code as "no schema".
        Ok(None) | Err(SchemaError::NotFound) => {
            Err((ServerError::TopicNotFound, format!("topic {name} has no such schema")))
        }
        Err(error) => Err((ServerError::MetadataError, error.to_string())),
    }
}

/// Handles GET_OR_CREATE_SCHEMA: registers a schema for a topic and answers with its version.
pub(crate) fn get_or_create(cx: &Context, command: wire::CommandGetOrCreateSchema) {
    cx.spawn_counted("get or create schema", |cx| async move {
        let schema = from_wire(&cx, &command.schema);
        let result = async { cx.session.register_schema(&parse_topic(&command.topic)?, &schema).await };
        let mut response =
            wire::CommandGetOrCreateSchemaResponse { request_id: command.request_id, ..Default::default() };
        match result.await {
            Ok(version) => response.schema_version = Some(respond::schema_version(version)),
            Err(error) => {
                response.error_code = Some(server_error(&error) as i32);
                response.error_message = Some(error.to_string());
            }
        }
        respond::command(&cx.peer, Type::GetOrCreateSchemaResponse, |c| {
            c.get_or_create_schema_response = Some(Box::new(response));
        });
    });
}
