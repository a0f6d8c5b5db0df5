//! Reads subjects, versions and schemas.

use super::error::SubjectError;
use super::records::{Schema, Subject, Version};
use super::store::{Result, Subjects, guid_key};

/// One version of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Selector {
    /// The one with the highest number.
    Latest,
    /// The one with this number.
    Number(u32),
}

impl Selector {
    /// Converts a number from 1 to 2³¹ − 1, or -1 for the latest.
    #[must_use]
    pub fn of_number(number: i64) -> Option<Self> {
        let positive = i32::try_from(number).ok().filter(|it| *it > 0);
        if number == -1 { Some(Self::Latest) } else { positive.map(|it| Self::Number(it as u32)) }
    }

    pub(super) fn find<'a>(
        self,
        name: &str,
        subject: &'a Subject,
        with_deleted: bool,
    ) -> Result<&'a Version> {
        let latest = subject.visible(with_deleted).next_back();
        match (self, latest.ok_or_else(|| SubjectError::SubjectNotFound(name.to_owned()))?) {
            (Self::Latest, latest) => Ok(latest),
            (Self::Number(number), _) => subject
                .visible(with_deleted)
                .find(|it| it.number == number)
                .ok_or(SubjectError::VersionNotFound(number)),
        }
    }
}

impl Subjects {
    /// The subjects whose names start with `start`, each with all its versions.
    pub async fn list(&self, start: &str) -> Result<Vec<(String, Vec<Version>)>> {
        let subjects =
            self.subjects(start).await?.into_iter().map(|(name, subject)| (name, subject.versions));
        Ok(subjects.filter(|(_, versions)| !versions.is_empty()).collect())
    }

    /// The versions of a subject, in ascending order. Fails if there are none.
    pub async fn versions(&self, name: &str, with_deleted: bool) -> Result<Vec<Version>> {
        let subject = self.subject(name).await?;
        Selector::Latest.find(name, &subject, with_deleted)?;
        Ok(subject.visible(with_deleted).cloned().collect())
    }

    /// One version of a subject.
    pub async fn version(&self, name: &str, selector: Selector, with_deleted: bool) -> Result<Version> {
        selector.find(name, &self.subject(name).await?, with_deleted).cloned()
    }

    /// The schema with this id. It stays until all its versions are deleted permanently.
    pub async fn schema(&self, id: u32) -> Result<Schema> {
        self.stored_schema(id).await?.ok_or(SubjectError::SchemaNotFound)
    }

    /// The highest id that was ever used.
    pub(crate) async fn last_id(&self) -> Result<u32> {
        Ok(self.state().await?.last_id)
    }

    /// The id of the schema with this hash.
    pub async fn id_of(&self, guid: &str) -> Result<u32> {
        self.read(&guid_key(guid)).await?.ok_or(SubjectError::SchemaNotFound)
    }

    /// The subjects that have a schema, even in a soft deleted version.
    pub async fn subjects_of(&self, id: u32) -> Result<Vec<String>> {
        self.users_of(id).await
    }

    /// The subject and number of each version that has a schema.
    pub async fn versions_of(&self, id: u32, with_deleted: bool) -> Result<Vec<(String, u32)>> {
        let mut all = Vec::new();
        for name in self.users_of(id).await? {
            let subject = self.subject(&name).await?;
            all.extend(
                subject.visible(with_deleted).filter(|it| it.id == id).map(|it| (name.clone(), it.number)),
            );
        }
        Ok(all)
    }

    /// The ids of the schemas that refer to a version and are themselves in a subject.
    pub async fn referrers(&self, name: &str, version: &Version, with_deleted: bool) -> Result<Vec<u32>> {
        let mut ids = Vec::new();
        for id in version.referrers.iter().copied() {
            // An import may have given the id of a deleted schema to another.
            let references = self.stored_schema(id).await?.map(|it| it.references).unwrap_or_default();
            if references.iter().any(|it| it.subject == name && it.version == i64::from(version.number))
                && !self.versions_of(id, with_deleted).await?.is_empty()
            {
                ids.push(id);
            }
        }
        Ok(ids)
    }
}
