//! Banned words, and the rule that a `lib.rs` contains only module declarations and imports.

/// Words that are banned in all text files. Split with `concat!`, so that this file passes its own check.
const EVERYWHERE: &[&str] = &[concat!("FIX", "ME")];
const RUST: &[&str] = &[
    concat!("to", "do!("),
    concat!("unimple", "mented!("),
    concat!("db", "g!("),
    concat!("#[ign", "ore"),
    concat!("unreachable!(\"n", "ot "),
];

/// Whether the file `name` is a text file that is checked for banned words.
pub(crate) fn is_text(name: &str) -> bool {
    let known = ["rs", "md", "toml", "py", "go", "java", "xml", "sh", "txt", "proto"];
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    known.contains(&extension) || name.ends_with("/run")
}

/// Returns `file:line: word` for each banned word in a file.
pub(crate) fn banned(name: &str, text: &str) -> Vec<String> {
    let rust: &[&str] = if name.ends_with(".rs") { RUST } else { &[] };
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for word in EVERYWHERE.iter().chain(rust).filter(|word| line.contains(**word)) {
            found.push(format!("{name}:{}: {word}", number + 1));
        }
    }
    found
}

/// Returns the lines of a `lib.rs` other than comments, attributes, modules, imports and includes.
pub(crate) fn not_a_map(name: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_use = false;
    for (number, line) in text.lines().enumerate() {
        let trimmed = line.trim();
        let opens_use = trimmed.starts_with("pub use ") || trimmed.starts_with("use ");
        let map = in_use
            || opens_use
            || trimmed.is_empty()
            || trimmed == "}"
            || ["//", "#[", "#![", "mod ", "pub mod ", "pub(crate) mod ", "include!("]
                .iter()
                .any(|start| trimmed.starts_with(start));
        in_use = (in_use || opens_use) && !trimmed.ends_with(';');
        if !map {
            found.push(format!("{name}:{}: {trimmed}", number + 1));
        }
    }
    found
}

#[test]
fn banned_words_and_more_than_a_map_are_found() {
    let stub = format!("fn x() {{\n    {}) }}", RUST[0]);
    assert_eq!(banned("a.rs", &stub).len(), 1);
    assert_eq!(banned("a.py", &stub).len(), 0);
    assert_eq!(banned("a.md", EVERYWHERE[0]).len(), 1);
    assert!(not_a_map("lib.rs", "//! x\nmod a;\npub use a::{\n    B,\n    C,\n};\n").is_empty());
    assert_eq!(not_a_map("lib.rs", "//! x\nmod a;\npub fn f() {}\n").len(), 1);
}
