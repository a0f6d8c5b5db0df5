//! The logs that this broker has open, and the task that maintains them.

use super::handle::Log;
use super::layout::{Layout, TOPIC, topic_of};
use super::owner::{Partitions, serve};
use super::routing::requested;
use super::types::LogError;
use futures::FutureExt as _;
use geminga_api::inventory::RetainedMessage;
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::{Changes, Scope};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::table::ShardId;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between the steps of a change of the routing, and between the checks that its broker is still there.
const REROUTING_INTERVAL: Duration = Duration::from_millis(100);
const REROUTING_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct MessageLogs {
    pub(super) core: Arc<Core>,
    local: Arc<Partitions>,
    logs: Mutex<HashMap<NamespaceName, Arc<Log>>>,
    /// Held while a log is opened, so that many new clients cause one write of metadata.
    opening: tokio::sync::Mutex<()>,
    /// The namespaces that have a task for a change of their routing.
    rerouted: Mutex<HashSet<NamespaceName>>,
}

impl MessageLogs {
    /// Serves this broker's partitions to other brokers.
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let local = Partitions::new(core.clone());
        serve(&local);
        let this = Arc::new(Self {
            core: core.clone(),
            local,
            logs: Default::default(),
            opening: Default::default(),
            rerouted: Default::default(),
        });
        core.bridge().register(Kind::Mqtt, Arc::<Self>::downgrade(&this));
        core.inventory().register::<RetainedMessage>(Arc::<Self>::downgrade(&this));
        let maintain = this.clone().maintain();
        let stop = core.tasks().token();
        core.tasks().spawn("MQTT logs", OnFailure::Log, async move {
            stop.run_until_cancelled(maintain).await;
        });
        this
    }

    /// The log of a namespace. Its topic is created if necessary.
    pub(crate) async fn open(&self, namespace: &NamespaceName) -> Result<Arc<Log>, LogError> {
        match self.find(namespace) {
            Some(log) => Ok(log),
            None => Box::pin(self.create(namespace)).await,
        }
    }

    /// Like [`Self::open`], but `None` if the namespace has no log.
    pub(crate) async fn existing(&self, namespace: &NamespaceName) -> Result<Option<Arc<Log>>, LogError> {
        Ok(self.open_existing(namespace))
    }

    fn open_existing(&self, namespace: &NamespaceName) -> Option<Arc<Log>> {
        let topic = topic_of(namespace);
        let layout = Layout::find(self.core.catalog(), &topic);
        self.find(namespace).or_else(|| self.insert(topic, layout?))
    }

    fn insert(&self, topic: TopicName, layout: Layout) -> Option<Arc<Log>> {
        let namespace = topic.namespace().clone();
        let mut logs = self.logs.lock();
        if logs.get(&namespace).is_some_and(|log| !log.refresh()) {
            logs.remove(&namespace);
        }
        let log =
            logs.entry(namespace).or_insert_with(|| Arc::new(Log::new(self.local.clone(), topic, layout)));
        log.refresh().then(|| log.clone())
    }

    fn find(&self, namespace: &NamespaceName) -> Option<Arc<Log>> {
        self.logs.lock().get(namespace).filter(|log| log.refresh()).cloned()
    }

    async fn create(&self, namespace: &NamespaceName) -> Result<Arc<Log>, LogError> {
        let _opening = self.opening.lock().await;
        let topic = topic_of(namespace);
        let layout = self.local.find_or_create(&topic).await?;
        self.insert(topic, layout).ok_or(LogError::Unavailable)
    }

    pub(crate) fn exists(&self, namespace: &NamespaceName) -> bool {
        Layout::find(self.core.catalog(), &topic_of(namespace)).is_some()
    }

    /// Whether this broker has messages that are not stored yet.
    pub(crate) fn has_appends(&self, namespace: &NamespaceName) -> bool {
        self.logs.lock().get(namespace).is_some_and(|log| log.has_appends())
    }

    /// The shards, on any broker, that have work and may have been released.
    pub(crate) fn shards_to_wake(&self) -> &Changes<ShardId> {
        &self.local.shards_to_wake
    }

    /// Returns all namespaces now, and later each one whose log, policies or owners have changed.
    pub(crate) fn changes(core: &Arc<Core>) -> Arc<Changes<NamespaceName>> {
        let changes = core.namespace_changes();
        core.catalog().changed_scopes().forward(&changes, |scope| match scope {
            Scope::Topic(topic) if topic.local() == TOPIC => Some(topic.namespace().clone()),
            _ => None,
        });
        changes
    }

    async fn maintain(self: Arc<Self>) {
        let changes = Self::changes(&self.core);
        let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
        loop {
            tokio::select! {
                () = changes.wait() => {}
                _ = sweeps.tick() => self.sweep(),
            }
            for namespace in changes.take() {
                let topic = topic_of(&namespace);
                if let Some((layout, routing)) = Layout::with_routing(self.core.catalog(), &topic) {
                    layout.partition_ids(&topic).for_each(|id| self.local.watch(id.topic, 0));
                    let requested = self.core.catalog().policies(&namespace).and_then(|it| requested(&it));
                    if routing.is_changing || requested.is_some_and(|count| count != routing.active) {
                        self.start_rerouting(namespace.clone());
                    }
                }
                let mut logs = self.logs.lock();
                if logs.get(&namespace).is_some_and(|log| !log.refresh()) {
                    logs.remove(&namespace);
                }
            }
        }
    }

    fn start_rerouting(self: &Arc<Self>, namespace: NamespaceName) {
        if self.rerouted.lock().insert(namespace.clone()) {
            let this = self.clone();
            self.core.tasks().spawn("change of MQTT partitions", OnFailure::Log, async move {
                this.core.tasks().token().run_until_cancelled(this.reroute(&namespace).boxed()).await;
            });
        }
    }

    async fn reroute(&self, namespace: &NamespaceName) {
        while let Some(log) = self.log_to_reroute(namespace) {
            if let Err(error) = log.reroute().await {
                tracing::warn!(%namespace, %error, "cannot change the number of active MQTT partitions; retrying");
                tokio::time::sleep(REROUTING_RETRY).await;
            }
            tokio::time::sleep(REROUTING_INTERVAL).await;
        }
    }

    /// After `None`, a later change starts a new task.
    fn log_to_reroute(&self, namespace: &NamespaceName) -> Option<Arc<Log>> {
        let mut rerouted = self.rerouted.lock();
        let next = self.open_existing(namespace).filter(|log| log.needs_rerouting());
        if next.is_none() {
            rerouted.remove(namespace);
        }
        next
    }

    /// Closes the unused logs, and frees the idle memory of the others.
    fn sweep(&self) {
        self.logs.lock().retain(|_, log| {
            log.shrink();
            Arc::strong_count(log) > 1 || log.has_appends()
        });
    }
}
