//! The columns of a JSON Schema. A value whose type it does not fix becomes JSON text.

use super::json::{Encoding, any};
use crate::shape::{Counter, DEPTH_MAX, Field, Kind, Shape};
use geminga_proto_avro::items;
use iceberg::spec::PrimitiveType;
use serde_json::Value;

/// The most schemas around one, including those that are only references.
const PATH_MAX: usize = 4 * DEPTH_MAX;

/// `references` has the name and text of each schema that `text` may refer to.
pub fn shape(text: &str, references: &[(String, String)]) -> Result<Shape<Encoding>, String> {
    let parse = |text: &str| serde_json::from_str::<Value>(text).map_err(|error| error.to_string());
    let root = parse(text)?;
    let documents = references.iter().map(|(name, text)| Ok((name.as_str(), parse(text)?)));
    let documents = documents.collect::<Result<Vec<_>, String>>()?;
    Builder { documents: &documents, path: Vec::new(), counter: Counter::default() }.shape(&root, &root, 0)
}

struct Builder<'a> {
    documents: &'a [(&'a str, Value)],
    /// The schemas around the current one.
    path: Vec<&'a Value>,
    counter: Counter,
}

fn typed(kind: Kind<Encoding>) -> Shape<Encoding> {
    Shape { encoding: Encoding::Typed, kind }
}

fn single<T>(mut all: impl Iterator<Item = T>) -> Option<T> {
    all.next().filter(|_| all.next().is_none())
}

/// The only type besides `null` that a schema allows.
fn type_of(schema: &Value) -> Option<&str> {
    let symbols = items(&schema["enum"]);
    match &schema["type"] {
        Value::String(name) => Some(name),
        Value::Array(names) => single(names.iter().filter_map(Value::as_str).filter(|it| *it != "null")),
        _ if schema["properties"].is_object() => Some("object"),
        _ => (!symbols.is_empty() && symbols.iter().all(|it| it.is_string() || it.is_null()))
            .then_some("string"),
    }
}

impl<'a> Builder<'a> {
    fn shape(
        &mut self,
        document: &'a Value,
        schema: &'a Value,
        depth: usize,
    ) -> Result<Shape<Encoding>, String> {
        self.counter.add()?;
        if self.path.len() >= PATH_MAX || self.path.iter().any(|outer| std::ptr::eq(*outer, schema)) {
            return Ok(any());
        }
        self.path.push(schema);
        let shape = match (type_of(schema), self.only_alternative(document, schema)) {
            (None, Some((document, other))) => self.shape(document, other, depth),
            (Some("object" | "array"), _) if depth >= DEPTH_MAX => Ok(any()),
            (Some("object"), _) => self.object(document, schema, depth + 1),
            (Some("array"), _) if schema["items"].is_object() && schema["prefixItems"].is_null() => self
                .shape(document, &schema["items"], depth + 1)
                .map(|item| typed(Kind::List(Box::new(item)))),
            (name, _) => Ok(primitive(name, schema).map_or_else(any, |kind| typed(Kind::Primitive(kind)))),
        };
        self.path.pop();
        shape
    }

    /// The schema that stands for this one, with its document: a reference, or the only branch besides `null`.
    fn only_alternative(&self, document: &'a Value, schema: &'a Value) -> Option<(&'a Value, &'a Value)> {
        if let Some(reference) = schema["$ref"].as_str() {
            let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
            let named = || {
                self.documents.iter().find(|(own, it)| *own == name || it["$id"] == name).map(|(_, it)| it)
            };
            let document = if name.is_empty() { document } else { named()? };
            return Some((document, document.pointer(pointer)?));
        }
        let branches = ["oneOf", "anyOf", "allOf"].into_iter().flat_map(|keyword| items(&schema[keyword]));
        Some((document, single(branches.filter(|it| it["type"] != "null"))?))
    }

    fn object(
        &mut self,
        document: &'a Value,
        schema: &'a Value,
        depth: usize,
    ) -> Result<Shape<Encoding>, String> {
        let mut fields = Vec::new();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            self.counter.add_name(name)?;
            fields.push(Field::new(name, self.shape(document, property, depth)?));
        }
        let others = &schema["additionalProperties"];
        Ok(match fields.is_empty() {
            false => typed(Kind::Struct(fields)),
            true if others.is_object() => {
                let key = typed(Kind::Primitive(PrimitiveType::String));
                typed(Kind::Map(Box::new([key, self.shape(document, others, depth)?])))
            }
            true => any(),
        })
    }
}

fn primitive(name: Option<&str>, schema: &Value) -> Option<PrimitiveType> {
    Some(match (name?, schema["format"].as_str()) {
        ("boolean", _) => PrimitiveType::Boolean,
        ("integer", _) => PrimitiveType::Long,
        ("number", _) => PrimitiveType::Double,
        ("string", Some("date-time")) => PrimitiveType::Timestamptz,
        ("string", Some("date")) => PrimitiveType::Date,
        ("string", _) => PrimitiveType::String,
        _ => return None,
    })
}
