//! The task that owns the topology of a virtual host: it stores changes, sends them to followers, and grants leases.

use super::link::{Hello, LEASE, ToCoordinator, ToFollower, shard_of};
use super::quota_check::QuotaCheck;
use crate::error::Exception;
use crate::topology::{Change, DECLARATION_KINDS, Request, Row, Topology, plan};
use bytes::Bytes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_catalog::{Changes, NamePatternError};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::state_table::{Charged, Coordinator, Idle, Shard, StateTable};
use geminga_broker_gateway::table::Rows;
use geminga_broker_rpc::{Sender, Stream};
use geminga_broker_rules::TopicError;
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use geminga_common::tenant_pool::CpuBudget;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::mpsc;

const MAILBOX: usize = 256;
const TICK: Duration = Duration::from_millis(500);
/// How long a broker is both disconnected and unregistered before its exclusive queues are deleted.
const ABSENCE_MAX: Duration = Duration::from_secs(3);
/// A follower that is this many versions behind is disconnected, which bounds the frames queued for it.
const LAG_MAX: u64 = 4096;
/// No row has this key. Deleting it proves that this broker still owns the shard.
const FENCE_KEY: Bytes = Bytes::from_static(b"-");

struct Event {
    process: u64,
    sender: Sender<ToFollower>,
    /// `None` when the stream opens.
    message: Option<ToCoordinator>,
}

pub(super) struct Mailbox {
    events: mpsc::Sender<Event>,
    /// The task waits for events, and has no followers.
    is_idle: Arc<AtomicBool>,
}

impl Coordinator for Mailbox {
    type Summary = ();
    type Request = ();

    const CHARGED: Option<Charged> = Some(Charged::Declarations(DECLARATION_KINDS));

    fn idle(&self) -> Option<Idle<()>> {
        self.is_idle.load(SeqCst).then_some(Idle { due_ms: None, summary: () })
    }
}

/// Loads topology shards, and serves the streams of their followers.
pub(super) struct Coordinators {
    pub(super) table: Arc<StateTable<Mailbox>>,
}

impl Coordinators {
    /// `with_delays` gets the loaded virtual hosts that have a delayed exchange.
    pub(super) fn new(core: &Arc<Core>, with_delays: Arc<Changes<NamespaceName>>) -> Self {
        let shared = core.clone();
        let table = StateTable::register(core, Table::AmqpTopology, move |shard, rows| {
            Task::start(&shared, shard, &rows, with_delays.clone())
        });
        Self { table }
    }

    pub(super) async fn forward(
        self: Arc<Self>,
        hello: Hello,
        mut stream: Stream<ToFollower, ToCoordinator>,
    ) -> Option<()> {
        let Hello { namespace, process } = hello;
        let loaded = self.table.local(&shard_of(&namespace)).await;
        let mailbox = loaded
            .inspect_err(|error| tracing::debug!(%namespace, %error, "cannot load the AMQP topology"))
            .ok()?;
        let sender = stream.sender.clone();
        let mut message = None;
        while mailbox.events.send(Event { process, sender: sender.clone(), message }).await.is_ok() {
            message = tokio::select! {
                next = stream.receive() => next,
                () = mailbox.events.closed() => None,
            };
            if message.is_none() {
                break;
            }
        }
        sender.close();
        // This only wakes the task, which ignores the events of closed streams.
        mailbox.events.send(Event { process, sender, message: None }).await.ok()
    }
}

#[derive(Default)]
struct Follower {
    sender: Option<Sender<ToFollower>>,
    applied: u64,
    lease_until: Mono,
    /// When the follower is removed, unless it is seen again.
    remove_at: Mono,
}

struct Task {
    core: Arc<Core>,
    shard: Arc<Shard>,
    topology: Topology,
    version: u64,
    with_delays: Arc<Changes<NamespaceName>>,
    is_settled: bool,
    followers: BTreeMap<u64, Follower>,
    /// Applied to `topology`, and not yet stored.
    changes: Vec<Change>,
    quota: QuotaCheck,
    /// Each answer waits until its version is settled. Followers limit their requests in flight.
    answers: VecDeque<(u64, Sender<ToFollower>, Result<(), Exception>)>,
}

