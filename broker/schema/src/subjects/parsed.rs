//! Loads the schemas that a schema refers to, and parses and compares them in the tenant pool.

use super::error::SubjectError::{self, Invalid};
use super::queries::Selector;
use super::records::{Format, Reference, Schema, Version};
use super::store::{Result, Subjects};
use crate::avro::{self, AvroSchema, Budget, Unreadable};
use crate::compatibility::Rule;
use crate::error::{DATA_BYTES_MAX, excerpt};
use crate::json_schema::{self, JsonSchema};
use crate::proto_file::{self, ProtoFile};
use aws_lc_rs::digest;
use geminga_common::tenant_pool::Turn;
use std::collections::HashSet;
use std::sync::Arc;

/// The most direct references. Each one is a write in the transaction that registers the schema.
const REFERENCES_MAX: usize = 100;
/// The most schemas that one refers to, directly or not, and their most bytes.
const DEPENDENCIES_MAX: usize = 200;
const DEPENDENCY_BYTES_MAX: usize = 8 << 20;
/// The most bytes of stored schemas that one request compares a schema with.
const COMPARED_BYTES_MAX: usize = 32 << 20;

/// The name and text of each schema that one refers to. Each comes after those that it refers to itself.
type Dependencies = Vec<(String, String)>;

enum Parsed {
    Avro(Box<AvroSchema>),
    Protobuf(ProtoFile),
    Json(JsonSchema),
}

impl Parsed {
    fn new(schema: &Schema, dependencies: Dependencies) -> std::result::Result<Self, String> {
        Ok(match schema.format {
            Format::Avro => Self::Avro(Box::new(AvroSchema::with_references(&schema.text, &dependencies)?)),
            Format::Protobuf => Self::Protobuf(ProtoFile::compile(&schema.text, dependencies)?),
            Format::Json => Self::Json(JsonSchema::parse(&schema.text, &dependencies)?),
        })
    }

    /// The form in which a schema is stored, with its hash.
    fn stored(&self, mut schema: Schema) -> Schema {
        let (text, identity) = match self {
            Self::Avro(parsed) => (avro::compact(&schema.text), parsed.identity()),
            Self::Protobuf(file) => (file.text().to_owned(), file.identity().to_owned()),
            Self::Json(parsed) => (avro::compact(&schema.text), parsed.identity()),
        };
        schema.guid = hash(&schema, &identity);
        schema.text = text;
        schema
    }

    fn can_read(&self, writer: &Self, budget: &mut Budget) -> std::result::Result<(), Unreadable> {
        match (self, writer) {
            (Self::Avro(reader), Self::Avro(writer)) => avro::can_read(reader, writer, budget),
            (Self::Protobuf(reader), Self::Protobuf(writer)) => reader.can_read(writer, budget),
            (Self::Json(reader), Self::Json(writer)) => reader.can_read(writer, budget),
            _ => Err(Unreadable::Because("the schema type differs".into())),
        }
    }
}

/// A hash in the form of a GUID. `identity` stands for the schema's text.
fn hash(schema: &Schema, identity: &str) -> String {
    let mut references: Vec<_> =
        schema.references.iter().map(|it| (&it.name, &it.subject, it.version)).collect();
    references.sort_unstable();
    let hashed = serde_json::json!([schema.format, identity, references]).to_string();
    let hashed = digest::digest(&digest::SHA256, hashed.as_bytes());
    let hex = |range: std::ops::Range<usize>| {
        hashed.as_ref()[range].iter().map(|it| format!("{it:02x}")).collect::<String>()
    };
    [0..4, 4..6, 6..8, 8..10, 10..16].map(hex).join("-")
}

/// An accepted schema from a request. It holds the tenant's turn.
pub(super) struct Submitted {
    /// As it would be stored.
    pub(super) schema: Schema,
    /// An error only for a schema that a mirror copies or has copied.
    parsed: std::result::Result<Arc<Parsed>, String>,
    turn: Turn,
}

fn too_complex() -> SubjectError {
    Invalid(
        "it is too complex to compare with the stored versions. Simplify it, or set the level NONE".into(),
    )
}

