//! Asks this broker's producers for the outcome of undecided transactions.
//!
//! While a broker has producers, it polls the coordinators of their namespaces. A coordinator therefore needs no list
//! of producers, and the first poll after a restart loads it.

use super::oversized::{FIELD_BYTES, fit};
use super::transactions::{PRODUCE, commit, id_text};
use crate::client::{Client, Deps, Produced};
use crate::half::{Due, Operation, Request, decode_entry};
use crate::message::to_wire;
use crate::metrics::Counter;
use crate::wire::{Code, RecoverOrphanedTransactionCommand, Status, SystemProperties};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_auth::Resource;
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

/// A producer's telemetry stream.
#[derive(Clone)]
struct Producer {
    client: Arc<Client>,
    commands: mpsc::Sender<Box<RecoverOrphanedTransactionCommand>>,
}

/// The producers of a namespace by topic.
type Producers = HashMap<String, Vec<(Producer, Produced)>>;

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
pub(super) struct Registration<'a>(&'a CheckBack, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.state.lock().producers.remove(&self.1);
    }
}

impl CheckBack {
    pub(crate) fn new(deps: Arc<Deps>) -> Arc<Self> {
        Arc::new(Self { deps, state: Mutex::default() })
    }

    pub(super) fn register(
        self: &Arc<Self>,
        client: Arc<Client>,
        commands: mpsc::Sender<Box<RecoverOrphanedTransactionCommand>>,
    ) -> Registration<'_> {
        let (id, mut state) = (self.deps.core.next_id(), self.state.lock());
        state.producers.insert(id, Producer { client, commands });
        if !std::mem::replace(&mut state.is_polling, true) {
            let (this, stop) = (self.clone(), self.deps.core.tasks().token());
            self.deps.core.tasks().spawn("RocketMQ check-back", OnFailure::Log, async move {
                stop.run_until_cancelled(this.run()).await;
            });
        }
        Registration(self, id)
    }

    /// Returns a namespace to the short interval, because it now has half messages.
    pub(super) fn resume(&self, namespace: &NamespaceName) {
        self.state.lock().quiet_until.remove(namespace);
    }

    async fn run(&self) {
        let (mut polls, mut busy, mut ticks) =
            (FuturesUnordered::new(), HashSet::new(), tokio::time::interval(POLL_INTERVAL));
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
        let (mut state, mut namespaces) = (self.state.lock(), HashMap::<_, Producers>::new());
        state.quiet_until.retain(|_, until| Instant::now() < *until);
        for producer in state.producers.values() {
            for (topic, produced) in producer.client.produced.lock().iter() {
                let is_skipped =
                    busy.contains(topic.namespace()) || state.quiet_until.contains_key(topic.namespace());
                if !is_skipped && producer.client.session.allows(PRODUCE, &Resource::Topic(topic.clone())) {
                    let topics = namespaces.entry(topic.namespace().clone()).or_default();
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

    async fn poll(&self, namespace: NamespaceName, producers: Producers) -> NamespaceName {
        let (topics, broker) = (producers.keys().cloned().collect(), self.deps.core.process());
        let request = Request { operation: Operation::ListDue.into(), topics, broker, ..Request::default() };
        match self.deps.half_messages.call(&namespace, request).await {
            Ok(response) => {
                let check = |due| {
                    self.check(&namespace, due, &producers).map(|result| {
                        result
                            .unwrap_or_else(|error| tracing::debug!(?error, "a RocketMQ check-back failed"));
                    })
                };
                futures::stream::iter(response.due).for_each_concurrent(CONCURRENT_CHECKS, check).await;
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
        let Some(producers) = producers.get(&due.topic) else { return Ok(()) };
        if due.is_committed {
            let (Producer { client, .. }, produced) = &producers[due.check as usize % producers.len()];
            let topic = client.topic(Some(&produced.resource))?;
            return commit(client, &topic, due.id).await;
        }
        let read = self
            .deps
            .half_messages
            .call(namespace, Request::new(Operation::Read, &due.topic, due.id))
            .await?;
        let Some((_, message)) = decode_entry(&read.entry) else { return Ok(()) };
        // A producer without a checker ignores the command, so all are asked unless one is known to have a checker.
        let mut asked: Vec<_> = producers.iter().filter(|it| it.1.has_checker).collect();
        asked = match asked.len() as u64 {
            0 => producers.iter().collect(),
            count => vec![asked[(due.id.wrapping_add(due.check.into()) % count) as usize]],
        };
        for (producer, produced) in asked {
            let message = to_wire(message.clone(), produced.resource.clone(), SystemProperties::default());
            let transaction_id = id_text(due.id);
            let Ok(message) = fit(&producer.client, message, 3 * FIELD_BYTES + transaction_id.len()).await
            else {
                continue;
            };
            let command =
                Box::new(RecoverOrphanedTransactionCommand { message: Some(message), transaction_id });
            let is_sent = producer.commands.send_timeout(command, POLL_INTERVAL).await.is_ok();
            self.deps.metrics.count(Counter::Checks, is_sent.into());
        }
        Ok(())
    }
}
