//! Parses the definition of every schema type, and compares two definitions.

use super::{key_value, protobuf};
use crate::avro::{self, AvroSchema, Budget, Unreadable, can_read};
use crate::compatibility::{Mismatch, Rule};
use crate::error::excerpt;
use crate::types::{SchemaData, SchemaType};
use serde_json::Value;

/// How deep key-value schemas may be nested in each other.
const KEY_VALUE_DEPTH_MAX: usize = 4;

/// A valid definition with its schema type.
pub(crate) struct Definition {
    schema_type: SchemaType,
    form: Form,
}

enum Form {
    /// The type has no definition that the broker reads.
    Opaque,
    Avro(Box<AvroSchema>),
    /// The format of JSON schemas before Pulsar 2.1. Holds the `id` member.
    JsonSchema(String),
    /// Holds the full name of the root message.
    Protobuf(String),
    KeyValue(Box<[Definition; 2]>),
}

/// Why a comparison failed.
pub(crate) enum Failure {
    Mismatch(Mismatch),
    TooComplex,
}

impl From<Mismatch> for Failure {
    fn from(mismatch: Mismatch) -> Self {
        Self::Mismatch(mismatch)
    }
}

fn check_new(schema: &SchemaData, depth: usize) -> Result<(), String> {
    match schema.schema_type {
        SchemaType::AVRO | SchemaType::JSON | SchemaType::PROTOBUF => avro::check_new(&schema.data, &[]),
        SchemaType::PROTOBUF_NATIVE => protobuf::check_names(&schema.data),
        SchemaType::KEY_VALUE if depth < KEY_VALUE_DEPTH_MAX => {
            key_value::parts(schema).iter().flatten().try_for_each(|part| check_new(part, depth + 1))
        }
        _ => Ok(()),
    }
}

impl Definition {
    /// Parses a schema's definition. The error says what is wrong with it.
    pub(crate) fn parse(schema: &SchemaData) -> Result<Self, String> {
        Self::parse_nested(schema, 0)
    }

    /// Also applies the limits that a stored definition may exceed.
    pub(crate) fn parse_new(schema: &SchemaData) -> Result<Self, String> {
        check_new(schema, 0)?;
        Self::parse(schema)
    }

    fn parse_nested(schema: &SchemaData, depth: usize) -> Result<Self, String> {
        let data = &schema.data[..];
        let avro = || AvroSchema::parse(data).map(|parsed| Form::Avro(Box::new(parsed)));
        let form = match schema.schema_type {
            SchemaType::AVRO => match avro()? {
                Form::Avro(parsed) if parsed.is_union() => return Err("the root cannot be a union".into()),
                form => form,
            },
            SchemaType::PROTOBUF => avro()?,
            SchemaType::JSON => avro().or_else(|error| json_schema(data).ok_or(error))?,
            SchemaType::PROTOBUF_NATIVE => Form::Protobuf(protobuf::root_message(data)?),
            SchemaType::KEY_VALUE if depth == KEY_VALUE_DEPTH_MAX => {
                return Err(format!("key-value schemas are nested more than {KEY_VALUE_DEPTH_MAX} deep"));
            }
            SchemaType::KEY_VALUE => {
                let [key, value] = key_value::parts(schema)?;
                let parse = |part: &SchemaData, label: &str| {
                    Self::parse_nested(part, depth + 1).map_err(|error| format!("in the {label}, {error}"))
                };
                Form::KeyValue(Box::new([parse(&key, "key")?, parse(&value, "value")?]))
            }
            SchemaType::NONE | SchemaType::EXTERNAL => Form::Opaque,
            // The Python client sends `null` for a primitive type.
            _ if data.is_empty() || data == b"null" => Form::Opaque,
            _ => return Err("a primitive type must have an empty definition".into()),
        };
        Ok(Self { schema_type: schema.schema_type, form })
    }

    /// Whether a definition with different bytes can be equivalent to this one.
    pub(crate) fn has_equivalents(&self) -> bool {
        matches!(self.form, Form::Avro(_))
    }

    /// Whether both definitions differ at most in formatting, documentation and aliases.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        match (&self.form, &other.form) {
            (Form::Avro(a), Form::Avro(b)) => self.schema_type == other.schema_type && a.is_equivalent(b),
            _ => false,
        }
    }

    /// Checks this definition against a stored one.
    pub(crate) fn check(&self, stored: &Self, rule: Rule, budget: &mut Budget) -> Result<(), Failure> {
        if stored.schema_type != self.schema_type {
            return Err(Mismatch::Type(stored.schema_type, self.schema_type).into());
        }
        match (&stored.form, &self.form) {
            (Form::Avro(old), Form::Avro(new)) => {
                let failure = |unreadable, mismatch: fn(String) -> Mismatch| match unreadable {
                    Unreadable::Because(reason) => Failure::Mismatch(mismatch(reason)),
                    Unreadable::TooComplex => Failure::TooComplex,
                };
                if rule.backward {
                    can_read(new, old, budget).map_err(|error| failure(error, Mismatch::Backward))?;
                }
                if rule.forward {
                    can_read(old, new, budget).map_err(|error| failure(error, Mismatch::Forward))?;
                }
                Ok(())
            }
            (Form::JsonSchema(old), Form::JsonSchema(new)) | (Form::Protobuf(old), Form::Protobuf(new))
                if old != new =>
            {
                Err(Mismatch::Root(excerpt(old), excerpt(new)).into())
            }
            (Form::KeyValue(old), Form::KeyValue(new)) => {
                let within = |failure, part: fn(Box<Mismatch>) -> Mismatch| match failure {
                    Failure::Mismatch(mismatch) => Failure::Mismatch(part(Box::new(mismatch))),
                    Failure::TooComplex => Failure::TooComplex,
                };
                new[0].check(&old[0], rule, budget).map_err(|failure| within(failure, Mismatch::Key))?;
                new[1].check(&old[1], rule, budget).map_err(|failure| within(failure, Mismatch::Value))
            }
            // This includes a change between the two formats of JSON schemas, which Pulsar accepts too.
            _ => Ok(()),
        }
    }
}

/// Recognizes a JSON Schema document by its `type`.
fn json_schema(data: &[u8]) -> Option<Form> {
    const TYPES: [&str; 8] = ["any", "array", "boolean", "integer", "null", "number", "object", "string"];
    let document: Value = serde_json::from_slice(data).ok()?;
    let id = document.get("id").and_then(Value::as_str).unwrap_or_default();
    TYPES.contains(&document.get("type")?.as_str()?).then(|| Form::JsonSchema(id.to_owned()))
}
