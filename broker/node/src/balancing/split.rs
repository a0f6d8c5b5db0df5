//! Replaces a bundle with smaller ones. Topic records are ordered by hash, so only the cursors are copied.
//!
//! 1. The owner closes the parent's topics and cursor log.
//! 2. It writes a cursor log for each child. Nobody can acquire a child yet: a bundle without an epoch counter
//!    must be in its namespace's boundaries.
//! 3. One transaction, guarded by the parent's owner key, stores the boundaries, gives the children to this
//!    broker at a higher epoch, and deletes the parent's owner key and counter.
//! 4. The parent's cursor log is deleted.
//!
//! A crash leaves either the children's logs or the parent's without a counter. The scan for orphans finds
//! such a log and calls [`delete_unused_log`].

use super::suspension::Suspension;
use futures::future::join_all;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_cluster::ownership::{Grant, orphans};
use geminga_broker_cluster::placement::{BundleError, Load, SplitAt, split_points};
use geminga_broker_rules::injected_bugs::InjectedBug;
use geminga_broker_storage::cursor::log::rewrite;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::table::ShardId;
use geminga_broker_topic::{AdminRequest, NewOwner};
use geminga_common::ids::TopicId;
use geminga_common::metadata::{Compare, Record, TxnOutcome};
use geminga_common::museum::active;
use geminga_common::names::{Bundle, Bundles, topic_hash};
use std::collections::HashMap;

/// How often the final transaction is tried while the namespace's policies keep changing.
const COMMIT_ATTEMPTS: usize = 8;

/// Splits one of this broker's bundles, and returns the new bundles. `local` is this broker's address.
pub(super) async fn run(
    topics: &Topics,
    parent: &Bundle,
    at: SplitAt,
    local: &NewOwner,
) -> Result<Vec<Bundle>, BundleError> {
    let children = split_points::children(parent, &points(topics, parent, at).await?)?;
    check_allowed(topics, parent, children.len()).await?;
    let suspension = Suspension::begin(topics, parent).await?;
    let installed = match suspension.cursor_log_stopped {
        true => install(topics, &suspension.grant, &children).await,
        false => Err(BundleError::unavailable("the bundle's cursor log cannot be closed; check the bookies")),
    };
    if let Err(error) = installed {
        tracing::warn!(bundle = %parent, %error, "the split failed; releasing the bundle");
        suspension.abort(topics).await;
        return Err(error);
    }
    suspension.finish(local);
    tracing::info!(bundle = %parent, into = children.len(), "split the bundle");
    if let Some(grant) = topics.bundles.ownership.held(&children[0]) {
        delete_unused_log(topics, &grant, parent).await;
    }
    Ok(children)
}

async fn check_allowed(topics: &Topics, parent: &Bundle, children: usize) -> Result<(), BundleError> {
    let bundles =
        topics.bundles.namespaces.boundaries().of(&parent.namespace).ok_or(BundleError::NoSuchBundle)?;
    let count = bundles.ranges().count() + children - 1;
    Bundles::new(count as u32).map(drop).map_err(|error| BundleError::Refused(error.to_string()))
}

async fn points(topics: &Topics, parent: &Bundle, at: SplitAt) -> Result<Vec<u32>, BundleError> {
    let weights = match at {
        SplitAt::Hashes(hashes) => return Ok(hashes),
        SplitAt::Middle => return Ok(vec![split_points::middle(parent.range)]),
        SplitAt::EqualTopics => {
            hashes_by_id(topics, parent).await?.into_values().map(|hash| (hash, 1.0)).collect()
        }
        SplitAt::EqualLoad => {
            let handles = topics.loaded_in(parent);
            let snapshots = join_all(handles.iter().map(|handle| handle.admin(AdminRequest::Snapshot))).await;
            let weigh = |(handle, snapshot): (&geminga_broker_topic::TopicHandle, Result<_, _>)| {
                Some((topic_hash(handle.name()), load_of(&snapshot.ok()?).score()))
            };
            handles.iter().zip(snapshots).filter_map(weigh).collect()
        }
    };
    Ok(vec![split_points::weighted_middle(weights)?])
}

