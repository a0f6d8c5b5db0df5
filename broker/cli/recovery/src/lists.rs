//! Reads the pages and archives of topics without a broker.

use crate::store::{Store, blobs_of};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_storage::managed_ledger::history::{NodeCache, Nodes, Source};
use geminga_common::ids::TopicId;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_offload::state::ObjectRef;
use geminga_offload::verify::ObjectError;
use geminga_offload::{key, small};

pub(crate) struct Lists<'a> {
    pub(crate) meta: &'a dyn MetadataStore,
    pub(crate) cluster: &'a str,
    pub(crate) keys: Keys,
    stores: &'a [Store],
    cache: NodeCache,
}

impl<'a> Lists<'a> {
    pub(crate) fn new(meta: &'a dyn MetadataStore, cluster: &'a str, stores: &'a [Store]) -> Self {
        Self { meta, cluster, keys: Keys::new(cluster), stores, cache: NodeCache::default() }
    }

    pub(crate) fn of(&self, topic: (TopicId, u64)) -> Source<'_> {
        Source { meta: self.meta, keys: &self.keys, nodes: Some((self, &self.cache)), topic }
    }
}

impl Nodes for Lists<'_> {
    fn read(&self, topic: TopicId, object: ObjectRef) -> BoxFuture<'_, Result<Bytes, ObjectError>> {
        let key = object.key(self.cluster, topic, key::ARCHIVE_NODE);
        Box::pin(async move { small::get(blobs_of(self.stores, object.store)?, &key, object.shape).await })
    }
}
