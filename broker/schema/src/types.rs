//! Schema types that do not depend on the protobuf definitions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The property of a Pulsar schema that holds the hash of the subject's schema that it is a copy of.
pub(crate) const COPY_OF: &str = "registry.guid";

/// A schema type, identified by its number in the wire protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SchemaType(pub i32);

const NAMES: [(i32, &str); 22] = [
    (0, "NONE"),
    (1, "STRING"),
    (2, "JSON"),
    (3, "PROTOBUF"),
    (4, "AVRO"),
    (5, "BOOLEAN"),
    (6, "INT8"),
    (7, "INT16"),
    (8, "INT32"),
    (9, "INT64"),
    (10, "FLOAT"),
    (11, "DOUBLE"),
    (12, "DATE"),
    (13, "TIME"),
    (14, "TIMESTAMP"),
    (15, "KEY_VALUE"),
    (16, "INSTANT"),
    (17, "LOCAL_DATE"),
    (18, "LOCAL_TIME"),
    (19, "LOCAL_DATE_TIME"),
    (20, "PROTOBUF_NATIVE"),
    (22, "EXTERNAL"),
];

impl SchemaType {
    /// No schema at all.
    pub const NONE: Self = Self(0);
    /// JSON, described by an Avro definition.
    pub const JSON: Self = Self(2);
    /// Protobuf, described by an Avro definition.
    pub const PROTOBUF: Self = Self(3);
    /// Avro.
    pub const AVRO: Self = Self(4);
    /// A key schema and a value schema, each prefixed with its length.
    pub const KEY_VALUE: Self = Self(15);
    /// Protobuf, described by its own descriptors.
    pub const PROTOBUF_NATIVE: Self = Self(20);
    /// A schema that is kept in a registry outside the broker.
    pub const EXTERNAL: Self = Self(22);
    /// Sent by a consumer that accepts any schema. Never stored.
    pub const AUTO_CONSUME: Self = Self(21);

    /// Parses a type name used in the REST API. As in Pulsar, `BYTES` is stored as `NONE`.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let name = if name == "BYTES" { "NONE" } else { name };
        NAMES.iter().find(|(_, n)| *n == name).map(|(number, _)| Self(*number))
    }

    /// The name used in the REST API. `None` for unknown types and `AUTO_CONSUME`.
    #[must_use]
    pub fn name(self) -> Option<&'static str> {
        NAMES.iter().find(|(number, _)| *number == self.0).map(|(_, name)| *name)
    }

    /// Whether the type has no definition, so that two schemas of this type are always compatible.
    #[must_use]
    pub fn is_primitive(self) -> bool {
        matches!(self.0, 0 | 1 | 5..=14 | 16..=19)
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name),
            None => self.0.fmt(f),
        }
    }
}

/// A schema version. Each topic numbers its versions consecutively from 0. Deleting the schema uses up a number,
/// and deleting the topic restarts the numbering.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SchemaVersion(pub u64);

impl SchemaVersion {
    /// Encodes the version as it appears in messages and commands: 8 bytes, big-endian.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    /// Decodes the result of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(u64::from_be_bytes(bytes.try_into().ok()?)))
    }
}

impl fmt::Display for SchemaVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A schema as submitted by a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SchemaData {
    /// The schema type.
    pub schema_type: SchemaType,
    /// The name that the client gave the schema.
    pub name: String,
    /// The schema definition, such as the JSON text of an Avro schema.
    pub data: Bytes,
    /// User-defined properties.
    pub properties: BTreeMap<String, String>,
    /// When the schema was registered, in milliseconds since 1970.
    pub timestamp_ms: u64,
    /// The user who registered the schema.
    pub user: String,
}

impl SchemaData {
    /// Whether two schemas have the same type and definition. As in Pulsar, the name and properties are
    /// ignored.
    #[must_use]
    pub fn same_as(&self, other: &Self) -> bool {
        self.schema_type == other.schema_type && self.data == other.data
    }

    /// A checksum of the fields that [`Self::same_as`] compares. Different schemas can have the same
    /// checksum, so confirm a match with `same_as`.
    #[must_use]
    pub fn sum(&self) -> u32 {
        let sum = geminga_common::checksum::Crc32c::new().update(&self.schema_type.0.to_be_bytes());
        sum.update(&self.data).value()
    }
}

/// A schema with its version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSchema {
    /// The version number.
    pub version: SchemaVersion,
    /// The schema.
    pub schema: SchemaData,
}
