//! The settings that all nodes of a local cluster share.

use super::state::Cluster;
use crate::config::variable_of;
use anyhow::Result;
use std::path::Path;
use toml::{Table, Value};

pub(crate) fn read(file: &Path) -> Result<Table> {
    // `config::read` has already parsed the text once.
    Ok(crate::config::read(file)?.parse()?)
}

/// The configuration file of the broker and the bookies. Empty if the cluster has none.
pub(crate) fn shared(cluster: &Cluster) -> Result<Table> {
    cluster.config.as_deref().map_or_else(|| Ok(Table::new()), read)
}

/// The value of a key in the environment or in `config`. An empty value counts as not set.
pub(crate) fn configured(config: &Table, key: &str) -> Option<Value> {
    let in_file = || {
        let (role, rest) = key.split_once('.')?;
        rest.split('.').try_fold(config.get(role)?, |table, key| table.get(key)).cloned()
    };
    let value = std::env::var(variable_of(key)).ok().map(Value::String).or_else(in_file)?;
    let is_empty = value.as_str() == Some("") || value.as_array().is_some_and(Vec::is_empty);
    (!is_empty).then_some(value)
}

/// The object store of a cluster that has neither bookies nor a configured store.
pub(crate) fn own_bucket(dir: &Path, cluster: &Cluster) -> Result<Option<String>> {
    let is_needed =
        !cluster.has_bookies_by_default() && configured(&shared(cluster)?, "broker.offload.url").is_none();
    Ok(is_needed.then(|| format!("file://{}", dir.join("bucket").display())))
}
