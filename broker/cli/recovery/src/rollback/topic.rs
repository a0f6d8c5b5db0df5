//! Corrects one topic's record, so that it lists exactly the data from before the backup that still exists.
//!
//! The list of ledgers is written again. Its pages and archive have other names than the old ones, so one transaction on
//! the topic's record replaces it.

use super::context::Context;
use super::error::ReconcileError;
use super::successors::Successors;
use crate::lists::Lists;
use crate::uploader::Uploader;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord};
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::managed_ledger::history::{Link, encode_page};
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::side::{Purpose, SideObject};
use geminga_broker_storage::managed_ledger::state::{Segment, State};
use geminga_common::ids::{LedgerId, MessageIndex, Position};
use geminga_common::metadata::{Op, Record, list_all_keys};
use geminga_offload::format::derived::StateObject;
use geminga_offload::key;
use geminga_offload::state::OffloadState;
use std::collections::HashSet;

/// The state of a topic's compacted view after the rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum View {
    /// The topic has its view of the backup, or had none.
    #[default]
    Unchanged,
    /// A later view has taken its place.
    Replaced,
    /// It was deleted, and no other was found.
    Lost,
}

/// The corrections of one topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TopicChanges {
    /// Ledgers that are now read from the object store.
    pub attached: u64,
    /// Closed ledgers that had been deleted, and are no longer listed.
    pub removed: u64,
    /// The state of the compacted view.
    pub view: View,
}

/// `None` if the record is right as it is.
pub(super) async fn reconcile(
    context: &Context<'_>,
    stored: &Record,
) -> Result<Option<TopicChanges>, ReconcileError> {
    let (old, _) = record::decode(&stored.value).map_err(|_| ReconcileError::Record(stored.key.clone()))?;
    let lists = Lists::new(context.of.meta, context.of.cluster, context.of.stores);
    let (segments, nodes) = lists.of(old.list_id()).all_remaining(&old.list).await?;
    let successors = Successors::find(context, &old, &segments).await?;
    let mut topic = Correction {
        context,
        successors: &successors,
        changes: TopicChanges {
            removed: old.list.count() - segments.len() as u64,
            ..TopicChanges::default()
        },
        state: old.clone(),
        segments,
        quorum: old.segments().last().map(|segment| segment.ledger().quorum),
        deleted: Vec::new(),
        has_detached: false,
        ops: Vec::new(),
    };
    topic.correct_closed_ledgers().await?;
    let open = topic.correct_open_ledger().await?;
    let has_lost_ledgers = topic.changes.removed > 0 || matches!(open, Open::Deleted);
    let view_end = topic.correct_side(has_lost_ledgers).await?;
    if (has_lost_ledgers || topic.changes.view == View::Lost) && !context.of.drops_missing {
        successors.require_complete(context)?;
    }
    if topic.changes.removed > 0 {
        topic.correct_last_entry();
    }
    // Kafka's groups and the like may have stored positions among the forgotten messages. They would skip new
    // messages with the same indexes. Cursors on a bookie that was rolled back too have no such positions.
    let is_rolled_back = context.of.locator.is_none() && matches!(open, Open::OnBookies(_));
    if let Some(end) =
        successors.end.max(view_end).filter(|end| *end > topic.state.next_index && !is_rolled_back)
    {
        topic.close(open).await?;
        topic.state.next_index = end;
    }
    if topic.state == old && topic.changes == TopicChanges::default() && !topic.has_detached {
        remove_other_pages(context, &old).await?;
        return Ok(None);
    }
    topic.store(stored, &nodes).await.map(Some)
}

/// The ledger that the topic's record lists as open.
enum Open {
    /// There is none, or it is now listed as closed.
    None,
    /// It has been deleted, or is empty.
    Deleted,
    OnBookies(Box<LedgerRecord>),
    InLog(LedgerId),
}

