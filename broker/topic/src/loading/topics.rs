//! The table of loaded topics. Each topic is loaded once: concurrent requests wait for the same load.

use super::bundles::Bundles;
use super::cursor_logs::CursorLogs;
use super::rollback;
use super::storage::Storage;
use crate::context::TopicContext;
use crate::handle::TopicHandle;
use crate::replicator::Transport;
use crate::state::batch_index::BatchIndex;
use crate::task::{Exit, LoadedTopic, TopicMailbox, TopicTask, non_persistent};
use crate::transactions::StoredState;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_bookie_client::ledgers::Ledgers as _;
use geminga_broker_catalog::{Changes, NonPersistentRecords};
use geminga_broker_cluster::ownership::Grant;
use geminga_broker_cluster::placement::LoadMeter;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::import::Import;
use geminga_broker_storage::managed_ledger::{self as ml, ManagedLedger};
use geminga_common::error::Code;
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use geminga_common::span;
use geminga_common::tasks::OnFailure;
use geminga_common::trace::traced;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The maximum number of attempts to create a topic while its namespace or partitioned topic keeps changing.
const CREATION_ATTEMPTS: usize = 32;

/// The most topics that are opened at once. After a take-over, an unlimited number of recoveries would delay
/// every other call to the metadata store and the bookies until it timed out.
const LOADS_MAX: usize = 256;
/// A load that takes longer no longer counts, so that topics that cannot be recovered do not block the others.
const SLOW_LOAD: Duration = Duration::from_secs(5);

type Loading = Shared<BoxFuture<'static, Result<TopicHandle, TopicError>>>;

enum Slot {
    /// The topic is being loaded. `id` distinguishes this load from others of the same topic.
    Loading {
        id: u64,
        creates: bool,
        result: Loading,
    },
    Ready(TopicHandle),
}

/// The slots, grouped by namespace.
#[derive(Default)]
pub(crate) struct Slots(HashMap<NamespaceName, HashMap<TopicName, Slot>>);

impl Slots {
    fn get(&self, name: &TopicName) -> Option<&Slot> {
        self.0.get(name.namespace())?.get(name)
    }

    fn insert(&mut self, name: TopicName, slot: Slot) {
        self.0.entry(name.namespace().clone()).or_default().insert(name, slot);
    }

    fn remove(&mut self, name: &TopicName) {
        let Some(slots) = self.0.get_mut(name.namespace()) else { return };
        slots.remove(name);
        if slots.is_empty() {
            self.0.remove(name.namespace());
        }
    }
}

/// The table of loaded topics.
pub struct Topics {
    /// The services that they share.
    pub context: Arc<TopicContext>,
    /// Ledgers and metadata.
    pub storage: Arc<Storage>,
    /// Their bundles.
    pub bundles: Bundles,
    /// The cursor logs of those bundles.
    pub cursor_logs: CursorLogs,
    /// The namespaces whose bundles the next survey must assign again.
    pub(crate) unsurveyed: Arc<Changes<NamespaceName>>,
    /// The namespaces in which a replicated topic may not be loaded.
    pub unloaded_replicated: Arc<Changes<NamespaceName>>,
    /// Not empty if a non-persistent topic may have a record without being loaded.
    pub unloaded_non_persistent: Arc<Changes<()>>,
    /// The load of each bundle.
    pub load_meter: LoadMeter,
    load_slots: Semaphore,
    replication: Option<Arc<dyn Transport>>,
    slots: Mutex<Slots>,
    /// A sender is dropped when its topic is loaded.
    awaited: Mutex<HashMap<TopicName, watch::Sender<()>>>,
}

impl Topics {
    pub(crate) fn new(
        context: Arc<TopicContext>,
        storage: Arc<Storage>,
        bundles: Bundles,
        replication: Option<Arc<dyn Transport>>,
    ) -> Arc<Self> {
        let cursor_logs = CursorLogs::new(storage.clone());

        let load_meter = LoadMeter::new(context.clock.clone());
        let load_slots = Semaphore::new(LOADS_MAX);
        Arc::new(Self {
            context,
            storage,
            unsurveyed: bundles.namespace_changes(),
            unloaded_replicated: bundles.namespace_changes(),
            unloaded_non_persistent: Arc::default(),
            bundles,
            cursor_logs,
            load_meter,
            replication,
            load_slots,
            slots: Mutex::default(),
            awaited: Mutex::default(),
        })
    }

    /// All loaded topics.
    pub fn loaded(&self) -> Vec<TopicHandle> {
        self.slots.lock().0.values().flat_map(HashMap::values).filter_map(Slot::handle).collect()
    }

