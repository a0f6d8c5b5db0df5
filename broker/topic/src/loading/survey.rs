//! Reads the outdated parts of [`crate::unloaded_stats`] from topic records and cursor logs.
//!
//! A survey runs soon after an owner or a policy has changed or a topic was unloaded, and at once when stats are
//! requested. It acquires a bundle or loads a topic only if a ledger was left open, because only recovery can find its end.

use super::topics::Topics;
use super::unloaded_topics;
use crate::request::{BacklogRange, UnackedRuns};
use crate::subscriptions::subscription::queue_journal::{Contents, closed_counts};
use crate::table::{ShardId, Table};
use crate::unloaded_stats::{Job, Measured, Outdated, StoredBacklog, UnloadedTopic};
use futures::StreamExt as _;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_catalog::reserved::is_copying;
use geminga_broker_cluster::ownership::{BundleOwner, orphans};
use geminga_broker_rules::filter::{FILTER_PROPERTY, jms_selector};
use geminga_broker_rules::{MessageEstimate, TopicError};
use geminga_broker_storage::cursor::ledger_list::Chain;
use geminga_broker_storage::cursor::log::Subscriptions;
use geminga_broker_storage::cursor::log_state::Cursors;
use geminga_broker_storage::cursor::{self, AckState, CursorImage, CursorLog, Log as _};
use geminga_broker_storage::managed_ledger::history::{ListError, Wanted};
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

/// How long a request waits for a survey, which then continues in the background.
const WAIT: Duration = Duration::from_secs(1);
/// The pause before a survey that nobody waits for. After a take-over, clients load their topics first.
const PAUSE: Duration = Duration::from_secs(10);
/// The longest wait for a topic's older ledgers. Without them, its backlogs are estimates.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bundles that one survey reads at a time.
const CONCURRENCY: usize = 8;
/// The most entries that are read to count the messages of one backlog.
const READS_MAX: usize = 16;

/// Starts a survey whenever there is something to read.
pub async fn follow(topics: Arc<Topics>) {
    loop {
        if !topics.context.unloaded.is_unfinished() {
            topics.unsurveyed.wait().await;
        }
        tokio::time::sleep(PAUSE.min(topics.context.config.idle_timeout() / 4)).await;
        start(&topics);
    }
}

/// Starts a survey, and waits briefly for it.
pub async fn refresh(topics: &Arc<Topics>) {
    let _may_be_incomplete = tokio::time::timeout(WAIT, complete(topics)).await;
}

/// Starts a survey, and waits until all have ended.
pub async fn complete(topics: &Arc<Topics>) {
    // A topic can become outdated while an earlier survey reads its bundle, so this takes two rounds.
    for _ in 0..2 {
        start(topics);
        let _sender_exists =
            topics.context.unloaded.surveys.subscribe().wait_for(|count| *count == 0).await.is_ok();
    }
}

fn start(topics: &Arc<Topics>) {
    let context = &topics.context;
    let topics = topics.clone();
    context.unloaded.surveys.send_modify(|count| *count += 1);
    let jobs =
        context.unloaded.assign(&topics.unsurveyed, |it| topics.bundles.assigned(it), context.clock.mono());
    context.tasks.spawn("survey of unloaded topics", OnFailure::Log, async move {
        let work = run_all(&topics, jobs);
        let work = topics.context.draining.run_until_cancelled(work);
        topics.context.tasks.token().run_until_cancelled(work).await;
        topics.context.unloaded.surveys.send_modify(|count| *count -= 1);
    });
}

async fn run_all(topics: &Arc<Topics>, jobs: Vec<Job>) {
    let run = |job: Job| async move { run(topics, job).await };
    futures::stream::iter(jobs).for_each_concurrent(CONCURRENCY, run).await;
}

async fn run(topics: &Arc<Topics>, job: Job) {
    let result = measure_bundle(topics, &job).await.map_err(|error| error.to_string());
    let measured = result.as_ref().map(|it| it.topics.clone()).unwrap_or_default();
    topics.context.unloaded.finish(&job, result, topics.context.clock.mono());
    measured.iter().for_each(|topic| unloaded_topics::schedule(topics, topic));
}

/// The cursors of a bundle.
enum BundleCursors {
    Open(CursorLog),
    Closed(Cursors),
}

fn unreadable(error: impl ToString) -> TopicError {
    TopicError::Metadata(Code::RECORD_UNREADABLE, error.to_string())
}

async fn cursors_of(
    topics: &Topics,
    ledgers: &dyn Ledgers,
    bundle: &Bundle,
) -> Result<BundleCursors, TopicError> {
    if !topics.cursor_logs.contains(bundle) {
        let stored = topics.storage.metadata.get(&topics.storage.keys.cursor_log(bundle)).await;
        let chain = stored.map_err(|error| TopicError::metadata(&error))?.map(|it| Chain::decode(&it.value));
        let chain = chain.transpose().map_err(unreadable)?.unwrap_or_default();
        // Only an owner can salvage a log.
        if chain.open.is_none() && !chain.closed.iter().any(|it| ledgers.has_accepted_loss(&it.view())) {
            let cursors = cursor::log::read_closed(ledgers, &chain).await;
            return cursors.map(BundleCursors::Closed).map_err(|error| TopicError::storage(&error));
        }
    }
    match topics.bundles.resolve(bundle).await? {
        BundleOwner::Local(grant) => topics.cursor_logs.get(&grant).await.map(BundleCursors::Open),
        BundleOwner::Remote(member) => Err(TopicError::NotOwner(Box::new(member))),
    }
}