struct Correction<'a> {
    context: &'a Context<'a>,
    successors: &'a Successors,
    changes: TopicChanges,
    /// Its list stays the old one until it is stored.
    state: State,
    segments: Vec<Segment>,
    /// The quorum of the topic's newest ledger.
    quorum: Option<QuorumSpec>,
    /// The closed ledgers that have been deleted from their bookies or write-ahead log. Parts of them may remain.
    deleted: Vec<ClosedLedger>,
    /// Whether a ledger is only on bookies again.
    has_detached: bool,
    /// The writes that go with the new record.
    ops: Vec<Op>,
}

impl Correction<'_> {
    async fn correct_closed_ledgers(&mut self) -> Result<(), ReconcileError> {
        for mut segment in std::mem::take(&mut self.segments) {
            if segment.offload.on_bookies() && self.context.is_deleted(segment.ledger()).await? {
                self.deleted.push(segment.ledger().clone());
                let found = self.successors.object_of(self.context, segment.id()).await?;
                let found = found.filter(|found| found.segment.closed() == segment.closed());
                let Some(object) = found.map(|found| found.object).or(segment.offload.object().copied())
                else {
                    self.remove_ledger();
                    continue;
                };
                segment.offload = OffloadState::Released(object);
                self.changes.attached += u64::from(self.context.inventory.has(&object)?);
            }
            match &segment.offload {
                OffloadState::Released(object) if !self.context.inventory.has(object)? => {
                    self.remove_ledger()
                }
                // A standalone server's bookie is rolled back too, so it may have the only copy again.
                OffloadState::Committed(object, _) if !self.context.inventory.has(object)? => {
                    segment.offload = OffloadState::Bookies;
                    self.segments.push(segment);
                    self.has_detached = true;
                }
                _ => self.segments.push(segment),
            }
        }
        // An owner abandons an unfinished upload as a whole, so none may share its object with an attached ledger.
        let complete: HashSet<_> =
            self.segments.iter().filter_map(|it| Some(it.offload.object()?.attempt)).collect();
        for segment in &mut self.segments {
            if matches!(&segment.offload, OffloadState::Prepared(attempt) if complete.contains(&attempt.id)) {
                let found =
                    self.successors.objects_of(segment.id()).find(|it| complete.contains(&it.object.attempt));
                let now_ms = self.context.of.clock.wall_ms();
                segment.offload = found
                    .map_or(OffloadState::Bookies, |found| OffloadState::Committed(found.object, now_ms));
            }
        }
        Ok(())
    }

    /// Counts a closed ledger that is left out. Unlike trimming, that leaves a gap if an earlier ledger stays.
    fn remove_ledger(&mut self) {
        self.changes.removed += 1;
        if !self.segments.is_empty() {
            self.state.gap_ms = self.context.of.clock.wall_ms();
        }
    }

    async fn correct_open_ledger(&mut self) -> Result<Open, ReconcileError> {
        let Some(id) = self.state.open().map(|open| open.id) else { return Ok(Open::None) };
        let offloaded =
            self.successors.objects_of(id).map(|found| found.segment.entries()).max().unwrap_or(0);
        let emptied = match self.context.of.logs.held(id) {
            Some(held) if !held.has_gap && held.entries >= offloaded.max(1) => return Ok(Open::InLog(id)),
            Some(held) => held.emptied(id),
            None => {
                let (record, is_deleted) = self.context.open_on_bookies(id).await?;
                self.quorum = Some(record.quorum);
                let is_cut = record
                    .closed()
                    .is_some_and(|closed| closed.last.map_or(0, |last| last.0 + 1) < offloaded);
                if !is_deleted && !is_cut {
                    return Ok(Open::OnBookies(Box::new(record)));
                }
                record.emptied()
            }
        };
        self.ops.push(Op::delete(self.context.keys.ledger(id)));
        self.ops.push(self.tombstone(&emptied));
        let found = self.successors.object_of(self.context, id).await?;
        self.list_as_closed(found.map(|found| found.segment.clone()));
        let Some(found) = found else { return Ok(Open::Deleted) };
        self.state.next_index = found.end;
        self.state.last_stamp_ms = self.state.last_stamp_ms.max(found.last_stamp_ms);
        self.changes.attached += 1;
        Ok(Open::None)
    }

    /// Lists the open ledger as closed. Otherwise its recovery would set the next message index.
    async fn close(&mut self, open: Open) -> Result<(), ReconcileError> {
        let closed = match open {
            Open::None | Open::Deleted => return Ok(()),
            Open::InLog(id) => {
                self.ops.push(Op::delete(self.context.keys.wal_ledger(id)));
                self.context.of.logs.close(id).await?
            }
            Open::OnBookies(record) => {
                let locator = self.context.of.locator.ok_or(ReconcileError::Undecided(record.id))?;
                let closed = locator.close(&record).await?.ok_or(ReconcileError::Undecided(record.id))?;
                self.ops.push(self.context.own_record(&record.closed_as(closed.clone())));
                closed
            }
        };
        if closed.last.is_none() {
            self.ops.push(self.tombstone(&closed));
        }
        let now_ms = self.context.of.clock.wall_ms();
        let segment = self
            .state
            .open()
            .and_then(|open| Segment::new(closed, open.first_index, open.created_ms, now_ms));
        self.list_as_closed(segment);
        Ok(())
    }

    /// Replaces the open ledger with its closed form, or with nothing.
    fn list_as_closed(&mut self, segment: Option<Segment>) {
        self.state.forget_open();
        if let Some(segment) = segment {
            self.state.last = self.state.last.max(Some(Position::new(segment.id(), segment.last())));
            self.segments.push(segment);
        }
    }

    /// A deletion that was in progress may have removed the newest ledgers first. Readers take a topic whose last entry is
    /// gone for empty.
    fn correct_last_entry(&mut self) {
        let has_view = self.state.side.iter().any(|side| side.purpose == Purpose::Compacted)
            || self.state.side_objects.iter().any(|side| side.kind().is_none());
        let last = self.segments.last().map(|segment| Position::new(segment.id(), segment.last()));
        if !has_view && last.is_some() && last < self.state.last {
            self.state.last = last;
            self.state.batch = None;
        }
    }

    /// Removes the side ledgers and side objects that have been deleted. A compaction may have replaced them, and trimmed
    /// the log, so its view is listed instead. Returns the message index after that view.
    async fn correct_side(&mut self, has_lost_ledgers: bool) -> Result<Option<MessageIndex>, ReconcileError> {
        let view = self.state.side.iter().find(|side| side.purpose == Purpose::Compacted).cloned();
        let summary = view.as_ref().map(|view| Summary::decode(&view.summary)).transpose()?;
        for side in std::mem::take(&mut self.state.side) {
            if !self.context.is_deleted(&side.ledger).await? {
                self.state.side.push(side);
                continue;
            }
            if side.purpose == Purpose::Compacted {
                self.changes.view = View::Lost;
            }
            self.deleted.push(side.ledger);
        }
        for side in std::mem::take(&mut self.state.side_objects) {
            if side.offload.object().map_or(Ok(true), |object| self.context.inventory.has(object))? {
                self.state.side_objects.push(side);
            }
        }
        if self.changes.view == View::Unchanged && !has_lost_ledgers {
            return Ok(None);
        }
        // The last entry of the view that the topic still has.
        let kept = summary.as_ref().filter(|_| self.changes.view == View::Unchanged).and_then(Summary::last);
        let horizon = summary.map(|summary| summary.horizon);
        let on_bookies = match self.quorum.or(view.map(|view| view.ledger.quorum)) {
            Some(quorum) => self.successors.view_on_bookies(self.context, quorum, horizon).await?,
            None => None,
        };
        if let Some((view, record)) = on_bookies.filter(|(view, _)| Some(view.last) > kept) {
            self.replace_view(view.last, view.last_header.timestamp_ms);
            self.ops.push(self.context.own_record(&record));
            self.ops.push(Op::delete(self.context.keys.side_writer(record.id)));
            self.state.side.push(view.side);
            return Ok(Some(MessageIndex(
                view.last_header.first_index.0 + u64::from(view.last_header.messages),
            )));
        }
        let Some(copy) = self.successors.view_in_store(self.context, &self.state).await? else {
            return Ok(None);
        };
        let Some(summary) = copy.view.as_ref().filter(|summary| summary.last() > kept) else {
            return Ok(None);
        };
        let covered =
            summary.horizon.entry.previous().map(|entry| Position::new(summary.horizon.ledger, entry));
        self.replace_view(covered.max(summary.last()).unwrap_or(summary.horizon), copy.last_stamp_ms);
        let version = summary.horizon.ledger.0;
        self.state.side_objects.retain(|side| side.kind().is_some());
        self.state.side_objects.push(SideObject {
            ledger: copy.ledger(),
            version,
            offload: copy.segment.offload.clone(),
        });
        if self.state.side_objects.iter().all(|side| side.ledger != key::RESTORED) {
            uploader(self.context)
                .add_restored(&mut self.state, copy.object.store, &StateObject::default())
                .await?;
        }
        Ok(Some(copy.end))
    }

    /// Removes the listed view, for one that covers the log up to `last`.
    fn replace_view(&mut self, last: Position, last_ms: u64) {
        if let Some(at) = self.state.side.iter().position(|side| side.purpose == Purpose::Compacted) {
            let old = self.state.side.remove(at).ledger;
            self.ops.push(self.tombstone(&old));
        }
        self.state.last = self.state.last.max(Some(last));
        self.state.last_stamp_ms = self.state.last_stamp_ms.max(last_ms);
        self.changes.view = View::Replaced;
    }

    fn tombstone(&self, ledger: &ClosedLedger) -> Op {
        let tombstone =
            record::encode_tombstone(ledger, self.state.topic_id, self.context.of.clock.wall_ms());
        Op::put(self.context.keys.tombstone(ledger.id), tombstone)
    }

    /// Stores the new record, and deletes the old list, whose archive has these nodes.
    async fn store(mut self, stored: &Record, nodes: &[Link]) -> Result<TopicChanges, ReconcileError> {
        let context = self.context;
        let keys = &context.keys;
        let upload = self.state.list.layout().upload.clone().map(OffloadState::Prepared);
        self.state.list = self.state.list.replacement(std::mem::take(&mut self.segments));
        if context.may_page {
            uploader(context).archive(&mut self.state).await?;
        }
        let list = &self.state.list;
        let pages = list
            .pages()
            .map(|page| Op::put(keys.ledger_page(self.state.list_id(), page), encode_page(list.page(page))));
        let deletions = self
            .deleted
            .iter()
            .flat_map(|ledger| [self.tombstone(ledger), Op::delete(keys.ledger(ledger.id))]);
        context.write_all(pages.chain(deletions).collect()).await?;
        context.replace(stored, record::encode(&self.state, context.of.op_id.0), self.ops).await?;
        remove_other_pages(context, &self.state).await?;
        let old_nodes = nodes.iter().map(|node| OffloadState::Released(node.object)).chain(upload);
        let garbage =
            old_nodes.filter_map(|node| node.remove(context.of.clock.wall_ms(), context.of.grace_ms).0);
        let topic = self.state.topic_id;
        let garbage =
            garbage.map(|it| Op::put(keys.object_garbage(it.attempt.0), it.encode(topic, key::ARCHIVE_NODE)));
        context.write_all(garbage.collect()).await?;
        Ok(self.changes)
    }
}

fn uploader<'a>(context: &Context<'a>) -> Uploader<'a> {
    Uploader { cluster: context.of.cluster, stores: context.of.stores, clock: context.of.clock }
}

/// Deletes the pages of a replaced list, also after an interrupted run.
async fn remove_other_pages(context: &Context<'_>, state: &State) -> Result<(), ReconcileError> {
    let own: HashSet<_> =
        state.list.pages().map(|page| context.keys.ledger_page(state.list_id(), page)).collect();
    let stored = list_all_keys(context.of.meta, &context.keys.ledger_pages_prefix(state.list_id())).await?;
    context
        .write_all(
            stored.into_iter().filter(|it| !own.contains(&it.key)).map(|it| Op::delete(it.key)).collect(),
        )
        .await
}
