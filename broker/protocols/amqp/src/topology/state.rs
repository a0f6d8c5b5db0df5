//! The declarations of a virtual host, indexed for routing and deletion.

use super::arguments::QueueArguments;
use super::policies::{Applied, Compiled, Policies};
use super::rows::{Binding, Change, Destination, Exchange, ExchangeKind, Owner, Policy, Queue, Row};
use crate::error::Exception;
use crate::queue::QueueHandle;
use crate::wire::Table;
use geminga_common::tenant_pool::CpuBudget;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};

const BUILT_IN: [(&str, ExchangeKind); 6] = [
    ("", ExchangeKind::Direct),
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
];

/// Has no empty sets.
type Index<K> = BTreeMap<K, BTreeSet<Arc<Binding>>>;

fn remove_from<K: Ord>(index: &mut Index<K>, key: &K, binding: &Binding) {
    if index.get_mut(key).is_some_and(|set| set.remove(binding) && set.is_empty()) {
        index.remove(key);
    }
}

pub(crate) struct ExchangeEntry {
    pub(crate) declared: Exchange,
    pub(crate) routing: ExchangeKind,
    /// Its own, or that of its policy.
    pub(crate) alternate: Option<String>,
    pub(super) policy: Option<Arc<Compiled>>,
    /// The bindings that start here, by their key if the exchange routes by it.
    pub(super) index: Index<String>,
}

impl ExchangeEntry {
    pub(crate) fn policy(&self) -> Option<&Policy> {
        self.policy.as_ref().map(|it| &it.policy)
    }

    pub(super) fn set_policy(&mut self, policy: Option<Arc<Compiled>>) {
        self.alternate = self.declared.alternate.clone().or_else(|| policy.as_ref()?.alternate());
        self.policy = policy;
    }

    fn index_key(&self, binding: &Binding) -> String {
        match self.routing {
            ExchangeKind::Direct | ExchangeKind::Topic => binding.key.clone(),
            _ => String::new(),
        }
    }

    pub(crate) fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.index.values().flatten()
    }
}

pub(crate) struct QueueEntry {
    pub(crate) declared: Queue,
    /// Opened at first use, and shared by the connections of this broker.
    pub(crate) handle: OnceLock<QueueHandle>,
    pub(crate) applied: Option<Applied>,
    /// Its policy has changed, and this broker has not told the running queue.
    pub(crate) is_stale: AtomicBool,
}

impl QueueEntry {
    /// Its arguments, together with those of its policy.
    pub(crate) fn arguments(&self) -> Table<'_> {
        self.applied.as_ref().map_or(&self.declared.arguments, |it| &it.arguments).table()
    }

    /// Both kinds of arguments were checked when they were stored.
    pub(crate) fn parsed(&self) -> QueueArguments<'_> {
        let mut parsed = QueueArguments::parse(self.arguments()).unwrap_or_default();
        let declared = self.declared.arguments.table().get("x-message-ttl");
        parsed.settings.declared_ttl_ms = declared.and_then(|it| it.integer()?.try_into().ok());
        parsed
    }

    fn with_home(self: &Arc<Self>, home: u64) -> Arc<Self> {
        if home == self.declared.home {
            return self.clone();
        }
        Arc::new(Self {
            declared: Queue { home, ..self.declared.clone() },
            handle: self.handle.clone(),
            applied: self.applied.clone(),
            is_stale: self.is_stale.load(SeqCst).into(),
        })
    }

    pub(super) fn with_policy(self: &Arc<Self>, applied: Option<Applied>) -> Arc<Self> {
        if applied == self.applied {
            return self.clone();
        }
        Arc::new(Self {
            declared: self.declared.clone(),
            handle: self.handle.clone(),
            applied,
            is_stale: true.into(),
        })
    }
}

pub(crate) struct Topology {
    pub(crate) exchanges: BTreeMap<String, ExchangeEntry>,
    pub(crate) queues: BTreeMap<String, Arc<QueueEntry>>,
    pub(crate) followers: BTreeSet<u64>,
    pub(crate) policies: Policies,
    /// The number of delayed exchanges.
    pub(crate) delayed: usize,
    by_destination: Index<Destination>,
}

impl Topology {
    /// Whether [`Self::new`] may run on a thread that serves clients.
    pub(crate) fn is_cheap_to_build(rows: &[Row]) -> bool {
        !rows.iter().any(|row| matches!(row, Row::Policy(_)))
    }

    /// The rows may be in any order.
    pub(crate) fn new(mut rows: Vec<Row>) -> Self {
        let mut topology = Self {
            exchanges: Default::default(),
            queues: Default::default(),
            followers: Default::default(),
            policies: Default::default(),
            delayed: 0,
            by_destination: Default::default(),
        };
        for (name, kind) in BUILT_IN {
            topology.add(Row::Exchange(Exchange {
                name: name.into(),
                kind,
                durable: true,
                ..Exchange::default()
            }));
        }
        rows.sort_by_key(|row| (matches!(row, Row::Binding(_)), !matches!(row, Row::Policy(_))));
        rows.into_iter().for_each(|row| topology.add(row));
        topology
    }

