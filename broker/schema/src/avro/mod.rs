//! Avro definitions, which describe the schema types `AVRO`, `JSON` and `PROTOBUF`.
//!
//! Pulsar uses Avro's Java library, and clients rely on its decisions. `apache-avro` differs from it in two
//! ways, so each has a module here:
//!
//! - Its parser refuses names and default values that Java accepts. `normalize` rewrites a definition first.
//! - Its compatibility check does not follow references to named types, and has no work limit. `resolution`
//!   replaces it.

mod normalize;
mod resolution;
#[cfg(test)]
mod tests;

pub(crate) use resolution::{Budget, Unreadable, can_read};

use crate::error::excerpt;
use apache_avro::Schema;
use normalize::{Details, normalize};
use serde_json::Value;
use std::borrow::Cow;

/// A parsed Avro definition.
pub(crate) struct AvroSchema {
    /// Has no logical types, defaults or other attributes; those are in `details`.
    root: Schema,
    /// The normalized JSON from which `root` was parsed.
    structure: String,
    details: Details,
}

impl AvroSchema {
    /// Parses a definition. `serde_json` refuses more than 127 levels of nesting, which bounds all recursion.
    pub(crate) fn parse(data: &[u8]) -> Result<Self, String> {
        let json: Value = serde_json::from_slice(&without_comments(data))
            .map_err(|error| format!("it is not valid JSON: {}", excerpt(error)))?;
        let (structure, details) = normalize(&json)?;
        let text = structure.to_string();
        Ok(Self { root: Schema::parse(structure).map_err(excerpt)?, structure: text, details })
    }

    pub(crate) fn is_union(&self) -> bool {
        matches!(self.root, Schema::Union(_))
    }

    /// Whether both definitions differ at most in formatting, documentation and aliases.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        self.structure == other.structure && self.details.attributes == other.details.attributes
    }
}

/// Replaces `//` and `/* */` comments, which Avro's Java parser allows, with spaces.
fn without_comments(data: &[u8]) -> Cow<'_, [u8]> {
    let (mut text, mut at, mut in_string) = (Cow::Borrowed(data), 0, false);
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
