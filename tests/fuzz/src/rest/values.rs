//! Generates JSON values that mostly have the expected type, and often an extreme value.

use arbitrary::{Result, Unstructured};
use serde_json::{Map, Value, json};

const INTEGERS: &[i64] =
    &[1, 0, -1, 2, 1000, i32::MAX as i64, i32::MIN as i64, u32::MAX as i64, i64::MAX, i64::MIN];
const WORDS: &[&str] =
    &["b", "b-partition-0", "", "standalone", "latest", "earliest", "quorum", "stream", "é/%"];

/// True for one byte in sixteen, and never at the end of the input.
pub(super) fn rarely(input: &mut Unstructured<'_>) -> Result<bool> {
    Ok(input.arbitrary::<u8>()? >= 240)
}

fn integer(input: &mut Unstructured<'_>) -> Result<Value> {
    Ok(if rarely(input)? { json!(!input.arbitrary::<u64>()?) } else { json!(input.choose(INTEGERS)?) })
}

fn text(input: &mut Unstructured<'_>) -> Result<String> {
    Ok(match input.int_in_range(0..=15)? {
        0..=7 => "a".to_owned(),
        8..=9 => "q".to_owned(),
        10..=12 => (*input.choose(WORDS)?).to_owned(),
        13 => integer(input)?.to_string(),
        14 => input.choose(WORDS)?.repeat(300),
        _ => input.arbitrary()?,
    })
}

/// A value of any type.
fn any(input: &mut Unstructured<'_>) -> Result<Value> {
    Ok(match input.int_in_range(0..=6)? {
        0 => Value::Null,
        1 => json!(input.arbitrary::<bool>()?),
        2 => integer(input)?,
        3 => json!(input.arbitrary::<f64>()?),
        4 => json!(text(input)?),
        5 => json!([integer(input)?]),
        _ => json!({ text(input)?: integer(input)? }),
    })
}

/// A value for a JSON Schema without references.
pub(super) fn of_schema(schema: &Value, input: &mut Unstructured<'_>) -> Result<Value> {
    if rarely(input)? {
        return any(input);
    }
    if let Some(value) = schema.get("const") {
        return Ok(value.clone());
    }
    if let Some(values) = schema["enum"].as_array() {
        return input.choose(values).cloned();
    }
    if let Some(schemas) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        return of_schema(input.choose(schemas)?, input);
    }
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        Some("boolean") => input.arbitrary().map(Value::Bool),
        Some("integer" | "number") => integer(input),
        Some("string") => text(input).map(Value::String),
        Some("array") => {
            (0..input.int_in_range(0..=3)?).map(|_| of_schema(&schema["items"], input)).collect()
        }
        Some("object") => object(schema, input),
        _ => any(input),
    }
}

fn object(schema: &Value, input: &mut Unstructured<'_>) -> Result<Value> {
    let mut fields = Map::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_required =
            schema["required"].as_array().is_some_and(|names| names.iter().any(|it| it == name));
        if is_required || input.arbitrary()? {
            fields.insert(name.clone(), of_schema(field, input)?);
        }
    }
    if schema["additionalProperties"].is_object() {
        fields.insert(text(input)?, of_schema(&schema["additionalProperties"], input)?);
    }
    Ok(Value::Object(fields))
}

/// The example, with some of its values changed or left out.
pub(super) fn similar_to(example: &Value, input: &mut Unstructured<'_>) -> Result<Value> {
    match example {
        _ if rarely(input)? => any(input),
        Value::Number(_) if input.arbitrary()? => integer(input),
        Value::Array(items) => items.iter().map(|item| similar_to(item, input)).collect(),
        Value::Object(example) => {
            let mut fields = Map::new();
            for (name, value) in example {
                if !rarely(input)? {
                    fields.insert(name.clone(), similar_to(value, input)?);
                }
            }
            Ok(Value::Object(fields))
        }
        _ => Ok(example.clone()),
    }
}
