//! Rules for the broker's crates that the list of allowed dependencies in `imports.rs` cannot express.

use std::collections::{BTreeMap, BTreeSet};

/// Broker crates that must not depend on a particular client protocol, and so may not use sockets.
const NEUTRAL: &[&str] = &[
    "broker/catalog/",
    "broker/cluster/",
    "broker/gateway/",
    "broker/node/",
    "broker/queue/",
    "broker/rules/",
    "broker/topic/",
    "broker/dispatch/",
    "broker/schema/",
    "broker/storage/",
];
const SOCKET_MODULES: &[&str] = &["std::net", "tokio::net"];
/// Crates of pure decisions, which neither wait nor read a clock.
const PURE: &[&str] = &["broker/dispatch/src/", "broker/queue/src/", "broker/rules/src/"];
const IMPURE_WORDS: &[&str] = &["async fn", "tokio::time", "dyn Clock", "TaskGroup", "MetadataStore"];
/// A type whose methods need more files than this should be several types.
const IMPL_FILES_MAX: usize = 2;

/// Uses of sockets in the protocol-neutral crates.
pub(crate) fn sockets(sources: &[(String, String)]) -> Vec<String> {
    let mut found = Vec::new();
    for (name, text) in sources.iter().filter(|(name, _)| NEUTRAL.iter().any(|dir| name.starts_with(dir))) {
        let used = SOCKET_MODULES.iter().filter(|module| text.contains(**module));
        found.extend(used.map(|module| format!("{name} uses {module}")));
    }
    found
}

/// Waits, clocks and I/O in the pure crates.
pub(crate) fn impurities(sources: &[(String, String)]) -> Vec<String> {
    let mut found = Vec::new();
    for (name, text) in sources.iter().filter(|(name, _)| PURE.iter().any(|dir| name.starts_with(dir))) {
        let used = IMPURE_WORDS.iter().filter(|word| text.contains(**word));
        found.extend(used.map(|word| format!("{name} is pure, but has `{word}`")));
    }
    found
}

/// Types of the broker's crates with inherent `impl` blocks in too many files.
pub(crate) fn scattered_types(sources: &[(String, String)]) -> Vec<String> {
    let mut files: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    let is_product = |name: &str| {
        name.starts_with("broker/") && !name.starts_with("broker/cli/") && !name.contains("tests")
    };
    for (name, text) in sources.iter().filter(|(name, _)| is_product(name)) {
        let package = name.split("/src/").next().unwrap_or(name);
        for implemented in text.lines().filter_map(inherent_impl) {
            // Several files may each define their own type of this name. Count all of those files as one.
            let file = if defines(text, implemented) { "its own file" } else { name };
            files.entry((package, implemented)).or_default().insert(file);
        }
    }
    let scattered = files.into_iter().filter(|(_, files)| files.len() > IMPL_FILES_MAX);
    scattered.map(|((_, name), files)| format!("{name} is implemented in {files:?}")).collect()
}

/// The type that a line starts an inherent `impl` block for.
fn inherent_impl(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let name = if rest.starts_with('<') { rest.split_once("> ")?.1 } else { rest.strip_prefix(' ')? };
    name.split(['<', ' ']).next()
}

fn defines(text: &str, name: &str) -> bool {
    let words = || text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words().zip(words().skip(1)).any(|(keyword, word)| matches!(keyword, "struct" | "enum") && word == name)
}

#[test]
fn violations_are_found() {
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let mut sources = vec![
        file("broker/topic/src/a.rs", "struct Big<T>(T);\nimpl<T> Big<T> {"),
        file("broker/topic/src/b.rs", "use tokio::net::TcpStream;\nimpl<T> Big<T> {"),
        file("broker/topic/src/c.rs", "impl Clone for Big<u8> {"),
        file("broker/protocols/pulsar/src/a.rs", "use tokio::net::TcpStream;"),
    ];
    assert_eq!(sockets(&sources), ["broker/topic/src/b.rs uses tokio::net"]);
    assert_eq!(impurities(&[file("broker/rules/src/a.rs", "async fn a() {}")]).len(), 1);
    assert_eq!(scattered_types(&sources).len(), 0);
    sources.push(file("broker/topic/src/d.rs", "impl Big<u8> {"));
    assert_eq!(scattered_types(&sources).len(), 1);
}
