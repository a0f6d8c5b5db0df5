//! Reads the outdated parts of [`crate::unloaded_stats`] from topic records and cursor logs.
//!
//! A survey runs when stats are requested, and reads nothing unless an owner has changed or a topic was unloaded. It
//! acquires a bundle or loads a topic only if a ledger was left open, because only recovery can find its end.

use crate::error::TopicError;
use crate::filter::{FILTER_PROPERTY, jms_selector};
use crate::message_estimate::MessageEstimate;
use crate::table::{ShardId, Table};
use crate::topic::{BacklogRange, UnackedRuns};
use crate::topics::Topics;
use crate::unloaded_stats::{Assignment, Job, Measured, Outdated, StoredBacklog, UnloadedTopic};
use futures::StreamExt as _;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_cluster::ownership::{BundleOwner, orphans};
use geminga_broker_storage::cursor::ledger_list::Chain;
use geminga_broker_storage::cursor::log_state::Cursors;
use geminga_broker_storage::cursor::{self, AckState, CursorImage, CursorLog, Log as _};
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::side::Purpose;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::metadata::{MetaError, Record};
use geminga_common::names::{Bundle, SubscriptionName, TopicName};
use geminga_common::tasks::OnFailure;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// How long a request waits for a survey, which then continues in the background.
const WAIT: Duration = Duration::from_secs(1);
/// The most bundles that one survey reads at a time.
const CONCURRENCY: usize = 8;
/// The most entries that are read to count the messages of one backlog.
const READS_MAX: usize = 16;

/// Starts a survey, and waits briefly for it.
pub(crate) async fn refresh(topics: &Arc<Topics>) {
    let stats = &topics.context.unloaded;
    let refreshed = async {
        let (assignment, topics) = (stats.assignment.clone().lock_owned().await, topics.clone());
        stats.surveys.send_modify(|count| *count += 1);
        topics.context.tasks.clone().spawn("survey of unloaded topics", OnFailure::Log, async move {
            let work = topics.context.draining.run_until_cancelled(survey(&topics, assignment));
            topics.context.tasks.token().run_until_cancelled(work).await;
            topics.context.unloaded.surveys.send_modify(|count| *count -= 1);
        });
        stats.surveys.subscribe().wait_for(|count| *count == 0).await.is_ok()
    };
    let _may_be_incomplete = tokio::time::timeout(WAIT, refreshed).await;
}

async fn survey(topics: &Arc<Topics>, mut assignment: OwnedMutexGuard<Assignment>) {
    let (stats, clock) = (&topics.context.unloaded, &topics.context.clock);
    if let Err(error) = update(topics, &mut assignment).await {
        return tracing::debug!(%error, "cannot read the assignment of bundles");
    }
    // The epoch counters of a deleted namespace stay in the metadata store.
    let existing =
        assignment.bundles.iter().filter(|it| topics.bundles.namespaces.boundaries().contains(&it.bundle));
    let jobs = stats.assign(existing.map(|it| (&it.bundle, it.epoch)).collect(), clock.mono());
    drop(assignment);
    let run = |job: Job| async move {
        let result = measure_bundle(topics, &job).await;
        stats.finish(&job, result.map_err(|error| error.to_string()), clock.mono());
    };
    futures::stream::iter(jobs).for_each_concurrent(CONCURRENCY, run).await;
}

/// Reads the assignment if an owner or the set of brokers has changed.
async fn update(topics: &Topics, assignment: &mut Assignment) -> Result<(), MetaError> {
    let (store, keys, watches) = (&*topics.storage.metadata, &topics.storage.keys, &mut assignment.watches);
    if !watches.is_empty() && watches.iter().all(|watch| watch.is_empty() && !watch.is_closed()) {
        return Ok(());
    }
    topics.context.unloaded.assignment_changed();
    watches.clear();
    let watches =
        vec![store.watch(&keys.all_owners_prefix()).await?, store.watch(&keys.live_brokers_prefix()).await?];
    let bundles = orphans::assigned_bundles(store, keys, &topics.bundles.ownership.member().id).await?;
    *assignment = Assignment { bundles, watches };
    Ok(())
}

/// The cursors of a bundle.
enum BundleCursors {
    Owned(CursorLog),
    Unowned(Cursors),
}

fn unreadable(error: impl ToString) -> TopicError {
    TopicError::Metadata(Code::RECORD_UNREADABLE, error.to_string())
}

async fn cursors_of(
    topics: &Topics,
    ledgers: &dyn Ledgers,
    bundle: &Bundle,
) -> Result<BundleCursors, TopicError> {
    if topics.bundles.ownership.held(bundle).is_none() {
        let stored = topics.storage.metadata.get(&topics.storage.keys.cursor_log(bundle)).await;
        let chain = stored.map_err(|error| TopicError::metadata(&error))?.map(|it| Chain::decode(&it.value));
        let chain = chain.transpose().map_err(unreadable)?.unwrap_or_default();
        if chain.open.is_none() {
            let cursors = cursor::log::read_closed(ledgers, &chain).await;
            return cursors.map(BundleCursors::Unowned).map_err(|error| TopicError::storage(&error));
        }
    }
    match topics.bundles.resolve(bundle).await? {
        BundleOwner::Local(grant) => topics.cursor_logs.get(&grant).await.map(BundleCursors::Owned),
        BundleOwner::Remote(member) => Err(TopicError::NotOwner(Box::new(member))),
    }
}

