//! The length of the manual, without the pages that are for look-up or for contributors.

use anyhow::{Result, ensure};

const WORDS_MAX: usize = 45_000;

/// Whether a file's words count towards the limit.
pub(crate) fn is_counted(name: &str) -> bool {
    let is_exempt = name.starts_with("docs/reference/") || name.starts_with("docs/internals/");
    name.starts_with("docs/") && name.ends_with(".md") && !is_exempt
}

/// Counts words as `wc -w` does.
pub(crate) fn check_length(pages: &[String]) -> Result<()> {
    let words: usize = pages.iter().map(|page| page.split_ascii_whitespace().count()).sum();
    ensure!(
        words <= WORDS_MAX,
        "docs/ has {words} words outside reference and internals, and may have {WORDS_MAX}. Remove repetition"
    );
    Ok(())
}

#[test]
fn one_word_too_many_fails() {
    let half = "two words\n".repeat(WORDS_MAX / 4);
    assert!(check_length(&[half.clone(), half.clone()]).is_ok());
    assert!(check_length(&[half.clone(), half + "more"]).is_err());
    assert!(is_counted("docs/README.md") && is_counted("docs/guides/logs.md"));
    let others = ["README.md", "docs/guides/logs.py", "docs/reference/cli.md", "docs/internals/testing.md"];
    assert!(!others.into_iter().any(is_counted));
}
