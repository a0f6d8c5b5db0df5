//! Removes the options of a parsed file, apart from those that its messages are read or validated with.

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};

const NEEDED: [&str; 5] = ["allow_alias", "default", "json_name", "map_entry", "packed"];

fn keep_needed(options: Option<&mut Vec<UninterpretedOption>>) {
    let is_needed = |option: &UninterpretedOption| matches!(&option.name[..], [name] if !name.is_extension && NEEDED.contains(&name.name_part.as_str()));
    if let Some(options) = options {
        options.retain(is_needed);
    }
}

fn of_field(field: &mut FieldDescriptorProto) {
    keep_needed(field.options.as_mut().map(|it| &mut it.uninterpreted_option));
}

fn of_enum(enumeration: &mut EnumDescriptorProto) {
    keep_needed(enumeration.options.as_mut().map(|it| &mut it.uninterpreted_option));
    for value in &mut enumeration.value {
        value.options = None;
    }
}

fn of_message(message: &mut DescriptorProto) {
    keep_needed(message.options.as_mut().map(|it| &mut it.uninterpreted_option));
    message.field.iter_mut().chain(&mut message.extension).for_each(of_field);
    message.enum_type.iter_mut().for_each(of_enum);
    message.nested_type.iter_mut().for_each(of_message);
    for oneof in &mut message.oneof_decl {
        oneof.options = None;
    }
    for range in &mut message.extension_range {
        range.options = None;
    }
}

pub(super) fn remove(mut file: FileDescriptorProto) -> FileDescriptorProto {
    file.options = None;
    file.message_type.iter_mut().for_each(of_message);
    file.enum_type.iter_mut().for_each(of_enum);
    file.extension.iter_mut().for_each(of_field);
    for service in &mut file.service {
        service.options = None;
        for method in &mut service.method {
            method.options = None;
        }
    }
    file
}
