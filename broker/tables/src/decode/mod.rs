//! Decodes values into columns. Each format turns a schema into [`crate::shape::Field`]s, and follows them for each value.
//!
//! | Module | Contents |
//! |---|---|
//! | `avro_shape`, `avro` | Avro definitions; the binary encoding |
//! | `json_schema`, `json` | JSON Schemas; JSON values with such a schema or with an Avro definition |
//! | `protobuf_shape`, `protobuf` | descriptors; the wire format |
//! | `primitive` | Pulsar's primitive schemas, and values without a schema |

mod avro;
mod avro_shape;
mod json;
mod json_schema;
mod primitive;
mod protobuf;
mod protobuf_shape;
#[cfg(test)]
mod tests;

use crate::column::{Budget, Column};
use crate::evolution::bind;
use geminga_proto_avro::Input;
use geminga_proto_tables::Definition;
use iceberg::spec::{Schema, TableMetadata};
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};

/// The deepest nesting of Protobuf messages in a file.
const PATH_MAX: usize = 64;

/// The row that a value is decoded into.
pub struct Target<'a> {
    pub columns: &'a mut [Column],
    pub row: usize,
    pub budget: &'a mut Budget,
}

/// What a value holds besides its columns.
#[derive(Default)]
pub struct Decoded<'a> {
    /// It has fields that its schema lacks.
    pub has_more: bool,
    /// It is a key with a null value.
    pub is_null: bool,
    /// The key that preceded it.
    pub key: Option<&'a [u8]>,
}

/// Why a value cannot be decoded: the fields around the problem, from the inside.
#[derive(Default)]
struct Mismatch(Vec<String>);

impl Mismatch {
    fn within(mut self, field: &str) -> Self {
        self.0.push(field.to_owned());
        self
    }
}

type Checked<T = ()> = Result<T, Mismatch>;

fn check<T>(result: Option<T>) -> Checked<T> {
    result.ok_or_else(Mismatch::default)
}

/// The id in the header of a registry serializer, and the bytes after it.
pub fn registry_header(value: &[u8]) -> Option<(u32, &[u8])> {
    let (id, rest) = value.strip_prefix(&[0])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), rest))
}

/// A schema from the broker.
pub enum Source {
    Plain(Definition),
    /// Each value names one of the file's messages.
    ProtobufFile(FileDescriptor),
}

fn protobuf_file(descriptors: &[u8], name: &str) -> Result<FileDescriptor, String> {
    let pool = DescriptorPool::decode(descriptors).map_err(|error| error.to_string())?;
    pool.get_file_by_name(name).ok_or_else(|| format!("it lacks the file {name}"))
}

fn message_at(file: &FileDescriptor, path: &[usize]) -> Option<MessageDescriptor> {
    let outermost = file.messages().nth(path.first().copied().unwrap_or(0))?;
    path.iter().skip(1).try_fold(outermost, |parent, nth| parent.child_messages().nth(*nth))
}

impl Source {
    pub fn new(definition: Definition) -> Self {
        let Definition::Protobuf { descriptors, file, message: None } = &definition else {
            return Self::Plain(definition);
        };
        protobuf_file(descriptors, file)
            .map_or_else(|reason| Self::Plain(Definition::Unusable(reason)), Self::ProtobufFile)
    }

    /// Removes the position of a message in a Protobuf file: a count and the indexes, as zigzag varints.
    pub fn take_path(&self, value: &mut &[u8]) -> Option<Vec<usize>> {
        let Self::ProtobufFile(file) = self else { return Some(Vec::new()) };
        let mut input = Input(value);
        let count = input.index().filter(|count| *count <= PATH_MAX)?;
        let path: Vec<_> = (0..count).map(|_| input.index()).collect::<Option<_>>()?;
        *value = input.0;
        message_at(file, &path).map(|_| path)
    }

    pub fn decoder(&self, path: &[usize]) -> Result<Decoder, String> {
        match self {
            Self::Plain(definition) => Decoder::new(definition),
            Self::ProtobufFile(file) => {
                protobuf::Decoder::new(&message_at(file, path).ok_or("it lacks the message")?)
                    .map(Decoder::Protobuf)
            }
        }
    }
}

pub enum Decoder {
    Primitive(primitive::Decoder),
    Avro(avro::Decoder),
    Json(json::Decoder),
    Protobuf(protobuf::Decoder),
    AfterKey(Box<Decoder>),
}

impl Decoder {
    fn new(definition: &Definition) -> Result<Self, String> {
        Ok(match definition {
            Definition::Unusable(reason) => return Err(reason.clone()),
            Definition::Bytes => Self::Primitive(primitive::Decoder::new("BYTES")),
            Definition::Primitive(name) => Self::Primitive(primitive::Decoder::new(name)),
            Definition::Avro(text) => Self::Avro(avro::Decoder::new(text)?),
            Definition::JsonAsAvro(text) => Self::Json(json::Decoder::of_avro(text)?),
            Definition::JsonSchema { text, references } => {
                Self::Json(json::Decoder::new(json_schema::shape(text, references)?))
            }
            Definition::Protobuf { descriptors, file, message } => {
                let name = message.as_deref().unwrap_or_default();
                let message = protobuf_file(descriptors, file)?.parent_pool().get_message_by_name(name);
                Self::Protobuf(protobuf::Decoder::new(&message.ok_or("it lacks the message")?)?)
            }
            Definition::AfterKey(value) => Self::AfterKey(Box::new(Self::new(value)?)),
        })
    }

    /// See [`bind`].
    pub fn bind(&mut self, table: &TableMetadata) -> Result<Option<Schema>, String> {
        let schema = table.current_schema();
        let last_id = table.last_column_id();
        match self {
            Self::Primitive(decoder) => bind(&mut decoder.fields, schema, last_id),
            Self::Avro(decoder) => bind(&mut decoder.fields, schema, last_id),
            Self::Json(decoder) => bind(&mut decoder.fields, schema, last_id),
            Self::Protobuf(decoder) => bind(&mut decoder.fields, schema, last_id),
            Self::AfterKey(decoder) => decoder.bind(table),
        }
    }

    /// After an error, the caller must drop the row from all columns.
    pub fn decode<'v>(&self, value: &'v [u8], target: &mut Target<'_>) -> Result<Decoded<'v>, String> {
        let has_more = match self {
            Self::Primitive(decoder) => decoder.decode(value, target).map(|()| false),
            Self::Avro(decoder) => decoder.decode(value, target).map(|()| false),
            Self::Json(decoder) => decoder.decode(value, target),
            Self::Protobuf(decoder) => decoder.decode(value, target),
            Self::AfterKey(decoder) => {
                let [key, value] =
                    primitive::split_key_value(value).ok_or("the lengths of the key and value are wrong")?;
                let null = Decoded { is_null: true, ..Decoded::default() };
                return Ok(Decoded { key, ..value.map_or(Ok(null), |value| decoder.decode(value, target))? });
            }
        };
        has_more.map(|has_more| Decoded { has_more, ..Decoded::default() }).map_err(|Mismatch(mut fields)| {
            fields.reverse();
            match fields.is_empty() {
                _ if target.budget.is_exceeded() => "the decoded value would exceed 64 MiB".to_owned(),
                true => "the value does not match its schema".to_owned(),
                false => format!("the field {} does not match its schema", fields.join(".")),
            }
        })
    }
}
