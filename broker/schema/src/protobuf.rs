//! `PROTOBUF_NATIVE` definitions: a JSON object with a base64-encoded `FileDescriptorSet` and the name of the
//! root message in it.

use crate::error::excerpt;
use crate::protobuf_names::Names;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The most descriptors in a set. An empty one takes 2 bytes when encoded, and hundreds when decoded.
const DESCRIPTORS_MAX: usize = 100_000;
/// The deepest nesting of descriptors.
const DEPTH_MAX: usize = 64;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    file_descriptor_set: String,
    root_message_type_name: String,
    root_file_descriptor_name: String,
}

impl Envelope {
    /// Also returns the encoded descriptors, whose size is checked.
    fn parse(data: &[u8]) -> Result<(Self, Vec<u8>), String> {
        let envelope: Self = serde_json::from_slice(data).map_err(excerpt)?;
        let encoded = STANDARD_NO_PAD
            .decode(envelope.file_descriptor_set.trim_end_matches('='))
            .map_err(|error| format!("fileDescriptorSet is not base64: {error}"))?;
        check_size(&encoded).map_err(|error| format!("fileDescriptorSet {error}"))?;
        Ok((envelope, encoded))
    }
}

/// The root message of a definition, linked with the types that it uses.
pub(crate) fn root_descriptor(data: &[u8]) -> Result<MessageDescriptor, String> {
    let name = root_message(data)?;
    let pool = DescriptorPool::decode(&Envelope::parse(data)?.1[..]).map_err(excerpt)?;
    pool.get_message_by_name(&name).ok_or_else(|| format!("it has no message '{}'", excerpt(name)))
}

/// The definition that has this root message.
pub(crate) fn definition_of(message: &MessageDescriptor) -> String {
    let envelope = Envelope {
        file_descriptor_set: STANDARD.encode(message.parent_pool().encode_to_vec()),
        root_message_type_name: message.full_name().to_owned(),
        root_file_descriptor_name: message.parent_file().name().to_owned(),
    };
    serde_json::json!(envelope).to_string()
}

fn decode_set(encoded: &[u8]) -> Result<FileDescriptorSet, String> {
    FileDescriptorSet::decode(encoded)
        .map_err(|error| format!("fileDescriptorSet is invalid: {}", excerpt(error)))
}

/// Checks that linking a definition takes bounded memory.
pub(crate) fn check_names(data: &[u8]) -> Result<(), String> {
    let mut names = Names::default();
    decode_set(&Envelope::parse(data)?.1)?.file.iter().try_for_each(|file| names.add(file))
}

/// Validates a definition and returns the full name of its root message.
pub(crate) fn root_message(data: &[u8]) -> Result<String, String> {
    let (envelope, encoded) = Envelope::parse(data)?;
    let set = decode_set(&encoded)?;
    let mut unvisited: HashMap<&str, _> = set.file.iter().map(|file| (file.name(), Some(file))).collect();
    let missing = |name: &str| format!("fileDescriptorSet lacks the file '{}'", excerpt(name));
    let root_file = envelope.root_file_descriptor_name.as_str();
    let file = unvisited.get(root_file).copied().flatten().ok_or_else(|| missing(root_file))?;
    let mut imports = vec![root_file];
    while let Some(name) = imports.pop() {
        let imported = unvisited.get_mut(name).ok_or_else(|| missing(name))?.take();
        imports.extend(imported.iter().flat_map(|file| &file.dependency).map(String::as_str));
    }
    let name = envelope.root_message_type_name.as_str();
    let prefix = if file.package().is_empty() { String::new() } else { format!("{}.", file.package()) };
    let path = name.strip_prefix(&prefix).unwrap_or(name);
    let mut messages: &[DescriptorProto] = &file.message_type;
    for segment in path.split('.') {
        let found = messages.iter().find(|message| message.name() == segment);
        let no_root = || format!("the file '{}' has no message '{}'", excerpt(root_file), excerpt(name));
        messages = &found.ok_or_else(no_root)?.nested_type;
    }
    Ok(format!("{prefix}{path}"))
}

/// Checks that decoding descriptors takes bounded memory and stack.
pub(crate) fn check_size(encoded: &[u8]) -> Result<(), String> {
    if count_messages(encoded, 0) > DESCRIPTORS_MAX {
        return Err(format!("has more than {DESCRIPTORS_MAX} descriptors or {DEPTH_MAX} levels of nesting"));
    }
    Ok(())
}

/// An upper bound of the messages nested in `data`, computed without allocating. It counts strings too if they
/// look like messages. Returns more than [`DESCRIPTORS_MAX`] if the nesting is too deep.
pub(crate) fn count_messages(mut data: &[u8], depth: usize) -> usize {
    if depth > DEPTH_MAX {
        return DESCRIPTORS_MAX + 1;
    }
    let mut count = 0;
    while !data.is_empty() {
        let Ok((tag, wire_type)) = decode_key(&mut data) else { return count };
        if wire_type != WireType::LengthDelimited {
            if skip_field(wire_type, tag, &mut data, DecodeContext::default()).is_err() {
                return count;
            }
            continue;
        }
        let length = decode_varint(&mut data).ok().and_then(|length| usize::try_from(length).ok());
        let Some((field, rest)) = length.and_then(|length| data.split_at_checked(length)) else {
            return count;
        };
        count += count_messages(field, depth + 1);
        data = rest;
    }
    count + 1
}
