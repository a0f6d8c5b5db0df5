//! Lists the clusters that share a metadata store.

use super::keys::{ALL_CLUSTERS, Keys};
use super::{MetaError, MetadataStore};

/// Whether a bookie has ever registered in the cluster. A broker with a mistyped cluster name also leaves
/// keys behind, so other keys prove nothing.
///
/// # Errors
/// As [`MetadataStore::list`].
pub async fn has_bookies(store: &dyn MetadataStore, cluster: &str) -> Result<bool, MetaError> {
    Ok(!store.list(&Keys::new(cluster).bookies_prefix(), None, 1).await?.is_empty())
}

/// The names of the clusters that have bookies, in key order. Reads two keys per cluster.
///
/// # Errors
/// As [`MetadataStore::list`]. An etcd user that is limited to one cluster's prefix may not list the others.
pub async fn with_bookies(store: &dyn MetadataStore) -> Result<Vec<String>, MetaError> {
    let mut names = Vec::new();
    let mut after = None;
    while let Some(record) = store.list(ALL_CLUSTERS, after.as_deref(), 1).await?.pop() {
        let Some(name) = Keys::cluster_of_key(&record.key) else {
            after = Some(record.key);
            continue;
        };
        after = Some(format!("{}{}", Keys::new(&name).root(), char::MAX).max(record.key));
        if has_bookies(store, &name).await? {
            names.push(name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::memory::MemoryStore;
    use crate::metadata::{Op, Txn};
    use std::sync::Arc;

    #[tokio::test]
    async fn only_clusters_with_bookies_are_listed() {
        let store = MemoryStore::new(Arc::new(ManualClock::at_wall_ms(0)));
        assert_eq!(with_bookies(&store).await.unwrap(), [""; 0]);
        let keys = [
            "/geminga/a%3Ab/v1/b/1",
            "/geminga/prod-2/v1/b/1",
            "/geminga/prod/v1/b/1",
            "/geminga/prod/v1/b/2",
            "/geminga/prod/v1/ids",
            "/geminga/prod/v2/b/1",
            "/geminga/prod0/v1/b/1",
            "/geminga/stray",
            "/geminga/typo/v1/tn/public",
            "/other/x/v1/b/1",
        ];
        store.txn(Txn { compares: vec![], ops: keys.map(|key| Op::put(key, "x")).into() }).await.unwrap();
        assert_eq!(with_bookies(&store).await.unwrap(), ["a:b", "prod-2", "prod", "prod0"]);
    }
}
