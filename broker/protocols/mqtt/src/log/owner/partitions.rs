//! Loads partitions on demand. Each has a task that ends only when its topic is unloaded or nobody uses the partition, so
//! that a topic never has two states.

use super::partition::Partition;
use crate::log::layout::{Layout, PartitionId, TOPIC};
use crate::log::routing;
use crate::log::types::LogError;
use crate::log::wire::{Request, Response};
use futures::FutureExt as _;
use futures::future::Shared;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource};
use geminga_broker_catalog::Changes;
use geminga_broker_gateway::idle::{Held, Users};
use geminga_broker_gateway::table::ShardId;
use geminga_broker_gateway::{Core, Session};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;

/// The longest time from a message of another protocol to the load of its partition.
const START_DELAY: Duration = Duration::from_secs(10);

type Loaded = Result<Arc<Partition>, LogError>;
type Loading = Shared<oneshot::Receiver<Loaded>>;

pub(in crate::log) struct Partitions {
    core: Arc<Core>,
    by_topic: Mutex<HashMap<TopicName, (Loading, Arc<Users>)>>,
    /// Stops the task that waits for messages in a partition that is not loaded.
    watched: Mutex<HashMap<TopicName, DropGuard>>,
    pub(in crate::log) shards_to_wake: Changes<ShardId>,
}

impl Partitions {
    pub(in crate::log) fn new(core: Arc<Core>) -> Arc<Self> {
        Arc::new(Self {
            core,
            by_topic: Mutex::default(),
            watched: Mutex::default(),
            shards_to_wake: Changes::default(),
        })
    }

    pub(in crate::log) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    pub(in crate::log) async fn find_or_create(&self, topic: &TopicName) -> Result<Layout, LogError> {
        let namespace = topic.namespace();
        let create = Permission::Namespace(NamespaceOperation::CreateTopic);
        let admin = Session::internal(&self.core, namespace)
            .admin(create, &Resource::Namespace(namespace.clone()))?;
        let has_routing = topic.local() == TOPIC && self.core.has_level(Level::MQTT_ROUTING);
        let requested = self.core.catalog().policies(namespace).and_then(|it| routing::requested(&it));
        let active = has_routing.then_some(requested.unwrap_or(1));
        Layout::find_or_create(admin.namespaces(), topic, admin.storage_class(topic), active).await
    }

    pub(in crate::log) async fn answer(
        self: &Arc<Self>,
        id: &PartitionId,
        request: &Request,
    ) -> Result<Response, LogError> {
        Ok(self.get(id).await?.answer(request).await?)
    }

    /// Loads a local partition when its log grows beyond `end`, so that its holds advance if only other protocols use it.
    pub(in crate::log) fn watch(self: &Arc<Self>, topic: TopicName, end: u64) {
        let this = self.clone();
        let stop = self.core.tasks().token().child_token();
        self.watched.lock().insert(topic.clone(), stop.clone().drop_guard());
        self.core.tasks().spawn("idle MQTT partition", OnFailure::Log, async move {
            stop.run_until_cancelled(this.load_after_change(&topic, end)).await;
            let mut watched = this.watched.lock();
            if !stop.is_cancelled() {
                watched.remove(&topic);
            }
        });
    }

    async fn load_after_change(self: &Arc<Self>, topic: &TopicName, end: u64) {
        let session = Session::internal(&self.core, topic.namespace());
        while session.changed_since(topic, end).await {
            // The topic may have been loaded only to be deleted.
            tokio::time::sleep(START_DELAY.min(self.core.config().idle_timeout() / 4)).await;
            if Layout::find(self.core.catalog(), &topic.base()).is_none() {
                return;
            }
            if session.is_loaded(topic) {
                return drop(self.load(topic).await);
            }
        }
    }

    pub(super) async fn get(self: &Arc<Self>, id: &PartitionId) -> Result<Held<Partition>, LogError> {
        // Either broker may be the one with the outdated record.
        let layout = Layout::find(self.core.catalog(), &id.topic.base());
        layout.filter(|layout| layout.id == id.log).ok_or(LogError::Unavailable)?;
        self.load(&id.topic).await
    }

    async fn load(self: &Arc<Self>, topic: &TopicName) -> Result<Held<Partition>, LogError> {
        let (loading, users) = {
            let mut by_topic = self.by_topic.lock();
            let (loading, users) = by_topic.entry(topic.clone()).or_insert_with(|| self.start(topic.clone()));
            (loading.clone(), users.hold(users.clone()))
        };
        Ok(users.hold(loading.await.unwrap_or(Err(LogError::Unavailable))?))
    }

    fn start(self: &Arc<Self>, topic: TopicName) -> (Loading, Arc<Users>) {
        let (reply, loaded) = oneshot::channel();
        let users = Users::new(self.core.config().idle_timeout());
        let this = self.clone();
        let entry = (loaded.shared(), users.clone());
        self.core.tasks().spawn(format!("MQTT partition {topic}"), OnFailure::StopProcess, async move {
            let end = this
                .core
                .tasks()
                .token()
                .run_until_cancelled(this.run(&topic, &users, reply))
                .await
                .flatten();
            if end.is_none() {
                this.by_topic.lock().remove(&topic);
            }
            if topic.base_local() == TOPIC {
                this.watch(topic, end.unwrap_or(0));
            }
        });
        entry
    }

    /// Returns the end of the log if it has removed the partition for being idle.
    async fn run(&self, topic: &TopicName, users: &Users, reply: oneshot::Sender<Loaded>) -> Option<u64> {
        let loaded = Box::pin(Partition::load(&self.core, topic, self.core.client("internal", "MQTT"))).await;
        drop(reply.send(loaded.as_ref().map(|it| it.0.clone()).map_err(|error| error.clone().into())));
        let (partition, mut reader) = loaded.ok()?;
        loop {
            let end = partition.maintain(&mut reader, users, &self.shards_to_wake).await?;
            let mut by_topic = self.by_topic.lock();
            if users.is_idle() && !partition.state.lock().has_appends() {
                by_topic.remove(topic);
                return Some(end);
            }
        }
    }
}
