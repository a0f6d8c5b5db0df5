//! Applies policies to topics that are not loaded.
//!
//! Retention, TTL, backlog quotas, compaction, offloading, subscription expiry and the deletion of inactive topics
//! are the work of a topic's task, which an unloaded topic does not have. This scan reads topic records and stored
//! cursors, and loads each topic that has such work due.

use crate::error::TopicError;
use crate::policies::BacklogRules;
use crate::topic::compaction::Progress;
use crate::topic::{is_expiry_due, is_reserved};
use crate::topics::Topics;
use futures::StreamExt as _;
use geminga_broker_catalog::InactiveDeleteMode;
use geminga_broker_cluster::ownership::orphans;
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::side::Purpose;
use geminga_broker_storage::managed_ledger::state::{Segment, State};
use geminga_common::ids::{Position, TopicId};
use geminga_common::metadata::session::LeaseStatus;
use geminga_common::metadata::{MetaError, Record};
use geminga_common::names::TopicName;
use std::sync::Arc;
use std::time::Duration;

/// The time between two scans of the unloaded topics.
const EVERY: Duration = Duration::from_secs(300);
/// The shortest time between two scans when policies change, topics unload or a scan fails. A scan reads every topic record.
const SOONEST: Duration = Duration::from_secs(60);
/// The time before the first scan. Clients that reconnect load most topics by then.
const FIRST: Duration = Duration::from_secs(20);
/// The most topics that a scan loads at the same time.
const AT_ONCE: usize = 4;

pub(super) async fn scan_periodically(topics: Arc<Topics>) {
    let mut changes = topics.context.policies.changes();
    let mut last = tokio::time::Instant::now();
    let mut next = last + FIRST;
    loop {
        tokio::select! {
            biased;
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                next = next.min(last + SOONEST);
            }
            () = topics.unloaded_with_timer.notified() => next = next.min(last + SOONEST),
            () = tokio::time::sleep_until(next) => {
                let scanned = scan(&topics).await;
                last = tokio::time::Instant::now();
                next = last + EVERY;
                if let Err(error) = scanned {
                    tracing::debug!(%error, "cannot scan unloaded topics");
                    next = last + SOONEST;
                }
            }
        }
    }
}

/// An unloaded topic that may need trimming, expiry or offloading, depending on where its subscriptions are.
struct Candidate {
    name: TopicName,
    topic: TopicId,
    /// Offloading or compaction is due, which does not depend on the subscriptions.
    is_due: bool,
    /// Retention allows deleting the first ledger, which ends here, once all subscriptions are past it.
    trimmable: Option<Position>,
    /// TTL or a quota drops the backlog of a subscription that is not past this entry.
    expiring: Option<Position>,
    /// Subscriptions expire after this time without a consumer.
    subscription_expiry_ms: Option<u64>,
    /// The topic can become inactive in this mode, because neither retention nor compaction keeps any of its entries.
    inactive: Option<InactiveDeleteMode>,
    last_entry: Option<Position>,
}

/// Loads the unloaded topics that need trimming, expiry or offloading.
pub(crate) async fn scan(topics: &Arc<Topics>) -> Result<(), MetaError> {
    let (storage, ownership) = (&topics.storage, &topics.bundles.ownership);
    if ownership.lease_status() != LeaseStatus::Held {
        return Ok(());
    }
    for charge in orphans::assigned_bundles(&*storage.metadata, &storage.keys, &ownership.member().id).await?
    {
        let pick = |record: &Record| candidate(topics, record);
        let candidates = orphans::topics_of(&*storage.metadata, &storage.keys, &charge.bundle, pick).await?;
        let load = |found: Candidate| async move {
            if let Err(error) = load_if_due(topics, &found).await {
                tracing::debug!(topic = %found.name, %error, "cannot load a topic to apply its policies");
            }
        };
        futures::stream::iter(candidates).for_each_concurrent(AT_ONCE, load).await;
    }
    Ok(())
}

