//! The object stores on which `fsck` and `rebuild` work.

use geminga_offload::StoreName;
use geminga_offload::blob::{BlobError, BlobStore};
use std::sync::Arc;

/// A configured object store.
#[derive(Clone)]
pub struct Store {
    /// Its name in the configuration.
    pub name: StoreName,
    /// Its location, for messages and for its identity record.
    pub place: String,
    /// Its objects.
    pub blobs: Arc<dyn BlobStore>,
}

/// The objects of the store with this name.
pub(crate) fn blobs_of(stores: &[Store], name: StoreName) -> Result<&dyn BlobStore, BlobError> {
    let store = stores.iter().find(|store| store.name == name);
    store.map(|store| &*store.blobs).ok_or(BlobError::NotConfigured(name))
}