    /// The loaded topics of a namespace.
    pub fn loaded_of(&self, namespace: &NamespaceName) -> Vec<TopicHandle> {
        self.slots
            .lock()
            .0
            .get(namespace)
            .into_iter()
            .flat_map(HashMap::values)
            .filter_map(Slot::handle)
            .collect()
    }

    /// The loaded topics of a bundle.
    pub fn loaded_in(&self, bundle: &Bundle) -> Vec<TopicHandle> {
        self.loaded_of(&bundle.namespace)
            .into_iter()
            .filter(|handle| bundle.contains(handle.name()))
            .collect()
    }

    /// A topic, if it is loaded.
    pub fn get(&self, name: &TopicName) -> Option<TopicHandle> {
        self.slots.lock().get(name)?.handle()
    }

    /// Returns a channel that closes at the topic's next load.
    pub fn next_load(&self, name: &TopicName) -> watch::Receiver<()> {
        let mut awaited = self.awaited.lock();
        if awaited.len() == awaited.capacity() {
            awaited.retain(|_, sender| !sender.is_closed());
        }
        awaited.entry(name.clone()).or_default().subscribe()
    }

    /// A refusal is final for the client, so it must not come from a cache that is behind.
    async fn catch_up_if_refused(&self, name: &TopicName) {
        if self.bundles.namespaces.check_load(name).is_err() {
            Box::pin(self.bundles.namespaces.catch_up(name)).await;
        }
    }

    /// Loads a topic, and creates it if the namespace allows auto-creation.
    pub async fn open_or_auto_create(self: &Arc<Self>, name: &TopicName) -> Result<TopicHandle, TopicError> {
        self.catch_up_if_refused(name).await;
        let namespaces = &self.bundles.namespaces;
        let rule =
            namespaces.auto_creation(name.namespace()).map_err(|error| TopicError::namespace(name, error))?;
        // A partition of an existing partitioned topic may always be created.
        let create =
            rule.allowed || (name.partition_index().is_some() && namespaces.check_load(name).is_ok());
        self.open(name, create).await
    }

    /// Loads a topic. With `create`, a missing topic is created regardless of the auto-creation policy.
    pub async fn open(self: &Arc<Self>, name: &TopicName, create: bool) -> Result<TopicHandle, TopicError> {
        let handle = self.visit(name, create).await?;
        handle.usage.keep_until(self.context.clock.mono() + self.context.config.idle_timeout());
        Ok(handle)
    }

    /// Like [`Self::open`], but does not restart the topic's idle time.
    pub async fn visit(self: &Arc<Self>, name: &TopicName, create: bool) -> Result<TopicHandle, TopicError> {
        loop {
            let handle = self.find_or_load(name, create).await?;
            if !handle.usage.is_released() {
                return Ok(handle);
            }
            handle.unload().await;
        }
    }

    async fn find_or_load(
        self: &Arc<Self>,
        name: &TopicName,
        create: bool,
    ) -> Result<TopicHandle, TopicError> {
        loop {
            let (loading, load_creates) = {
                let mut slots = self.slots.lock();
                match slots.get(name) {
                    Some(Slot::Ready(handle)) => return Ok(handle.clone()),
                    Some(Slot::Loading { creates, result, .. }) => (result.clone(), *creates),
                    None if self.context.draining.is_cancelled() => return Err(TopicError::NotReady),
                    None => {
                        let id = self.context.next_id();
                        let loading = self.clone().measured_load(name.clone(), create, id).shared();
                        slots.insert(
                            name.clone(),
                            Slot::Loading { id, creates: create, result: loading.clone() },
                        );
                        // Load the topic in its own task, so that the load finishes even if the caller is
                        // cancelled.
                        self.context.tasks.spawn(
                            format!("open {name}"),
                            OnFailure::Log,
                            loading.clone().map(drop),
                        );
                        (loading, create)
                    }
                }
            };
            match loading.await {
                // This call joined a load by a caller that may not create the topic. Retry with a load that
                // may.
                Err(TopicError::NotFound(_)) if create && !load_creates => {}
                // A refused creation, such as during a deletion, is no answer for a caller that creates nothing.
                Err(_) if load_creates && !create => {}
                result => return result,
            }
        }
    }

