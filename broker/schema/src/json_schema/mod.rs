//! The JSON Schemas of subjects. `$ref` is resolved within the schema and its references; nothing is fetched.

mod compatibility;
mod constraints;
mod cost;
mod patterns;
#[cfg(test)]
mod tests;

use crate::avro::{Budget, Unreadable};
use crate::error::excerpt;
use geminga_common::names::percent_decode;
use serde_json::Value;
use std::collections::HashMap;

const TYPES: [&str; 7] = ["array", "boolean", "integer", "null", "number", "object", "string"];
/// The keywords whose value is a schema or a list of schemas.
const NESTING: [&str; 15] = [
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "contains",
    "else",
    "if",
    "items",
    "not",
    "oneOf",
    "prefixItems",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// The keywords whose value maps names to schemas.
const NAMING: [&str; 6] =
    ["$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"];

/// A valid schema with the documents that it refers to.
pub(crate) struct JsonSchema {
    /// The schema itself is the first.
    documents: Vec<Value>,
    /// The document and the JSON pointer of each reference name, `$id` and anchor.
    targets: HashMap<String, (usize, String)>,
}

/// A schema within a document.
#[derive(Clone, Copy)]
struct Node<'a> {
    value: &'a Value,
    document: usize,
}

type Visitor<'a, 'v> = &'v mut dyn FnMut(&'a Value, &str) -> Result<(), String>;

