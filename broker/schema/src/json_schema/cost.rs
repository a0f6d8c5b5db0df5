//! The cost of reading one schema's own keywords. A comparison can meet the same large schema thousands of times.

use serde_json::Value;

const BYTES_PER_STEP: usize = 128;
/// Each JSON value counts as this many bytes, besides its text.
const VALUE_BYTES: usize = 32;
const KEYWORD_BYTES: usize = 4;
/// Following a reference builds and parses a pointer.
const REFERENCE_BYTES: usize = 256;

fn bytes(value: &Value) -> usize {
    let contents = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(bytes).sum(),
        Value::Object(members) => members.iter().map(|(name, member)| name.len() + bytes(member)).sum(),
        _ => 0,
    };
    VALUE_BYTES + contents
}

/// The steps for sorting a list of property names.
pub(super) fn of_names(list: &Value) -> usize {
    let steps = |name: &Value| 1 + bytes(name) / BYTES_PER_STEP;
    list.as_array().map_or(0, |names| names.iter().map(steps).sum())
}

/// The steps for the keywords that hold no other schema. It is 0 for most schemas.
pub(super) fn of_keywords(schema: &Value) -> usize {
    let cost = |(keyword, value): (&String, &Value)| match keyword.as_str() {
        "const" | "enum" | "pattern" | "type" => bytes(value),
        "$ref" => REFERENCE_BYTES + bytes(value),
        _ => KEYWORD_BYTES,
    };
    schema.as_object().map_or(0, |keywords| keywords.iter().map(cost).sum::<usize>() / BYTES_PER_STEP)
}
