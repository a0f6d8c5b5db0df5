//! Avro definitions, which describe the schema types `AVRO`, `JSON` and `PROTOBUF`.
//!
//! Pulsar uses Avro's Java library, and clients rely on its decisions. `apache-avro` differs from it in two
//! ways, so each has a module here:
//!
//! - Its parser refuses names and default values that Java accepts. `normalize` rewrites a definition first.
//! - Its compatibility check does not follow references to named types, and has no work limit. `resolution`
//!   replaces it.

mod names;
mod normalize;
mod resolution;
#[cfg(test)]
mod tests;

pub(crate) use resolution::{Budget, Unreadable, can_read};

use crate::error::excerpt;
use apache_avro::Schema;
use normalize::{Details, check_names, normalize};
use serde_json::{Value, json};
use std::borrow::Cow;

/// A parsed Avro definition.
pub(crate) struct AvroSchema {
    /// Has no logical types, defaults or other attributes; those are in `details`.
    root: Schema,
    /// The normalized JSON from which `root` was parsed.
    structure: String,
    details: Details,
    /// It is compared by the Avro specification, and not by Pulsar's rules.
    follows_specification: bool,
    /// `root` is a record that holds the referenced schemas, and the definition as its last field.
    has_references: bool,
}

impl AvroSchema {
    /// Parses a definition. `serde_json` refuses more than 127 levels of nesting, which bounds all recursion.
    pub(crate) fn parse(data: &[u8]) -> Result<Self, String> {
        Self::of_json(&json(data)?)
    }

    fn of_json(definition: &Value) -> Result<Self, String> {
        let (structure, details) = normalize(definition)?;
        names::skip_library_checks();
        let text = structure.to_string();
        let root = Schema::parse(structure).map_err(excerpt)?;
        Ok(Self { root, structure: text, details, follows_specification: false, has_references: false })
    }

    /// Parses the definition of a subject. It may use the types of `references`, which each may use earlier ones.
    pub(crate) fn with_references(text: &str, references: &[(String, String)]) -> Result<Self, String> {
        let parsed = Self::of_json(&joined(text.as_bytes(), references)?)?;
        Ok(Self { follows_specification: true, has_references: !references.is_empty(), ..parsed })
    }

    /// The type of a message.
    fn message(&self) -> &Schema {
        match &self.root {
            Schema::Record(record) if self.has_references => {
                record.fields.last().map_or(&self.root, |it| &it.schema)
            }
            root => root,
        }
    }

    /// A text that is the same for all notations of the definition. Unlike equivalence, it includes documentation
    /// and aliases.
    pub(crate) fn identity(&self) -> String {
        json!([self.structure, self.details.attributes, self.details.notes]).to_string()
    }

    pub(crate) fn is_union(&self) -> bool {
        matches!(self.root, Schema::Union(_))
    }

    /// Whether both definitions differ at most in formatting, documentation and aliases.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        self.structure == other.structure && self.details.attributes == other.details.attributes
    }
}

/// A definition. If it has references, a record that holds them, and the definition as its last field.
fn joined(data: &[u8], references: &[(String, String)]) -> Result<Value, String> {
    let definition = json(data)?;
    if references.is_empty() {
        return Ok(definition);
    }
    let mut fields = Vec::new();
    for (index, (_, text)) in references.iter().enumerate() {
        fields.push(json!({ "name": format!("reference{index}"), "type": json(text.as_bytes())? }));
    }
    fields.push(json!({ "name": "schema", "type": definition }));
    Ok(json!({ "type": "record", "name": "_WithReferences_", "fields": fields }))
}

/// Applies the limit that a stored definition may exceed. It leaves all other errors to the parser.
pub(crate) fn check_new(data: &[u8], references: &[(String, String)]) -> Result<(), String> {
    let texts = references.iter().map(|(_, text)| text.as_bytes()).chain([data]);
    crate::json_size::check_schema(texts.map(without_comments))?;
    joined(data, references).map_or(Ok(()), |definition| check_names(&definition))
}

pub(crate) fn json(data: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(&without_comments(data))
        .map_err(|error| format!("it is not valid JSON: {}", excerpt(error)))
}

/// Valid JSON without its comments and white space. Keys keep their order, and numbers their digits.
pub(crate) fn compact(text: &str) -> String {
    let mut in_string = false;
    let mut is_escaped = false;
    let mut bytes = without_comments(text.as_bytes()).into_owned();
    bytes.retain(|byte| {
        in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        in_string || !byte.is_ascii_whitespace()
    });
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Replaces `//` and `/* */` comments, which Avro's Java parser allows, with spaces.
fn without_comments(data: &[u8]) -> Cow<'_, [u8]> {
    let mut text = Cow::Borrowed(data);
    let mut at = 0;
    let mut in_string = false;
    while at < data.len() {
        let rest = &data[at..];
        let comment = match rest {
            [b'/', b'/', ..] if !in_string => {
                rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len())
            }
            [b'/', b'*', body @ ..] if !in_string => match body.windows(2).position(|end| end == b"*/") {
                Some(length) => length + 4,
                None => break,
            },
            _ => 0,
        };
        if comment > 0 {
            text.to_mut()[at..at + comment].fill(b' ');
        }
        in_string ^= rest[0] == b'"';
        at += if in_string && rest[0] == b'\\' { 2 } else { comment.max(1) };
    }
    text
}