    fn measured_load(
        self: Arc<Self>,
        name: TopicName,
        create: bool,
        id: u64,
    ) -> BoxFuture<'static, Result<TopicHandle, TopicError>> {
        let context = self.context.clone();
        let started = self.context.clock.mono();
        let topics = self.clone();
        let key = name.clone();
        traced(span!("topic.load", topic = %name), self.load(name, create, id))
            .inspect(move |result| {
                context.metrics.topic_loads.record(result, context.clock.mono().saturating_sub(started));
                // The callers may all be cancelled, and a later one must not get this error.
                let mut slots = topics.slots.lock();
                if result.is_err() && slots.get(&key).is_some_and(|slot| slot.is_load(id)) {
                    slots.remove(&key);
                }
            })
            .boxed()
    }

    async fn load(
        self: Arc<Self>,
        name: TopicName,
        create: bool,
        id: u64,
    ) -> Result<TopicHandle, TopicError> {
        self.catch_up_if_refused(&name).await;
        self.bundles.namespaces.check_load(&name).map_err(|error| TopicError::namespace(&name, error))?;
        loop {
            let grant = self.bundles.grant(&name).await?;
            match self.load_owned(&name, &grant, create, id).await {
                // The bundle was handed over, split or lost during the load.
                Err(_)
                    if !self.bundles.ownership.is_valid(&grant) && !self.context.draining.is_cancelled() => {}
                result => return result,
            }
        }
    }

    async fn load_owned(
        self: &Arc<Self>,
        name: &TopicName,
        grant: &Grant,
        create: bool,
        id: u64,
    ) -> Result<TopicHandle, TopicError> {
        let mut task = if name.is_persistent() {
            self.persistent_task(name, grant, create).await?
        } else {
            self.non_persistent_task(name, grant, create).await?
        };
        let handle = task.handle();
        {
            let mut slots = self.slots.lock();
            // Check ownership again: if the bundle was lost during the load, the unloading of its topics
            // missed this one.
            if !slots.get(name).is_some_and(|slot| slot.is_load(id))
                || !self.bundles.ownership.is_valid(grant)
            {
                return Err(TopicError::NotReady);
            }
            slots.insert(name.clone(), Slot::Ready(handle.clone()));
        }
        self.awaited.lock().remove(name);
        if let Some(settled) = self.context.unloaded.loaded(name, grant.epoch) {
            task.resume_from(&settled);
        }
        let topics = self.clone();
        let own = handle.clone();
        let epoch = grant.epoch;
        let run = async move {
            let try_release = || {
                let _no_new_handles = topics.slots.lock();
                // The two handles are `own` and the one in the slot.
                topics.storage.lease.held().is_some() && own.try_release(2)
            };
            task.run(try_release, |exit| topics.exited(&own, epoch, exit)).await;
        };
        self.context.tasks.spawn(format!("topic {name}"), OnFailure::StopProcess, run);
        Ok(handle)
    }

    async fn persistent_task(
        &self,
        name: &TopicName,
        grant: &Grant,
        create: bool,
    ) -> Result<Box<TopicTask>, TopicError> {
        let cursors = self.cursor_logs.get(grant).await?;
        let mailbox = TopicMailbox::new();
        let ledger = self.in_load_slot(self.open_ledger(name, grant, create, mailbox.log_events())).await?;
        let mut ledger = if crate::offloader::restore::is_needed(&ledger) {
            let deps = self.storage.ledger_deps(grant.epoch, grant.guard.clone());
            Box::pin(crate::offloader::restore::run(deps, name, &cursors, mailbox.log_events())).await?
        } else {
            ledger
        };
        let (subscriptions, attachments) =
            cursors.topic(ledger.topic_id()).await.map_err(|error| TopicError::storage(&error))?;
        if let Some(index) = rollback::erased_end(&ledger, &attachments, self.context.rollback_boundary) {
            let deps = self.storage.ledger_deps(grant.epoch, grant.guard.clone());
            let record = Import { deps, topic: name.clone(), target: self.storage.ledgers.default_target() };
            Box::pin(rollback::continue_at(record, index)).await?;
            ledger = Box::pin(self.open_ledger(name, grant, false, mailbox.log_events())).await?;
        }
        let size = self.context.quotas.storage.track(&grant.bundle, grant.epoch, name);
        let load = self.load_meter.track(&grant.bundle);
        let transactions = StoredState::decode(&attachments)?;
        let batches = BatchIndex::decode(&attachments, &cursors)?;
        let loaded = LoadedTopic {
            replication: self.replication.clone(),
            name: name.clone(),
            size,
            load,
            cursors,
            subscriptions,
            attachments,
        };
        let mut task = TopicTask::new(self.context.clone(), mailbox, ledger, loaded);
        task.recover(transactions, batches);
        Ok(task)
    }

    async fn non_persistent_task(
        &self,
        name: &TopicName,
        grant: &Grant,
        create: bool,
    ) -> Result<Box<TopicTask>, TopicError> {
        let namespaces = &self.bundles.namespaces;
        let cursors = self.cursor_logs.get(grant).await?;
        let found = NonPersistentRecords(namespaces).find_or_create(name, create).await;
        found.map_err(|error| TopicError::namespace(name, error))?;
        let size = self.context.quotas.storage.track(&grant.bundle, grant.epoch, name);
        let load = self.load_meter.track(&grant.bundle);
        let loaded = LoadedTopic {
            replication: self.replication.clone(),
            name: name.clone(),
            size,
            load,
            cursors,
            subscriptions: Default::default(),
            attachments: Default::default(),
        };
        Ok(non_persistent::new_task(self.context.clone(), namespaces, grant, loaded))
    }

    /// Runs `work` once fewer than [`LOADS_MAX`] other loads are running, in the order of the calls.
    async fn in_load_slot<T>(&self, work: impl Future<Output = T>) -> T {
        let permit = self.load_slots.acquire().await;
        let mut work = std::pin::pin!(work);
        if let Ok(result) = tokio::time::timeout(SLOW_LOAD, &mut work).await {
            return result;
        }
        drop(permit);
        work.await
    }

    /// Opens a topic's managed ledger, or creates it. The creating transaction fails if the namespace or the
    /// partitioned topic has changed since it was checked.
    async fn open_ledger(
        &self,
        name: &TopicName,
        grant: &Grant,
        create: bool,
        events: ml::Events,
    ) -> Result<ManagedLedger, TopicError> {
        let namespaces = &self.bundles.namespaces;
        let refusal = |error| TopicError::namespace(name, error);
        let mut mode = ml::CreateMode::MustExist;
        // The tenant's lock is held until the topic exists, so that concurrent creations cannot exceed a
        // topic limit.
        let mut reservation = None;
        for _ in 0..CREATION_ATTEMPTS {
            // With an outdated grant, recovery could only disturb the bundle's next owner.
            if !self.bundles.ownership.is_valid(grant) {
                return Err(TopicError::NotReady);
            }
            let deps = self.storage.ledger_deps(grant.epoch, grant.guard.clone());
            match ManagedLedger::open(deps, name.clone(), mode, events.clone()).await {
                Ok(ledger) => return Ok(ledger),
                Err(ml::OpenError::NotFound | ml::OpenError::CreationLost) if create => {
                    if name.partition_index().is_none() && reservation.is_none() {
                        reservation = namespaces.reserve_topics(name, 1).await.map_err(refusal)?;
                    }
                    let guard = namespaces.topic_creation_guard(name).await.map_err(refusal)?;
                    mode = ml::CreateMode::CreateIfMissing(Default::default(), guard);
                }
                Err(ml::OpenError::NotFound) => return Err(TopicError::NotFound(name.clone())),
                Err(ml::OpenError::NotOwner) => {
                    self.verify_ownership(name);
                    return Err(TopicError::NotReady);
                }
                Err(other) => return Err(TopicError::storage(&other)),
            }
        }
        Err(TopicError::Metadata(
            Code::CONFLICT,
            "cannot create the topic while its namespace's policies or its partition count are being changed; try again".to_owned(),
        ))
    }

    fn exited(&self, handle: &TopicHandle, epoch: OwnerEpoch, exit: Exit) {
        if let Some(settled) = exit.settled {
            self.context.unloaded.settle(handle.name(), epoch, settled);
        }
        {
            let mut slots = self.slots.lock();
            if matches!(slots.get(handle.name()), Some(Slot::Ready(listed)) if listed.is_same(handle)) {
                slots.remove(handle.name());
            }
        }
        if exit.ownership_in_doubt {
            self.verify_ownership(handle.name());
        }
        if !self.bundles.namespaces.clusters().targets(handle.name()).is_empty() {
            self.unloaded_replicated.extend([handle.name().namespace().clone()]);
        }
        if handle.name().is_persistent() {
            self.resurvey(handle.name());
        } else {
            self.unloaded_non_persistent.extend([()]);
        }
    }

    /// Makes the next survey read an unloaded topic.
    pub(crate) fn resurvey(&self, name: &TopicName) {
        self.context.unloaded.invalidate(name);
        self.unsurveyed.extend([name.namespace().clone()]);
    }

    /// Checks in the background whether this broker still owns a topic's bundle.
    fn verify_ownership(&self, name: &TopicName) {
        let Ok(bundle) = self.bundles.bundle_of(name) else { return };
        let ownership = self.bundles.ownership.clone();
        self.context
            .tasks
            .spawn("verify ownership", OnFailure::Log, async move { ownership.verify(&bundle).await });
    }

    /// For tests: lists a topic as loaded.
    #[cfg(any(test, feature = "test-util"))]
    pub fn insert(&self, handle: TopicHandle) {
        self.slots.lock().insert(handle.name().clone(), Slot::Ready(handle));
    }
}

impl Slot {
    fn handle(&self) -> Option<TopicHandle> {
        match self {
            Self::Ready(handle) => Some(handle.clone()),
            Self::Loading { .. } => None,
        }
    }

    fn is_load(&self, id: u64) -> bool {
        matches!(self, Self::Loading { id: other, .. } if *other == id)
    }
}
