//! Compares the keywords of two JSON Schemas that hold no other schema: types, values and bounds.

use super::one_or_many;
use serde_json::Value;
use std::collections::HashSet;

/// The values that a schema lists, if it does.
fn values(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or_else(|| Some(schema.get("enum")?.as_array()?))
}

/// Refuses a keyword whose value has the wrong type. A comparison would ignore it.
pub(super) fn check_values(schema: &Value) -> Result<(), String> {
    const COUNTS: [&str; 8] = [
        "maxContains",
        "maxItems",
        "maxLength",
        "maxProperties",
        "minContains",
        "minItems",
        "minLength",
        "minProperties",
    ];
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        let (is_valid, expected) = match keyword.as_str() {
            "maximum" | "minimum" | "multipleOf" => (value.is_number(), "a number"),
            "exclusiveMaximum" | "exclusiveMinimum" => (value.is_number() || value.is_boolean(), "a number"),
            "format" | "pattern" => (value.is_string(), "a string"),
            "uniqueItems" => (value.is_boolean(), "true or false"),
            "dependentRequired" => (value.is_object(), "an object"),
            count if COUNTS.contains(&count) => {
                (value.as_f64().is_some_and(|it| it >= 0.0 && it.fract() == 0.0), "a whole number from 0")
            }
            _ => continue,
        };
        if !is_valid {
            return Err(format!("{keyword} must be {expected}"));
        }
    }
    Ok(())
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Whether a schema allows values of a type. `number` stands for those that are no integers.
pub(super) fn has_type(schema: &Value, name: &str) -> bool {
    let is_name = |declared: &Value| declared == name || (name == "integer" && declared == "number");
    schema.get("type").map(one_or_many).is_none_or(|all| all.iter().any(is_name))
        && values(schema).is_none_or(|all| all.iter().any(|it| type_of(it) == name))
}

/// A lower bound, and whether it is excluded. An upper bound is negated.
fn bound(schema: &Value, (inclusive, exclusive, sign): (&str, &str, f64)) -> Option<(f64, bool)> {
    // In draft 4, the exclusive keyword is a flag of the inclusive one.
    let closed = schema[inclusive].as_f64().map(|it| (it * sign, schema[exclusive] == true));
    let open = schema[exclusive].as_f64().map(|it| (it * sign, true));
    if open > closed { open } else { closed }
}

/// The keywords of the bounds of a type, each with 1 for a lower bound or -1 for an upper one.
fn bounds(name: &str) -> &'static [(&'static str, &'static str, f64)] {
    match name {
        "integer" | "number" => {
            &[("minimum", "exclusiveMinimum", 1.0), ("maximum", "exclusiveMaximum", -1.0)]
        }
        "string" => &[("minLength", "", 1.0), ("maxLength", "", -1.0)],
        "array" => &[("minItems", "", 1.0), ("maxItems", "", -1.0)],
        "object" => &[("minProperties", "", 1.0), ("maxProperties", "", -1.0)],
        _ => &[],
    }
}

/// Whether `allowed` has all of the written values of one type.
fn includes(allowed: &[Value], written: &[Value], name: &str) -> bool {
    let mut needed = written.iter().filter(|it| type_of(it) == name);
    if allowed.len().min(written.len()) <= 1 {
        return needed.all(|it| allowed.contains(it));
    }
    let allowed: HashSet<_> = allowed.iter().collect();
    needed.all(|it| allowed.contains(it))
}

/// Why the reader refuses some of the writer's values of one type.
pub(super) fn conflict(reader: &Value, writer: &Value, name: &str) -> Option<String> {
    if !has_type(reader, name) {
        return Some(format!("does not allow all values of the type {name}"));
    }
    if let Some(allowed) = values(reader)
        && name != "null"
        && !values(writer).is_some_and(|written| includes(allowed, written, name))
    {
        return Some("allows fewer values".to_owned());
    }
    let narrowed = bounds(name).iter().find(|it| bound(reader, **it) > bound(writer, **it)).map(|it| it.0);
    let is_multiple = |step: f64| {
        writer["multipleOf"].as_f64().is_some_and(|it| ((it / step).round() - it / step).abs() < 1e-9)
    };
    let other = match name {
        "integer" | "number" => {
            reader["multipleOf"].as_f64().filter(|it| !is_multiple(*it)).map(|_| "multipleOf")
        }
        "string" => reader.get("pattern").filter(|it| **it != writer["pattern"]).map(|_| "pattern"),
        "array" => (reader["uniqueItems"] == true && writer["uniqueItems"] != true).then_some("uniqueItems"),
        _ => None,
    };
    narrowed.or(other).map(|keyword| format!("has a stricter {keyword}"))
}