    /// The declarations of clients. Bindings come last.
    pub(crate) fn snapshot(&self) -> Vec<Row> {
        let declared =
            self.exchanges.values().filter(|it| BUILT_IN.iter().all(|(name, _)| *name != it.declared.name));
        let exchanges = declared.map(|entry| Row::Exchange(entry.declared.clone()));
        let queues = self.queues.values().map(|entry| Row::Queue(entry.declared.clone()));
        self.policies
            .iter()
            .cloned()
            .map(Row::Policy)
            .chain(exchanges)
            .chain(queues)
            .chain(self.bindings().map(Row::from))
            .collect()
    }

    /// Replaces the contents. Queues that remain keep their handles, and so the order of messages in flight.
    pub(crate) fn restore(&mut self, new: Self) {
        for (name, old) in std::mem::replace(self, new).queues {
            if let Some(new) = self.queues.get_mut(&name).filter(|new| new.declared.id == old.declared.id) {
                *new = old.with_home(new.declared.home).with_policy(new.applied.clone());
            }
        }
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Add(row) => self.add(row),
            Change::Remove(Row::Exchange(exchange)) => {
                self.delayed -= usize::from(
                    self.exchanges.remove(&exchange.name).is_some() && exchange.kind == ExchangeKind::Delayed,
                );
            }
            Change::Remove(Row::Policy(_)) => self.change_policy(change),
            Change::Remove(Row::Queue(queue)) => drop(self.queues.remove(&queue.name)),
            Change::Remove(Row::Follower(process)) => drop(self.followers.remove(&process)),
            Change::Remove(Row::Binding(binding)) => {
                remove_from(&mut self.by_destination, &binding.destination, &binding);
                if let Some(source) = self.exchanges.get_mut(&binding.source) {
                    let key = source.index_key(&binding);
                    remove_from(&mut source.index, &key, &binding);
                }
            }
        }
    }

    fn add(&mut self, row: Row) {
        match row {
            Row::Exchange(declared) => {
                let policy = self.policies.for_exchange(&declared.name, &CpuBudget::unlimited());
                self.insert_exchange(declared, policy);
            }
            Row::Policy(_) => self.change_policy(Change::Add(row)),
            Row::Queue(declared) => {
                let applied = self.policies.for_queue(&declared, &CpuBudget::unlimited());
                self.insert_queue(declared, applied);
            }
            Row::Follower(process) => drop(self.followers.insert(process)),
            Row::Binding(binding) => {
                let Some(source) = self.exchanges.get_mut(&binding.source) else { return };
                let key = source.index_key(&binding);
                let binding = Arc::new(binding);
                source.index.entry(key).or_default().insert(binding.clone());
                self.by_destination.entry(binding.destination.clone()).or_default().insert(binding);
            }
        }
    }

    fn change_policy(&mut self, change: Change) {
        self.apply_matched(self.matching(change).run(&CpuBudget::unlimited()));
    }

    pub(super) fn insert_exchange(&mut self, declared: Exchange, policy: Option<Arc<Compiled>>) {
        self.delayed += usize::from(declared.kind == ExchangeKind::Delayed);
        let routing = declared.routing();
        let mut entry =
            ExchangeEntry { declared, routing, alternate: None, policy: None, index: Index::new() };
        entry.set_policy(policy);
        self.exchanges.insert(entry.declared.name.clone(), entry);
    }

    pub(super) fn insert_queue(&mut self, declared: Queue, applied: Option<Applied>) {
        if let Some(old) = self.queues.get_mut(&declared.name).filter(|old| old.declared.id == declared.id) {
            *old = old.with_home(declared.home).with_policy(applied);
            return;
        }
        let entry = QueueEntry { declared, handle: OnceLock::new(), applied, is_stale: false.into() };
        self.queues.insert(entry.declared.name.clone(), Arc::new(entry));
    }

    pub(crate) fn exchange(&self, name: &str) -> Result<&ExchangeEntry, Exception> {
        self.exchanges.get(name).ok_or_else(|| Exception::not_found("exchange", name))
    }

    /// Fails if the queue is exclusive to a connection other than `user`.
    pub(crate) fn queue(&self, name: &str, user: Option<Owner>) -> Result<&Arc<QueueEntry>, Exception> {
        let entry = self.queues.get(name).ok_or_else(|| Exception::not_found("queue", name))?;
        if entry.declared.owner.is_some() && entry.declared.owner != user {
            return Err(Exception::locked(name));
        }
        Ok(entry)
    }

    pub(crate) fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.by_destination.values().flatten()
    }

    pub(crate) fn has_binding(&self, binding: &Binding) -> bool {
        self.by_destination.get(&binding.destination).is_some_and(|set| set.contains(binding))
    }

    pub(crate) fn bindings_to(
        &self,
        destination: &Destination,
    ) -> impl Iterator<Item = &Arc<Binding>> + use<'_> {
        self.by_destination.get(destination).into_iter().flatten()
    }
}
