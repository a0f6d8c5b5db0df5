//! An Avro definition whose named types are in a table, so that their uses are just full names.

use crate::limits::DEPTH_MAX;
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// A definition, with the types that it refers to.
pub struct AvroTypes {
    /// The type of a whole value.
    pub root: Value,
    named: HashMap<String, Value>,
}

impl AvroTypes {
    /// Each definition may use the types of earlier ones. The last is the root.
    #[must_use]
    pub fn new(definitions: Vec<Value>) -> Self {
        let mut types = Self { root: Value::Null, named: HashMap::new() };
        for definition in definitions {
            types.root = types.collect(definition, "");
        }
        types
    }

    /// Moves the named types of a definition to the table.
    fn collect(&mut self, mut definition: Value, namespace: &str) -> Value {
        let qualify = |name: &str, namespace: &str| match name.contains('.') || namespace.is_empty() {
            true => name.to_owned(),
            false => format!("{namespace}.{name}"),
        };
        match definition {
            Value::String(name) if !PRIMITIVES.contains(&name.as_str()) => {
                return Some(qualify(&name, namespace))
                    .filter(|it| self.named.contains_key(it))
                    .unwrap_or(name)
                    .into();
            }
            Value::Array(branches) => {
                return branches.into_iter().map(|it| self.collect(it, namespace)).collect();
            }
            Value::Object(_) => {}
            other => return other,
        }
        let inner = match definition["type"].as_str() {
            Some("array") => "items",
            Some("map") => "values",
            Some(name) if PRIMITIVES.contains(&name) => return definition,
            Some("record" | "error" | "enum" | "fixed") => {
                let own_namespace = definition["namespace"].as_str().unwrap_or(namespace);
                let name = qualify(definition["name"].as_str().unwrap_or_default(), own_namespace);
                let (namespace, short) = name.rsplit_once('.').unwrap_or(("", &name));
                definition["namespace"] = namespace.into();
                definition["name"] = short.into();
                // A record may refer to itself.
                self.named.insert(name.clone(), Value::Null);
                for kind in field_types(&mut definition) {
                    *kind = self.collect(kind.take(), namespace);
                }
                self.named.insert(name.clone(), definition);
                return name.into();
            }
            _ => return self.collect(definition["type"].take(), namespace),
        };
        definition[inner] = self.collect(definition[inner].take(), namespace);
        definition
    }

    /// The kind of a type, such as `int`, `record` or `union`, and its definition.
    pub fn describe<'a>(&'a self, kind: &'a Value) -> (&'a str, &'a Value) {
        let definition = kind.as_str().and_then(|name| self.named.get(name)).unwrap_or(kind);
        match definition.as_str().or(definition["type"].as_str()) {
            Some("error") => ("record", definition),
            Some(name) => (name, definition),
            None if definition.is_array() => ("union", definition),
            None => ("unknown", definition),
        }
    }

    /// A definition that needs no references. `None` if it would be too deep.
    pub fn self_contained(&self) -> Option<Value> {
        self.expand(self.root.clone(), &mut HashSet::new(), 0)
    }

    fn expand(&self, mut kind: Value, seen: &mut HashSet<String>, depth: usize) -> Option<Value> {
        if let Value::String(name) = &kind
            && let Some(definition) = self.named.get(name)
            && seen.insert(name.clone())
        {
            kind = definition.clone();
        }
        let parts = match kind["type"].as_str() {
            _ if depth > DEPTH_MAX => return None,
            Some("array") => vec![&mut kind["items"]],
            Some("map") => vec![&mut kind["values"]],
            Some(_) => field_types(&mut kind).collect(),
            None => kind.as_array_mut().into_iter().flatten().collect(),
        };
        for part in parts {
            *part = self.expand(part.take(), seen, depth + 1)?;
        }
        Some(kind)
    }

    /// A JSON Schema that accepts the type's values, however a client writes its logical types. It describes the
    /// fields of the outermost record.
    pub fn json_schema(&self) -> Value {
        let record = self.describe(&self.root).1;
        let property = |field: &Value| {
            let branches = field["type"].as_array();
            let single = std::slice::from_ref(&field["type"]);
            let types = branches.map_or(single, Vec::as_slice).iter().map(|kind| match self.describe(kind) {
                (_, definition) if definition.get("logicalType").is_some() => None,
                (name @ ("null" | "boolean" | "string" | "array"), _) => Some(name),
                ("int" | "long", _) => Some("integer"),
                ("float" | "double", _) => Some("number"),
                ("record" | "map", _) => Some("object"),
                _ => None,
            });
            let types: Option<std::collections::BTreeSet<_>> = types.collect();
            (
                field["name"].as_str().unwrap_or_default().to_owned(),
                types.map_or(json!({}), |it| json!({ "type": it })),
            )
        };
        let properties: serde_json::Map<_, _> = items(&record["fields"]).iter().map(property).collect();
        json!({ "title": record["name"].as_str().unwrap_or("Value"), "properties": properties })
    }
}

fn field_types(record: &mut Value) -> impl Iterator<Item = &mut Value> {
    let fields = record.get_mut("fields").and_then(Value::as_array_mut);
    fields.into_iter().flatten().filter_map(|field| field.get_mut("type"))
}

/// The items of a JSON array; none of another value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The name by which Avro's JSON encoding selects a branch of a union.
pub fn branch_name(kind: &Value) -> &str {
    kind.as_str().or(kind["type"].as_str()).unwrap_or_default()
}
