//! The snapshot of one bundle, in three rounds. Each starts when the previous one has finished on all bundles.
//!
//! 1. The positions of consumers. Commits are recorded from here on.
//! 2. The transactions that are known to be committed.
//! 3. The ends of the logs. Other transactions are undone, because some of their entries may lie beyond an end.

use super::errors::{of_metadata, outdated, unreadable};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{Committed, Ends, Positions};
use geminga_broker_backup::image::{CursorState, StoredPosition, Stream, TopicImage, View};
use geminga_broker_catalog::BackupHolds;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_cluster::ownership::{BundleOwner, Grant, orphans};
use geminga_broker_cluster::placement::BundleError;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::recorded::{Commit, UNDONE};
use geminga_broker_rules::transaction::{
    CoordinatorRequest, Outcome, ProducerTransaction, Request, Response, TransactionError, coordinator_topic,
};
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::cursor::log_state::Cursors;
use geminga_broker_storage::cursor::transactions::{Key, Value};
use geminga_broker_storage::cursor::{AttachmentKey, TopicCursors};
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::side::{Purpose, SideLedger};
use geminga_broker_storage::managed_ledger::state::State;
use geminga_broker_topic::export;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::table::{SHARDS, ShardId, TransactionQuery};
use geminga_common::ids::{LedgerId, TopicId, TransactionId};
use geminga_common::metadata::Record;
use geminga_common::names::{Bundle, TopicName};
use geminga_offload::key::RESTORED;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The most topics or coordinators that are asked at a time.
const CONCURRENCY: usize = 32;

pub(super) struct Snapshot<'a> {
    topics: &'a Arc<Topics>,
    backup: u64,
    grant: Grant,
}

