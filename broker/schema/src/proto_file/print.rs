//! Writes a compiled file as text, with full type names and without comments.
//!
//! Records name their message by its position among its siblings, and the entries of maps count as siblings. So the
//! text keeps the order of both.

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind, MapKey,
    MessageDescriptor, ServiceDescriptor, Value,
};
use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};
use std::collections::BTreeSet;

#[derive(Default)]
struct Printer {
    text: String,
    depth: usize,
    is_proto3: bool,
    has_groups: bool,
}

pub(super) fn file(file: &FileDescriptor) -> Result<String, String> {
    let proto = file.file_descriptor_proto();
    let mut out = Printer { is_proto3: proto.syntax() == "proto3", ..Printer::default() };
    out.line(if out.is_proto3 { r#"syntax = "proto3";"# } else { r#"syntax = "proto2";"# });
    if !proto.package().is_empty() {
        out.line(&format!("package {};", proto.package()));
    }
    for (path, index) in proto.dependency.iter().zip(0..) {
        let kind = if proto.public_dependency.contains(&index) { "public " } else { "" };
        out.line(&format!("import {kind}{};", quoted(path)));
    }
    out.option_lines(&file.options());
    file.messages().for_each(|it| out.message(&it));
    file.enums().for_each(|it| out.enumeration(&it));
    file.extensions().for_each(|it| out.extension(&it));
    file.services().for_each(|it| out.service(&it));
    if out.has_groups { Err("groups are not supported; use a message".into()) } else { Ok(out.text) }
}

fn quoted(text: &str) -> String {
    Value::String(text.to_owned()).to_string()
}

/// The name and the text of each value in a message. The name of an extension stands between `brackets`.
fn entries(message: &DynamicMessage, [open, close]: [char; 2]) -> Vec<(String, String)> {
    let own = message.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let custom = message
        .extensions()
        .map(|(field, value)| (format!("{open}{}{close}", field.full_name()), field.kind(), value));
    let mut all = Vec::new();
    for (name, kind, value) in own.chain(custom).filter(|(name, ..)| name != "uninterpreted_option") {
        all.extend(literals(&kind, value).into_iter().map(|text| (name.clone(), text)));
    }
    all
}

/// The text of a value, or of each item of a list or map. The library's own text has maps in a random order.
fn literals(kind: &Kind, value: &Value) -> Vec<String> {
    match value {
        Value::List(items) => items.iter().flat_map(|item| literals(kind, item)).collect(),
        Value::Map(map) => {
            let kind =
                kind.as_message().and_then(|entry| entry.get_field(2)).map_or(Kind::Bytes, |it| it.kind());
            let entry = |(key, value): (&MapKey, &Value)| {
                format!("{{ key: {}, value: {} }}", Value::from(key.clone()), literals(&kind, value).concat())
            };
            map.iter().map(entry).collect::<BTreeSet<_>>().into_iter().collect()
        }
        Value::Message(message) => {
            let fields =
                entries(message, ['[', ']']).into_iter().map(|(name, text)| format!("{name}: {text}"));
            vec![format!("{{ {} }}", fields.collect::<Vec<_>>().join(", "))]
        }
        scalar => {
            let symbol =
                kind.as_enum().zip(scalar.as_enum_number()).and_then(|(it, number)| it.get_value(number));
            vec![symbol.map_or_else(|| scalar.to_string(), |it| it.name().to_owned())]
        }
    }
}

/// Each option as `name = value`.
fn options(set: &DynamicMessage) -> Vec<String> {
    entries(set, ['(', ')']).into_iter().map(|(name, text)| format!("{name} = {text}")).collect()
}

fn bracketed(options: Vec<String>) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(it) => format!(".{}", it.full_name()),
        Kind::Enum(it) => format!(".{}", it.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

/// The types of the key and the value, if the field is a map.
fn map_types(field: &FieldDescriptor) -> Option<[Kind; 2]> {
    let entry = field.kind().as_message().filter(|_| field.is_map())?.clone();
    Some([entry.get_field(1)?.kind(), entry.get_field(2)?.kind()])
}

fn default_json_name(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |mut joined, word| {
        let mut letters = word.chars();
        joined.extend(letters.next().map(|it| it.to_ascii_uppercase()).into_iter().chain(letters));
        joined
    })
}

impl Printer {
    fn line(&mut self, line: &str) {
        self.text.extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn option_lines(&mut self, set: &DynamicMessage) {
        options(set).iter().for_each(|option| self.line(&format!("option {option};")));
    }

    /// Writes ranges, each with its last number, and reserved names.
    fn ranges(&mut self, keyword: &str, ranges: impl Iterator<Item = (i32, i32)>, names: &[String]) {
        ranges.for_each(|(first, last)| self.line(&format!("{keyword} {first} to {last};")));
        names.iter().for_each(|name| self.line(&format!("{keyword} {};", quoted(name))));
    }

    fn declaration(
        &mut self,
        field: &FieldDescriptorProto,
        kind: &Kind,
        map: Option<[Kind; 2]>,
        set: &DynamicMessage,
    ) {
        self.has_groups |= field.r#type() == Type::Group;
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if self.is_proto3 || field.oneof_index.is_some() => "",
            Label::Optional => "optional ",
        };
        let written = match map {
            Some([key, value]) => format!("map<{}, {}>", type_name(&key), type_name(&value)),
            None => format!("{label}{}", type_name(kind)),
        };
        let default = field.default_value.as_ref().map(|value| match kind {
            Kind::String => format!("default = {}", quoted(value)),
            Kind::Bytes => format!("default = \"{value}\""),
            _ => format!("default = {value}"),
        });
        let json_name = field
            .json_name
            .as_ref()
            .filter(|it| field.extendee.is_none() && **it != default_json_name(field.name()));
        let all = default
            .into_iter()
            .chain(json_name.map(|it| format!("json_name = {}", quoted(it))))
            .chain(options(set));
        self.line(&format!("{written} {} = {}{};", field.name(), field.number(), bracketed(all.collect())));
    }

    fn field(&mut self, field: &FieldDescriptor) {
        self.declaration(field.field_descriptor_proto(), &field.kind(), map_types(field), &field.options());
    }

    fn message(&mut self, message: &MessageDescriptor) {
        let proto = message.descriptor_proto();
        let mut nested = message.child_messages();
        self.block(&format!("message {}", message.name()), |out| {
            out.option_lines(&message.options());
            let mut printed_oneofs = BTreeSet::new();
            for field in proto.field.iter().filter_map(|it| message.get_field(it.number() as u32)) {
                if let Kind::Message(entry) = field.kind()
                    && field.is_map()
                {
                    let earlier = nested.by_ref().take_while(|it| *it != entry);
                    earlier.filter(|it| !it.is_map_entry()).for_each(|it| out.message(&it));
                }
                match field.containing_oneof().filter(|it| !it.is_synthetic()) {
                    None => out.field(&field),
                    Some(oneof) if printed_oneofs.insert(oneof.name().to_owned()) => {
                        out.block(&format!("oneof {}", oneof.name()), |out| {
                            out.option_lines(&oneof.options());
                            oneof.fields().for_each(|it| out.field(&it));
                        });
                    }
                    Some(_) => {}
                }
            }
            nested.filter(|it| !it.is_map_entry()).for_each(|it| out.message(&it));
            message.child_enums().for_each(|it| out.enumeration(&it));
            message.child_extensions().for_each(|it| out.extension(&it));
            out.ranges(
                "extensions",
                proto.extension_range.iter().map(|it| (it.start(), it.end().saturating_sub(1))),
                &[],
            );
            let reserved = proto.reserved_range.iter().map(|it| (it.start(), it.end().saturating_sub(1)));
            out.ranges("reserved", reserved, &proto.reserved_name);
        });
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        let proto = enumeration.enum_descriptor_proto();
        self.block(&format!("enum {}", enumeration.name()), |out| {
            out.option_lines(&enumeration.options());
            for value in proto.value.iter().filter_map(|it| enumeration.get_value_by_name(it.name())) {
                out.line(&format!(
                    "{} = {}{};",
                    value.name(),
                    value.number(),
                    bracketed(options(&value.options()))
                ));
            }
            out.ranges(
                "reserved",
                proto.reserved_range.iter().map(|it| (it.start(), it.end())),
                &proto.reserved_name,
            );
        });
    }

    fn extension(&mut self, field: &ExtensionDescriptor) {
        self.block(&format!("extend .{}", field.containing_message().full_name()), |out| {
            out.declaration(field.field_descriptor_proto(), &field.kind(), None, &field.options());
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let argument = |streams: bool, it: MessageDescriptor| {
            format!("({}.{})", if streams { "stream " } else { "" }, it.full_name())
        };
        self.block(&format!("service {}", service.name()), |out| {
            out.option_lines(&service.options());
            for method in service.methods() {
                let input = argument(method.is_client_streaming(), method.input());
                let output = argument(method.is_server_streaming(), method.output());
                out.block(&format!("rpc {}{input} returns {output}", method.name()), |out| {
                    out.option_lines(&method.options())
                });
            }
        });
    }
}