/// Applies the limits that a stored schema may exceed.
fn check_new(schema: &Schema, dependencies: &Dependencies) -> std::result::Result<(), String> {
    match schema.format {
        Format::Avro => avro::check_new(schema.text.as_bytes(), dependencies),
        Format::Protobuf => proto_file::check_new(&schema.text, dependencies),
        Format::Json => json_schema::check_new(&schema.text, dependencies),
    }
}

/// If a stored schema is within the limits, other references must not take its text past them.
async fn is_within_limits(subjects: &Subjects, turn: &Turn, stored: &Schema) -> Result<bool> {
    let dependencies = dependencies(subjects, stored).await?;
    let stored = stored.clone();
    Ok(turn.run(move || check_new(&stored, &dependencies).is_ok()).await?)
}

/// The schema with this text among a subject's newest versions. Serializers register their schema at every start.
async fn with_same_text(
    subjects: &Subjects,
    turn: &Turn,
    name: &str,
    schema: &Schema,
) -> Result<Option<Schema>> {
    const SEARCHED_MAX: usize = 32;
    let text = schema.text.clone();
    let compact = turn.run(move || avro::compact(&text)).await?;
    for version in subjects.subject(name).await?.visible(true).rev().take(SEARCHED_MAX) {
        let stored = subjects.schema(version.id).await?;
        if stored.format == schema.format && (stored.text == schema.text || stored.text == compact) {
            return Ok(Some(stored));
        }
    }
    Ok(None)
}

async fn referenced(subjects: &Subjects, reference: &Reference, with_deleted: bool) -> Result<Version> {
    let Reference { subject, version, .. } = reference;
    let missing =
        || Invalid(format!("it refers to version {version} of '{}', which does not exist", excerpt(subject)));
    let selector = Selector::of_number(*version).ok_or_else(missing)?;
    let record = subjects.subject(subject).await?;
    selector.find(subject, &record, with_deleted).cloned().map_err(|_| missing())
}

async fn dependencies(subjects: &Subjects, schema: &Schema) -> Result<Dependencies> {
    let mut all = Vec::new();
    let mut seen = HashSet::new();
    let mut bytes = 0;
    // A schema's text is pushed below its own references, and is taken after them.
    let mut stack: Vec<_> = schema.references.iter().rev().map(|it| (it.clone(), None)).collect();
    while let Some((reference, text)) = stack.pop() {
        if let Some(text) = text {
            all.push((reference.name, text));
        } else if seen.insert(reference.name.clone()) {
            let target = subjects.schema(referenced(subjects, &reference, true).await?.id).await?;
            bytes += target.text.len();
            if seen.len() > DEPENDENCIES_MAX || bytes > DEPENDENCY_BYTES_MAX {
                return Err(Invalid("it refers to more than 200 schemas or 8 MiB".into()));
            }
            if target.format != schema.format {
                return Err(Invalid(format!(
                    "the reference '{}' has another schema type",
                    excerpt(&reference.name)
                )));
            }
            stack.push((reference, Some(target.text)));
            stack.extend(target.references.into_iter().rev().map(|it| (it, None)));
        }
    }
    Ok(all)
}

/// Validates a schema for a subject, and resolves its references to the latest versions. A mirrored schema that is
/// not valid here is accepted as a text.
pub(super) async fn submit(
    subjects: &Subjects,
    name: &str,
    mut schema: Schema,
    is_mirrored: bool,
) -> Result<Submitted> {
    if schema.text.len() > DATA_BYTES_MAX || schema.references.len() > REFERENCES_MAX {
        return Err(Invalid(format!(
            "it has more than {DATA_BYTES_MAX} bytes or {REFERENCES_MAX} references"
        )));
    }
    // Editors on Windows may start a file with a byte-order mark.
    schema.text = schema.text.trim_start_matches('\u{feff}').to_owned();
    for reference in &mut schema.references {
        reference.version = referenced(subjects, reference, is_mirrored).await?.number.into();
    }
    let turn = subjects.turn().await;
    let dependencies = dependencies(subjects, &schema).await?;
    let unchecked = schema.clone();
    let given = dependencies.clone();
    let check = move || check_new(&unchecked, &given).and_then(|()| parse(unchecked, given));
    let reason = match turn.run(check).await? {
        Ok((schema, parsed)) => return Ok(Submitted { schema, parsed: Ok(parsed), turn }),
        Err(reason) => reason,
    };
    let Some(stored) = with_same_text(subjects, &turn, name, &schema).await? else {
        if !is_mirrored {
            return Err(Invalid(reason));
        }
        schema.guid = hash(&schema, &schema.text);
        return Ok(Submitted { schema, parsed: Err(reason), turn });
    };
    if stored.references != schema.references
        && !is_mirrored
        && is_within_limits(subjects, &turn, &stored).await?
    {
        return Err(Invalid(reason));
    }
    let unchecked = schema.clone();
    let parsed = turn.run(move || parse(unchecked, dependencies)).await?;
    if stored.references == schema.references {
        let schema = Schema { source_guid: schema.source_guid, ..stored };
        return Ok(Submitted { schema, parsed: parsed.map(|(_, parsed)| parsed), turn });
    }
    let (schema, parsed) = parsed.map_err(Invalid)?;
    Ok(Submitted { schema, parsed: Ok(parsed), turn })
}

