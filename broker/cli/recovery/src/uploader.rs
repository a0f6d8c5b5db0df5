//! Uploads the small objects that a rewritten topic record refers to.

use crate::store::{Store, blobs_of};
use bytes::Bytes;
use geminga_broker_storage::managed_ledger::history::{LayoutChange, encode_node};
use geminga_broker_storage::managed_ledger::side::SideObject;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::clock::Clock;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::rng::Rng;
use geminga_offload::format::derived::StateObject;
use geminga_offload::key::{self, AttemptId};
use geminga_offload::state::{ObjectRef, OffloadState};
use geminga_offload::verify::ObjectError;
use geminga_offload::{StoreName, small};

const TIMEOUT_MS: u64 = 600_000;

pub(crate) struct Uploader<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) stores: &'a [Store],
    pub(crate) clock: &'a dyn Clock,
}

impl Uploader<'_> {
    /// Moves the older ledgers to pages, and those that are only in the object store to a new archive. The caller
    /// must store the pages that remain.
    pub(crate) async fn archive(&self, state: &mut State) -> Result<(), ObjectError> {
        let newest = state.segments().iter().rev().find_map(|segment| segment.offload.object());
        let store = newest.map(|object| object.store).unwrap_or_default();
        while let Some(change) = state.list.plan_pages() {
            state.list.change_layout(&change);
        }
        while let Some(node) = state.list.plan_node() {
            let object = self.put(store, state.topic_id, key::ARCHIVE_NODE, encode_node(&node)).await?;
            state.list.change_layout(&LayoutChange::Link(node.link(object)));
        }
        Ok(())
    }

    /// Makes the topic's next load copy `restored` to its cursor log, and its view from the object store.
    pub(crate) async fn add_restored(
        &self,
        state: &mut State,
        store: StoreName,
        restored: &StateObject,
    ) -> Result<(), ObjectError> {
        let offload =
            OffloadState::Released(self.put(store, state.topic_id, key::RESTORED, restored.seal()).await?);
        state.side_objects.push(SideObject { ledger: key::RESTORED, version: 0, offload });
        Ok(())
    }

    async fn put(
        &self,
        store: StoreName,
        topic: TopicId,
        ledger: LedgerId,
        content: Bytes,
    ) -> Result<ObjectRef, ObjectError> {
        let attempt = AttemptId(Rng::from_system().next_u64());
        let begun_ms = self.clock.wall_ms();
        let key = key::object(self.cluster, begun_ms, topic, ledger, attempt);
        let shape = small::put(blobs_of(self.stores, store)?, &key, content, begun_ms + TIMEOUT_MS).await?;
        Ok(ObjectRef { attempt, begun_ms, shape, part: None, store })
    }
}
