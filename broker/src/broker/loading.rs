//! Opening topics, each once: whoever asks while a topic is being opened waits for the same opening.

use super::{Broker, refusal};
use crate::managed_ledger::{self as ml, ManagedLedger};
use crate::namespace::ownership::Grant;
use crate::topic::mailbox::mailbox;
use crate::topic::messages::Message;
use crate::topic::worker::{Parts, Worker};
use crate::topic::{TopicError, TopicHandle};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use geminga_common::error::Code;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::Compare;
use geminga_common::metadata::session::Standing;
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use std::time::Duration;

/// How often a creation is begun anew because its namespace or its partitioned parent was changed meanwhile.
const CREATION_ATTEMPTS: usize = 32;

type Loading = Shared<BoxFuture<'static, Result<TopicHandle, TopicError>>>;

pub(super) enum Slot {
    Loading(u64, Loading),
    Ready(TopicHandle),
}

impl Broker {
    /// Every loaded topic.
    pub(crate) fn loaded(&self) -> Vec<TopicHandle> {
        let topics = self.topics.lock();
        topics
            .values()
            .filter_map(|slot| match slot {
                Slot::Ready(handle) => Some(handle.clone()),
                Slot::Loading(..) => None,
            })
            .collect()
    }

    /// A loaded topic, if it is.
    pub(crate) fn topic_if_loaded(&self, name: &TopicName) -> Option<TopicHandle> {
        match self.topics.lock().get(name) {
            Some(Slot::Ready(handle)) => Some(handle.clone()),
            _ => None,
        }
    }

    /// The topic, opened if it is not; with `may_create` made if there is none and the namespace allows it.
    pub(crate) async fn topic(
        self: &Arc<Self>,
        name: &TopicName,
        may_create: bool,
    ) -> Result<TopicHandle, TopicError> {
        let create = if may_create { self.creation(name)? } else { false };
        self.open(name, create).await
    }

    /// Opens a topic; `create` makes it whatever the auto-creation rules say.
    pub(crate) async fn open(
        self: &Arc<Self>,
        name: &TopicName,
        create: bool,
    ) -> Result<TopicHandle, TopicError> {
        loop {
            let (id, loading, mine) = {
                let mut topics = self.topics.lock();
                match topics.get(name) {
                    Some(Slot::Ready(handle)) => return Ok(handle.clone()),
                    Some(Slot::Loading(id, loading)) => (*id, loading.clone(), false),
                    None => {
                        if self.draining.is_cancelled() {
                            return Err(TopicError::NotReady);
                        }
                        let id = self.next_id();
                        let load = self.clone().load(name.clone(), create, id);
                        let loading: Loading = load.boxed().shared();
                        topics.insert(name.clone(), Slot::Loading(id, loading.clone()));
                        // It goes on even when whoever asked first hangs up.
                        let run = loading.clone().map(drop);
                        self.tasks.spawn(format!("open {name}"), OnFailure::Log, run);
                        (id, loading, true)
                    }
                }
            };
            let outcome = loading.await;
            if outcome.is_err() {
                let mut topics = self.topics.lock();
                if matches!(topics.get(name), Some(Slot::Loading(other, _)) if *other == id) {
                    topics.remove(name);
                }
            }
            match outcome {
                // Somebody who may not create it was first; this one may.
                Err(TopicError::NotFound(_)) if create && !mine => {}
                outcome => return outcome,
            }
        }
    }

