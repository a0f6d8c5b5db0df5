//! How a mirror learns the Pulsar schemas of a source that is Geminga too.
//!
//! A batch that stands for Pulsar messages has their schema's version in its header. DescribeConfigs for the one key
//! `geminga.pulsar.schema.N` of a topic answers with its first schema from version `N` on, as JSON, or with nothing.

use geminga_broker_schema::{SchemaData, SchemaType, SchemaVersion, StoredSchema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const KEY_PREFIX: &str = "geminga.pulsar.schema.";

pub(crate) fn key(from: SchemaVersion) -> String {
    format!("{KEY_PREFIX}{}", from.0)
}

pub(crate) fn parse_key(key: &str) -> Option<SchemaVersion> {
    key.strip_prefix(KEY_PREFIX)?.parse().ok().map(SchemaVersion)
}

#[derive(Serialize, Deserialize)]
struct Value {
    version: u64,
    r#type: i32,
    name: String,
    data: Vec<u8>,
    properties: BTreeMap<String, String>,
    timestamp_ms: u64,
}

pub(crate) fn encode(StoredSchema { version, schema }: StoredSchema) -> String {
    let value = Value {
        version: version.0,
        r#type: schema.schema_type.0,
        name: schema.name,
        data: schema.data.into(),
        properties: schema.properties,
        timestamp_ms: schema.timestamp_ms,
    };
    serde_json::to_string(&value).expect("numbers and text can be encoded")
}

pub(crate) fn decode(text: &str) -> serde_json::Result<StoredSchema> {
    let Value { version, r#type, name, data, properties, timestamp_ms } = serde_json::from_str(text)?;
    let schema = SchemaData {
        schema_type: SchemaType(r#type),
        name,
        data: data.into(),
        properties,
        timestamp_ms,
        user: String::new(),
    };
    Ok(StoredSchema { version: SchemaVersion(version), schema })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_matches_its_golden_text() {
        let golden =
            r#"{"version":2,"type":4,"name":"n","data":[7],"properties":{"a":"b"},"timestamp_ms":9}"#;
        assert_eq!(encode(decode(golden).unwrap()), golden);
        assert_eq!(parse_key("geminga.pulsar.schema.2"), Some(SchemaVersion(2)));
    }
}
