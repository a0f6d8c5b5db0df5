//! Maps the names of other protocols to topics.

use geminga_common::names::{Domain, NamespaceName, TopicName};

/// Percent-escapes what topic names forbid, and what would denote a partition, a system topic or a relative path.
/// The mapping is part of the stored format. `name` has 1 to 255 bytes.
#[must_use]
pub fn escaped_topic(namespace: &NamespaceName, name: &str) -> TopicName {
    let is_reserved = name.starts_with("__") || matches!(name, "." | "..");
    let mut local = String::with_capacity(name.len());
    for (at, character) in name.char_indices() {
        let is_forbidden = matches!(character, '%' | '/') || character.is_ascii_control();
        if is_forbidden || (at == 0 && is_reserved) || name[at..].starts_with("-partition-") {
            local += &format!("%{:02X}", u32::from(character));
        } else {
            local.push(character);
        }
    }
    TopicName::new(Domain::Persistent, namespace.clone(), &local).expect("an escaped name is valid")
}