/// The records of the outdated topics that exist and are not loaded.
async fn records(topics: &Topics, job: &Job) -> Result<Vec<(TopicName, Record)>, MetaError> {
    let store = &*topics.storage.metadata;
    let keys = &topics.storage.keys;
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
    let mut measured = Measured::default();
    let ledgers = topics.storage.unowned_deps().ledgers;
    let records = records(topics, job).await.map_err(|error| TopicError::metadata(&error))?;
    // Groups that are newer than this broker's ownership have a loaded coordinator.
    let is_first_owner = topics.bundles.is_first_epoch(&job.bundle.namespace, job.epoch)
        && topics.bundles.ownership.held(&job.bundle).is_some();
    let reads_groups = matches!(job.outdated, Outdated::All) && !is_first_owner;
    if records.is_empty() && !reads_groups {
        return Ok(measured);
    }
    let cursors = cursors_of(topics, &*ledgers, &job.bundle).await?;
    if reads_groups && let Some(&table) = topics.context.unloaded.group_table.get() {
        measured.has_groups = Some(has_rows(&cursors, &job.bundle, table).await?);
    }
    for (name, stored) in records {
        match measure_topic(topics, &*ledgers, &cursors, job, &name, &stored).await {
            Ok(topic) => measured.topics.extend(topic.map(Arc::new)),
            Err(error) => measured.failed.push((name, error.to_string())),
        }
        tokio::task::consume_budget().await;
    }
    Ok(measured)
}

async fn has_rows(cursors: &BundleCursors, bundle: &Bundle, table: Table) -> Result<bool, TopicError> {
    let mut found = false;
    for shard in ShardId::all(&bundle.namespace, table) {
        found = found
            || match cursors {
                BundleCursors::Open(log) => {
                    !log.topic(shard.topic_id()).await.map_err(|it| TopicError::storage(&it))?.1.is_empty()
                }
                BundleCursors::Closed(cursors) => cursors.has_topic(shard.topic_id()),
            };
    }
    Ok(found)
}

/// `None` if the topic had to be loaded.
async fn measure_topic(
    topics: &Arc<Topics>,
    ledgers: &dyn Ledgers,
    cursors: &BundleCursors,
    job: &Job,
    name: &TopicName,
    stored: &Record,
) -> Result<Option<UnloadedTopic>, TopicError> {
    let (mut state, _) = record::decode(&stored.value).map_err(unreadable)?;
    if state.open().is_some() {
        return topics.visit(name, false).await.map(|_| None);
    }
    let (images, attachments) = match cursors {
        BundleCursors::Open(log) => log.topic(state.topic_id).await.map_err(|it| TopicError::storage(&it))?,
        BundleCursors::Closed(cursors) => {
            (cursors.of_topic(state.topic_id), cursors.attachments(state.topic_id))
        }
    };
    if state.list.has_gaps() {
        let _may_be_estimates =
            tokio::time::timeout(LIST_TIMEOUT, list_floors(topics, &mut state, &images)).await;
    }
    let log = ClosedLog { ledgers, state: &state };
    let mut subscriptions = Vec::new();
    for (name, cursor, image) in &images {
        if !is_copying(name.as_str()) {
            let backlog = log.backlog(name.clone(), image.clone()).await;
            let contents = Contents { end_index: state.next_index.0, unacked_entries: backlog.entries };
            let queue = closed_counts(*cursor, &attachments, contents).map(Box::new);
            subscriptions.push(StoredBacklog { queue, ..backlog });
        }
    }
    let context = &topics.context;
    let policies = topics.context.policies.resolve(name);
    let rules = policies.timing_hash();
    context.unloaded.rules_are(name, rules, context.clock.wall_ms());
    let due_ms = match context.unloaded.settled(name, job.epoch) {
        Some(settled) if settled.replaced_ms.is_some() => Some(0),
        Some(settled) if settled.rules == rules => settled.due_ms,
        _ => unloaded_topics::due_ms(context, &policies, &state, &images, &subscriptions),
    };
    Ok(Some(UnloadedTopic {
        due_ms,
        rules,
        is_unpaged: state.list.has_moves_due(),
        name: context.unloaded.shared_name(name),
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

/// Reads the ledgers at which the backlogs start.
async fn list_floors(topics: &Topics, state: &mut State, cursors: &Subscriptions) -> Result<(), ListError> {
    let deps = topics.storage.unowned_deps();
    for (.., image) in cursors {
        while let Some(lookup) = state.list.lookup(Wanted::Ledger(state.clamp(image.acked.floor).ledger)) {
            let read = deps.list_source(state.list_id()).find(&lookup).await?;
            state.list.insert(read);
        }
    }
    Ok(())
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
        let state = self.state;
        let acks = AckState::non_durable(image.acked);
        let floor = state.settle(acks.floor());
        let entries = acks.backlog(state);
        let messages_from = |from| state.next_index.0.saturating_sub(state.index_rank(from));
        let mut messages = MessageEstimate::of_backlog(&acks, state, is_filtered, messages_from);
        if !messages.is_exact && !is_filtered {
            messages = self.count(&acks).await.unwrap_or(messages);
        }
        let mut oldest_ms = state.ledger_start_ms(floor).filter(|_| entries > 0);
        if entries > 0 && floor.entry.0 > 0 {
            oldest_ms = self.header(floor).await.map(|header| header.timestamp_ms).or(oldest_ms);
        }
        StoredBacklog {
            name,
            entries,
            messages,
            bytes: state.totals().1.saturating_sub(state.rank(floor).1),
            oldest_ms,
            queue: None,
        }
    }

    async fn count(&self, acks: &AckState) -> Option<MessageEstimate> {
        let runs = UnackedRuns::of(acks, self.state, |at| self.state.previous(at), BacklogRange::default());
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