/// A schema as it would be stored, and parsed.
fn parse(schema: Schema, dependencies: Dependencies) -> std::result::Result<(Schema, Arc<Parsed>), String> {
    let parsed = Parsed::new(&schema, dependencies)?;
    Ok((parsed.stored(schema), Arc::new(parsed)))
}

/// The conflicts with the first of `versions` that has any.
pub(super) async fn conflicts(
    subjects: &Subjects,
    submitted: &Submitted,
    versions: Vec<&Version>,
    rule: Rule,
) -> Result<Vec<String>> {
    let mut budget = Budget::default();
    let mut bytes = 0;
    for Version { id, number, .. } in versions {
        let stored = subjects.schema(*id).await?;
        let new = submitted.parsed.clone().map_err(Invalid)?;
        let number = *number;
        let dependencies = dependencies(subjects, &stored).await?;
        bytes += stored.text.len() + dependencies.iter().map(|(_, text)| text.len()).sum::<usize>();
        if bytes > COMPARED_BYTES_MAX {
            return Err(too_complex());
        }
        let compare = move || -> Result<(Vec<String>, Budget)> {
            let old = Parsed::new(&stored, dependencies).map_err(|reason| {
                Invalid(format!("it cannot be compared with version {number}: {reason}. Set the level NONE"))
            })?;
            let mut conflicts = Vec::new();
            let backward =
                (rule.backward, &*new, &old, format!("it cannot read the data of version {number}"));
            let forward = (rule.forward, &old, &*new, format!("version {number} cannot read its data"));
            for (_, reader, writer, problem) in [backward, forward].into_iter().filter(|it| it.0) {
                match reader.can_read(writer, &mut budget) {
                    Ok(()) => {}
                    Err(Unreadable::Because(reason)) => conflicts.push(format!("{problem}: {reason}")),
                    Err(Unreadable::TooComplex) => return Err(too_complex()),
                }
            }
            Ok((conflicts, budget))
        };
        match submitted.turn.run(compare).await?? {
            (conflicts, left) if conflicts.is_empty() => budget = left,
            (conflicts, _) => return Ok(conflicts),
        }
    }
    Ok(Vec::new())
}

/// A Protobuf schema as a base64 `FileDescriptorProto`. Other schemas have only their text.
pub async fn serialized(subjects: &Subjects, schema: Schema) -> Result<String> {
    if schema.format != Format::Protobuf {
        return Ok(schema.text);
    }
    let turn = subjects.turn().await;
    let dependencies = dependencies(subjects, &schema).await?;
    let compile = move || ProtoFile::compile(&schema.text, dependencies).map(|file| file.serialized());
    turn.run(compile).await?.map_err(Invalid)
}

/// Runs `parse` with a stored schema and those that it refers to.
pub(crate) async fn with_parsed<T: Send + 'static>(
    subjects: &Subjects,
    id: u32,
    parse: fn(Schema, Dependencies) -> T,
) -> Result<T> {
    let turn = subjects.turn().await;
    let schema = subjects.schema(id).await?;
    let dependencies = dependencies(subjects, &schema).await?;
    Ok(turn.run(move || parse(schema, dependencies)).await?)
}
