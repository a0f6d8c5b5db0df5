//! Checks a local cluster's shared configuration file, and writes `admin.toml`.

use super::process;
use super::security::Security;
use super::shared_settings::{own_bucket, read, shared};
use super::state::{Cluster, Kind};
use anyhow::{Context as _, Result};
use std::path::Path;
use toml::{Table, Value};

/// Settings that name a bookie's own directories. All bookies read the same file, so they would share them.
const PER_BOOKIE_KEYS: [&str; 2] = ["more_data_dirs", "journal_dirs"];

/// Rejects a configuration file that is invalid or would make the bookies share a directory.
pub(super) fn check(file: &Path) -> Result<()> {
    let settings = read(file)?;
    let store = settings.get("bookie").and_then(|bookie| bookie.get("store"));
    // `geminga config print` writes these keys as empty lists.
    let is_empty = |dirs: &Value| dirs.as_array().is_some_and(Vec::is_empty);
    for key in PER_BOOKIE_KEYS {
        anyhow::ensure!(
            store.and_then(|store| store.get(key)).is_none_or(is_empty),
            "GM-6004: bookie.store.{key} in {} names directories that all bookies of this cluster would \
             share. Remove the key, or run each `geminga bookie` yourself with --journal-dir and \
             --more-data-dir",
            file.display()
        );
    }
    Ok(())
}

/// Writes `admin.toml` for `geminga admin … --config`: the cluster's configuration plus its name and the
/// connection to etcd.
pub(super) fn write_for_admin(dir: &Path, cluster: &Cluster) -> Result<()> {
    let mut settings = shared(cluster)?;
    let broker = table(&mut settings, "broker");
    broker.insert("cluster".into(), Value::String(process::CLUSTER.into()));
    if let Some(url) = own_bucket(dir, cluster)? {
        table(broker, "offload").insert("url".into(), Value::String(url));
    }
    let metadata = table(broker, "metadata");
    metadata.insert("url".into(), Value::String(cluster.metadata_url()));
    if let Some(security) = Security::of(dir, cluster)? {
        for (key, file) in security.etcd_client(&cluster.of(Kind::Broker).name) {
            metadata.insert(key.into(), Value::String(file.to_string_lossy().into_owned()));
        }
    }
    let text = format!("# Written by `geminga cluster up`, for `geminga admin … --config`.\n{settings}");
    let path = dir.join("admin.toml");
    std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
}

fn table<'a>(of: &'a mut Table, key: &str) -> &'a mut Table {
    let value = of.entry(key).or_insert_with(|| Value::Table(Table::new()));
    value.as_table_mut().expect("a checked file has a table there")
}