    async fn load(
        self: Arc<Self>,
        name: TopicName,
        create: bool,
        id: u64,
    ) -> Result<TopicHandle, TopicError> {
        if !name.is_persistent() {
            let text = "non-persistent topics are not supported by this broker";
            return Err(TopicError::NotAllowed(text.to_owned()));
        }
        self.namespaces.check_load(&name).map_err(|error| refusal(&name, error))?;
        let grant = self.grant(&name).await?;
        let cursors = self.cursor_log_under(&grant).await?;
        let (mailbox, inbox) = mailbox();
        let handle = TopicHandle::new(Arc::new(name.clone()), mailbox);
        let events = handle.clone();
        let events: ml::Events = Arc::new(move |event| events.put(Message::Ledger(event)));
        let ledger = self.open_ledger(&name, &grant, create, events).await?;
        let stored =
            cursors.subscriptions(ledger.topic_id()).await.map_err(|error| TopicError::storage(&error))?;
        let parts = Parts { broker: self.clone(), handle: handle.clone(), inbox, ledger, cursors, stored };
        let worker = Worker::new(parts);
        {
            let mut topics = self.topics.lock();
            let wanted = matches!(topics.get(&name), Some(Slot::Loading(other, _)) if *other == id);
            // A bundle that was lost meanwhile was looked through before this topic was in the list.
            if !wanted || !self.ownership.stands(&grant) {
                return Err(TopicError::NotReady);
            }
            topics.insert(name.clone(), Slot::Ready(handle.clone()));
        }
        // Policies may have changed between the worker's look at them and its place on the list.
        handle.put(Message::PoliciesChanged);
        self.tasks.spawn(format!("topic {name}"), OnFailure::StopProcess, worker.run());
        Ok(handle)
    }

    /// For how long a topic's producers are still kept out because its disk was full, and is as far as is known.
    pub(crate) fn producers_kept_out(&self, topic: &TopicName) -> Option<Duration> {
        self.setbacks.lock().left(topic, self.clock.mono(), &*self.full)
    }

    /// Opens a topic's ledgers, or creates the topic while everything that allows it still holds.
    async fn open_ledger(
        self: &Arc<Self>,
        name: &TopicName,
        grant: &Grant,
        create: bool,
        events: ml::Events,
    ) -> Result<ManagedLedger, TopicError> {
        let mut mode = ml::CreateMode::MustExist;
        let mut room = None;
        for _ in 0..CREATION_ATTEMPTS {
            match ManagedLedger::open(
                self.ledger_deps(grant.epoch, grant.guard.clone()),
                name.clone(),
                mode,
                events.clone(),
            )
            .await
            {
                Ok(ledger) => return Ok(ledger),
                Err(ml::OpenError::NotFound | ml::OpenError::CreationLost) if create => {
                    if name.partition_index().is_none() && room.is_none() {
                        let found = self.namespaces.room_for(name.namespace(), 1).await;
                        room = found.map_err(|error| refusal(name, error))?;
                    }
                    let guard = self.namespaces.topic_creation_guard(name).await;
                    let guard = guard.map_err(|error| refusal(name, error))?;
                    mode = ml::CreateMode::CreateIfMissing(Default::default(), guard);
                }
                Err(ml::OpenError::NotFound) => return Err(TopicError::NotFound(name.clone())),
                Err(ml::OpenError::NotOwner) => {
                    self.doubt(name);
                    return Err(TopicError::NotReady);
                }
                Err(other) => return Err(TopicError::storage(&other)),
            }
        }
        Err(TopicError::Metadata(
            Code::CONFLICT,
            "the topic's namespace keeps changing; try again".to_owned(),
        ))
    }

    pub(crate) fn ledger_deps(&self, owner_epoch: OwnerEpoch, guard: Vec<Compare>) -> ml::Deps {
        let session = self.session.clone();
        ml::Deps {
            ledgers: self.ledgers.clone(),
            meta: self.gated.clone(),
            keys: self.keys.clone(),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            cache: self.cache.clone(),
            topic_ids: self.topic_ids.clone(),
            config: Arc::new(ml::Config {
                roll_bytes: self.config.ledger_size.0,
                roll_entries: self.config.ledger_entries,
                entry_bytes_max: self.config.max_entry(),
                // The publish budget is the bound; the ledger's own must not be met before it.
                pending_bytes_max: usize::MAX,
                ..ml::Config::default()
            }),
            tier: self.tier.clone(),
            owner_epoch,
            guard,
            tombstones_left: self.sweeps.left.clone(),
            may_change: Arc::new(move || session.standing() == Standing::Held),
        }
    }

    /// Takes a topic off the list, if it is still this one.
    pub(crate) fn forget(&self, handle: &TopicHandle) {
        let mut topics = self.topics.lock();
        if matches!(topics.get(&**handle.name()), Some(Slot::Ready(other)) if other.is_same(handle)) {
            topics.remove(&**handle.name());
        }
    }
}
