//! Adds a schema to a subject, finds it there, or tests whether it could be added.

use super::error::SubjectError::{self, NotPermitted};
use super::parsed::{self, Submitted};
use super::queries::Selector;
use super::records::{Mode, Schema, Settings, Subject, Version};
use super::settings::writable;
use super::store::{
    ATTEMPTS, Change, Result, Subjects, guid_key, schema_bytes, schema_key, usage_key, version_bytes,
};
use futures::future::BoxFuture;
use geminga_broker_catalog::encode;
use std::collections::{BTreeMap, BTreeSet};

/// The most versions of a subject, including soft deleted ones. One record lists them.
const VERSIONS_MAX: usize = 5_000;
/// The most bytes that the subjects of a namespace take in the metadata store.
const NAMESPACE_BYTES_MAX: u64 = 64 << 20;
/// Clients read ids and version numbers as signed 32-bit numbers.
const NUMBER_MAX: u32 = i32::MAX as u32;

/// The numbers that a schema has in the registry that it is copied from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Imported {
    /// Its id.
    pub id: Option<u32>,
    /// Its version in the subject.
    pub number: Option<u32>,
    /// Who adds it.
    pub origin: Origin,
}

/// Who adds a schema. The broker's own copies need neither the import mode nor a check of compatibility.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Origin {
    /// A request.
    #[default]
    Client,
    /// The policy `schema-conversion`.
    Conversion,
    /// A mirror. What its source stores is accepted, even if it cannot be parsed here.
    Mirror {
        /// The version is soft deleted at the source.
        is_deleted: bool,
    },
}

impl Origin {
    fn is_mirror(self) -> bool {
        matches!(self, Self::Mirror { .. })
    }
}

/// The newest version of a subject that has this schema.
pub fn find<'a>(
    subjects: &'a Subjects,
    name: &'a str,
    schema: Schema,
    with_deleted: bool,
) -> BoxFuture<'a, Result<Version>> {
    Box::pin(async move {
        let subject = subjects.subject(name).await?;
        Selector::Latest.find(name, &subject, with_deleted)?;
        let guid = parsed::submit(subjects, name, schema, false).await?.schema.guid;
        subject.visible(with_deleted).rfind(|it| it.guid == guid).cloned().ok_or(SubjectError::SchemaNotFound)
    })
}

/// The conflicts of a schema with one version, or with those that the compatibility level names.
pub async fn test(
    subjects: &Subjects,
    name: &str,
    schema: Schema,
    only: Option<Selector>,
) -> Result<Vec<String>> {
    let mut subject = subjects.subject(name).await?;
    // The first version of a subject has nothing to conflict with.
    let is_first = subject.visible(false).next().is_none();
    if let Some(selector) = only.filter(|it| !(is_first && matches!(it, Selector::Latest))) {
        subject.versions = vec![selector.find(name, &subject, false)?.clone()];
    }
    let settings = subject.settings.within(subjects.state().await?.settings);
    check(subjects, &parsed::submit(subjects, name, schema, false).await?, &subject, settings).await
}

async fn check(
    subjects: &Subjects,
    submitted: &Submitted,
    subject: &Subject,
    settings: Settings,
) -> Result<Vec<String>> {
    let rule = settings.compatibility.unwrap_or_default().rule();
    let count = if rule.transitive { usize::MAX } else { usize::from(rule.backward || rule.forward) };
    parsed::conflicts(subjects, submitted, subject.visible(false).rev().take(count).collect(), rule).await
}

/// Returns the version of a subject that has this schema, after adding one if there is none.
pub fn register<'a>(
    subjects: &'a Subjects,
    name: &'a str,
    schema: Schema,
    imported: Imported,
) -> BoxFuture<'a, Result<Version>> {
    Box::pin(async move {
        let is_mirrored = imported.origin.is_mirror();
        let submitted = parsed::submit(subjects, name, schema, is_mirrored).await?;
        let is_same = |it: &&Version| {
            it.guid == submitted.schema.guid
                && imported.id.is_none_or(|id| id == it.id)
                && imported.number.is_none_or(|number| number == it.number)
        };
        let mut passed = None;
        for _ in 0..ATTEMPTS {
            let mut change = subjects.begin().await?;
            let subject = subjects.subject(name).await?;
            if let Some(version) = subject.visible(is_mirrored).rfind(is_same) {
                keep_source_guid(subjects, &mut change, version.id, &submitted.schema).await?;
                if change.writes.is_empty() || subjects.commit(change).await? {
                    return Ok(version.clone());
                }
                continue;
            }
            let settings = subject.settings.within(change.state.settings);
            match (writable(name, settings)?, imported.id) {
                (Mode::Import, Some(_)) => {}
                _ if imported.origin != Origin::Client => {}
                (Mode::Import, None) => {
                    return Err(NotPermitted(format!("Subject {name} is not in read-write mode")));
                }
                (_, Some(_)) => return Err(NotPermitted(format!("Subject {name} is not in import mode"))),
                // A conflict with the change of another subject must not repeat the comparison.
                _ if passed.as_ref().is_some_and(|it| *it == (subject.clone(), settings)) => {}
                _ => {
                    let conflicts = check(subjects, &submitted, &subject, settings).await?;
                    if !conflicts.is_empty() {
                        return Err(SubjectError::Incompatible(conflicts));
                    }
                    passed = Some((subject.clone(), settings));
                }
            }
            let added = add(subjects, &mut change, name, subject, &submitted.schema, imported).await;
            let is_final = if added.is_ok() {
                subjects.commit(change).await?
            } else {
                subjects.is_current(change).await?
            };
            if is_final {
                return added;
            }
        }
        Err(SubjectError::Interrupted)
    })
}

