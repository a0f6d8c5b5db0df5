//! Key-value schemas. The definition consists of the key's definition and the value's, each preceded by its
//! length as 4 big-endian bytes. The types of both are in the schema's properties.

use crate::error::excerpt;
use crate::types::{SchemaData, SchemaType};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

/// Splits a definition into the key's and the value's. `None` if a length is wrong.
#[must_use]
pub fn split_key_value(mut data: Bytes) -> Option<[Bytes; 2]> {
    let mut part = || {
        // A length of −1 means that there is no definition.
        let length = data.try_get_u32().ok().map(|length| if length == u32::MAX { 0 } else { length })?;
        (length as usize <= data.len()).then(|| data.split_to(length as usize))
    };
    Some([part()?, part()?])
}

/// Builds a definition from the key's and the value's. `None` if one is too long.
#[must_use]
pub fn join_key_value(parts: [&[u8]; 2]) -> Option<Bytes> {
    let mut data = BytesMut::new();
    for part in parts {
        data.put_u32(u32::try_from(part.len()).ok()?);
        data.put_slice(part);
    }
    Some(data.freeze())
}

/// The schemas of the key and of the value.
pub(crate) fn parts(schema: &SchemaData) -> Result<[SchemaData; 2], String> {
    let [key, value] = split_key_value(schema.data.clone())
        .ok_or("the lengths of the key and value definitions do not match the data")?;
    Ok([part(schema, "key", key)?, part(schema, "value", value)?])
}

fn part(schema: &SchemaData, prefix: &str, data: Bytes) -> Result<SchemaData, String> {
    let property = |name: &str| schema.properties.get(&format!("{prefix}.schema.{name}"));
    let name = property("type").map_or("BYTES", String::as_str);
    let schema_type = SchemaType::of_name(name)
        .ok_or_else(|| format!("the {prefix} has the unknown schema type '{}'", excerpt(name)))?;
    // Only a nested key-value schema needs its properties.
    let properties = match property("properties").filter(|_| schema_type == SchemaType::KEY_VALUE) {
        Some(json) => serde_json::from_str(json)
            .map_err(|error| format!("{prefix}.schema.properties is invalid: {}", excerpt(error)))?,
        None => Default::default(),
    };
    Ok(SchemaData {
        schema_type,
        name: String::new(),
        data,
        properties,
        timestamp_ms: 0,
        user: String::new(),
    })
}
