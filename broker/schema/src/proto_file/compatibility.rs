//! Decides whether one Protobuf file can read the messages of another, by the rules that Confluent documents.
//! Fields are matched by number. The walk follows fields into imported files, and visits each message once.

use super::print::type_name;
use crate::avro::{Budget, Unreadable};
use crate::error::excerpt;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use std::collections::HashSet;

fn refusal(subject: &str, problem: &str) -> Unreadable {
    Unreadable::Because(format!("'{}' {problem}", excerpt(subject)))
}

pub(super) fn can_read(
    reader: &FileDescriptor,
    writer: &FileDescriptor,
    budget: &mut Budget,
) -> Result<(), Unreadable> {
    if reader.package_name() != writer.package_name() {
        return Err(refusal(writer.package_name(), "is no longer the package"));
    }
    let mut written: Vec<_> = writer.messages().collect();
    let mut seen = HashSet::new();
    while let Some(message) = written.pop() {
        budget.spend_on(message.full_name())?;
        if message.is_map_entry() || !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        let read = reader.parent_pool().get_message_by_name(message.full_name());
        compare(
            &read.ok_or_else(|| refusal(message.full_name(), "is missing"))?,
            &message,
            &mut written,
            budget,
        )?;
        if message.parent_file() == *writer {
            written.extend(message.child_messages());
        }
    }
    Ok(())
}

/// The oneof that the schema declares, unlike the one that stands for `optional`.
fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|it| !it.is_synthetic())
}

/// Compares the fields of a message, and adds the messages that they hold to `written`.
fn compare(
    reader: &MessageDescriptor,
    writer: &MessageDescriptor,
    written: &mut Vec<MessageDescriptor>,
    budget: &mut Budget,
) -> Result<(), Unreadable> {
    if let Some(field) = reader
        .fields()
        .find(|it| it.is_required() && writer.get_field(it.number()).is_none_or(|it| !it.is_required()))
    {
        return Err(refusal(field.full_name(), "is required, but may not be written"));
    }
    let oneofs: HashSet<_> = reader.oneofs().map(|it| it.name().to_owned()).collect();
    for field in writer.fields() {
        budget.spend_on(field.full_name())?;
        match reader.get_field(field.number()) {
            Some(read) => compare_types(&read, &field, written)?,
            None if field.is_required() => {
                return Err(refusal(field.full_name(), "is required, but missing"));
            }
            None if oneof(&field).is_some_and(|it| oneofs.contains(it.name())) => {
                return Err(refusal(field.full_name(), "is missing from its oneof"));
            }
            None => {}
        }
    }
    for group in reader.oneofs() {
        // A reader keeps only one field of a oneof, so the writer must never set two.
        let fields = group.fields().filter_map(|it| writer.get_field(it.number()));
        let origins: HashSet<_> = fields
            .map(|it| oneof(&it).map_or_else(|| it.name().to_owned(), |it| it.name().to_owned()))
            .collect();
        if origins.len() > 1 {
            return Err(refusal(group.full_name(), "has fields that may be written together"));
        }
    }
    Ok(())
}

/// Types of the same class have the same encoding.
fn class(kind: &Kind) -> String {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "varint".into()
        }
        Kind::Sint32 | Kind::Sint64 => "zigzag".into(),
        Kind::String | Kind::Bytes => "bytes".into(),
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32".into(),
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64".into(),
        Kind::Message(entry) if entry.is_map_entry() => "map".into(),
        other => type_name(other),
    }
}

fn compare_types(
    reader: &FieldDescriptor,
    writer: &FieldDescriptor,
    written: &mut Vec<MessageDescriptor>,
) -> Result<(), Unreadable> {
    let kinds = |field: &FieldDescriptor| match field.kind() {
        Kind::Message(entry) if entry.is_map_entry() => {
            [field.kind()].into_iter().chain(entry.fields().map(|it| it.kind())).collect()
        }
        other => vec![other],
    };
    for (read, kind) in kinds(reader).into_iter().zip(kinds(writer)) {
        if class(&read) != class(&kind) {
            let problem = format!(
                "is written as {} but read as {}",
                excerpt(type_name(&kind)),
                excerpt(type_name(&read))
            );
            return Err(refusal(reader.full_name(), &problem));
        }
        written.extend(kind.as_message().cloned());
    }
    // Repeated numbers are packed, which a single field cannot read.
    if reader.is_list() != writer.is_list()
        && !matches!(reader.kind(), Kind::String | Kind::Bytes | Kind::Message(_))
    {
        return Err(refusal(reader.full_name(), "is a number that is repeated in only one of the schemas"));
    }
    Ok(())
}