async fn load_if_due(topics: &Arc<Topics>, found: &Candidate) -> Result<(), TopicError> {
    if !found.is_due {
        let cursors = topics.cursor_logs.get(&topics.bundles.grant(&found.name).await?).await?;
        let stored = cursors.subscriptions(found.topic).await.map_err(|error| TopicError::storage(&error))?;
        let is_needed = |entry: Position| stored.iter().any(|(_, _, image)| image.acked.floor <= entry);
        let by_ms = topics.context.clock.wall_ms() + EVERY.as_millis() as u64;
        let expires = |ms| stored.iter().any(|(name, _, image)| is_expiry_due(name, image, ms, by_ms));
        let is_inactive = |mode| match mode {
            _ if stored.iter().any(|(name, ..)| is_reserved(name)) => false,
            InactiveDeleteMode::DeleteWhenNoSubscriptions => stored.is_empty(),
            InactiveDeleteMode::DeleteWhenSubscriptionsCaughtUp => !found.last_entry.is_some_and(is_needed),
        };
        let is_due = found.trimmable.is_some_and(|entry| !is_needed(entry))
            || found.expiring.is_some_and(is_needed)
            || found.subscription_expiry_ms.is_some_and(expires)
            || found.inactive.is_some_and(is_inactive);
        if !is_due {
            return Ok(());
        }
    }
    topics.open(&found.name, false).await.map(drop)
}

fn candidate(topics: &Topics, stored: &Record) -> Option<Candidate> {
    let name = topics.storage.keys.topic_of_key(&stored.key).filter(|name| topics.get(name).is_none())?;
    let (state, _) = record::decode(&stored.value).ok()?;
    let (now_ms, first) = (topics.context.clock.wall_ms(), state.segments().first());
    let policies = topics.context.policies.resolve(&name);
    let by_ms = now_ms + EVERY.as_millis() as u64;
    let offloads = topics.context.tier.is_some() && policies.offload.has_due(state.segments(), now_ms);
    let is_due = offloads || compaction_progress(&state).due_ms(&policies).is_some_and(|ms| ms <= by_ms);
    let trimmable =
        first.filter(|_| state.trim_choice(None, policies.backlog.retention, now_ms, 1) > 0).map(last_entry);
    // Load a topic whose messages expire before the next scan now, so that its own timer expires them on
    // time.
    let expiring = last_expiring(&policies.backlog, state.segments(), by_ms);
    let is_retained = (policies.keeps_entries() && first.is_some())
        || state.side.iter().any(|side| side.purpose == Purpose::Compacted);
    let candidate = Candidate {
        name,
        topic: state.topic_id,
        is_due,
        trimmable,
        expiring,
        subscription_expiry_ms: policies.subscription_expiry_ms,
        inactive: policies.inactive.filter(|_| !is_retained).map(|rule| rule.mode),
        last_entry: state.segments().last().map(last_entry),
    };
    let has_lifetime = candidate.subscription_expiry_ms.is_some() || candidate.inactive.is_some();
    (is_due || trimmable.is_some() || expiring.is_some() || has_lifetime).then_some(candidate)
}

fn last_entry(ledger: &Segment) -> Position {
    Position::new(ledger.id(), ledger.last())
}

/// The end of the last ledger that holds an entry which TTL or an evicting quota drops by `by_ms`.
fn last_expiring(rules: &BacklogRules, ledgers: &[Segment], by_ms: u64) -> Option<Position> {
    let (max_age_ms, max_bytes) = (rules.expire_after_ms(), rules.evict_above_bytes());
    let mut bytes = 0;
    let expires = |ledger: &&Segment| {
        bytes += ledger.bytes();
        max_age_ms.is_some_and(|age| ledger.first_publish_ms.saturating_add(age) <= by_ms)
            || max_bytes.is_some_and(|limit| bytes > limit)
    };
    ledgers.iter().rev().find(expires).map(last_entry)
}

fn compaction_progress(state: &State) -> Progress {
    let side = state.side.iter().find(|side| side.purpose == Purpose::Compacted);
    let view = side.and_then(|side| Some((Summary::decode(&side.summary).ok()?, side.ledger.length)));
    let from = view.as_ref().map_or(state.first(), |(summary, _)| summary.horizon);
    Progress {
        view: view.map(|(summary, bytes)| (summary.times, bytes)),
        dirty_bytes: state.totals().1 - state.rank(from).1,
        dirty_since_ms: state.ledger_start_ms(from),
    }
}