impl Task {
    fn start(
        core: &Arc<Core>,
        shard: Arc<Shard>,
        rows: &Rows,
        with_delays: Arc<Changes<NamespaceName>>,
    ) -> Result<Arc<Mailbox>, TopicError> {
        let corrupt = || {
            TopicError::Persistence(Code::RECORD_UNREADABLE, format!("{:?} has a corrupt row", shard.id()))
        };
        let rows: Vec<_> =
            rows.values().map(|value| Row::decode(value)).collect::<Option<_>>().ok_or_else(corrupt)?;
        let now = core.clock().mono();
        // The previous owner may have granted leases just now, unless it was this standalone server.
        let lease_until = if core.peers().all().is_empty() { Mono::ZERO } else { now + LEASE };
        let follower = || Follower { lease_until, remove_at: lease_until, ..Follower::default() };
        let processes = rows
            .iter()
            .filter_map(|row| if let Row::Follower(process) = row { Some(*process) } else { None });
        let mut task = Self {
            core: core.clone(),
            shard: shard.clone(),
            followers: processes.map(|process| (process, follower())).collect(),
            topology: Topology::new(Vec::new()),
            version: 1,
            with_delays,
            is_settled: false,
            changes: Vec::new(),
            quota: QuotaCheck::default(),
            answers: VecDeque::new(),
        };
        let (sender, events) = mpsc::channel(MAILBOX);
        let is_idle = Arc::<AtomicBool>::default();
        let mailbox = Mailbox { events: sender, is_idle: is_idle.clone() };
        core.tasks().spawn("amqp topology", OnFailure::Log, async move {
            tokio::select! {
                () = shard.ended() => {}
                error = task.run(rows, events, &is_idle) => tracing::debug!(%error, "cannot store the AMQP topology"),
            }
        });
        Ok(Arc::new(mailbox))
    }

    async fn run(
        &mut self,
        rows: Vec<Row>,
        mut mailbox: mpsc::Receiver<Event>,
        is_idle: &AtomicBool,
    ) -> TopicError {
        let built = if Topology::is_cheap_to_build(&rows) {
            Ok(Topology::new(rows))
        } else {
            self.core
                .tenant_pool()
                .run_for_routing(self.shard.id().namespace.tenant(), || Topology::new(rows))
                .await
        };
        let Ok(topology) = built else { return TopicError::NotReady };
        self.topology = topology;
        loop {
            is_idle.store(self.followers.is_empty(), SeqCst);
            let mut events = Vec::new();
            tokio::select! {
                biased;
                1.. = mailbox.recv_many(&mut events, MAILBOX) => {}
                () = tokio::time::sleep(TICK), if self.has_timers() => {}
                else => return TopicError::NotReady,
            }
            is_idle.store(false, SeqCst);
            if let Err(error) = self.step(events).await {
                return error;
            }
        }
    }

    /// Whether a lease or the absence of a follower must be timed.
    fn has_timers(&self) -> bool {
        !self.is_settled
            || !self.answers.is_empty()
            || self.followers.values().any(|it| it.sender.as_ref().is_none_or(Sender::is_closed))
    }

    /// Handles events with one write. Followers learn nothing before that write is durable.
    async fn step(&mut self, events: Vec<Event>) -> Result<(), TopicError> {
        let mut joined = Vec::new();
        let mut renewed = Vec::new();
        let mut answers = Vec::new();
        for Event { process, sender, message } in events.into_iter().filter(|it| !it.sender.is_closed()) {
            let follower = self.followers.entry(process).or_default();
            follower.remove_at = self.core.clock().mono() + ABSENCE_MAX;
            match message {
                None => {
                    follower.sender.replace(sender.clone()).inspect(Sender::close);
                    self.change(Change::Add(Row::Follower(process)));
                    joined.push(sender);
                }
                Some(ToCoordinator::Applied(version)) => follower.applied = version,
                Some(ToCoordinator::Renew) => {
                    follower.lease_until = self.core.clock().mono() + LEASE;
                    renewed.push(sender);
                }
                Some(ToCoordinator::Request(request)) => {
                    answers.push((sender, self.execute(&request).await?))
                }
            }
        }
        self.remove_absent();
        let has_requests = !self.changes.is_empty() || !answers.is_empty();
        if has_requests || (!renewed.is_empty() && !self.renews_without_write().await) {
            self.shard
                .write(self.changes.iter().map(Change::encode).chain([(FENCE_KEY, None)]).collect())
                .await?;
        }
        self.quota.end_step();
        if !self.changes.is_empty() {
            self.version += 1;
            self.is_settled = false;
            self.with_delays.extend((self.topology.delayed > 0).then(|| self.shard.id().namespace.clone()));
            let changes = ToFollower::Changes(self.version, std::mem::take(&mut self.changes));
            self.broadcast(&changes);
        }
        joined.iter().for_each(|it| it.send(ToFollower::Snapshot(self.version, self.topology.snapshot())));
        renewed.iter().for_each(|it| it.send(ToFollower::Lease));
        self.answers.extend(answers.into_iter().map(|(sender, result)| (self.version, sender, result)));
        self.settle();
        Ok(())
    }

