//! Checks a request against the topology, and plans its changes.

use super::equivalence::{check_same_exchange, check_same_queue};
use super::hashing::weight;
use super::matching::match_mode;
use super::rows::{Binding, Change, Destination, Exchange, ExchangeKind, Owner, Policy, Queue, Row};
use super::state::Topology;
use crate::error::{Exception, ReplyCode, described};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A request to change the topology. Each is idempotent, so it may be repeated when its answer is lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    DeclareExchange(Exchange),
    DeleteExchange {
        name: String,
        if_unused: bool,
    },
    DeclareQueue(Queue),
    DeleteQueue {
        name: String,
        id: u64,
    },
    Bind(Binding),
    Unbind(Binding),
    /// Deletes the exclusive queues of a connection.
    CloseConnection(Owner),
    /// Forgets a broker's process, and deletes the exclusive queues of its connections.
    RemoveFollower(u64),
    SetPolicy(Policy),
    DeletePolicy(String),
    /// Replaces the home `from` of a queue in memory. It needs cluster level 9.
    MoveQueue {
        name: String,
        id: u64,
        from: u64,
        to: u64,
    },
}

/// Every prefix of the changes leaves a valid topology, because a crash may keep any prefix.
pub(crate) fn plan(topology: &Topology, request: &Request) -> Result<Vec<Change>, Exception> {
    let mut removal =
        Removal { topology, bindings: BTreeMap::new(), exchanges: Vec::new(), rest: Vec::new() };
    let added = |row: Option<Row>| Vec::from_iter(row.map(Change::Add));
    match request {
        Request::DeclareExchange(exchange) => return declare_exchange(topology, exchange).map(added),
        Request::DeclareQueue(queue) => return declare_queue(topology, queue).map(added),
        Request::MoveQueue { name, id, from, to } => {
            let queue = topology.queues.get(name).map(|entry| &entry.declared);
            let queue = queue.filter(|queue| queue.id == *id && queue.home == *from);
            return Ok(added(queue.map(|queue| Row::Queue(Queue { home: *to, ..queue.clone() }))));
        }
        Request::Bind(binding) => return bind(topology, binding).map(added),
        Request::SetPolicy(policy) => {
            topology.policies.check(policy)?;
            return Ok(added(
                (topology.policies.get(&policy.name) != Some(policy)).then(|| Row::Policy(policy.clone())),
            ));
        }
        Request::DeletePolicy(name) => {
            removal.rest.extend(topology.policies.get(name).cloned().map(Row::Policy))
        }
        Request::Unbind(binding) => {
            check_not_default(binding)?;
            if topology.has_binding(binding) {
                removal.binding(binding);
            }
        }
        Request::DeleteExchange { name, if_unused } => {
            check_not_reserved(name)?;
            if *if_unused && topology.exchanges.get(name).is_some_and(|it| it.bindings().next().is_some()) {
                return Err(Exception::precondition(described("exchange", name) + " in use"));
            }
            removal.exchanges.push(name);
        }
        Request::DeleteQueue { name, id } => {
            if let Some(entry) = topology.queues.get(name).filter(|entry| entry.declared.id == *id) {
                removal.queue(&entry.declared);
            }
        }
        Request::CloseConnection(closed) => removal.exclusive_queues(|owner| owner == *closed),
        Request::RemoveFollower(process) => {
            removal.exclusive_queues(|owner| owner.process == *process);
            removal.rest.push(Row::Follower(*process));
        }
    }
    Ok(removal.finish())
}

fn check_not_reserved(name: &str) -> Result<(), Exception> {
    if name.is_empty() || name.starts_with("amq.") {
        return Err(ReplyCode::AccessRefused.with(format!("exchange name '{name}' is reserved")));
    }
    Ok(())
}

fn check_not_default(binding: &Binding) -> Result<(), Exception> {
    if binding.source.is_empty() || binding.destination == Destination::Exchange(String::new()) {
        return Err(ReplyCode::AccessRefused.with("operation not permitted on the default exchange"));
    }
    Ok(())
}

fn declare_exchange(topology: &Topology, new: &Exchange) -> Result<Option<Row>, Exception> {
    let Some(old) = topology.exchanges.get(&new.name).map(|it| &it.declared).filter(|it| !it.name.is_empty())
    else {
        return check_not_reserved(&new.name).map(|()| Some(Row::Exchange(new.clone())));
    };
    check_same_exchange(old, new).map(|()| None)
}

fn declare_queue(topology: &Topology, new: &Queue) -> Result<Option<Row>, Exception> {
    match topology.queues.get(&new.name) {
        Some(old) => check_same_queue(&old.declared, new).map(|()| None),
        None => Ok(Some(Row::Queue(new.clone()))),
    }
}

fn bind(topology: &Topology, binding: &Binding) -> Result<Option<Row>, Exception> {
    check_not_default(binding)?;
    let routing = topology.exchange(&binding.source)?.routing;
    match &binding.destination {
        Destination::Exchange(name) => topology.exchange(name).map(drop)?,
        Destination::Queue(name) if topology.queues.contains_key(name) => {}
        Destination::Queue(name) => return Err(Exception::not_found("queue", name)),
    }
    if routing == ExchangeKind::ConsistentHash && weight(&binding.key).is_none() {
        return Err(Exception::precondition("the binding key must be a weight: an integer above 0"));
    }
    if routing == ExchangeKind::Headers && match_mode(binding.arguments.table()).is_none() {
        return Err(Exception::precondition("x-match must be all, any, all-with-x or any-with-x"));
    }
    Ok((!topology.has_binding(binding)).then(|| Row::Binding(binding.clone())))
}

/// Collects the rows to remove, with their bindings and the auto-delete exchanges that lose their last binding.
struct Removal<'a> {
    topology: &'a Topology,
    /// By source.
    bindings: BTreeMap<&'a str, BTreeSet<&'a Binding>>,
    /// The exchanges that are still to be removed.
    exchanges: Vec<&'a str>,
    rest: Vec<Row>,
}

impl<'a> Removal<'a> {
    fn binding(&mut self, binding: &'a Binding) {
        let removed = self.bindings.entry(&binding.source).or_default();
        if removed.insert(binding)
            && let Some(source) = self.topology.exchanges.get(&binding.source)
            && source.declared.auto_delete
            && source.index.len() <= removed.len()
            && source.index.values().map(BTreeSet::len).sum::<usize>() == removed.len()
        {
            self.exchanges.push(&binding.source);
        }
    }

    fn queue(&mut self, queue: &Queue) {
        self.topology.bindings_to(&Destination::Queue(queue.name.clone())).for_each(|it| self.binding(it));
        self.rest.push(Row::Queue(queue.clone()));
    }

    fn exclusive_queues(&mut self, is_closed: impl Fn(Owner) -> bool) {
        let queues = self.topology.queues.values().map(|entry| &entry.declared);
        queues.filter(|queue| queue.owner.is_some_and(&is_closed)).for_each(|queue| self.queue(queue));
    }

    fn finish(mut self) -> Vec<Change> {
        let mut done = BTreeSet::new();
        while let Some(name) = self.exchanges.pop() {
            let Some(entry) = self.topology.exchanges.get(name).filter(|_| done.insert(name)) else {
                continue;
            };
            let incoming = self.topology.bindings_to(&Destination::Exchange(name.to_owned()));
            incoming.chain(entry.bindings()).for_each(|binding| self.binding(binding));
            self.rest.push(Row::Exchange(entry.declared.clone()));
        }
        let bindings = self.bindings.into_values().flatten().cloned().map(Row::Binding);
        bindings.chain(self.rest).map(Change::Remove).collect()
    }
}
