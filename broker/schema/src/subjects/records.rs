//! The stored records, in the versioned JSON format of [`geminga_broker_catalog::encode`].

use crate::compatibility::Rule;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The language of a schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    /// Avro's JSON notation.
    #[default]
    Avro,
    /// A `.proto` file.
    Protobuf,
    /// JSON Schema.
    Json,
}

/// Another schema that a schema uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reference {
    /// The type name, import path or URL under which the schema knows it.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its version. In a request, -1 is the latest.
    pub version: i64,
}

/// A schema. It never changes once it has an id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schema {
    /// Its language.
    pub format: Format,
    /// Its definition.
    pub text: String,
    /// The schemas that it uses directly.
    pub references: Vec<Reference>,
    /// A hash that is equal for schemas that differ only in notation. Empty in a request.
    pub guid: String,
    /// The GUID that the source of a mirror has given it. Records may name it in a header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_guid: Option<String>,
}

impl Schema {
    /// A schema that is not stored yet.
    #[must_use]
    pub fn new(format: Format, text: String, references: Vec<Reference>) -> Self {
        Self { format, text, references, guid: String::new(), source_guid: None }
    }
}

/// Which versions a new schema is compared with, and in which direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(missing_docs)] // the levels have Confluent's names
pub enum Compatibility {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Compatibility {
    pub(super) fn rule(self) -> Rule {
        use Compatibility::*;
        Rule {
            backward: matches!(self, Backward | BackwardTransitive | Full | FullTransitive),
            forward: matches!(self, Forward | ForwardTransitive | Full | FullTransitive),
            transitive: matches!(self, BackwardTransitive | ForwardTransitive | FullTransitive),
        }
    }
}

/// Which changes are allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    /// Schemas are registered and deleted.
    #[default]
    ReadWrite,
    /// Nothing changes.
    ReadOnly,
    /// The same. Set for the namespace, it overrides the modes of subjects.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Schemas are registered with given ids, without a check of compatibility.
    Import,
}

/// The settings of a namespace or of one subject. A subject inherits those that it lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    /// The compatibility level.
    pub compatibility: Option<Compatibility>,
    /// The mode.
    pub mode: Option<Mode>,
    /// Only read back, because schemas are always normalized before they are compared.
    pub normalize: Option<bool>,
}

impl Settings {
    /// The settings that apply to a subject with these settings.
    #[must_use]
    pub fn within(self, namespace: Self) -> Self {
        Self {
            compatibility: self.compatibility.or(namespace.compatibility),
            mode: namespace.mode.filter(|it| *it == Mode::ReadOnlyOverride).or(self.mode).or(namespace.mode),
            normalize: self.normalize.or(namespace.normalize),
        }
    }
}

/// One version of a subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// Its number, from 1.
    pub number: u32,
    /// The id of its schema.
    pub id: u32,
    /// The hash of its schema.
    pub guid: String,
    /// Whether it is soft deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The ids of the schemas that have referred to it. They may have been deleted since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) referrers: BTreeSet<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Subject {
    /// In ascending order.
    pub(super) versions: Vec<Version>,
    pub(super) settings: Settings,
}

impl Subject {
    /// The versions that are not soft deleted, or all.
    pub(super) fn visible(&self, with_deleted: bool) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter().filter(move |version| with_deleted || !version.deleted)
    }
}

/// The record of a namespace. Every change rewrites it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The highest id that was ever used.
    pub(crate) last_id: u32,
    /// An estimate of the size of all records.
    pub(super) bytes: u64,
    pub(super) settings: Settings,
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_catalog::encode;

    #[test]
    fn the_stored_forms_do_not_change() {
        let settings = Settings {
            compatibility: Some(Compatibility::FullTransitive),
            mode: Some(Mode::ReadOnly),
            normalize: None,
        };
        let stored_settings =
            r#""settings":{"compatibility":"FULL_TRANSITIVE","mode":"READONLY","normalize":null}"#;
        let versions =
            vec![Version { number: 1, id: 2, guid: "g".into(), deleted: true, referrers: [3].into() }];
        let stored = r#""versions":[{"number":1,"id":2,"guid":"g","deleted":true,"referrers":[3]}]"#;
        assert_eq!(
            encode(&Subject { versions, settings }),
            format!(r#"{{"v":1,"r":{{{stored},{stored_settings}}}}}"#)
        );
        let state = State { last_id: 2, bytes: 3, settings };
        assert_eq!(encode(&state), format!(r#"{{"v":1,"r":{{"last_id":2,"bytes":3,{stored_settings}}}}}"#));
        let references = vec![Reference { name: "n".into(), subject: "s".into(), version: 1 }];
        assert_eq!(
            encode(&Schema { guid: "g".into(), ..Schema::new(Format::Json, "{}".into(), references) }),
            r#"{"v":1,"r":{"format":"JSON","text":"{}","references":[{"name":"n","subject":"s","version":1}],"guid":"g"}}"#
        );
    }
}
