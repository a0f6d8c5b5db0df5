//! The columns that every table has.

use anyhow::Result;
use iceberg::spec::{ListType, NestedField, PrimitiveType, Schema, StructType, Type};

pub const OFFSET: &str = "_offset";
pub const PUBLISH_TIME: &str = "_publish_time";
const HEADERS: &str = "_headers";
/// The name, type and description of each. Iceberg reserves the name `_partition`.
pub const COLUMNS: [(&str, PrimitiveType, &str); 9] = [
    ("_topic_partition", PrimitiveType::Int, "The partition; 0 if the topic has none"),
    (OFFSET, PrimitiveType::Long, "The index of the message in its partition"),
    (PUBLISH_TIME, PrimitiveType::Timestamptz, "When the broker stored the message"),
    ("_event_time", PrimitiveType::Timestamptz, "The time that the producer gave the message"),
    ("_key", PrimitiveType::Binary, "The key"),
    (HEADERS, PrimitiveType::Binary, "The headers or properties"),
    ("_tombstone", PrimitiveType::Boolean, "Whether the message has no value"),
    ("_raw", PrimitiveType::Binary, "The value, if the other columns do not hold all of it"),
    ("_error", PrimitiveType::String, "Why the value could not be decoded"),
];
/// Iceberg's own metadata columns.
const RESERVED: [&str; 8] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
    "_publish_day",
];

/// Whether a field of a value must not get a top-level column of this name.
pub fn is_reserved(name: &str) -> bool {
    COLUMNS.iter().map(|(own, ..)| own).chain(&RESERVED).any(|own| own.eq_ignore_ascii_case(name))
}

/// The schema of a new table.
pub fn first_schema() -> Result<Schema> {
    let nested_id = COLUMNS.len() as i32 + 1;
    let column = |(id, (name, kind, doc)): (i32, (&str, PrimitiveType, &str))| {
        let mut kind = Type::Primitive(kind);
        if name == HEADERS {
            let header = StructType::new(vec![
                NestedField::optional(nested_id + 1, "key", PrimitiveType::String.into()).into(),
                NestedField::optional(nested_id + 2, "value", kind).into(),
            ]);
            kind =
                Type::List(ListType::new(NestedField::list_element(nested_id, header.into(), false).into()));
        }
        NestedField::optional(id, name, kind).with_doc(doc).into()
    };
    Ok(Schema::builder().with_fields((1..).zip(COLUMNS).map(column)).build()?)
}
