//! The error for a file of a backup that is missing or corrupt.

use crate::output::note;
use anyhow::Result;
use geminga_common::error::Code;
use std::fmt::{self, Display};

#[derive(Debug)]
pub(super) struct Damage {
    /// The file's name within its place.
    pub(super) name: String,
    /// Its full name, and what is wrong.
    pub(super) text: String,
}

impl Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: the backup is damaged: {}", Code::BACKUP_DAMAGED, self.text)
    }
}

impl std::error::Error for Damage {}

/// Separates damage from other errors.
pub(super) fn split_damage<T>(result: Result<T>) -> Result<Result<T, Damage>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(error) => error.downcast().map(Err),
    }
}

/// Turns damage into a note and `None`.
pub(super) fn skip_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    Ok(split_damage(result)?.inspect_err(|damage| note(format_args!("Not using {}", damage.text))).ok())
}
