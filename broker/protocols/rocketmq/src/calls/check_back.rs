//! Asks this broker's producers for the outcome of undecided transactions.
//!
//! While a broker has producers, it polls the coordinators of their namespaces. A coordinator therefore needs no list
//! of producers, and the first poll after a restart loads it.

use super::transactions::{PRODUCE, commit};
use crate::client::{Client, Deps, Produced};
use crate::half::{Due, Operation, Request, checker, decode_entry};
use crate::message::{CHECKS, set_property};
use crate::metrics::Counter;
use crate::names;
use crate::wire::{self, Code, Status};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_auth::Resource;
use geminga_broker_gateway::Message;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a namespace that never had a half message, where each poll reads the metadata store.
const QUIET_INTERVAL: Duration = Duration::from_secs(10);
const CONCURRENT_CHECKS: usize = 8;

/// A question for a producer.
pub(crate) struct Check {
    pub(crate) id: u64,
    /// The topic as the producer names it.
    pub(crate) topic: wire::Resource,
    /// Has the number of this check.
    pub(crate) message: Message,
    /// Empty for gRPC.
    pub(crate) group: String,
    /// The partition to which a commit would go.
    pub(crate) queue: u32,
}

#[derive(Clone)]
struct Producer {
    client: Arc<Client>,
    checks: mpsc::Sender<Box<Check>>,
}

/// The producers of a namespace.
#[derive(Default)]
struct Producers {
    /// By [`checker`].
    known: HashMap<String, Vec<(Producer, Produced)>>,
    /// Remoting clients by producer group. They do not name their topics.
    groups: HashMap<String, Vec<Producer>>,
}

#[derive(Default)]
struct State {
    producers: BTreeMap<u64, Producer>,
    quiet_until: HashMap<NamespaceName, Instant>,
    is_polling: bool,
}

pub(crate) struct CheckBack {
    deps: Arc<Deps>,
    state: Mutex<State>,
}

/// Keeps a producer registered until it is dropped.
pub(crate) struct Registration(Arc<CheckBack>, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.state.lock().producers.remove(&self.1);
    }
}

impl CheckBack {
    pub(crate) fn new(deps: Arc<Deps>) -> Arc<Self> {
        Arc::new(Self { deps, state: Mutex::default() })
    }

    pub(crate) fn register(
        self: &Arc<Self>,
        client: Arc<Client>,
        checks: mpsc::Sender<Box<Check>>,
    ) -> Registration {
        let id = self.deps.core.next_id();
        let mut state = self.state.lock();
        state.producers.insert(id, Producer { client, checks });
        if !std::mem::replace(&mut state.is_polling, true) {
            let this = self.clone();
            let stop = self.deps.core.tasks().token();
            self.deps.core.tasks().spawn("RocketMQ check-back", OnFailure::Log, async move {
                stop.run_until_cancelled(this.run()).await;
            });
        }
        Registration(self.clone(), id)
    }

    /// Returns a namespace to the short interval, because it now has half messages.
    pub(crate) fn resume(&self, namespace: &NamespaceName) {
        self.state.lock().quiet_until.remove(namespace);
    }

