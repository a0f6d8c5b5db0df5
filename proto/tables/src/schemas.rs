//! The schemas with which a worker decodes values.

use serde::{Deserialize, Serialize};

/// How a message names its schema.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum SchemaName {
    /// A version of the topic's Pulsar schema.
    Version(u64),
    /// The id in the header of a registry serializer.
    Id(u32),
    /// It names none. The topic's latest schema applies if that describes JSON.
    Latest,
}

/// A schema, with everything that it refers to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Definition {
    /// There is no schema, or none that describes the value.
    Bytes,
    /// The schema cannot be used, for this reason.
    Unusable(String),
    /// One of Pulsar's primitive types, by its name.
    Primitive(String),
    /// Avro.
    Avro(String),
    /// JSON that an Avro definition describes, as in Pulsar.
    JsonAsAvro(String),
    /// JSON with a JSON Schema.
    JsonSchema {
        /// The schema.
        text: String,
        /// The name and text of each schema that it refers to.
        references: Vec<(String, String)>,
    },
    /// Protobuf.
    Protobuf {
        /// An encoded `FileDescriptorSet`.
        descriptors: Vec<u8>,
        /// The name of the file that has the message.
        file: String,
        /// The message's full name. Without it, each value starts with the position of its message in the file.
        message: Option<String>,
    },
    /// Pulsar's inline key and value. Each is preceded by its length, and this is the value's schema.
    AfterKey(Box<Definition>),
}

impl Definition {
    /// The bytes of its texts or descriptors.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Bytes | Self::Unusable(_) | Self::Primitive(_) => 0,
            Self::Avro(text) | Self::JsonAsAvro(text) => text.len(),
            Self::JsonSchema { text, references } => {
                text.len() + references.iter().map(|(_, it)| it.len()).sum::<usize>()
            }
            Self::Protobuf { descriptors, .. } => descriptors.len(),
            Self::AfterKey(value) => value.size(),
        }
    }
}

/// The result of looking up a schema.
#[derive(Debug, Serialize, Deserialize)]
pub struct FoundSchema {
    /// The schema.
    pub definition: Definition,
    /// For an id: the highest one so far. Bytes that only look like a header then need no lookup each.
    pub last_id: Option<u32>,
}
