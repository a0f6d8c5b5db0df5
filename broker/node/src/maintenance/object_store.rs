//! Background work on the object store.

use geminga_broker_storage::managed_ledger::{history, record};
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::error::Code;
use geminga_common::metadata::MetaError;
use geminga_offload::Tier;
use geminga_offload::identity::IdentityRecord;
use std::sync::Arc;

/// Number of topic metadata records listed per request.
const PAGE: usize = 1000;

/// Periodically deletes the objects of ledgers that no topic refers to any longer.
pub(super) async fn sweep(storage: Arc<Storage>, tier: Arc<Tier>) {
    loop {
        tokio::time::sleep(tier.config.sweep_interval()).await;
        let swept = async {
            history::sweep_archives(&*storage.gated, &storage.keys, &*tier).await?;
            tier.sweep(&*storage.gated, &storage.keys).await
        };
        match swept.await {
            Ok(swept) if swept.removed + swept.failed > 0 => {
                tracing::info!(swept.removed, swept.failed, swept.waiting, "swept unused offload objects");
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot list the offloaded objects that are due for deletion; retrying later")
            }
        }
    }
}

/// For a broker without an object store: warns if the cluster has offloaded ledgers. In a cluster that has never
/// offloaded, this costs one metadata read.
pub(super) async fn warn_if_needed(storage: Arc<Storage>) {
    match count_offloaded(&storage).await {
        Ok(found) if found.ledgers == 0 => {}
        Ok(found) => tracing::warn!(
            code = %Code::OBJECT_STORE_NOT_CONFIGURED,
            found.topics,
            found.ledgers,
            found.only_there,
            store = found.store,
            "ledgers are in an object store and offload.url is not set here, so those without bookie copies cannot be \
             read. Set it to that store."
        ),
        Err(error) => tracing::debug!(%error, "cannot check for offloaded ledgers"),
    }
}

#[derive(Default)]
struct Offloaded {
    topics: usize,
    ledgers: usize,
    /// Number of ledgers that exist only in the object store.
    only_there: usize,
    /// The location of the object store, as recorded in the metadata when it was last used.
    store: String,
}

async fn count_offloaded(storage: &Storage) -> Result<Offloaded, MetaError> {
    let mut found = Offloaded::default();
    // The keys of named stores start with that of the default store.
    let Some(identity) = storage.metadata.list(&storage.keys.object_store(), None, 1).await?.pop() else {
        return Ok(found);
    };
    found.store =
        IdentityRecord::decode(&identity.value).map_or_else(|error| error.to_string(), |known| known.place);
    let prefix = storage.keys.all_topics_prefix();
    let mut after = None::<String>;
    loop {
        let page = storage.metadata.list(&prefix, after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else { return Ok(found) };
        after = Some(last.key.clone());
        // A corrupt record is reported when its topic is loaded.
        for (state, _) in page.iter().filter_map(|stored| record::decode(&stored.value).ok()) {
            let list = &state.list;
            let topic = state.list_id();
            if list.layout().offloaded_bytes == 0 {
                continue;
            }
            let source =
                history::Source { meta: &*storage.metadata, keys: &storage.keys, nodes: None, topic };
            let Ok(on_bookies) = source.on_bookies(list).await else { continue };
            let only_there = (list.count() as usize).saturating_sub(on_bookies.len());
            found.topics += 1;
            found.ledgers +=
                only_there + on_bookies.iter().filter(|it| it.offload.object().is_some()).count();
            found.only_there += only_there;
        }
    }
}
