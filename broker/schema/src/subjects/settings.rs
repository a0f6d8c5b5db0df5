//! The compatibility level and the mode, of a namespace or of one subject.

use super::error::SubjectError;
use super::records::{Mode, Settings};
use super::store::{ATTEMPTS, Result, Subjects};

/// The settings that a subject itself has, or the namespace.
pub async fn settings(subjects: &Subjects, subject: Option<&str>) -> Result<Settings> {
    Ok(match subject {
        Some(name) => subjects.subject(name).await?.settings,
        None => subjects.state().await?.settings,
    })
}

/// Changes the settings of a subject, which need not exist, or of the namespace. Returns the earlier ones. Without
/// `force`, the mode `IMPORT` needs it to have no versions.
pub async fn configure(
    subjects: &Subjects,
    name: Option<&str>,
    force: bool,
    edit: &(dyn Fn(&mut Settings) + Sync),
) -> Result<Settings> {
    let _turn = subjects.turn().await;
    for _ in 0..ATTEMPTS {
        let mut change = subjects.begin().await?;
        let inherited = change.state.settings;
        let mut subject = subjects.subject(name.unwrap_or_default()).await?;
        let settings = if name.is_some() { &mut subject.settings } else { &mut change.state.settings };
        let before = *settings;
        edit(settings);
        let after = *settings;
        let is_read_only =
            matches!(before.within(inherited).mode, Some(Mode::ReadOnly | Mode::ReadOnlyOverride));
        if is_read_only && (Settings { mode: before.mode, ..after }) != before {
            return Err(SubjectError::NotPermitted(
                "the configuration cannot change in a read-only mode".into(),
            ));
        }
        if after.mode == Some(Mode::Import) && before.mode != after.mode && !force {
            let others = if name.is_some() { Default::default() } else { subjects.subjects("").await? };
            if others.values().chain([&subject]).any(|it| it.visible(false).next().is_some()) {
                return Err(SubjectError::NotPermitted(
                    "cannot import, because subjects exist. Set force=true".into(),
                ));
            }
        }
        if let Some(name) = name {
            change.growth = if before == Settings::default() { super::store::version_bytes(name) } else { 0 };
            change.put_subject(name, &subject);
        }
        if after == before || subjects.commit(change).await? {
            return Ok(before);
        }
    }
    Err(SubjectError::Interrupted)
}

/// The mode of a subject, unless it is read-only.
pub(super) fn writable(name: &str, settings: Settings) -> Result<Mode> {
    match settings.mode.unwrap_or_default() {
        Mode::ReadOnly | Mode::ReadOnlyOverride => {
            Err(SubjectError::NotPermitted(format!("Subject {name} is in read-only mode")))
        }
        mode => Ok(mode),
    }
}
