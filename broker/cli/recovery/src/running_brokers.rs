//! Lists running brokers. Tools that write metadata refuse to run while there are any.

use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};

/// The `host:port` of every broker that holds a lease.
pub(crate) async fn live_brokers(store: &dyn MetadataStore, keys: &Keys) -> Result<Vec<String>, MetaError> {
    let live = list_all(store, &keys.live_brokers_prefix()).await?;
    Ok(live.iter().filter_map(|record| keys.live_broker_of_key(&record.key)).collect())
}
