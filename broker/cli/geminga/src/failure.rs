//! Formats fatal errors as one line: the code, what failed, and what to do.

use geminga_common::error::{Code, Coded};
use std::fmt::Display;
use std::io;
use std::path::Path;

/// Creates an error whose message starts with an error code, such as `GM-6006`.
pub(crate) fn coded(code: Code, text: impl Display) -> anyhow::Error {
    anyhow::anyhow!("{code}: {text}")
}

/// Joins the error and its causes into one line. A cause is omitted if the line already contains its text.
pub(crate) fn line(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain() {
        let text = cause.to_string();
        let text =
            text.split('\n').map(str::trim).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ");
        if !line.contains(&text) {
            line.push_str(if line.is_empty() { "" } else { ": " });
            line.push_str(&text);
        }
    }
    line
}

/// Converts an I/O error on `path` to an error with a `GM-` code and advice. `doing` names the operation,
/// such as "creating the data directory".
pub(crate) fn disk(error: &io::Error, doing: &str, path: &Path) -> anyhow::Error {
    let (code, help) = match error.kind() {
        io::ErrorKind::StorageFull => (Code::DISK_FULL, "the disk is full; free some space and start again"),
        io::ErrorKind::ReadOnlyFilesystem => (
            Code::READ_ONLY_DISK,
            "the file system is read-only; remount it read-write, or pass another --data-dir",
        ),
        io::ErrorKind::PermissionDenied => (
            Code::DATA_DIRECTORY_UNUSABLE,
            "access is denied; check the owner, mode and attributes (lsattr), and whether the file system is \
             read-only",
        ),
        io::ErrorKind::IsADirectory => (
            Code::DATA_DIRECTORY_UNUSABLE,
            "expected a file but found a directory; move it away and restore the file from a backup",
        ),
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => (
            Code::DATA_DIRECTORY_UNUSABLE,
            "the path is not a directory; move it away, or pass another --data-dir",
        ),
        _ => (Code::DATA_DIRECTORY_UNUSABLE, "I/O failed; check the path and its disk"),
    };
    coded(code, format_args!("{doing} {}: {help} ({error})", path.display()))
}

/// Adds the operation (`doing`) and `path` to an error that already has a `GM-` code and advice.
pub(crate) fn about(error: &impl Coded, doing: &str, path: &Path) -> anyhow::Error {
    coded(error.code(), format_args!("{doing} {}: {error}", path.display()))
}

/// Gives a start-up error a `GM-` code if it has none. An I/O error among its causes is reported as a problem
/// with the directory `dir`.
pub(crate) fn explain(error: anyhow::Error, dir: &Path) -> anyhow::Error {
    let texts: Vec<String> = error.chain().map(ToString::to_string).collect();
    let says = |words: &str| texts.iter().any(|text| text.contains(words));
    if texts.iter().any(|text| text.starts_with("GM-")) {
        return error;
    }
    let found = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    // Some errors contain the OS error only as text, so look for its number too.
    let kind = match found.map(io::Error::kind) {
        Some(kind) => kind,
        None if says("os error 28") => io::ErrorKind::StorageFull,
        None if says("os error 30") => io::ErrorKind::ReadOnlyFilesystem,
        None => return error.context(format!("{}: start-up failed", Code::INTERNAL)),
    };
    disk(&io::Error::new(kind, line(&error)), "starting in", dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context as _;

    #[test]
    fn an_error_is_one_line_without_repetition() {
        let error =
            anyhow::anyhow!("no\n such\n\nthing").context("GM-6005: opening x: no; such; thing").context("y");
        assert_eq!(line(&error), "y: GM-6005: opening x: no; such; thing");
    }

    #[test]
    fn a_full_disk_is_found_anywhere_in_the_chain() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let deep = Err::<(), _>(full()).context("a").context("b").unwrap_err();
        let text = line(&explain(deep, Path::new("/d")));
        assert!(
            text.starts_with("GM-4002") && text.contains("/d") && text.contains("free some space"),
            "{text}"
        );
        let text = line(&explain(anyhow::anyhow!("I/O error: (os error 30)"), Path::new("/d")));
        assert!(text.starts_with("GM-4003"), "{text}");
        let known = line(&explain(anyhow::anyhow!("GM-6001: taken").context("starting"), Path::new("/d")));
        assert_eq!(known, "starting: GM-6001: taken");
    }
}
