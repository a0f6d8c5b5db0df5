//! Checks the dependencies between the workspace's packages against a table.

use anyhow::{Context as _, Result};

/// Each row has a package and the workspace packages that it may import, without their `geminga-` prefix.
const MAY: &[(&str, &str)] = &[
    ("geminga-proto", ""),
    ("tonic-prost-build", ""),
    ("geminga-common", "proto"),
    ("geminga-bookie-client", "common proto"),
    ("geminga-bookie", "common proto bookie-client"),
    ("geminga-offload", "common proto"),
    // These two crates may not import `proto`, which keeps Pulsar wire commands out of them.
    ("geminga-broker-storage", "common bookie-client offload"),
    ("geminga-broker-core", "common bookie-client offload broker-storage"),
    ("geminga-broker-auth", "common broker-core"),
    ("geminga-broker-rpc", "common broker-core"),
    ("geminga-broker-pulsar", "common proto bookie-client broker-core broker-rpc"),
    ("geminga-broker-kafka", "common proto bookie-client broker-core"),
    ("geminga-broker-mqtt", "common proto bookie-client broker-core"),
    ("geminga-broker-queue", "common proto bookie-client broker-core"),
    ("geminga-broker-amqp", "common proto bookie-client broker-core broker-queue"),
    ("geminga-broker-lease", "common proto bookie-client broker-core"),
    ("geminga-broker-nsq", "common proto broker-core broker-lease"),
    ("geminga-broker-rocketmq", "common proto bookie-client broker-core broker-lease"),
    ("geminga-broker-websocket", "common proto broker-core broker-rpc"),
    (
        "geminga-broker-admin",
        "common proto bookie-client offload broker-storage broker-core broker-rpc broker-websocket",
    ),
    (
        "geminga-broker",
        "common proto bookie-client broker-storage broker-core broker-auth broker-rpc broker-pulsar broker-kafka broker-mqtt broker-amqp broker-lease broker-nsq broker-rocketmq broker-admin",
    ),
    ("geminga-recovery", "common bookie-client offload broker-storage broker-core"),
    ("geminga-allocator", ""),
    ("geminga-admin", "common proto"),
    ("geminga-perf", "common proto admin"),
];
/// These packages may import all others.
const ANYTHING: &[&str] = &["geminga", "geminga-tests", "geminga-fuzz"];
/// No package may depend on these top-level packages.
const TOPS: &[&str] = &["geminga", "geminga-tests", "geminga-fuzz"];

/// Returns the dependencies in one `Cargo.toml` that the import rules (`MAY`) forbid.
pub(crate) fn wrong(file: &str, manifest: &str) -> Result<Vec<String>> {
    let manifest: toml::Table = toml::from_str(manifest).with_context(|| file.to_owned())?;
    let name = manifest.get("package").and_then(|p| p.get("name")).and_then(|n| n.as_str());
    let name = name.with_context(|| format!("{file} names no package"))?;
    let may = MAY.iter().find(|(package, _)| *package == name).map(|(_, may)| *may);
    if may.is_none() && !ANYTHING.contains(&name) {
        return Ok(vec![format!("{name} is not in the table of packages")]);
    }
    let mut found = Vec::new();
    for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
        let Some(table) = manifest.get(section).and_then(|table| table.as_table()) else { continue };
        for import in table.keys().filter(|key| key.starts_with("geminga")) {
            // A package may name itself among its dev-dependencies to switch its own test features on.
            let itself = import == name && section == "dev-dependencies";
            let allowed = may
                .is_none_or(|may| may.split(' ').any(|name| *import == format!("geminga-{name}")))
                && !TOPS.contains(&import.as_str());
            if !allowed && !itself {
                found.push(format!("{name} imports {import} ({section})"));
            }
        }
    }
    Ok(found)
}

#[test]
fn forbidden_dependencies_are_found() -> Result<()> {
    let broker = "[package]\nname = 'geminga-broker'\n[dependencies]\ngeminga-bookie.workspace = true";
    assert_eq!(wrong("x", broker)?.len(), 1);
    let perf = "[package]\nname = 'geminga-perf'\n[dev-dependencies]\ngeminga-broker.workspace = true";
    assert_eq!(wrong("x", perf)?.len(), 1);
    assert_eq!(wrong("x", "[package]\nname = 'geminga-new'")?.len(), 1);
    let fine = "[package]\nname = 'geminga-broker'\n[dependencies]\ngeminga-common.workspace = true";
    assert_eq!(wrong("x", fine)?.len(), 0);
    Ok(())
}
