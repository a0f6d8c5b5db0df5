//! A subject's schema as the type of records. Confluent's serializers start a record with a zero byte and the schema's
//! id. For Protobuf, the position of the message in its file follows: a count and the indexes, as zigzag varints.

use crate::proto_file::ProtoFile;
use crate::subjects::{Format, Schema};
use crate::types::{COPY_OF, SchemaData, SchemaType};
use crate::values::{ValueType, parse_avro};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use prost_reflect::{FileDescriptor, MessageDescriptor};
use serde_json::{Value, json};
use std::sync::Arc;

const ID_BYTES: usize = 5;

pub(super) struct Registered {
    guid: String,
    content: Content,
}

enum Content {
    /// The type of all records, and its definition for Pulsar clients.
    Single(ValueType, String),
    Protobuf(FileDescriptor),
}

/// The id in a record's header.
pub(super) fn id_in(record: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*record.strip_prefix(&[0])?.first_chunk()?))
}

pub(super) fn header(id: u32, kind: Option<&ValueType>) -> Vec<u8> {
    let mut header = [&[0][..], &id.to_be_bytes()].concat();
    if let Some(ValueType::Protobuf(message)) = kind {
        // The path of a descriptor has a field number before each index.
        let indexes: Vec<_> = message.path().iter().skip(1).step_by(2).map(|it| *it as u64).collect();
        let numbers = if indexes == [0] { vec![0] } else { [vec![indexes.len() as u64], indexes].concat() };
        numbers.into_iter().for_each(|it| encode_varint(it << 1, &mut header));
    }
    header
}

/// Accepts only the shortest notation, so that a message has few headers.
fn index(input: &mut &[u8]) -> Option<usize> {
    let before = input.len();
    let zigzag = decode_varint(input).ok()?;
    (zigzag & 1 == 0 && before - input.len() == encoded_len_varint(zigzag)).then_some(zigzag as usize >> 1)
}

fn message_at(file: &FileDescriptor, input: &mut &[u8]) -> Option<MessageDescriptor> {
    let count = index(input)?;
    let outermost = file.messages().nth(if count == 0 { 0 } else { index(input)? })?;
    (1..count).try_fold(outermost, |parent, _| parent.child_messages().nth(index(input)?))
}

/// Pulsar describes JSON with an Avro definition. Its clients take only the names of the fields from it.
fn avro_of_json_schema(schema: &Value, guid: &str) -> Value {
    let is_name = |name: &str| {
        name.starts_with(|it: char| !it.is_ascii_digit())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
    };
    let field = |(name, property): (&String, &Value)| {
        let kind = match property["type"].as_str() {
            Some("boolean") => json!("boolean"),
            Some("integer") => json!("long"),
            Some("number") => json!("double"),
            Some("array") => json!({ "type": "array", "items": "string" }),
            Some("object") => json!({ "type": "map", "values": "string" }),
            _ => json!("string"),
        };
        json!({ "name": name, "type": ["null", kind], "default": null })
    };
    let properties = schema["properties"].as_object().into_iter().flatten();
    let fields: Vec<_> = properties.filter(|(name, _)| is_name(name)).map(field).collect();
    json!({ "type": "record", "name": "Value", "fields": fields, "registryGuid": guid })
}

impl Registered {
    /// `dependencies` has the name and text of each schema that it refers to.
    pub(super) fn new(schema: Schema, dependencies: Vec<(String, String)>) -> Option<Self> {
        let content = match schema.format {
            Format::Protobuf => {
                Content::Protobuf(ProtoFile::compile(&schema.text, dependencies).ok()?.into_descriptor())
            }
            Format::Json => {
                let definition = avro_of_json_schema(&serde_json::from_str(&schema.text).ok()?, &schema.guid);
                Content::Single(ValueType::Json, definition.to_string())
            }
            Format::Avro => {
                let types = parse_avro(schema.text.as_bytes(), &dependencies).ok()?;
                let text =
                    if dependencies.is_empty() { schema.text } else { types.self_contained()?.to_string() };
                Content::Single(ValueType::Avro(Arc::new(types)), text)
            }
        };
        Some(Self { guid: schema.guid, content })
    }

    /// The type of a record with this schema's id, and the length of its header.
    pub(super) fn type_of(&self, record: &[u8]) -> Option<(ValueType, usize)> {
        let mut rest = record.get(ID_BYTES..)?;
        let kind = match &self.content {
            Content::Single(kind, _) => kind.clone(),
            Content::Protobuf(file) => ValueType::Protobuf(message_at(file, &mut rest)?),
        };
        Some((kind, record.len() - rest.len()))
    }

    /// In a Protobuf file, the message with this name, or without a name the first.
    pub(super) fn type_named(&self, name: Option<&str>) -> Option<ValueType> {
        match (&self.content, name) {
            (Content::Single(kind, _), _) => Some(kind.clone()),
            (Content::Protobuf(file), None) => file.messages().next().map(ValueType::Protobuf),
            (Content::Protobuf(file), Some(name)) => {
                let message = file.parent_pool().get_message_by_name(name);
                message.filter(|it| it.parent_file() == *file).map(ValueType::Protobuf)
            }
        }
    }

    pub(super) fn for_pulsar(&self, kind: &ValueType, name: &str) -> SchemaData {
        let text = || if let Content::Single(_, text) = &self.content { text.clone() } else { String::new() };
        let (schema_type, data) = match kind {
            ValueType::Avro(_) => (SchemaType::AVRO, text()),
            ValueType::Json => (SchemaType::JSON, text()),
            ValueType::Protobuf(message) => {
                (SchemaType::PROTOBUF_NATIVE, crate::protobuf::definition_of(message))
            }
        };
        let properties = [(COPY_OF.to_owned(), self.guid.clone())].into();
        SchemaData {
            schema_type,
            name: name.to_owned(),
            data: data.into(),
            properties,
            timestamp_ms: 0,
            user: String::new(),
        }
    }
}
