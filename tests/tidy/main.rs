//! Repository rules as tests: dependencies between packages and modules, file sizes, banned words and licences.
//!
//! Each checking function also has a test with bad input, to show that it can fail.
#![allow(clippy::disallowed_methods)] // reads the real repository

mod banned_words;
mod cycles;
mod imports;
mod layers;
mod licences;
mod unused_dependencies;

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The entries allowed in the repository root, besides dot-files.
const ROOT: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "LICENSE",
    "README.md",
    "broker",
    "bookie",
    "common",
    "deny.toml",
    "deploy",
    "docs",
    "proto",
    "tests",
];
const FILE_LINES_MAX: usize = 800;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_path_buf).unwrap_or_default()
}

/// Lists tracked files, and untracked files that are not ignored.
fn files() -> Result<Vec<String>> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()?;
    ensure!(output.status.success(), "git ls-files failed; tidy needs the repository");
    let mut names: Vec<String> = String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect();
    names.retain(|name| root().join(name).is_file());
    ensure!(names.len() > 50, "git lists {} files only", names.len());
    Ok(names)
}

fn read(name: &str) -> Result<String> {
    std::fs::read_to_string(root().join(name)).with_context(|| name.to_owned())
}

fn sources() -> Result<Vec<(String, String)>> {
    let names = files()?.into_iter().filter(|name| name.ends_with(".rs"));
    names.map(|name| read(&name).map(|text| (name, text))).collect()
}

fn none(what: &str, found: &[String]) -> Result<()> {
    ensure!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
    Ok(())
}

#[test]
fn packages_import_only_what_the_architecture_allows() -> Result<()> {
    let manifests: Vec<String> = files()?.into_iter().filter(|name| name.ends_with("/Cargo.toml")).collect();
    ensure!(manifests.len() >= 8, "only {manifests:?}");
    let mut wrong = Vec::new();
    for name in manifests {
        wrong.extend(imports::wrong(&name, &read(&name)?)?);
    }
    none("wrong arrows", &wrong)
}

#[test]
fn modules_form_no_cycle() -> Result<()> {
    assert_eq!(Vec::from_iter(cycles::find(&sources()?)), cycles::ALLOWED);
    Ok(())
}

#[test]
fn the_core_uses_no_sockets_and_no_type_is_scattered() -> Result<()> {
    let sources = sources()?;
    none("sockets in a protocol-neutral crate", &layers::sockets(&sources))?;
    none("waits or I/O in a pure crate", &layers::impurities(&sources))?;
    none("types with methods in too many files", &layers::scattered_types(&sources))
}

#[test]
fn every_dependency_is_used() -> Result<()> {
    let manifests = files()?.into_iter().filter(|name| name.ends_with("Cargo.toml"));
    let manifests = manifests.map(|name| read(&name).map(|text| (name, text))).collect::<Result<Vec<_>>>()?;
    none("unused dependencies", &unused_dependencies::find(&manifests, &sources()?)?)
}

#[test]
fn dist_inherits_no_lowered_optimisation_from_release() -> Result<()> {
    let manifest: toml::Table = toml::from_str(&read("Cargo.toml")?)?;
    let packages = |profile: &str| manifest["profile"][profile]["package"].as_table().context("no table");
    let dist = packages("dist")?;
    let missing = packages("release")?.keys().filter(|name| !dist.contains_key(*name));
    none("not in [profile.dist.package]", &missing.cloned().collect::<Vec<_>>())
}

#[test]
fn repository_root_has_only_allowed_entries() -> Result<()> {
    let mut odd: Vec<String> = files()?
        .iter()
        .map(|name| name.split('/').next().unwrap_or_default().to_owned())
        .filter(|top| !top.starts_with('.') && !ROOT.contains(&top.as_str()))
        .collect();
    odd.dedup();
    none("at the root", &odd)
}

#[test]
fn files_are_short() -> Result<()> {
    let lengths = sources()?.into_iter().map(|(name, text)| (name, text.lines().count()));
    let long = lengths.filter(|(_, lines)| *lines > FILE_LINES_MAX);
    let long: Vec<String> = long.map(|(name, lines)| format!("{name} has {lines} lines")).collect();
    none("these files probably have more than one job", &long)
}

#[test]
fn no_stubs() -> Result<()> {
    let mut found = Vec::new();
    for name in files()? {
        if banned_words::is_text(&name)
            && let Ok(text) = read(&name)
        {
            found.extend(banned_words::banned(&name, &text));
        }
    }
    none("banned words", &found)
}

#[test]
fn every_source_file_has_a_module_header() -> Result<()> {
    let silent: Vec<String> =
        sources()?.into_iter().filter(|(_, text)| !text.starts_with("//!")).map(|(name, _)| name).collect();
    none("no `//!` at the head", &silent)
}

#[test]
fn every_lib_rs_is_only_a_map() -> Result<()> {
    let mut found = Vec::new();
    for (name, text) in sources()? {
        if name.ends_with("/lib.rs") {
            found.extend(banned_words::not_a_map(&name, &text));
        }
    }
    none("more than a map", &found)
}

#[test]
fn lock_file_is_committed_and_generated_code_is_not() -> Result<()> {
    let names = files()?;
    ensure!(names.iter().any(|name| name == "Cargo.lock"), "Cargo.lock is not committed");
    let generated = |name: &&String| {
        name.ends_with(".pb.rs")
            || name.ends_with("_pb2.py")
            || name.contains("/generated/")
            || name.contains("/gen/")
    };
    let found: Vec<String> = names.iter().filter(generated).cloned().collect();
    none("generated", &found)
}

/// The packages of the workspace in a directory, with their dependencies.
fn packages(directory: &str, flags: &[&str]) -> Result<Vec<serde_json::Value>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["metadata", "--locked", "--format-version", "1"])
        .args(["--filter-platform", "x86_64-unknown-linux-gnu"])
        .args(flags)
        .current_dir(root().join(directory))
        .output()?;
    ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    let mut metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    Ok(serde_json::from_value(metadata["packages"].take())?)
}

#[test]
fn licences_and_duplicates_are_as_deny_toml_says() -> Result<()> {
    let packages = packages(".", &["--offline"])?;
    let deny = toml::from_str(&read("deny.toml")?)?;
    none(
        "dependencies",
        &[licences::forbidden(&packages, &deny)?, licences::duplicates(&packages, &deny)?].concat(),
    )
}

/// It may download crates. Arrow and Iceberg choose their own versions, so duplicates are allowed here.
#[test]
fn licences_of_the_tables_program_are_allowed() -> Result<()> {
    none(
        "dependencies",
        &licences::forbidden(&packages("broker/tables", &[])?, &toml::from_str(&read("deny.toml")?)?)?,
    )
}
