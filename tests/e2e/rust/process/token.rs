//! `geminga token`: keys, tokens and their display.

use super::says;
use anyhow::{Result, ensure};
use geminga_tests::process::run;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Runs `geminga token`, with file names that start with `@` placed in `dir`.
fn try_token(dir: &Path, line: &str) -> Result<(bool, String, String)> {
    let place = |word: &str| {
        word.strip_prefix('@').map_or(word.to_owned(), |name| dir.join(name).display().to_string())
    };
    let words: Vec<String> = ["token"].into_iter().chain(line.split(' ')).map(place).collect();
    run(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Runs `geminga token`, which must succeed, and returns its output.
pub(super) fn token(dir: &Path, line: &str) -> Result<String> {
    let (succeeded, output, error) = try_token(dir, line)?;
    ensure!(succeeded, "{line}: {error}");
    Ok(output)
}

fn refusal(dir: &Path, line: &str) -> Result<String> {
    let (succeeded, output, error) = try_token(dir, line)?;
    ensure!(!succeeded && output.is_empty(), "{line}: {output}");
    Ok(error)
}

#[test]
fn a_key_signs_with_the_algorithm_that_it_was_created_for() -> Result<()> {
    for algorithm in ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384"] {
        let dir = tempfile::tempdir()?;
        let (key, public) = match algorithm.starts_with("HS") {
            true => ("--secret-key-file @key", ""),
            false => ("--private-key-file @key", " --public-key-file @public"),
        };
        token(dir.path(), &format!("create-key --algorithm {algorithm} {key}{public}"))?;
        for file in std::fs::read_dir(&dir)? {
            assert_eq!(file?.metadata()?.permissions().mode() & 0o777, 0o600);
        }
        let signed =
            token(dir.path(), &format!("create --subject app --audience prod --expires-in 30d {key}"))?;
        std::fs::write(dir.path().join("token"), signed)?;
        let shown = token(dir.path(), "show @token")?;
        says(&shown, &[algorithm, r#""sub":"app""#, r#""aud":"prod""#, "(in 30 days)", "was not verified"])?;
    }
    Ok(())
}

#[test]
fn unusable_input_is_refused_and_no_file_is_overwritten() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    std::fs::write(dir.join("short"), "canary")?;
    token(dir, "create-key --secret-key-file @secret")?;
    for (line, reason) in [
        ("create-key --secret-key-file @short", "exists"),
        ("create-key --algorithm ES256 --private-key-file @new --public-key-file @short", "exists"),
        ("create-key --algorithm RS256 --secret-key-file @new", "needs a key pair"),
        ("create --subject a --secret-key-file @short", "at least 32 bytes"),
        ("create --subject a --private-key-file @short", "PKCS#8"),
        ("create --subject a --secret-key-file @missing", "missing"),
        ("create --subject a --secret-key-file @secret --algorithm HS512", "allows only [HS256]"),
        ("show @short", "not a JSON Web Token"),
        ("show eyJcanary.a.b", "must be a file"),
        ("show", "not a JSON Web Token"),
    ] {
        let error = refusal(dir, line)?;
        says(&error, &["GM-7011", reason])?;
        ensure!(!error.contains("canary"), "{error}");
    }
    says(&refusal(dir, "create --subject a --secret-key-file @secret --expires-in 0s")?, &["--expires-in"])?;
    assert_eq!(std::fs::read(dir.join("short"))?, b"canary");
    ensure!(!dir.join("new").exists(), "half of a key pair was left behind");
    Ok(())
}