impl<'a> Snapshot<'a> {
    pub(super) async fn of(
        topics: &'a Arc<Topics>,
        backup: u64,
        bundle: &Bundle,
    ) -> Result<Self, TopicError> {
        match topics.bundles.resolve(bundle).await {
            Ok(BundleOwner::Local(grant)) => Ok(Self { topics, backup, grant }),
            Ok(BundleOwner::Remote(member)) => Err(TopicError::NotOwner(Box::new(member))),
            Err(BundleError::NoSuchBundle) => {
                Err(outdated(format_args!("bundle {bundle} was split or deleted")))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn cursors(&self) -> Result<Cursors, TopicError> {
        self.topics
            .cursor_logs
            .get(&self.grant)
            .await?
            .all()
            .await
            .map_err(|error| TopicError::storage(&error))
    }

    fn recorded(&self) -> Result<Vec<Commit>, TopicError> {
        let Grant { bundle, epoch, .. } = &self.grant;
        let commits = self.topics.context.recorded_commits.get(self.backup, bundle, *epoch);
        let commits = commits.filter(|_| self.topics.bundles.ownership.is_valid(&self.grant));
        commits.ok_or_else(|| outdated(format_args!("bundle {bundle} has moved")))
    }

    pub(super) async fn positions(&self) -> Result<Positions, TopicError> {
        let context = &self.topics.context;
        let Grant { bundle, epoch, .. } = &self.grant;
        let holds = BackupHolds(&context.namespaces);
        let now_ms = context.clock.wall_ms();
        if !holds.confirm(self.backup, now_ms).await.map_err(of_metadata)? {
            return Err(outdated("the backup's hold has expired"));
        }
        context.recorded_commits.start(self.backup, bundle, *epoch, |it| holds.is_live(it, now_ms));
        let cursors = self.cursors().await?;
        let shards = Table::ALL.into_iter().flat_map(|table| ShardId::all(&bundle.namespace, table));
        let shards: Vec<_> = shards.map(|it| it.topic_id().0).collect();
        let state =
            |id: TopicId| CursorState { id: id.0, entries: without_transactions(&cursors, id).encode() };
        let (shards, topics) =
            cursors.topics().into_iter().map(state).partition(|it| shards.contains(&it.id));
        Ok(Positions { epoch: epoch.0, topics, shards })
    }

    /// Closes the open ledgers of the bundle's topics.
    pub(super) async fn close_ledgers(&self) -> Result<(), TopicError> {
        let storage = &self.topics.storage;
        let is_open =
            |stored: &Record| record::decode(&stored.value).is_ok_and(|(state, _)| state.open().is_some());
        let pick = |stored: &Record| storage.keys.topic_of_key(&stored.key).filter(|_| is_open(stored));
        let open = orphans::topics_of(&*storage.metadata, &storage.keys, &self.grant.bundle, pick).await;
        let open = open.map_err(of_metadata)?;
        let closes: Vec<_> = open.iter().map(|name| self.close_ledger(name)).collect();
        stream::iter(closes).buffer_unordered(CONCURRENCY).try_collect().await
    }

    async fn close_ledger(&self, name: &TopicName) -> Result<(), TopicError> {
        match async { export::close_ledger(&self.topics.visit(name, false).await?).await }.await {
            Err(error) if is_deleted(self.topics, name, &error).await => Ok(()),
            result => result,
        }
    }

    pub(super) async fn commits(&self) -> Result<Committed, TopicError> {
        // Another topic may have stored a commit before its recording started. The coordinator knows of it until this
        // bundle has it too, so the recording is read last.
        let cursors = self.cursors().await?;
        let keys = cursors.topics().into_iter().flat_map(|topic| cursors.attachments(topic).into_keys());
        let open: BTreeSet<_> = keys.filter_map(enrolled).collect();
        let questions: Vec<_> = open.into_iter().map(|id| self.if_committed(id)).collect();
        let answers: Vec<_> = stream::iter(questions).buffer_unordered(CONCURRENCY).try_collect().await?;
        let recorded = self.recorded()?.into_iter().map(|it| it.id);
        let ids: BTreeSet<_> = answers.into_iter().flatten().chain(recorded).collect();
        Ok(Committed { transactions: ids.into_iter().map(Into::into).collect() })
    }

    async fn if_committed(&self, id: TransactionId) -> Result<Option<TransactionId>, TopicError> {
        let context = &self.topics.context;
        let table = context.formats.0.iter().find_map(|it| it.transaction_table());
        if let Some((table, it)) = table.zip(ProducerTransaction::of(id)) {
            let index = (it.producer % u64::from(SHARDS)) as u32;
            let shard = ShardId { namespace: self.grant.bundle.namespace.clone(), table, index };
            return match context
                .tables
                .call::<bool>(&shard, &TransactionQuery::Committed { is_committed: id })
                .await
            {
                Ok(is_committed) => Ok(is_committed.then_some(id)),
                // The protocol does not run on this broker, so no decision is being sent.
                Err(_) if !context.tables.hosts(table) => Ok(None),
                Err(error) => Err(error),
            };
        }
        let request = Request::Coordinator(CoordinatorRequest::Describe(id.number));
        match context.transactions().send(coordinator_topic(id.coordinator)?, request).await {
            Ok(Response::Transactions(found)) => {
                Ok(found.iter().any(|it| it.decision == Some(Outcome::Commit)).then_some(id))
            }
            Ok(_) | Err(TransactionError::NoCoordinator(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn ends(&self, committed: &Committed) -> Result<Ends, TopicError> {
        let storage = &self.topics.storage;
        let bundle = &self.grant.bundle;
        // Checkpoints must not be newer than the end of their log, and aborted entries not older.
        let before = self.cursors().await?;
        let pick = |stored: &Record| Some((storage.keys.topic_of_key(&stored.key)?, stored.value.clone()));
        let stored =
            orphans::topics_of(&*storage.metadata, &storage.keys, bundle, pick).await.map_err(of_metadata)?;
        let ends: Vec<_> = stored.iter().map(|(name, record)| self.end_of(name, record)).collect();
        let images: Vec<_> = stream::iter(ends).buffered(CONCURRENCY).try_collect().await?;
        let after = self.cursors().await?;
        let mut recorded = HashMap::<_, Vec<_>>::new();
        self.recorded()?
            .into_iter()
            .for_each(|commit| recorded.entry(commit.topic).or_default().push(commit));
        let committed = committed.transactions.iter().map(|id| (*id).into()).collect();
        let mut topics: Vec<_> = images.into_iter().flatten().collect();
        for image in &mut topics {
            let id = TopicId(image.id);
            let commits = recorded.remove(&id).unwrap_or_default();
            image.cursors = without_transactions(&before, id).encode();
            image.transactions = outcomes(&after, image, &commits, &committed)?.encode();
        }
        self.topics.context.recorded_commits.stop(self.backup, bundle);
        Ok(Ends { topics })
    }

    /// `None` if the topic has been deleted. Only a topic with an open ledger is loaded.
    async fn end_of(&self, name: &TopicName, record: &[u8]) -> Result<Option<TopicImage>, TopicError> {
        let (state, _) = record::decode(record).map_err(unreadable)?;
        if state.side_objects.iter().any(|it| it.ledger == RESTORED) {
            self.topics.visit(name, false).await?;
            return Err(outdated(format_args!("the rebuilt topic {name} had not been loaded")));
        }
        if state.open().is_none() {
            return image(name, &state, state.next_index.0).map(Some);
        }
        match async { export::state(&self.topics.visit(name, false).await?, state.topic_id.0).await }.await {
            Ok((state, next_index)) => image(name, &state, next_index).map(Some),
            Err(error) if is_deleted(self.topics, name, &error).await => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whether a request has failed because its topic is deleted. The error alone does not say so: the partition of a deleted
/// topic has an invalid name, for example.
pub(super) async fn is_deleted(topics: &Topics, name: &TopicName, error: &TopicError) -> bool {
    match error {
        TopicError::NotFound(_) | TopicError::Deleting(_) => true,
        TopicError::NotOwner(_) => false,
        _ => matches!(topics.bundles.namespaces.topic_stored(name).await, Ok(false)),
    }
}

fn enrolled(key: AttachmentKey) -> Option<TransactionId> {
    match key {
        AttachmentKey::Transaction(Key::Enrolment(id)) => Some(id),
        _ => None,
    }
}

fn without_transactions(cursors: &Cursors, topic: TopicId) -> TopicCursors {
    let mut own = TopicCursors::of(cursors, topic);
    own.attachments.retain(|key, _| !matches!(key, AttachmentKey::Transaction(_)));
    own
}

/// A topic's aborted entries, and an enrolment for each transaction that its first load must abort.
fn outcomes(
    cursors: &Cursors,
    image: &TopicImage,
    commits: &[Commit],
    committed: &BTreeSet<TransactionId>,
) -> Result<TopicCursors, TopicError> {
    // A producer starts a transaction only after its earlier ones have ended everywhere.
    let has_later = |id: TransactionId| {
        let same_producer = id..=TransactionId { number: u64::MAX, ..id };
        ProducerTransaction::of(id).is_some() && committed.range(same_producer).next().is_some()
    };
    let mut open: Vec<_> =
        commits.iter().filter(|it| !has_later(it.id)).map(|it| (it.id, it.writes_from)).collect();
    let mut attachments = cursors.attachments(TopicId(image.id));
    for (key, stored) in &attachments {
        if let Some(id) = enrolled(*key)
            && let Value::Enrolment { writes_from, .. } =
                Value::decode(Key::Enrolment(id), stored).map_err(unreadable)?
        {
            open.push((id, writes_from));
        }
    }
    let end = image.log.end.get();
    attachments
        .retain(|key, _| matches!(key, AttachmentKey::Transaction(Key::Aborted(first)) if *first < end));
    for (id, writes_from) in open.into_iter().filter(|(id, from)| from.is_some() && !committed.contains(id)) {
        let undone = Value::Enrolment { owner: UNDONE.to_owned(), enrolled_ms: 0, writes_from };
        attachments.entry(AttachmentKey::Transaction(Key::Enrolment(id))).or_insert(undone.encode());
    }
    Ok(TopicCursors { subscriptions: Vec::new(), attachments })
}

fn image(name: &TopicName, state: &State, next_index: u64) -> Result<TopicImage, TopicError> {
    let first = state.segments().first();
    let first_index = first.map(|it| it.first_index).or(state.open().map(|it| it.first_index));
    let start = state.first().into();
    let end = state.end().into();
    Ok(TopicImage {
        name: name.local().to_owned(),
        id: state.topic_id.0,
        created_ms: state.created_ms,
        log: Stream { start, end, bytes: state.totals().1, ..Stream::default() },
        first_index: first_index.map_or(next_index, |it| it.0),
        next_index,
        last: state.last.map(Into::into),
        last_batch: state.batch.filter(|(at, _)| Some(*at) == state.last).map(|(_, size)| size),
        last_timestamp_ms: state.last_stamp_ms,
        epoch: state.topic_epoch,
        is_terminated: state.terminated,
        properties: state.properties.clone(),
        view: state.side.iter().find(|it| it.purpose == Purpose::Compacted).map(view).transpose()?,
        first_object: first.map_or(0, |it| it.offload.key_ledger(it.id()).0),
        is_protected: state.offloaded_bytes() > 0,
        highest_ledger: state.highest_ledger().map_or(0, |it| it.0),
        offloaded_before: offloaded_before(state).0,
        gap_ms: state.gap_ms,
        ..TopicImage::default()
    })
}

fn offloaded_before(state: &State) -> LedgerId {
    let Some(last) = state.segments().last().filter(|_| state.offloaded_bytes() > 0) else {
        return LedgerId(0);
    };
    state.segments().iter().find(|it| it.offload.object().is_none()).map_or(last.id().next(), |it| it.id())
}

fn view(side: &SideLedger) -> Result<View, TopicError> {
    let at = |entry| StoredPosition { ledger: side.ledger.id.0, entry };
    let end = at(side.ledger.last.map_or(0, |last| last.0 + 1));
    let bytes = side.ledger.length;
    Ok(View {
        stream: Stream { start: at(0), end, bytes, ..Stream::default() },
        footer: side.footer.0,
        summary: side.summary.clone(),
        horizon: Summary::decode(&side.summary).map_err(unreadable)?.horizon.into(),
    })
}