/// Calls `visit` for a schema and all that are nested in it, last first, each with its JSON pointer. `serde_json` has
/// limited the depth.
fn walk<'a>(schema: &'a Value, pointer: &mut String, visit: Visitor<'a, '_>) -> Result<(), String> {
    const POINTER_BYTES_MAX: usize = 4096;
    if pointer.len() > POINTER_BYTES_MAX {
        return Err("the path of a nested schema has more than 4096 bytes".into());
    }
    visit(schema, pointer)?;
    let mut enter = |nested: &'a Value, path: String| -> Result<(), String> {
        let length = pointer.len();
        pointer.push_str(&path);
        walk(nested, pointer, visit)?;
        pointer.truncate(length);
        Ok(())
    };
    for (keyword, value) in schema.as_object().into_iter().flatten().rev() {
        match value {
            Value::Array(all) if NESTING.contains(&keyword.as_str()) => {
                all.iter()
                    .enumerate()
                    .rev()
                    .try_for_each(|(at, it)| enter(it, format!("/{keyword}/{at}")))?;
            }
            _ if NESTING.contains(&keyword.as_str()) => enter(value, format!("/{keyword}"))?,
            Value::Object(all) if NAMING.contains(&keyword.as_str()) => {
                for (name, it) in
                    all.iter().rev().filter(|(_, it)| keyword != "dependencies" || !it.is_array())
                {
                    enter(it, format!("/{keyword}/{}", name.replace('~', "~0").replace('/', "~1")))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Applies the limits that a stored schema may exceed. Other faults are left to the parser.
pub(crate) fn check_new(text: &str, references: &[(String, String)]) -> Result<(), String> {
    const ID_BYTES_MAX: usize = 2048;
    const PATH_BYTES_MAX: usize = 8 << 20;
    let texts = references.iter().map(|(_, text)| text.as_str()).chain([text]);
    crate::json_size::check_schema(texts.clone())?;
    let mut path_bytes = 0;
    for text in texts {
        let Ok(document) = serde_json::from_str(text) else { continue };
        walk(&document, &mut String::new(), &mut |schema, pointer| {
            constraints::check_values(schema)
                .map_err(|problem| format!("in '#{}', {problem}", excerpt(pointer)))?;
            for id in ["$id", "id", "$anchor"].into_iter().filter_map(|keyword| schema[keyword].as_str()) {
                path_bytes += pointer.len();
                if id.len() > ID_BYTES_MAX || path_bytes > PATH_BYTES_MAX {
                    return Err(
                        "an id has more than 2048 bytes, or the paths of all ids more than 8 MiB".into()
                    );
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// The items of an array, or else the value itself.
fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn check_keywords(schema: &Value, pointer: &str) -> Result<(), String> {
    let has = |keyword: &str, is_valid: &dyn Fn(&Value) -> bool| schema.get(keyword).is_none_or(is_valid);
    let is_type = |name: &Value| name.as_str().is_some_and(|it| TYPES.contains(&it));
    let is_valid = (schema.is_object() || schema.is_boolean())
        && has("type", &|types| one_or_many(types).iter().all(is_type))
        && has("required", &|names| names.as_array().is_some_and(|all| all.iter().all(Value::is_string)))
        && ["enum", "allOf", "anyOf", "oneOf"].iter().all(|it| has(it, &Value::is_array))
        && NAMING.iter().all(|it| has(it, &Value::is_object))
        && has("$ref", &Value::is_string);
    is_valid.then_some(()).ok_or_else(|| format!("'#{}' is not a valid JSON Schema", excerpt(pointer)))
}

impl JsonSchema {
    pub(crate) fn parse(text: &str, references: &[(String, String)]) -> Result<Self, String> {
        let mut parsed = Self { documents: Vec::new(), targets: HashMap::new() };
        let named = references.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        for (index, (name, text)) in std::iter::once(("", text)).chain(named).enumerate() {
            let document = serde_json::from_str(text)
                .map_err(|error| format!("it is not valid JSON: {}", excerpt(error)))?;
            parsed.targets.insert(name.to_owned(), (index, String::new()));
            walk(&document, &mut String::new(), &mut |schema, pointer| {
                let text = |keyword: &str| schema.get(keyword).and_then(Value::as_str);
                let anchor = text("$anchor").map(|it| format!("#{it}"));
                for id in [text("$id"), text("id"), anchor.as_deref()].into_iter().flatten() {
                    let key = if id.starts_with('#') {
                        format!("{index}{id}")
                    } else {
                        id.trim_end_matches('#').to_owned()
                    };
                    parsed.targets.entry(key).or_insert_with(|| (index, pointer.to_owned()));
                }
                check_keywords(schema, pointer)
            })?;
            parsed.documents.push(document);
        }
        walk(&parsed.documents[0], &mut String::new(), &mut |value, _| match value.get("$ref") {
            Some(target) if parsed.resolve(Node { value, document: 0 }).is_none() => {
                Err(format!("the $ref {} is neither in the schema nor in its references", excerpt(target)))
            }
            _ => Ok(()),
        })?;
        Ok(parsed)
    }

    /// The target of a schema's `$ref`.
    fn resolve(&self, node: Node<'_>) -> Option<Node<'_>> {
        let reference = node.value.get("$ref")?.as_str()?;
        let (base, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let own_directory = || Some(self.documents[node.document].get("$id")?.as_str()?.rsplit_once('/')?.0);
        let (document, start) = match base {
            "" => (node.document, ""),
            _ => {
                let relative = base.trim_start_matches("./");
                let found = self.targets.get(base).or_else(|| self.targets.get(relative));
                let (document, start) =
                    found.or_else(|| self.targets.get(&format!("{}/{relative}", own_directory()?)))?;
                (*document, start.as_str())
            }
        };
        let pointer = match fragment {
            _ if fragment.is_empty() || fragment.starts_with('/') => {
                format!("{start}{}", percent_decode(fragment)?)
            }
            anchor => self.targets.get(&format!("{document}#{anchor}"))?.1.clone(),
        };
        Some(Node { value: self.documents[document].pointer(&pointer)?, document })
    }

    /// A text that is the same whatever the white space and the order of keys.
    pub(crate) fn identity(&self) -> String {
        self.documents[0].to_string()
    }

    pub(crate) fn can_read(&self, writer: &Self, budget: &mut Budget) -> Result<(), Unreadable> {
        compatibility::can_read(self, writer, budget)
    }
}
