//! Checks the dependencies between the workspace's packages against a table.

use anyhow::{Context as _, Result};

/// Each row has a package and the workspace packages that it may import, without their `geminga-` prefix.
const MAY: &[(&str, &str)] = &[
    ("geminga-proto", ""),
    ("geminga-proto-avro", ""),
    ("geminga-proto-tables", ""),
    ("geminga-tables", "proto-avro proto-tables"),
    ("tonic-prost-build", ""),
    ("geminga-common", "buffer-pool"),
    ("geminga-api", "common"),
    ("geminga-bookie-client", "common proto"),
    ("geminga-bookie", "common proto bookie-client"),
    ("geminga-offload", "common proto"),
    // From here to the topics, no crate may import `proto`, which keeps Pulsar wire commands out of them.
    ("geminga-broker-storage", "common bookie-client offload"),
    ("geminga-broker-wal", "common bookie-client offload"),
    ("geminga-broker-dispatch", "common"),
    ("geminga-broker-backup", "common"),
    ("geminga-broker-catalog", "common api proto-tables bookie-client broker-storage"),
    ("geminga-broker-schema", "common proto-avro proto-tables broker-catalog"),
    ("geminga-broker-auth", "common api broker-catalog"),
    ("geminga-broker-rpc", "common"),
    ("geminga-broker-cluster", "common bookie-client broker-storage broker-catalog broker-rpc"),
    ("geminga-broker-queue", "common"),
    ("geminga-broker-rules", "BASE offload broker-storage"),
    ("geminga-broker-topic", "BASE STORAGE"),
    ("geminga-broker-gateway", "BASE STORAGE proto broker-topic"),
    ("geminga-broker-iceberg", "BASE offload proto-tables broker-topic"),
    ("geminga-broker-node", "BASE STORAGE proto broker-topic broker-gateway broker-iceberg"),
    // These protocols have the semantics of logs, and use topics directly on their owners.
    ("geminga-broker-pulsar", "BASE proto broker-gateway broker-topic"),
    ("geminga-broker-kafka", "BASE proto broker-gateway broker-topic"),
    ("geminga-broker-websocket", "BASE proto broker-gateway broker-topic"),
    ("geminga-broker-mqtt", "BASE proto broker-gateway"),
    ("geminga-broker-amqp", "BASE proto broker-gateway"),
    ("geminga-broker-nsq", "BASE proto broker-gateway"),
    ("geminga-broker-rocketmq", "BASE proto broker-gateway"),
    (
        "geminga-broker-admin",
        "BASE STORAGE proto broker-topic broker-gateway broker-iceberg broker-node broker-websocket broker-amqp",
    ),
    (
        "geminga-broker",
        "BASE STORAGE proto broker-topic broker-gateway broker-node broker-pulsar broker-kafka \
         broker-mqtt broker-amqp broker-nsq broker-rocketmq broker-admin",
    ),
    (
        "geminga-recovery",
        "common bookie-client offload broker-storage broker-wal broker-catalog broker-iceberg proto-tables",
    ),
    (
        "geminga-sim",
        "BASE proto bookie broker-storage broker-topic broker-gateway broker-node broker-pulsar broker-kafka \
         broker-mqtt broker-amqp",
    ),
    ("geminga-shared-features", ""),
    ("geminga-buffer-pool", ""),
    ("geminga-allocator", "buffer-pool"),
    ("geminga-admin", "common api proto offload broker-backup"),
    ("geminga-perf", "common proto admin"),
];
/// What `BASE` stands for: the packages whose types appear in the interface of the gateway.
const BASE: &str = "common api bookie-client broker-dispatch broker-catalog broker-schema broker-auth \
    broker-cluster broker-queue broker-rpc broker-rules";
const STORAGE: &str = "offload broker-backup broker-storage broker-wal";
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
            let allowed = may.is_none_or(|may| {
                may.replace("BASE", BASE)
                    .replace("STORAGE", STORAGE)
                    .split(' ')
                    .any(|name| *import == format!("geminga-{name}"))
            }) && !TOPS.contains(&import.as_str());
            let is_test_node = import == "geminga-broker-node" && section == "dev-dependencies";
            if !allowed && !itself && !is_test_node {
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

/// The code that works for many clients together. All other code must use its client's session.
const INTERNAL_SESSIONS: &[&str] = &[
    "broker/gateway/src/owner/",
    "broker/node/",
    "broker/protocols/amqp/src/queue/",
    "broker/protocols/amqp/src/vhost/",
    "broker/protocols/kafka/src/mirror/copier.rs",
    "broker/protocols/kafka/src/share/offsets.rs",
    "broker/protocols/mqtt/src/connection/memberships.rs",
    "broker/protocols/mqtt/src/log/",
    "broker/protocols/mqtt/src/shard/segment_store.rs",
    "broker/protocols/rocketmq/src/groups/link.rs",
    "broker/protocols/rocketmq/src/half/",
    "broker/protocols/rocketmq/src/timers/service.rs",
];

#[test]
fn only_shared_work_uses_the_brokers_own_session() -> Result<()> {
    let is_wrong = |name: &str, text: &str| {
        text.contains("Session::internal")
            && !name.contains("tests")
            && !INTERNAL_SESSIONS.iter().any(|allowed| name.starts_with(allowed))
    };
    assert!(is_wrong("broker/protocols/nsq/src/a.rs", "Session::internal(core, namespace)"));
    let wrong = crate::sources()?.into_iter().filter(|(name, text)| is_wrong(name, text));
    crate::none("bypasses the client's session", &wrong.map(|(name, _)| name).collect::<Vec<_>>())
}
