//! Finds dependencies that a package's sources never name.
//!
//! The compiler's own lint for this looks at one target at a time, so it also reports what another target uses.

use anyhow::{Context as _, Result};
use std::collections::BTreeSet;
use toml::Table;

const SECTIONS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];
/// This package depends on crates only to choose their features.
const ONLY_FOR_FEATURES: &str = "tests/shared_features/";

/// Both arguments are lists of paths with their texts. The manifests include the one of the workspace.
pub(crate) fn find(manifests: &[(String, String)], sources: &[(String, String)]) -> Result<Vec<String>> {
    let directories: Vec<&str> = manifests.iter().map(|(name, _)| directory_of(name)).collect();
    let owner = |file: &str| {
        directories.iter().copied().filter(|directory| file.starts_with(directory)).max_by_key(|it| it.len())
    };
    let mut found = Vec::new();
    let mut declared_by_workspace = BTreeSet::new();
    let mut declared_by_packages = BTreeSet::new();
    for (name, text) in manifests {
        let manifest: Table = toml::from_str(text).with_context(|| name.clone())?;
        if let Some(workspace) = manifest.get("workspace").and_then(|it| it.as_table()) {
            declared_by_workspace.extend(keys(workspace, "dependencies"));
        }
        let directory = directory_of(name);
        let own: Vec<_> = sources.iter().filter(|(file, _)| owner(file) == Some(directory)).collect();
        for section in SECTIONS {
            for dependency in keys(&manifest, section) {
                let library = library_name(&dependency);
                let is_used = own.iter().any(|(file, text)| {
                    let text = if section == "dependencies" { outside_tests(file, text) } else { text };
                    names(text, &library)
                });
                if !is_used && directory != ONLY_FOR_FEATURES {
                    found.push(format!("{name}: {dependency} in [{section}]"));
                }
                declared_by_packages.insert(dependency);
            }
        }
    }
    let unused = declared_by_workspace.difference(&declared_by_packages);
    found.extend(unused.map(|dependency| format!("Cargo.toml: {dependency}")));
    Ok(found)
}

fn directory_of(manifest: &str) -> &str {
    manifest.trim_end_matches("Cargo.toml")
}

fn keys(table: &Table, section: &str) -> Vec<String> {
    let section = table.get(section).and_then(|it| it.as_table());
    section.into_iter().flat_map(|it| it.keys().cloned()).collect()
}

fn library_name(package: &str) -> String {
    if package == "md-5" { "md5".to_owned() } else { package.replace('-', "_") }
}

/// The part of a file that is compiled without `cfg(test)`. All code of the packages in `tests/` counts.
fn outside_tests<'a>(file: &str, text: &'a str) -> &'a str {
    if file.contains("/tests/") || file.ends_with("/tests.rs") {
        return "";
    }
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text)
}

/// Whether `text` has a path that starts with `library`.
fn names(text: &str, library: &str) -> bool {
    text.match_indices(library).any(|(start, _)| {
        let before = &text[..start];
        let after = &text[start + library.len()..];
        let starts_word = !before.ends_with(|it: char| it.is_alphanumeric() || it == '_');
        starts_word
            && (after.starts_with("::") || (before.ends_with("use ") && after.starts_with([' ', ';'])))
    })
}

#[test]
fn unused_and_misplaced_dependencies_are_found() -> Result<()> {
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let manifests = [
        file("Cargo.toml", "[workspace.dependencies]\nused-crate = '1'\nforgotten = '1'"),
        file("a/Cargo.toml", "[dependencies]\nused-crate = '1'\nfake = '1'\nnested = '1'"),
        file("a/b/Cargo.toml", "[dev-dependencies]\nnested = '1'"),
    ];
    let sources = [
        file("a/src/lib.rs", "use used_crate as it;\nnot_fake::f();\n#[cfg(test)]\nmod tests {\nfake::f();"),
        file("a/b/src/tests.rs", "nested::f();"),
    ];
    let expected = [
        "a/Cargo.toml: fake in [dependencies]",
        "a/Cargo.toml: nested in [dependencies]",
        "Cargo.toml: forgotten",
    ];
    assert_eq!(find(&manifests, &sources)?, expected);
    Ok(())
}
