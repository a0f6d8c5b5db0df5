//! Confluent's Schema Registry API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A schema in a request. The server reads the format and the references as its own types.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SubjectUpload<Format = String, Reference = Value> {
    pub schema: String,
    #[serde(default)]
    pub schema_type: Format,
    // A plain `default` would require `Reference: Default`.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// The id to keep, in the mode `IMPORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<i32>,
    /// The version number to keep, in the mode `IMPORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
}

impl SubjectUpload {
    /// A schema without references. Its type is `AVRO`, `PROTOBUF` or `JSON`.
    #[must_use]
    pub fn new(schema_type: String, schema: String) -> Self {
        Self { schema, schema_type, references: Vec::new(), id: None, version: None }
    }
}

/// A schema in the registry.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RegisteredSchema {
    pub guid: String,
    /// The schemas that it uses, each with `name`, `subject` and `version`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Value>,
    pub schema: String,
    /// `PROTOBUF` or `JSON`; absent for Avro.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_type: Option<String>,
}

/// One version of a subject, with its schema.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: u32,
    /// The id of its schema.
    pub id: u32,
    /// Whether it is soft deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    #[serde(flatten)]
    pub definition: RegisteredSchema,
}

/// Whether a subject would accept a schema.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SubjectCompatibility {
    pub is_compatible: bool,
    /// The conflicts; absent unless the query has `verbose`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Vec<String>>,
}

/// The body of the registry's error responses.
#[derive(Serialize, Deserialize)]
pub struct RegistryError {
    /// Confluent's code. Its first three digits are the HTTP status.
    #[serde(default)] // the errors of a proxy may have only a message
    pub error_code: u32,
    pub message: String,
}
