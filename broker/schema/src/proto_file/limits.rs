//! Checks a file before the compiler sees it.

use prost_types::DescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};

/// The deepest nesting of brackets, and the most parts of one name. The compiler recurses for both.
const DEPTH_MAX: usize = 32;

/// The length of the comment or string at the start of `text`, or 0.
fn skipped(text: &[u8]) -> usize {
    match text {
        [b'/', b'/', ..] => text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len()),
        [b'/', b'*', rest @ ..] => {
            rest.windows(2).position(|end| end == b"*/").map_or(text.len(), |at| at + 4)
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while at < text.len() && text[at] != *quote && text[at] != b'\n' {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        _ => 0,
    }
}

/// Returns the number of statements and blocks.
pub(super) fn check_text(text: &str) -> Result<usize, &'static str> {
    let text = text.as_bytes();
    let mut at = 0;
    let mut depth = 0usize;
    let mut dots = 0;
    let mut statements = 0;
    while at < text.len() {
        statements += usize::from(matches!(text[at], b';' | b'{'));
        match text[at] {
            b'{' | b'[' | b'<' => (depth, dots) = (depth + 1, 0),
            b'}' | b']' | b'>' => (depth, dots) = (depth.saturating_sub(1), 0),
            b';' | b'=' | b',' | b':' => dots = 0,
            b'.' => dots += 1,
            // The compiler treats it as the start of a comment, and would count brackets differently.
            b'#' => return Err("a comment must start with // or /*"),
            _ => {}
        }
        if depth > DEPTH_MAX || dots > DEPTH_MAX {
            return Err("it has more than 32 levels of nesting, or a name with more than 32 parts");
        }
        at += skipped(&text[at..]).max(1);
    }
    Ok(statements)
}

/// The compiler trusts a message that claims to be the entry of a map.
pub(super) fn check_maps(messages: &[DescriptorProto]) -> Result<(), &'static str> {
    for message in messages {
        let is_entry = message.options.as_ref().is_some_and(|options| {
            let mut names = options.uninterpreted_option.iter().flat_map(|it| &it.name);
            options.map_entry() || names.any(|it| it.name_part == "map_entry")
        });
        let is_valid = matches!(&message.field[..], [key, value]
            if (key.number(), value.number()) == (1, 2)
                && key.type_name.is_none()
                && !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes | Type::Message | Type::Enum | Type::Group)
                && key.label() != Label::Repeated
                && value.label() != Label::Repeated);
        if is_entry && !is_valid {
            return Err("a map must have a key of an integer, bool or string type, and a value");
        }
        check_maps(&message.nested_type)?;
    }
    Ok(())
}