/// Lets clients find the schema `id` by the GUID that `schema` has at its source, if any.
async fn keep_source_guid(subjects: &Subjects, change: &mut Change, id: u32, schema: &Schema) -> Result<()> {
    let Some(guid) = &schema.source_guid else { return Ok(()) };
    if subjects.read::<u32>(&guid_key(guid)).await?.is_none() {
        change.writes.insert(guid_key(guid), Some(encode(&id)));
    }
    if let Some(stored) = subjects.stored_schema(id).await?.filter(|it| it.source_guid.is_none()) {
        let before = schema_bytes(&stored);
        let stored = Schema { source_guid: Some(guid.clone()), ..stored };
        change.state.bytes += schema_bytes(&stored) - before;
        change.writes.insert(schema_key(id), Some(encode(&stored)));
    }
    Ok(())
}

/// Finds or stores the schema, and returns its id.
async fn store(
    subjects: &Subjects,
    change: &mut Change,
    schema: &Schema,
    wanted: Option<u32>,
) -> Result<u32> {
    let known: Option<u32> = subjects.read(&guid_key(&schema.guid)).await?;
    let id = wanted.or(known).unwrap_or(change.state.last_id + 1);
    match subjects.stored_schema(id).await? {
        Some(stored) if stored.guid == schema.guid => return Ok(id),
        Some(_) => return Err(NotPermitted(format!("another schema has the id {id}"))),
        None if id > NUMBER_MAX => return Err(NotPermitted("all schema ids are used up".into())),
        None => {}
    }
    change.writes.insert(schema_key(id), Some(encode(schema)));
    change.writes.insert(guid_key(&schema.guid), Some(encode(&known.unwrap_or(id))));
    change.state.last_id = change.state.last_id.max(id);
    change.growth += schema_bytes(schema);
    change.state.bytes += schema_bytes(schema);
    Ok(id)
}

async fn add(
    subjects: &Subjects,
    change: &mut Change,
    name: &str,
    mut subject: Subject,
    schema: &Schema,
    imported: Imported,
) -> Result<Version> {
    let next = subject.versions.last().map_or(1, |it| it.number + 1);
    let number = imported.number.unwrap_or(next);
    if imported.id.is_none() && number != next {
        return Err(SubjectError::Invalid(format!("the next version is {next}, not {number}")));
    }
    let id = store(subjects, change, schema, imported.id).await?;
    keep_source_guid(subjects, change, id, schema).await?;
    let is_mirrored = imported.origin.is_mirror();
    // The new version takes the place of soft deleted ones with the same schema.
    let is_replaced = |it: &mut Version| it.deleted && it.id == id && it.referrers.is_empty() && !is_mirrored;
    let replaced = subject.versions.extract_if(.., is_replaced).count();
    let Err(at) = subject.versions.binary_search_by_key(&number, |it| it.number) else {
        return Err(NotPermitted(format!("the subject already has a version {number}")));
    };
    let deleted = imported.origin == Origin::Mirror { is_deleted: true };
    let version = Version { number, id, guid: schema.guid.clone(), deleted, referrers: BTreeSet::new() };
    subject.versions.insert(at, version.clone());
    change.state.bytes =
        (change.state.bytes + version_bytes(name)).saturating_sub(replaced as u64 * version_bytes(name));
    if subject.versions.len() > VERSIONS_MAX
        || number > NUMBER_MAX
        || change.state.bytes > NAMESPACE_BYTES_MAX
    {
        let limits =
            "a subject has at most 5000 versions, and a namespace 64 MiB of schemas. Delete some permanently";
        return Err(NotPermitted(limits.into()));
    }
    change.growth += version_bytes(name);
    change.writes.insert(usage_key(id, name), Some(Default::default()));
    let mut changed = BTreeMap::from([(name, subject)]);
    for reference in &schema.references {
        let mut target = match changed.remove(reference.subject.as_str()) {
            Some(target) => target,
            None => subjects.subject(&reference.subject).await?,
        };
        let live = target
            .versions
            .iter_mut()
            .find(|it| i64::from(it.number) == reference.version && (is_mirrored || !it.deleted));
        let deleted = || SubjectError::Invalid(format!("the reference {} has been deleted", reference.name));
        live.ok_or_else(deleted)?.referrers.insert(id);
        changed.insert(&reference.subject, target);
    }
    changed.iter().for_each(|(name, subject)| change.put_subject(name, subject));
    Ok(version)
}