/// The records of the outdated topics that exist and are not loaded.
async fn records(topics: &Topics, job: &Job) -> Result<Vec<(TopicName, Record)>, MetaError> {
    let (store, keys) = (&*topics.storage.metadata, &topics.storage.keys);
    let pick = |stored: &Record| {
        Some((keys.topic_of_key(&stored.key).filter(|name| topics.get(name).is_none())?, stored.clone()))
    };
    let Outdated::Topics(names) = &job.outdated else {
        return orphans::topics_of(store, keys, &job.bundle, pick).await;
    };
    let mut found = Vec::new();
    for name in names {
        found.extend(store.get(&keys.topic(name)).await?.as_ref().and_then(pick));
    }
    Ok(found)
}

async fn measure_bundle(topics: &Arc<Topics>, job: &Job) -> Result<Measured, TopicError> {
    let (mut measured, ledgers) = (Measured::default(), topics.storage.unowned_deps().ledgers);
    let records = records(topics, job).await.map_err(|error| TopicError::metadata(&error))?;
    if records.is_empty() && topics.bundles.ownership.held(&job.bundle).is_some() {
        return Ok(measured);
    }
    let cursors = cursors_of(topics, &*ledgers, &job.bundle).await?;
    if let BundleCursors::Unowned(cursors) = &cursors {
        let mut shards = ShardId::all(&job.bundle.namespace, Table::KafkaGroups);
        measured.has_groups = shards.any(|shard| cursors.has_topic(shard.topic_id()));
    }
    for (name, stored) in records {
        match measure_topic(topics, &*ledgers, &cursors, &name, &stored).await {
            Ok(topic) => measured.topics.extend(topic),
            Err(error) => measured.failed.push((name, error.to_string())),
        }
        tokio::task::consume_budget().await;
    }
    Ok(measured)
}

/// `None` if the topic had to be loaded.
async fn measure_topic(
    topics: &Arc<Topics>,
    ledgers: &dyn Ledgers,
    cursors: &BundleCursors,
    name: &TopicName,
    stored: &Record,
) -> Result<Option<UnloadedTopic>, TopicError> {
    let (state, _) = record::decode(&stored.value).map_err(unreadable)?;
    if state.open().is_some() {
        return topics.open(name, false).await.map(|_| None);
    }
    let images = match cursors {
        BundleCursors::Owned(log) => {
            log.subscriptions(state.topic_id).await.map_err(|it| TopicError::storage(&it))?
        }
        BundleCursors::Unowned(cursors) => cursors.of_topic(state.topic_id),
    };
    let (log, mut subscriptions) = (ClosedLog { ledgers, state: &state }, Vec::new());
    for (name, _, image) in images {
        if !is_replicator(name.as_str()) {
            subscriptions.push(log.backlog(name, image).await);
        }
    }
    Ok(Some(UnloadedTopic {
        name: name.clone(),
        storage_bytes: state.totals().1,
        view_bytes: state
            .side
            .iter()
            .filter(|it| it.purpose == Purpose::Compacted)
            .map(|it| it.ledger.length)
            .sum(),
        offloaded_bytes: state.offloaded_bytes(),
        subscriptions: subscriptions.into(),
    }))
}

/// The ledgers of a topic that is not loaded.
struct ClosedLog<'a> {
    ledgers: &'a dyn Ledgers,
    state: &'a State,
}

impl ClosedLog<'_> {
    async fn backlog(&self, name: SubscriptionName, image: CursorImage) -> StoredBacklog {
        let is_filtered =
            image.properties.contains_key(FILTER_PROPERTY) || jms_selector(&image.properties).is_some();
        let (state, acks) = (self.state, AckState::non_durable(image.acked));
        let (floor, entries) = (state.settle(acks.floor()), acks.backlog(state));
        let messages_from = |from| state.next_index.0.saturating_sub(state.index_rank(from));
        let mut messages = MessageEstimate::of_backlog(&acks, state, is_filtered, messages_from);
        if !messages.is_exact && !is_filtered {
            messages = self.count(&acks).await.unwrap_or(messages);
        }
        let mut oldest_ms = state.segment(floor.ledger).filter(|_| entries > 0).map(|it| it.first_publish_ms);
        if entries > 0 && floor.entry.0 > 0 {
            oldest_ms = self.header(floor).await.map(|header| header.timestamp_ms).or(oldest_ms);
        }
        StoredBacklog {
            name,
            entries,
            messages,
            bytes: state.totals().1.saturating_sub(state.rank(floor).1),
            oldest_ms,
        }
    }

    async fn count(&self, acks: &AckState) -> Option<MessageEstimate> {
        let runs = UnackedRuns::of(acks, self.state, BacklogRange::default());
        let mut headers = BTreeMap::new();
        for at in Some(runs.entries_to_read()).filter(|all| all.len() <= READS_MAX && !runs.is_cut)? {
            headers.insert(at, self.header(at).await?);
        }
        Some(MessageEstimate { messages: runs.messages(&headers), is_exact: true })
    }

    /// `None` unless bookies can return the entry. Stats are not worth a request to the object store.
    async fn header(&self, at: Position) -> Option<Header> {
        let view = self.state.segment(at.ledger).filter(|it| it.offload.on_bookies())?.ledger().view();
        let read = self.ledgers.read(&view, at.entry, at.entry, 1, ReadClass::CatchUp).await;
        Some(read.ok()?.first()?.header)
    }
}
