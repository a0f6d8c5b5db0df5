//! Soft deletion hides a version from its subject, but keeps its schema. Permanent deletion may follow.

use super::error::SubjectError;
use super::queries::Selector;
use super::records::{Settings, Subject, Version};
use super::settings::writable;
use super::store::{
    ATTEMPTS, Change, Result, Subjects, guid_key, schema_bytes, schema_key, usage_key, version_bytes,
};
use futures::future::BoxFuture;

/// The versions that a deletion is about. Fails unless all are in the state that it needs.
fn selected(name: &str, subject: &Subject, only: Option<Selector>, permanent: bool) -> Result<Vec<Version>> {
    let has_live = subject.visible(false).next().is_some();
    let with_deleted = permanent || !has_live || only != Some(Selector::Latest);
    let found = only.unwrap_or(Selector::Latest).find(name, subject, with_deleted)?;
    let is_live = if only.is_some() { !found.deleted } else { has_live };
    let is_one = only.is_some();
    match (is_live, permanent) {
        (true, true) => Err(SubjectError::NotSoftDeleted(is_one)),
        (false, false) => Err(SubjectError::SoftDeleted(is_one)),
        _ if is_one => Ok(vec![found.clone()]),
        _ => Ok(subject.visible(permanent).cloned().collect()),
    }
}

/// Deletes one version of a subject, or all. Returns their numbers.
pub fn delete<'a>(
    subjects: &'a Subjects,
    name: &'a str,
    only: Option<Selector>,
    permanent: bool,
) -> BoxFuture<'a, Result<Vec<u32>>> {
    Box::pin(async move {
        let _turn = subjects.turn().await;
        for _ in 0..ATTEMPTS {
            let mut change = subjects.begin().await?;
            let mut subject = subjects.subject(name).await?;
            let versions = selected(name, &subject, only, permanent)?;
            writable(name, subject.settings.within(change.state.settings))?;
            for version in &versions {
                check_unreferenced(subjects, name, version, permanent).await?;
            }
            let numbers: Vec<u32> = versions.iter().map(|it| it.number).collect();
            if permanent {
                // One transaction could not hold the schemas of all versions.
                for number in numbers.iter().rev() {
                    purge(subjects, name, *number).await?;
                }
                return Ok(numbers);
            }
            subject
                .versions
                .iter_mut()
                .for_each(|it| it.deleted |= numbers.binary_search(&it.number).is_ok());
            if subject.visible(false).next().is_none() {
                subject.settings = Settings::default();
            }
            change.put_subject(name, &subject);
            if subjects.commit(change).await? {
                return Ok(numbers);
            }
        }
        Err(SubjectError::Interrupted)
    })
}

/// A soft deleted schema can still be read by its id, so the versions that it refers to must stay.
async fn check_unreferenced(
    subjects: &Subjects,
    name: &str,
    version: &Version,
    permanent: bool,
) -> Result<()> {
    let is_free = subjects.referrers(name, version, permanent).await?.is_empty();
    is_free.then_some(()).ok_or(SubjectError::Referenced(version.number))
}

/// Removes a soft deleted version, if it still exists.
async fn purge(subjects: &Subjects, name: &str, number: u32) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let mut change = subjects.begin().await?;
        let mut subject = subjects.subject(name).await?;
        let Some(at) = subject.versions.iter().position(|it| it.number == number && it.deleted) else {
            return Ok(());
        };
        let version = subject.versions.remove(at);
        check_unreferenced(subjects, name, &version, true).await?;
        change.state.bytes = change.state.bytes.saturating_sub(version_bytes(name));
        if subject.versions.iter().all(|it| it.id != version.id) {
            release(subjects, &mut change, name, version.id).await?;
        }
        change.put_subject(name, &subject);
        if subjects.commit(change).await? {
            return Ok(());
        }
    }
    Err(SubjectError::Interrupted)
}

/// Ends a subject's use of a schema, and deletes the schema if that was the last.
async fn release(subjects: &Subjects, change: &mut Change, name: &str, id: u32) -> Result<()> {
    change.writes.insert(usage_key(id, name), None);
    if subjects.users_of(id).await? == [name]
        && let Some(schema) = subjects.stored_schema(id).await?
    {
        change.writes.insert(schema_key(id), None);
        change.state.bytes = change.state.bytes.saturating_sub(schema_bytes(&schema));
        for guid in std::iter::once(&schema.guid).chain(&schema.source_guid) {
            if subjects.read(&guid_key(guid)).await? == Some(id) {
                change.writes.insert(guid_key(guid), None);
            }
        }
    }
    Ok(())
}
