//! Loads shards and runs their tasks. A new owner loads them even without clients, to find their wills and expiry times.

use super::coordinator::Coordinator;
use super::deps::Deps;
use super::requests::{Requests, shard_of};
use super::statistics::Statistics;
use super::{tail, timers};
use crate::state::ShardState;
use futures::StreamExt as _;
use futures::future::join_all;
use geminga_api::inventory::MqttSession;
use geminga_broker_catalog::Changes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::inventory::Source;
use geminga_broker_gateway::state_table::{Shard, StateTable};
use geminga_broker_gateway::table::{Rows, ShardId};
use geminga_broker_rules::TopicError;
use geminga_common::error::Code;
use geminga_common::metrics::{self, Labels, Registration};
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;

const LOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which requests to wake or check a shard are combined.
const VISIT_DELAY: Duration = Duration::from_secs(4);
const STATISTICS_AGE_MAX: Duration = Duration::from_secs(1);
const CONCURRENT_VISITS: usize = 32;
/// How many random client ids are tried to find one whose shard is on this broker.
const CLIENT_ID_ATTEMPTS: usize = 32;

/// The session shards of all namespaces.
pub(crate) struct Shards {
    pub(crate) deps: Arc<Deps>,
    pub(crate) table: Arc<StateTable<Coordinator>>,
    pub(super) requests: Arc<Requests>,
}

fn start_shard(deps: &Arc<Deps>, shard: Arc<Shard>, rows: &Rows) -> Result<Arc<Coordinator>, TopicError> {
    let corrupt =
        || TopicError::Persistence(Code::RECORD_UNREADABLE, format!("{:?} has a corrupt row", shard.id()));
    let state = ShardState::recover(rows, deps.now_ms()).ok_or_else(corrupt)?;
    let coordinator = Arc::new(Coordinator::new(deps.clone(), shard, state));
    let this = coordinator.clone();
    deps.core.tasks().spawn("mqtt shard", OnFailure::Log, async move {
        let _end = this.ended.clone().drop_guard();
        tokio::select! {
            () = this.shard.ended() => {}
            () = timers::tick(&this) => {}
            () = timers::publish_wills(&this) => {}
            _ = tail::run(&this) => {}
        }
        if !this.shard.is_released() {
            this.deps.unloaded.extend([this.namespace().clone()]);
        }
    });
    Ok(coordinator)
}

/// Visits each shard that is added to `due`, until the visit returns `true`.
async fn visit_each<F: Future<Output = bool>>(
    due: &Changes<ShardId>,
    visit: impl Fn(ShardId) -> F,
) -> Infallible {
    let visit = &visit;
    loop {
        due.wait().await;
        sleep(VISIT_DELAY).await;
        let attempt = |id: ShardId| async move {
            if !visit(id.clone()).await {
                due.extend([id]);
            }
        };
        futures::stream::iter(due.take()).for_each_concurrent(CONCURRENT_VISITS, attempt).await;
    }
}

impl Shards {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let deps = Arc::new(Deps::new(core));
        let shared = deps.clone();
        Requests::describe_answers(core.rpc());
        let table = StateTable::register(core, Table::MqttSessions, move |shard, rows| {
            start_shard(&shared, shard, &rows)
        });
        let requests = Arc::new(Requests(table.clone()));
        core.inventory().register(Arc::downgrade(&requests) as Weak<dyn Source<MqttSession>>);
        let shards = Arc::new(Self { deps, table, requests });
        let this = shards.clone();
        let stop = core.tasks().token();
        core.tasks().spawn("mqtt shards", OnFailure::Log, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                _ = this.keep_loaded() => {}
                _ = visit_each(&this.deps.unchecked, |id| this.check_groups(id)) => {}
                _ = visit_each(this.deps.logs.shards_to_wake(), |id| this.requests.wake(id)) => {}
            }
        });
        shards
    }

    /// A new client id. If possible its shard is on this broker, so that the connection needs no relay.
    pub(crate) fn assign_client_id(&self, namespace: &NamespaceName) -> String {
        let random = || format!("auto-{:016x}{:016x}", self.deps.random(), self.deps.random());
        let mut candidates = std::iter::repeat_with(random).take(CLIENT_ID_ATTEMPTS);
        candidates.find(|id| self.table.is_owned(&shard_of(namespace, id))).unwrap_or_else(random)
    }

    /// The statistics of a shard's namespace, at most a second old.
    pub(crate) async fn statistics(&self, shard: &Coordinator) -> Option<Statistics> {
        let mut sums = shard.traffic.sums.lock().await;
        let clock = self.deps.core.clock();
        if sums.is_none_or(|(_, expiry)| expiry <= clock.mono()) {
            *sums = self
                .requests
                .statistics(shard.namespace())
                .await
                .map(|it| (it, clock.mono() + STATISTICS_AGE_MAX));
        }
        sums.map(|(sums, _)| sums)
    }

    async fn keep_loaded(self: &Arc<Self>) -> Infallible {
        let Deps { core, logs, unloaded, .. } = &*self.deps;
        let mut registration = (!core.addresses().mqtt.is_empty()).then(|| self.register_metrics());
        loop {
            unloaded.wait().await;
            sleep(LOAD_INTERVAL).await;
            for namespace in unloaded.take() {
                if !core.is_draining() && logs.exists(&namespace) {
                    registration.get_or_insert_with(|| self.register_metrics());
                    join_all(ShardId::all(&namespace, Table::MqttSessions).map(|id| self.load(id))).await;
                }
            }
        }
    }

    async fn load(&self, id: ShardId) {
        match (self.locate(&id).await, self.deps.logs.existing(&id.namespace).await) {
            (Ok(shard), Ok(Some(log))) => {
                shard.adopt(&log);
                return shard.check_groups();
            }
            (Err(TopicError::NotOwner(_)), _) => return,
            (Err(error @ TopicError::Persistence(..)), _) => self.deps.warn(&id.namespace, &error),
            _ => {}
        }
        self.deps.unloaded.extend([id.namespace]);
    }

    /// Loads a shard, or fails with [`TopicError::NotOwner`]. A bundle without an owner is assigned first.
    pub(crate) async fn locate(&self, id: &ShardId) -> Result<Held<Coordinator>, TopicError> {
        let owner = self.table.owner(id).await?;
        if owner.id != self.deps.core.addresses().member().id {
            return Err(TopicError::NotOwner(Box::new(owner)));
        }
        self.table.local(id).await
    }

    async fn check_groups(&self, id: ShardId) -> bool {
        // A new owner checks the shard itself.
        if !self.table.is_owned(&id) {
            return true;
        }
        let Ok(shard) = self.table.local(&id).await else { return false };
        let mut is_complete = true;
        for filter in shard.maintain(|state| state.groups.names()).0 {
            is_complete &= self.requests.check_members(&shard, &filter).await;
        }
        is_complete
    }

    fn register_metrics(self: &Arc<Self>) -> Registration {
        let this = self.clone();
        metrics::register(move |page| {
            let sessions = this
                .table
                .loaded()
                .iter()
                .map(|shard| shard.maintain(|state| state.sessions.count()).0)
                .chain(this.table.summaries(|_, sessions| (*sessions > 0).then_some(*sessions)))
                .sum();
            this.deps.metrics.add_to(page, &Labels::cluster(&this.deps.core.config().cluster), sessions);
        })
    }
}
