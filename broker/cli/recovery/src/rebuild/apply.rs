//! Applies a rebuild plan: raises the id counters, creates the topics, then adopts the bucket by storing its
//! identity in the metadata. Every step is idempotent.

use super::error::RebuildError;
use super::finding::Finding;
use super::plan::{Plan, Topic};
use super::planner::{Existing, existing};
use crate::adoption::Adoption;
use crate::lists::Lists;
use crate::running_brokers::live_brokers;
use crate::store::Store;
use crate::uploader::Uploader;
use geminga_bookie_client::ledgers::raise_ids;
use geminga_broker_catalog::{Defaults, NamespaceError, Namespaces, Retention, Tenant};
use geminga_broker_storage::managed_ledger::{record, topic_ids};
use geminga_common::clock::Clock;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::cluster_level;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, TXN_OPS_MAX, Txn, TxnOutcome, list_all_keys,
};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_offload::format::derived::StateObject;
use geminga_offload::identity::StoreId;
use geminga_offload::state::{ObjectRef, OffloadState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most attempts to write a topic's metadata record when other writers interfere.
const ATTEMPTS: usize = 8;
/// Infinite retention, so that rebuilt topics, which have no subscriptions, are not trimmed.
const KEEP_FOREVER: Retention = Retention { time_minutes: -1, size_mb: -1 };

/// The cluster to rebuild into.
pub struct Target {
    /// The metadata store in which the topics are recreated.
    pub meta: Arc<dyn MetadataStore>,
    /// Name of the cluster.
    pub cluster: String,
    /// The stores that the plan was made from.
    pub stores: Vec<Store>,
    /// The identities that the operator passed with `--adopt` to confirm taking the stores over.
    pub adopt: Vec<StoreId>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// How long obsolete objects are kept, in ms.
    pub grace_ms: u64,
    /// Whether this process has exclusive access to the metadata, so that no broker can be running.
    pub alone: bool,
}

/// Creates the plan's missing topics and stores the bucket's identity in the metadata. Sets `attached` on
/// each created topic, and adds a finding for each topic that could not be created.
///
/// # Errors
/// See [`RebuildError`]. Another run continues where this one stopped.
pub async fn apply(target: &Target, plan: &mut Plan, tasks: &TaskGroup) -> Result<(), RebuildError> {
    let Target { meta, cluster, adopt, alone, .. } = target;
    let keys = Keys::new(cluster);
    if let Some(Adoption { place, identity: tag, .. }) =
        plan.adoptions.iter().find(|it| !adopt.contains(&it.identity.id))
    {
        let here = place.clone();
        let owner = tag.to_string();
        return Err(RebuildError::NotAdopted { here, owner, id: tag.id });
    }
    if !alone {
        require_no_brokers(&**meta, &keys).await?;
    }
    cluster_level::initialize(&**meta, &keys).await?;
    if *alone {
        cluster_level::raise_standalone(&**meta, &keys).await?;
    }
    cluster_level::check(&**meta, &keys).await?;
    if let Some((ledger, topic)) = plan.highest {
        raise(&**meta, &keys, ledger, topic).await?;
    }
    let namespaces = Namespaces::start(meta.clone(), Defaults::of_cluster(cluster), tasks).await;
    let namespaces = namespaces.map_err(|error| match error {
        NamespaceError::Metadata(error) => error.into(),
        error => RebuildError::Namespace("the tenants and namespaces".to_owned(), error),
    })?;
    let counts = partitions(&plan.topics);
    share_schemas(&mut plan.topics);
    // An earlier release may have attached a topic without this step.
    for topic in plan.topics.iter().filter(|topic| topic.attached) {
        keep_objects(&**meta, &keys, topic).await?;
    }
    let mut left = Vec::new();
    for topic in plan.topics.iter_mut().filter(|topic| !topic.attached) {
        match attach(target, &keys, &namespaces, &counts, topic).await {
            Ok(()) => topic.attached = true,
            Err(Failure::Topic(why)) => left.push(Finding::NotAttached { topic: topic.name.clone(), why }),
            Err(Failure::All(error)) => return Err(error),
        }
    }
    plan.findings.extend(left);
    // The default store comes last, because it keeps brokers from starting.
    while let Some(adoption) = plan.adoptions.pop() {
        let key = adoption.name.identity_key(&keys);
        if !adoption.apply(&**meta, &keys).await? {
            return Err(RebuildError::Contended(key));
        }
    }
    Ok(())
}

/// Gives all partitions of a topic the newest of their copies of its schemas.
fn share_schemas(topics: &mut [Topic]) {
    let mut copies: Vec<_> =
        topics.iter().filter_map(|it| Some((it.name.base(), it.schemas.clone()?))).collect();
    copies.sort_by_key(|(_, copy)| copy.written_ms);
    let newest: BTreeMap<_, _> = copies.into_iter().collect();
    topics.iter_mut().for_each(|topic| topic.schemas = newest.get(&topic.name.base()).cloned());
}

/// Writes the records of a topic's schemas. The last one lists the versions, and makes them visible.
async fn restore_schemas(meta: &dyn MetadataStore, head: String, copy: &StateObject) -> Result<(), Failure> {
    let absent = Compare::Absent(head.clone());
    for record in &copy.schemas {
        let key = format!("{head}{}", record.suffix);
        let put =
            Txn { compares: vec![absent.clone()], ops: vec![Op::put(key.clone(), record.value.clone())] };
        if matches!(meta.txn(put).await?, TxnOutcome::CompareFailed)
            && key != head
            && meta.get(&key).await?.is_none_or(|stored| stored.value != record.value)
        {
            let why = "other schemas exist under its name. Delete them with force and run the command again";
            return Err(Failure::Topic(why.to_owned()));
        }
    }
    Ok(())
}

/// Cancels the pending deletions of the objects that a topic adopts. They exist if the topic was deleted or trimmed shortly
/// before the rebuild.
async fn keep_objects(meta: &dyn MetadataStore, keys: &Keys, topic: &Topic) -> Result<(), MetaError> {
    let ledgers = topic.state.segments().iter().map(|segment| &segment.offload);
    let objects = ledgers.chain(topic.state.side_objects.iter().map(|object| &object.offload));
    let mut garbage: BTreeSet<_> =
        objects.filter_map(OffloadState::attempt).map(|attempt| keys.object_garbage(attempt.0)).collect();
    // The plan has the nodes of the old archive as obsolete objects.
    if !topic.attached {
        let ranges = list_all_keys(meta, &keys.archive_garbage_of(topic.state.topic_id)).await?;
        garbage.extend(ranges.into_iter().map(|range| range.key));
    }
    let deletions: Vec<_> = garbage.into_iter().map(Op::delete).collect();
    for ops in deletions.chunks(TXN_OPS_MAX) {
        meta.txn(Txn { compares: Vec::new(), ops: ops.to_vec() }).await?;
    }
    Ok(())
}

/// Schedules the deletion of a topic's obsolete objects, and uploads its archive and the state for its first load. If
/// the topic is not created after this, the next run finds those objects obsolete.
async fn prepare_objects(target: &Target, keys: &Keys, topic: &mut Topic) -> Result<(), RebuildError> {
    let id = topic.state.topic_id;
    let now_ms = target.clock.wall_ms();
    let schedule = |(ledger, object): &(LedgerId, ObjectRef)| {
        let garbage = OffloadState::Released(*object).remove(now_ms, target.grace_ms).0?;
        Some(Op::put(keys.object_garbage(object.attempt.0), garbage.encode(id, *ledger)))
    };
    for objects in topic.obsolete.chunks(TXN_OPS_MAX) {
        target
            .meta
            .txn(Txn { compares: Vec::new(), ops: objects.iter().filter_map(schedule).collect() })
            .await?;
    }
    let uploader = Uploader { cluster: &target.cluster, stores: &target.stores, clock: &*target.clock };
    if topic.state.list.plan_pages().is_some() {
        // No ledger is on bookies, so no page remains.
        uploader.archive(&mut topic.state).await?;
    }
    let Some((store, state)) = topic.restored.clone() else { return Ok(()) };
    uploader.add_restored(&mut topic.state, store, &state).await?;
    Ok(())
}

async fn require_no_brokers(meta: &dyn MetadataStore, keys: &Keys) -> Result<(), RebuildError> {
    let live = live_brokers(meta, keys).await?;
    if live.is_empty() { Ok(()) } else { Err(RebuildError::Running(live.join(", "))) }
}

/// Raises the id counters, so that new ledgers and topics get ids above `ledger` and `topic`.
async fn raise(
    meta: &dyn MetadataStore,
    keys: &Keys,
    ledger: LedgerId,
    topic: TopicId,
) -> Result<(), RebuildError> {
    raise_ids(meta, &keys.ids(), ledger).await?;
    topic_ids::raise(meta, keys, topic).await.map_err(|error| match error {
        topic_ids::RaiseError::Meta(error) => error.into(),
        topic_ids::RaiseError::Record(error) => RebuildError::Counter(keys.topic_ids(), error),
    })
}

/// Returns each partitioned topic's minimum partition count: its highest rebuilt partition index plus one.
fn partitions(topics: &[Topic]) -> BTreeMap<TopicName, u32> {
    let mut counts = BTreeMap::new();
    for name in topics.iter().map(|topic| &topic.name) {
        if let Some(index) = name.partition_index() {
            let count = counts.entry(name.base()).or_insert(0);
            *count = (*count).max(index.saturating_add(1));
        }
    }
    counts
}

/// A failure that affects only one topic, or one that ends the run.
enum Failure {
    Topic(String),
    All(RebuildError),
}

impl From<MetaError> for Failure {
    fn from(error: MetaError) -> Self {
        Failure::All(error.into())
    }
}

/// Classifies an error about `what`. Metadata failures end the run; other errors skip the topic.
fn classify(what: &str, error: NamespaceError) -> Failure {
    match error {
        NamespaceError::Metadata(error) => Failure::All(error.into()),
        NamespaceError::Decode(_) => Failure::All(RebuildError::Namespace(what.to_owned(), error)),
        error => Failure::Topic(format!("{what}: {error}")),
    }
}

async fn attach(
    target: &Target,
    keys: &Keys,
    namespaces: &Namespaces,
    counts: &BTreeMap<TopicName, u32>,
    topic: &mut Topic,
) -> Result<(), Failure> {
    let meta = &*target.meta;
    let cluster = &target.cluster;
    create_parents(cluster, namespaces, counts, &topic.name).await?;
    if let Some(copy) = &topic.schemas {
        restore_schemas(meta, keys.schema(&topic.name), copy).await?;
    }
    keep_objects(meta, keys, topic).await?;
    prepare_objects(target, keys, topic).await.map_err(Failure::All)?;
    let key = keys.topic(&topic.name);
    for _ in 0..ATTEMPTS {
        let guard = namespaces.topic_creation_guard(&topic.name).await;
        let mut compares = guard.map_err(|error| classify("creation refused", error))?;
        compares.push(Compare::Absent(key.clone()));
        let value = record::encode(&topic.state, Rng::from_system().next_u64());
        match meta.txn(Txn { compares, ops: vec![Op::put(key.clone(), value)] }).await {
            Ok(TxnOutcome::Committed(_)) => return Ok(()),
            // Either our write or someone else's may have committed. Read the record to find out.
            Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => {
                match existing(&Lists::new(meta, cluster, &target.stores), topic).await? {
                    Existing::Nothing => {}
                    Existing::Same => return Ok(()),
                    Existing::Other(why) => return Err(Failure::Topic(why)),
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::All(RebuildError::Contended(key)))
}

/// Creates the tenant, namespace and partition count if they are missing, and sets infinite retention.
async fn create_parents(
    cluster: &str,
    namespaces: &Namespaces,
    counts: &BTreeMap<TopicName, u32>,
    name: &TopicName,
) -> Result<(), Failure> {
    let namespace = name.namespace();
    let base = name.base();
    if namespaces.tenant(namespace.tenant()).is_none() {
        let tenant = Tenant { allowed_clusters: [cluster.to_owned()].into(), ..Tenant::default() };
        let made = namespaces.create_tenant(namespace.tenant(), &tenant).await;
        unless(made, |error| matches!(error, NamespaceError::TenantExists(_)), "its tenant")?;
    }
    if namespaces.policies(namespace).is_none() {
        let made = namespaces.create_namespace(namespace, &namespaces.initial_policies()).await;
        unless(made, |error| matches!(error, NamespaceError::NamespaceExists(_)), "its namespace")?;
    }
    if let Some(wanted) = counts.get(&base).copied().filter(|_| name.partition_index().is_some()) {
        let made = match namespaces.partition_count(&base) {
            None => namespaces.create_partitioned(&base, wanted, BTreeMap::new()).await,
            Some(count) if count < wanted => namespaces.grow_partitioned(&base, wanted).await,
            Some(_) => Ok(()),
        };
        unless(made, |_| false, "its partitioned topic")?;
    }
    let kept = namespaces.update_topic_record(name, |record| {
        record.policies.retention = Some(KEEP_FOREVER);
        Ok(())
    });
    unless(kept.await, |_| false, "its retention")
}

fn unless(
    done: Result<(), NamespaceError>,
    is_fine: impl Fn(&NamespaceError) -> bool,
    what: &str,
) -> Result<(), Failure> {
    match done {
        Err(error) if !is_fine(&error) => Err(classify(what, error)),
        _ => Ok(()),
    }
}
