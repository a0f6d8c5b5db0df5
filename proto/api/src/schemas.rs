//! The schemas of topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A schema in a request.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "struct Posted")] // part of the error body
pub struct SchemaUpload {
    /// For example `AVRO`, `JSON` or `STRING`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default)]
    pub schema: Option<String>,
    #[serde(default)]
    pub properties: Option<BTreeMap<String, String>>,
}

/// One version of a schema.
// An import reads it from Pulsar, which may omit the fields that have defaults here.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SchemaInfo {
    #[serde(default)]
    #[schemars(!default)]
    pub data: String,
    #[serde(default)]
    #[schemars(!default)]
    pub properties: BTreeMap<String, String>,
    /// Milliseconds since 1970.
    #[serde(default)]
    #[schemars(!default)]
    pub timestamp: u64,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub version: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SchemaList {
    pub get_schema_responses: Vec<SchemaInfo>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VersionNumber {
    pub version: i64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UploadedSchema {
    pub version: VersionNumber,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "CompatibilityResult")]
pub struct CompatibilityResult<Strategy = String> {
    pub compatibility: bool,
    pub schema_compatibility_strategy: Strategy,
    /// Why the schema is incompatible. Pulsar does not have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The latest version and all versions.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SchemaMetadata {
    pub info: VersionLocation,
    pub index: Vec<VersionLocation>,
}

/// The ledger and entry ids are always -1, because schemas are kept in the metadata store.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VersionLocation {
    pub ledger_id: i64,
    pub entry_id: i64,
    pub version: u64,
}