    /// A write to a slow object store can take longer than a lease, so the metadata store then proves the ownership. A
    /// later owner loads the shard after that read, and waits for one lease.
    async fn renews_without_write(&self) -> bool {
        self.core.storage_timer().is_store_slow() && self.shard.confirm_ownership().await
    }

    fn change(&mut self, change: Change) {
        self.topology.apply(change.clone());
        self.changes.push(change);
    }

    /// Returns the answer to a request. Fails if the broker is stopping.
    async fn execute(&mut self, request: &Request) -> Result<Result<(), Exception>, TopicError> {
        let changes = match self.admit(request).await {
            Ok(changes) => changes,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // A refusal must leave nothing behind.
        let may_refuse = changes.len() == 1;
        for change in changes {
            if self.topology.is_cheap(&change) {
                self.change(change);
                continue;
            }
            let matching = self.topology.matching(change.clone());
            let job = move || {
                let budget = if may_refuse { CpuBudget::start() } else { CpuBudget::unlimited() };
                Some(matching.run(&budget)).filter(|_| !budget.is_spent())
            };
            let matched =
                self.core.tenant_pool().run_for_routing(self.shard.id().namespace.tenant(), job).await;
            let Some(matched) = matched.map_err(|_| TopicError::NotReady)? else {
                return Ok(Err(Exception::precondition(NamePatternError::TooSlow.to_string())));
            };
            self.topology.apply_matched(matched);
            self.changes.push(change);
        }
        Ok(Ok(()))
    }

    /// Plans a request, and finds room for the row that it adds.
    async fn admit(&mut self, request: &Request) -> Result<Vec<Change>, Exception> {
        let changes = plan(&self.topology, request)?;
        let is_new = !matches!(request, Request::MoveQueue { .. });
        let Some(added @ Change::Add(_)) = changes.first().filter(|_| is_new) else { return Ok(changes) };
        if self.shard.is_full() {
            return Err(Exception::precondition(
                "the virtual host has too many exchanges, queues and bindings",
            ));
        }
        let catalog = self.core.catalog().clone();
        let tenant = self.shard.id().namespace.tenant().clone();
        let bytes = added.added_bytes();
        let check = Box::pin(async move { catalog.metadata_quota().admit(&tenant, bytes).await });
        let admitted = self.quota.admit(self.core.tasks(), check).await;
        admitted.map_err(|limit| Exception::precondition(limit.to_string()))?;
        Ok(changes)
    }

    fn broadcast(&self, message: &ToFollower) {
        self.followers
            .values()
            .filter_map(|it| it.sender.as_ref())
            .for_each(|sender| sender.send(message.clone()));
    }

    fn remove_absent(&mut self) {
        let now = self.core.clock().mono();
        let mut absent = Vec::new();
        for (process, follower) in &mut self.followers {
            let is_behind = follower.applied > 0 && follower.applied + LAG_MAX < self.version;
            if let Some(sender) = follower.sender.take_if(|sender| sender.is_closed() || is_behind) {
                sender.close();
                follower.applied = 0;
            }
            let has_queues = || {
                self.topology
                    .queues
                    .values()
                    .any(|it| it.declared.owner.is_some_and(|it| it.process == *process))
            };
            if follower.sender.is_some()
                || (self.core.peers().all().iter().any(|peer| peer.process == *process) && has_queues())
            {
                follower.remove_at = now + ABSENCE_MAX;
            } else if now >= follower.remove_at.max(follower.lease_until) {
                absent.push(*process);
            }
        }
        for process in absent {
            self.followers.remove(&process);
            let removals = plan(&self.topology, &Request::RemoveFollower(process));
            removals.into_iter().flatten().for_each(|change| self.change(change));
        }
    }

    fn settle(&mut self) {
        let now = self.core.clock().mono();
        let leased = self.followers.values().filter(|follower| follower.lease_until > now);
        let settled = leased.map(|follower| follower.applied).min().unwrap_or(self.version);
        if settled == self.version && !std::mem::replace(&mut self.is_settled, true) {
            self.broadcast(&ToFollower::Settled);
        }
        while let Some((_, sender, result)) = self.answers.pop_front_if(|answer| answer.0 <= settled) {
            sender.send(ToFollower::Answer(result));
        }
    }
}
