//! Tests of the recovery tools over real topic records and objects.

mod fsck;
mod rebuild;
mod shared_objects;

use futures::future::BoxFuture;
use geminga_broker_storage::managed_ledger::fixture::{LossyStore, OffloadRig, Rig, assert_entries, small};
use geminga_broker_storage::managed_ledger::{Output, Retention};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;

/// A default store, and no other.
fn only(place: &str, blobs: &geminga_offload::blob::sim::SimBlobs) -> Vec<crate::Store> {
    vec![crate::Store {
        name: Default::default(),
        place: place.into(),
        blobs: std::sync::Arc::new(blobs.clone()),
    }]
}