    async fn run(&self) {
        let mut polls = FuturesUnordered::new();
        let mut busy = HashSet::new();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(namespace) = polls.next() => drop(busy.take(&namespace)),
                _ = ticks.tick() => {
                    let Some(namespaces) = self.namespaces(&busy) else { return };
                    for (namespace, producers) in namespaces {
                        busy.insert(namespace.clone());
                        polls.push(self.poll(namespace, producers));
                    }
                }
            }
        }
    }

    /// The namespaces to poll now, or `None` if the last producer has left.
    fn namespaces(&self, busy: &HashSet<NamespaceName>) -> Option<HashMap<NamespaceName, Producers>> {
        let mut state = self.state.lock();
        let mut namespaces = HashMap::<_, Producers>::new();
        state.quiet_until.retain(|_, until| Instant::now() < *until);
        let is_skipped = |it: &NamespaceName| busy.contains(it) || state.quiet_until.contains_key(it);
        for producer in state.producers.values() {
            let namespace = &producer.client.default_namespace;
            for group in producer.client.producer_groups.lock().iter().filter(|_| !is_skipped(namespace)) {
                namespaces
                    .entry(namespace.clone())
                    .or_default()
                    .groups
                    .entry(group.clone())
                    .or_default()
                    .push(producer.clone());
            }
            for (topic, produced) in producer.client.produced.lock().iter() {
                if !is_skipped(topic.namespace())
                    && producer.client.session.allows(PRODUCE, &Resource::Topic(topic.clone()))
                {
                    let topics = &mut namespaces.entry(topic.namespace().clone()).or_default().known;
                    topics
                        .entry(topic.local().to_owned())
                        .or_default()
                        .push((producer.clone(), produced.clone()));
                }
            }
        }
        state.is_polling = !state.producers.is_empty();
        state.is_polling.then_some(namespaces)
    }

    /// Asks for the topics of the producer groups first, so that no check is used up on a producer without permission.
    async fn list_due(
        &self,
        namespace: &NamespaceName,
        producers: &mut Producers,
    ) -> Result<Vec<Due>, Status> {
        let list = |operation: Operation, topics| {
            let request = Request {
                operation: operation.into(),
                topics,
                broker: self.deps.core.process(),
                ..Request::default()
            };
            self.deps.half_messages.call(namespace, request)
        };
        if !producers.groups.is_empty() {
            for Due { topic, group, .. } in
                list(Operation::ListTopics, producers.groups.keys().cloned().collect()).await?.due
            {
                let name = Resource::Topic(names::in_namespace(namespace, &topic)?);
                let key = checker(&topic, &group).into_owned();
                let produced = Produced {
                    resource: wire::Resource { name: topic, ..Default::default() },
                    has_checker: true,
                };
                for producer in producers
                    .groups
                    .get(&group)
                    .into_iter()
                    .flatten()
                    .filter(|it| it.client.session.allows(PRODUCE, &name))
                {
                    producers
                        .known
                        .entry(key.clone())
                        .or_default()
                        .push((producer.clone(), produced.clone()));
                }
            }
        }
        if producers.known.is_empty() {
            return Ok(Vec::new());
        }
        Ok(list(Operation::ListDue, producers.known.keys().cloned().collect()).await?.due)
    }

    async fn poll(&self, namespace: NamespaceName, mut producers: Producers) -> NamespaceName {
        match self.list_due(&namespace, &mut producers).await {
            Ok(all) => {
                let check = |due| {
                    self.check(&namespace, due, &producers).map(|result| {
                        result
                            .unwrap_or_else(|error| tracing::debug!(?error, "a RocketMQ check-back failed"));
                    })
                };
                futures::stream::iter(all).for_each_concurrent(CONCURRENT_CHECKS, check).await;
            }
            Err(error) if error.code() == Code::InternalServerError => {
                tracing::debug!(%namespace, ?error, "cannot list the RocketMQ transactions to check");
            }
            Err(_) => {
                self.state.lock().quiet_until.insert(namespace.clone(), Instant::now() + QUIET_INTERVAL);
            }
        }
        namespace
    }

    async fn check(&self, namespace: &NamespaceName, due: Due, producers: &Producers) -> Result<(), Status> {
        let Some(producers) = producers.known.get(&*checker(&due.topic, &due.group)) else { return Ok(()) };
        if due.is_committed {
            let (Producer { client, .. }, produced) = &producers[due.check as usize % producers.len()];
            let topic = client.topic(Some(&produced.resource))?;
            return commit(client, &topic, due.id, false).await;
        }
        let read = self
            .deps
            .half_messages
            .call(namespace, Request::new(Operation::Read, &due.topic, due.id))
            .await?;
        let Some((_, mut message)) = decode_entry(&read.entry) else { return Ok(()) };
        set_property(&mut message, CHECKS, due.check);
        let queue = due.id as u32
            % self
                .deps
                .core
                .catalog()
                .partition_count(&names::in_namespace(namespace, &due.topic)?)
                .unwrap_or(1)
                .max(1);
        // A producer without a checker ignores the command, so all are asked unless one is known to have a checker.
        let mut asked: Vec<_> = producers.iter().filter(|it| it.1.has_checker).collect();
        asked = match asked.len() as u64 {
            0 => producers.iter().collect(),
            count => vec![asked[(due.id.wrapping_add(due.check.into()) % count) as usize]],
        };
        for (producer, produced) in asked {
            let check = Check {
                id: due.id,
                topic: produced.resource.clone(),
                message: message.clone(),
                group: due.group.clone(),
                queue,
            };
            let is_sent = producer.checks.send_timeout(Box::new(check), POLL_INTERVAL).await.is_ok();
            self.deps.metrics.count(Counter::Checks, is_sent.into());
        }
        Ok(())
    }
}
