//! Keeps a topic from issuing offsets again that a rollback of the metadata has erased.
//!
//! `accept-metadata` finds the messages that are still stored. The cursor log is not rolled back, so the snapshot of the
//! batch index also knows of those that have been deleted.

use crate::state::batch_index::Snapshot;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::cursor::{AttachmentKey, Attachments};
use geminga_broker_storage::managed_ledger::ManagedLedger;
use geminga_broker_storage::managed_ledger::import::Import;
use geminga_common::ids::{LedgerId, MessageIndex};
use prost::Message as _;

/// The index with which the topic must continue, if that is beyond its end. `boundary` is the highest ledger id from
/// before the last rollback.
pub(super) fn erased_end(
    ledger: &ManagedLedger,
    attachments: &Attachments,
    boundary: Option<LedgerId>,
) -> Option<MessageIndex> {
    let boundary = boundary?;
    let snapshot = Snapshot::decode(&attachments.get(&AttachmentKey::BatchIndex)?[..]).ok()?;
    let is_older = LedgerId(*snapshot.positions.first()?) <= boundary;
    (is_older && snapshot.end_index > ledger.next_index()).then_some(MessageIndex(snapshot.end_index))
}

/// Raises the next index in the topic's record. The topic must be opened again afterwards.
pub(super) async fn continue_at(record: Import, index: MessageIndex) -> Result<(), TopicError> {
    let raised = record.update(|state| state.next_index = state.next_index.max(index)).await;
    raised.map_err(|error| TopicError::storage(&error))
}
