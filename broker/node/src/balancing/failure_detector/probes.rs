//! The tasks that ping nodes of one kind.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_cluster::reachability::{PING_TIMEOUT, Ping, Probe};
use geminga_common::clock::Mono;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::DropGuard;

/// The interval at which one more node is pinged, so that all links are checked at a constant cost.
const ROTATION_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Probes<K> {
    running: BTreeMap<K, (Arc<Mutex<Probe>>, DropGuard)>,
    /// The node that the rotation has reached, and when.
    rotation: Option<(K, Mono)>,
    tasks: TaskGroup,
    /// Notified when a link breaks or heals.
    changed: Arc<Notify>,
}

impl<K: Ord + Clone> Probes<K> {
    pub(super) fn new(tasks: &TaskGroup, changed: Arc<Notify>) -> Self {
        Self { running: BTreeMap::new(), rotation: None, tasks: tasks.clone(), changed }
    }

    /// Starts to ping a node, unless it is being pinged.
    pub(super) fn start(
        &mut self,
        node: &K,
        is_watched: bool,
        ping: impl Fn() -> BoxFuture<'static, Ping> + Send + 'static,
    ) {
        if self.running.contains_key(node) {
            return;
        }
        let probe = Arc::<Mutex<Probe>>::default();
        let stop = self.tasks.token().child_token();
        probe.lock().is_watched = is_watched;
        self.running.insert(node.clone(), (probe.clone(), stop.clone().drop_guard()));
        let work = stop.run_until_cancelled_owned(keep_pinging(probe, Box::new(ping), self.changed.clone()));
        self.tasks.spawn("ping", OnFailure::StopProcess, work.map(drop));
    }

    /// Stops pinging the nodes for which `keep` returns `false`.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&K, &mut Probe) -> bool) {
        self.running.retain(|node, (probe, _)| keep(node, &mut probe.lock()));
    }

    /// The nodes to start pinging now: all of them, or else the next of the rotation if it is due.
    pub(super) fn due<'a>(&mut self, nodes: &'a BTreeSet<K>, all: bool, now: Mono) -> Vec<&'a K> {
        let next = match &self.rotation {
            _ if all => return nodes.iter().filter(|node| !self.running.contains_key(node)).collect(),
            Some((_, at)) if now < *at + ROTATION_INTERVAL => return Vec::new(),
            Some((last, _)) => nodes.range((Excluded(last), Unbounded)).next().or(nodes.first()),
            None => nodes.first(),
        };
        self.rotation = next.map(|node| (node.clone(), now));
        next.into_iter().collect()
    }

    pub(super) fn get(&self, node: &K) -> Probe {
        self.running.get(node).map(|(probe, _)| *probe.lock()).unwrap_or_default()
    }

    /// The pinged nodes whose state `accepts` accepts.
    pub(super) fn select(&self, accepts: fn(&Probe) -> bool) -> impl Iterator<Item = &K> {
        self.running.iter().filter(move |(_, (probe, _))| accepts(&probe.lock())).map(|(node, _)| node)
    }
}

async fn keep_pinging(
    probe: Arc<Mutex<Probe>>,
    ping: Box<dyn Fn() -> BoxFuture<'static, Ping> + Send>,
    changed: Arc<Notify>,
) {
    let state = |probe: &Probe| (probe.is_unreachable(), probe.is_refused());
    loop {
        let started = Instant::now();
        let before = state(&probe.lock());
        let answer = ping();
        let result = timeout(PING_TIMEOUT, answer).await.unwrap_or(Ping::Missed);
        let pause = probe.lock().record(result, started.elapsed());
        if state(&probe.lock()) != before {
            changed.notify_one();
        }
        sleep(pause).await;
    }
}
