//! Copies one subject of the source's registry, with its ids, GUIDs, version numbers and compatibility level.

use super::registry::{Latest, Registry, RemoteVersion};
use anyhow::{Context as _, Result, anyhow, ensure};
use geminga_broker_schema::subjects::{
    Imported, Origin, Reference, Schema, SubjectError, Subjects, Version, registration, settings,
};

/// The longest chain of references.
const DEPTH_MAX: usize = 200;

/// A version of the source that is about to be registered here.
struct Fetched {
    subject: String,
    imported: Imported,
    schema: Schema,
}

/// One copy of a subject. It deletes nothing that was copied before.
pub(super) struct SubjectCopy<'a> {
    registry: &'a Registry<'a>,
    own: &'a Subjects,
    /// The ids of the source that it has met.
    pub(super) ids: Vec<u32>,
    has_guids: bool,
}

pub(super) async fn copy_level(registry: &Registry<'_>, own: &Subjects, subject: Option<&str>) -> Result<()> {
    let level = registry.level(subject).await?;
    if level.is_some() && settings::settings(own, subject).await?.compatibility != level {
        settings::configure(own, subject, false, &|it| it.compatibility = level).await?;
    }
    Ok(())
}

impl<'a> SubjectCopy<'a> {
    pub(super) fn new(registry: &'a Registry<'a>, own: &'a Subjects) -> Self {
        Self { registry, own, ids: Vec::new(), has_guids: false }
    }

    async fn own_versions(&self, subject: &str) -> Result<Vec<Version>> {
        match self.own.versions(subject, true).await {
            Err(SubjectError::SubjectNotFound(_)) => Ok(Vec::new()),
            versions => Ok(versions?),
        }
    }

    /// Adds the versions that are missing here. `checks_latest` also compares the latest one, which differs if
    /// the source has deleted the subject permanently and used its name again. Returns the copy of the latest version.
    pub(super) async fn run(&mut self, subject: &str, checks_latest: bool) -> Result<Option<Latest>> {
        let mut numbers = self.registry.numbers(subject).await?;
        let latest = numbers.last().copied();
        let mut copied = self.own_versions(subject).await?;
        copied.retain(|version| numbers.remove(&version.number));
        self.ids.extend(copied.iter().map(|version| version.id));
        numbers.extend(latest.filter(|_| checks_latest));
        let mut outcome = Ok(());
        for number in numbers {
            outcome = outcome.and(self.copy_version(subject, number).await);
        }
        // Release 0.3 has copied schemas without their GUIDs.
        for version in copied {
            if self.has_guids && self.own.schema(version.id).await?.source_guid.is_none() {
                outcome = outcome.and(self.copy_version(subject, version.number).await);
            }
        }
        outcome.and(copy_level(self.registry, self.own, Some(subject)).await)?;
        let copy =
            self.own_versions(subject).await?.into_iter().find(|version| Some(version.number) == latest);
        Ok(copy.map(|Version { number, id, .. }| Latest { number, id }))
    }

    /// Copies a version after those that it refers to.
    async fn copy_version(&mut self, subject: &str, number: u32) -> Result<()> {
        let copy = async {
            let mut stack = Vec::from_iter(self.fetch(subject, number).await?);
            while let Some(top) = stack.pop() {
                let Some(missing) = self.missing_reference(&top.schema).await? else {
                    registration::register(self.own, &top.subject, top.schema, top.imported).await?;
                    continue;
                };
                ensure!(
                    stack.len() < DEPTH_MAX,
                    "its references form a cycle, or more than {DEPTH_MAX} levels"
                );
                let Reference { subject, version, .. } = missing;
                let target = self
                    .fetch(&subject, version.try_into()?)
                    .await
                    .and_then(|it| it.context("it is missing"));
                stack.extend([
                    top,
                    target.with_context(|| format!("it refers to version {version} of {subject:?}"))?,
                ]);
            }
            anyhow::Ok(())
        };
        copy.await.with_context(|| format!("version {number}"))
    }

    async fn missing_reference(&self, schema: &Schema) -> Result<Option<Reference>> {
        for reference in schema.references.iter().filter(|it| it.version > 0) {
            let versions = self.own_versions(&reference.subject).await?;
            if versions.iter().all(|it| i64::from(it.number) != reference.version) {
                return Ok(Some(reference.clone()));
            }
        }
        Ok(None)
    }

    async fn fetch(&mut self, subject: &str, number: u32) -> Result<Option<Fetched>> {
        let Some(version) = self.registry.version(subject, number).await? else { return Ok(None) };
        let RemoteVersion { id, guid, schema, schema_type, references, rule_set, is_deleted } = version;
        self.ids.push(id);
        self.has_guids |= guid.is_some();
        let has_rules =
            rule_set.iter().flatten().any(|(_, rules)| rules.as_array().is_some_and(|it| !it.is_empty()));
        ensure!(!has_rules, "it has rules, which serializers would no longer apply");
        let mut references = references.unwrap_or_default();
        for reference in &mut references {
            let name = self.registry.unqualified(&reference.subject);
            reference.subject =
                name.map_err(|context| anyhow!("it refers to the context {context:?}"))?.to_owned();
        }
        let mut schema = Schema::new(schema_type.unwrap_or_default(), schema, references);
        schema.source_guid = guid.map(|it| it.to_ascii_lowercase());
        let imported = Imported { id: Some(id), number: Some(number), origin: Origin::Mirror { is_deleted } };
        Ok(Some(Fetched { subject: subject.to_owned(), imported, schema }))
    }
}
