//! The patterns with which REST routes match URL paths.
//!
//! | Segment | Matches |
//! |---|---|
//! | `stats` | exactly this text |
//! | `a\|b` | one of the alternatives |
//! | `{domain:a\|b}` | one of the alternatives, captured as `domain` |
//! | `{topic}` | any segment, captured as `topic` |
//! | `0x{range}` | a segment with this prefix, captured whole as `range` |
//! | `*` | zero or more segments; only at the end |
//!
//! Segments are matched before percent-decoding, so an encoded name never matches a literal.

use std::fmt;

/// One segment of a pattern.
pub(crate) enum Segment {
    OneOf { name: Option<String>, values: Vec<String> },
    Parameter { name: String, prefix: String },
}

/// A parsed path pattern.
pub(crate) struct Pattern {
    text: String,
    pub(crate) segments: Vec<Segment>,
    /// Whether the pattern ends with `*`.
    pub(crate) open_ended: bool,
}

impl Segment {
    fn parse(text: &str) -> Self {
        let split = |values: &str| values.split('|').map(str::to_owned).collect();
        let Some((prefix, inner)) = text.strip_suffix('}').and_then(|text| text.split_once('{')) else {
            return Self::OneOf { name: None, values: split(text) };
        };
        match inner.split_once(':') {
            Some((name, values)) => Self::OneOf { name: Some(name.to_owned()), values: split(values) },
            None => Self::Parameter { name: inner.to_owned(), prefix: prefix.to_owned() },
        }
    }

    fn matches(&self, text: &str) -> bool {
        match self {
            Self::OneOf { values, .. } => values.iter().any(|value| value == text),
            Self::Parameter { prefix, .. } => text.starts_with(prefix.as_str()),
        }
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::OneOf { name, .. } => name.as_deref(),
            Self::Parameter { name, .. } => Some(name),
        }
    }
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Self {
        let fixed = text.strip_suffix("/*");
        let segments = fixed.unwrap_or(text).split('/').filter(|segment| !segment.is_empty());
        Self {
            text: text.to_owned(),
            segments: segments.map(Segment::parse).collect(),
            open_ended: fixed.is_some(),
        }
    }

    pub(crate) fn matches(&self, path: &[String]) -> bool {
        let length = self.segments.len();
        (path.len() == length || (self.open_ended && path.len() > length))
            && self.segments.iter().zip(path).all(|(segment, text)| segment.matches(text))
    }

    /// The index of the segment that is captured as `name`.
    pub(crate) fn index_of(&self, name: &str) -> Option<usize> {
        self.segments.iter().position(|segment| segment.name() == Some(name))
    }

    /// The pattern as OpenAPI path templates, one for each combination of alternatives.
    pub(crate) fn templates(&self) -> Vec<String> {
        let mut paths = vec![String::new()];
        for segment in &self.segments {
            let values = match segment {
                Segment::OneOf { values, .. } => values.clone(),
                Segment::Parameter { name, prefix } => vec![format!("{prefix}{{{name}}}")],
            };
            paths = paths
                .iter()
                .flat_map(|path| values.iter().map(move |value| format!("{path}/{value}")))
                .collect();
        }
        if self.text.ends_with('/') {
            paths.iter_mut().for_each(|path| path.push('/'));
        }
        paths
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
