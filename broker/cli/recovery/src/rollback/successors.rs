//! What a topic has stored since the backup: objects of its ledgers, later ledgers, and compacted views.

use super::context::Context;
use super::error::ReconcileError;
use super::inventory::Contents;
use crate::rebuild::objects::Found;
use crate::store::blobs_of;
use geminga_bookie_client::entry::Kind;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{LedgerKind, LedgerRecord};
use geminga_broker_storage::compacted::{UnlistedView, describe_unlisted};
use geminga_broker_storage::managed_ledger::state::{Segment, State};
use geminga_common::ids::{LedgerId, MessageIndex, Position};
use std::cmp::Reverse;
use std::collections::HashSet;

pub(super) struct Successors {
    /// The ledgers and views in the objects that the topic's record does not refer to.
    objects: Vec<Found>,
    /// The key of another such object, which cannot be read.
    unreadable: Option<String>,
    /// The unlisted side ledgers on bookies, newest first.
    side: Vec<LedgerId>,
    /// The message index after the newest message in a ledger that the topic's record does not list.
    pub(super) end: Option<MessageIndex>,
}

impl Successors {
    /// `segments` are all closed ledgers of the topic.
    pub(super) async fn find(
        context: &Context<'_>,
        state: &State,
        segments: &[Segment],
    ) -> Result<Self, ReconcileError> {
        let states =
            segments.iter().map(|it| &it.offload).chain(state.side_objects.iter().map(|it| &it.offload));
        let known: HashSet<_> = states.filter_map(|offload| Some(offload.object()?.attempt)).collect();
        let Contents { found: mut objects, unreadable } =
            context.inventory.read(state.topic_id, |attempt| !known.contains(&attempt)).await?;
        objects.sort_by_key(|found| Reverse(found.epoch));
        let is_later = |id: LedgerId| Some(id) > state.highest_ledger();
        let later = objects.iter().filter(|found| found.view.is_none() && is_later(found.ledger()));
        let mut end = later.map(|found| found.end).max();

        let closed = segments.iter().map(Segment::ledger).chain(state.side.iter().map(|side| &side.ledger));
        let listed: HashSet<_> =
            closed.map(|ledger| ledger.id).chain(state.open().map(|open| open.id)).collect();
        let mut side = Vec::new();
        for &id in context.inventory.ledgers(LedgerKind::TopicData, state.topic_id) {
            let Some(locator) = context.of.locator.filter(|_| !listed.contains(&id)) else { continue };
            let Some(last) = locator.last_entry(id).await?.map(|entry| entry.header) else {
                continue;
            };
            if last.kind == Kind::Block {
                side.push((Reverse(last.timestamp_ms), id));
            } else if is_later(id) {
                end = end.max(Some(MessageIndex(last.first_index.0 + u64::from(last.messages))));
            }
        }
        side.sort_unstable();
        Ok(Self { objects, unreadable, side: side.into_iter().map(|(_, id)| id).collect(), end })
    }

    /// Fails if a ledger that was not found may be in a place that could not be searched.
    pub(super) fn require_complete(&self, context: &Context<'_>) -> Result<(), ReconcileError> {
        match (&context.inventory.missing_store, &self.unreadable) {
            (Some(name), _) => Err(ReconcileError::StoreMissing(name.clone())),
            (None, Some(key)) => Err(ReconcileError::ObjectUnreadable(key.clone())),
            (None, None) => Ok(()),
        }
    }

    /// The objects that hold a ledger, newest owner first.
    pub(super) fn objects_of(&self, ledger: LedgerId) -> impl Iterator<Item = &Found> + Clone {
        self.objects.iter().filter(move |found| found.view.is_none() && found.ledger() == ledger)
    }

    /// An intact object of a ledger that has been deleted from its bookies or its write-ahead log. A single one was
    /// verified before that deletion.
    pub(super) async fn object_of(
        &self,
        context: &Context<'_>,
        ledger: LedgerId,
    ) -> Result<Option<&Found>, ReconcileError> {
        let is_single = self.objects_of(ledger).count() == 1;
        for found in self.objects_of(ledger) {
            if is_single || found.is_intact(blobs_of(context.of.stores, found.object.store)?).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The newest complete view on the bookies, with the record of its ledger.
    pub(super) async fn view_on_bookies(
        &self,
        context: &Context<'_>,
        quorum: QuorumSpec,
        known_horizon: Option<Position>,
    ) -> Result<Option<(UnlistedView, LedgerRecord)>, ReconcileError> {
        let Some(locator) = context.of.locator else { return Ok(None) };
        for &id in &self.side {
            if let Some(record) = locator.adopt(id, quorum, context.of.op_id).await?
                && let Some(closed) = record.closed()
                && let Some(view) = describe_unlisted(locator, &closed, known_horizon).await?
            {
                return Ok(Some((view, record)));
            }
        }
        Ok(None)
    }

    /// The newest copy of a view in the object store, whether or not the topic's record lists it.
    pub(super) async fn view_in_store(
        &self,
        context: &Context<'_>,
        state: &State,
    ) -> Result<Option<Found>, ReconcileError> {
        let copies = state.side_objects.iter().filter(|object| object.kind().is_none());
        let listed: Vec<_> = copies.filter_map(|copy| copy.offload.attempt()).collect();
        let listed = context.inventory.read(state.topic_id, |attempt| listed.contains(&attempt)).await?;
        let views = listed.found.iter().chain(&self.objects).filter(|found| found.view.is_some());
        Ok(views.max_by_key(|view| (view.end, view.last_stamp_ms)).cloned())
    }
}
