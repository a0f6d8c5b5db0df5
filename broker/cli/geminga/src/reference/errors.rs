//! Generates `docs/reference/errors.md` from the error catalogue.

use super::{row, table_head};
use geminga_common::error::CATALOGUE;

const INTRODUCTION: &str = "\
# Error codes

Fatal errors, many log lines and the wait reasons in topic stats carry a code, such as `GM-6006`. A code
never changes its meaning, so alerts and scripts should match the code and not the text.

Errors that Pulsar also has usually reach clients with Pulsar's status and without a code. Their codes are
reserved and are listed here too.
";

/// The heading in `docs/reference/errors.md` for the error codes that start with `digit`.
fn group_title(digit: u16) -> &'static str {
    match digit {
        1 => "Names and requests",
        2 => "Topics and clients",
        3 => "Limits",
        4 => "Storage",
        5 => "Metadata and cluster",
        6 => "Start-up and configuration",
        7 => "Access",
        _ => "Internal errors",
    }
}

pub(super) fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for group in CATALOGUE.chunk_by(|a, b| a.code.number() / 1000 == b.code.number() / 1000) {
        page += &format!("\n## {}\n", group_title(group[0].code.number() / 1000));
        page += &table_head(&["Code", "Meaning", "What to do"]);
        for entry in group {
            page += &row(&[&format!("`{}`", entry.code), entry.text, entry.advice]);
        }
    }
    page
}