fn load_of(topic: &geminga_broker_topic::snapshot::Snapshot) -> Load {
    let [messages_in, bytes_in] = topic.publishing.rates;
    let producers = topic.publishing.publishers.len() as u64;
    let delivery = topic.subscriptions.iter().map(|sub| Load {
        consumers: sub.consumers.len() as u64,
        messages_out: sub.rates[0],
        bytes_out: sub.rates[1],
        ..Load::default()
    });
    delivery.chain([Load { topics: 1, producers, messages_in, bytes_in, ..Load::default() }]).sum()
}

/// The hash of each stored topic of a bundle. An unreadable record is an error, because its cursors would be lost.
async fn hashes_by_id(topics: &Topics, bundle: &Bundle) -> Result<HashMap<TopicId, u32>, BundleError> {
    let storage = &topics.storage;
    let parse = |stored: &Record| {
        let topic = storage.keys.topic_of_key(&stored.key).zip(record::decode(&stored.value).ok());
        let unreadable =
            || BundleError::Unavailable(format!("cannot decode the topic record {}", stored.key));
        Some(topic.map(|(name, (state, _))| (state.topic_id, topic_hash(&name))).ok_or_else(unreadable))
    };
    let found = orphans::topics_of(&*storage.metadata, &storage.keys, bundle, parse).await;
    found.map_err(BundleError::unavailable)?.into_iter().collect()
}

/// Steps 2 and 3.
async fn install(topics: &Topics, parent: &Grant, children: &[Bundle]) -> Result<(), BundleError> {
    let storage = &topics.storage;
    let bundles = &topics.bundles;
    // A child may have an owner and a log from a deleted namespace of the same name.
    let mut locks = Vec::new();
    for child in children {
        locks.push(bundles.ownership.lock(child).await);
    }
    let deps = storage.cursor_deps(parent);
    let cursors = rewrite::read(&deps, &parent.bundle).await.map_err(BundleError::unavailable)?;
    let mut hashes = hashes_by_id(topics, &parent.bundle).await?;
    let shards = Table::ALL.into_iter().flat_map(|table| ShardId::all(&parent.bundle.namespace, table));
    let shards = shards.filter(|_| !active(InjectedBug::SplitDropsTables));
    hashes.extend(shards.map(|shard| (shard.topic_id(), topic_hash(&shard.placement()))));
    let write = async |child: &Bundle| {
        let is_inside = |topic| hashes.get(&topic).is_some_and(|hash| child.range.contains(*hash));
        rewrite::replace(deps.clone(), child, cursors.of_topics(is_inside)).await
    };
    join_all(children.iter().map(write))
        .await
        .into_iter()
        .collect::<Result<(), _>>()
        .map_err(BundleError::unavailable)?;
    for _ in 0..COMMIT_ATTEMPTS {
        let boundaries = bundles.namespaces.boundaries();
        let mut txn =
            boundaries.plan_split(&parent.bundle, children).await?.ok_or(BundleError::NoSuchBundle)?;
        let grants = bundles.ownership.plan_split(parent, children, &mut txn).await?;
        if let TxnOutcome::Committed(_) = storage.gated.txn(txn).await.map_err(BundleError::unavailable)? {
            bundles.ownership.add_grants(grants);
            // If this read fails, the watch brings the new boundaries.
            let _reloaded = boundaries.reload(&parent.bundle.namespace).await;
            return Ok(());
        }
    }
    Err(BundleError::unavailable("the namespace or the bundle's owner keeps changing; try again"))
}

/// Deletes the cursor log of `unused`, unless that bundle has an epoch counter. `grant` must be for the current
/// bundle that contains the start of `unused`: only a split of that bundle could be writing the log.
pub(crate) async fn delete_unused_log(topics: &Topics, grant: &Grant, unused: &Bundle) {
    let storage = &topics.storage;
    let ownership = &topics.bundles.ownership;
    let counter = storage.keys.bundle(unused);
    let _no_split = ownership.lock(&grant.bundle).await;
    if !ownership.is_valid(grant) || !matches!(storage.metadata.get(&counter).await, Ok(None)) {
        return;
    }
    let mut deps = storage.cursor_deps(grant);
    deps.guard.push(Compare::Absent(counter));
    if let Err(error) = rewrite::delete(deps, unused).await {
        tracing::warn!(bundle = %unused, %error, "cannot delete an unused cursor log; the next scan retries");
    }
}
