//! Loads partitions on demand. Each has a task that ends only when its topic is unloaded, so that one load of a
//! topic never has two states.

use super::partition::Partition;
use crate::log::layout::{Layout, PartitionId};
use crate::log::types::LogError;
use crate::log::wire::{Request, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_broker_core::Core;
use geminga_broker_core::session::SharedLogs;
use geminga_broker_core::topic::Client;
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

type Loaded = Result<Arc<Partition>, LogError>;
type Loading = Shared<oneshot::Receiver<Loaded>>;

pub(in crate::log) struct Partitions {
    core: Arc<Core>,
    by_topic: Mutex<HashMap<TopicName, Loading>>,
}

impl Partitions {
    pub(in crate::log) fn new(core: Arc<Core>) -> Arc<Self> {
        Arc::new(Self { core, by_topic: Mutex::default() })
    }

    pub(in crate::log) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    pub(in crate::log) async fn answer(
        self: &Arc<Self>,
        id: &PartitionId,
        request: &Request,
    ) -> Result<Response, LogError> {
        Ok(self.get(id).await?.answer(request).await?)
    }

    /// Loads a partition in the background.
    pub(in crate::log) fn start(self: &Arc<Self>, id: &PartitionId) {
        drop(self.loading(&id.topic));
    }

    pub(super) async fn get(self: &Arc<Self>, id: &PartitionId) -> Loaded {
        // Either broker may be the one with the outdated record.
        let layout = Layout::find(SharedLogs(&self.core).namespaces(), &id.topic.base());
        layout.filter(|layout| layout.id == id.log).ok_or(LogError::Unavailable)?;
        self.loading(&id.topic).await.unwrap_or(Err(LogError::Unavailable))
    }

    fn loading(self: &Arc<Self>, topic: &TopicName) -> Loading {
        let mut by_topic = self.by_topic.lock();
        if let Some(loading) = by_topic.get(topic) {
            return loading.clone();
        }
        let ((reply, loaded), this, name) = (oneshot::channel(), self.clone(), topic.clone());
        self.core.tasks().spawn(format!("MQTT partition {topic}"), OnFailure::StopProcess, async move {
            this.core.tasks().token().run_until_cancelled(this.run(&name, reply)).await;
            this.by_topic.lock().remove(&name);
        });
        by_topic.entry(topic.clone()).or_insert(loaded.shared()).clone()
    }

    async fn run(&self, topic: &TopicName, reply: oneshot::Sender<Loaded>) {
        match Box::pin(Partition::load(&self.core, topic, Arc::new(AllClients(self.core.next_id())))).await {
            Ok((partition, reader)) => {
                drop(reply.send(Ok(partition.clone())));
                partition.maintain(reader).await;
            }
            Err(error) => drop(reply.send(Err(error.into()))),
        }
    }
}

/// Stands for the MQTT clients in a topic's stats.
struct AllClients(u64);

impl Client for AllClients {
    fn id(&self) -> u64 {
        self.0
    }

    fn address(&self) -> &str {
        "internal"
    }

    fn version(&self) -> &str {
        "MQTT"
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}
