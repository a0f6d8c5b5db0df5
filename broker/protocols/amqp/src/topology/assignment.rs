//! Finds the policies of queues and exchanges. That can be expensive, so it works on a copy, in the tenant pool.

use super::policies::{Applied, Compiled, Policies, Rank};
use super::rows::{Change, Exchange, Policy, Queue, Row};
use super::state::{QueueEntry, Topology};
use geminga_common::tenant_pool::CpuBudget;
use std::sync::Arc;

/// Up to this weight of all patterns, one name is matched at once. That takes a few milliseconds at worst.
const INLINE_WEIGHT_MAX: usize = 5_000;

/// A change, with the parts of the topology that it must be matched with.
pub(crate) struct Matching {
    change: Change,
    policies: Policies,
    queues: Vec<Arc<QueueEntry>>,
    exchanges: Vec<(String, Option<Arc<Compiled>>)>,
}

/// The result of a [`Matching`]. It holds until the topology changes.
pub(crate) struct Matched(Effect);

enum Effect {
    Queue(Queue, Option<Applied>),
    Exchange(Exchange, Option<Arc<Compiled>>),
    /// With the queues and exchanges whose policy changes.
    Policies(Policies, Vec<(String, Option<Applied>)>, Vec<(String, Option<Arc<Compiled>>)>),
    Other(Change),
}

impl Policies {
    pub(super) fn for_queue(&self, queue: &Queue, budget: &CpuBudget) -> Option<Applied> {
        self.find(|it| it.covers_queue(queue, budget)).map(|it| it.applied_to(queue))
    }

    pub(super) fn for_exchange(&self, name: &str, budget: &CpuBudget) -> Option<Arc<Compiled>> {
        self.find(|it| it.covers_exchange(name, budget)).cloned()
    }
}

/// One policy that has been set or removed.
struct Changed<'a> {
    name: &'a str,
    new: Option<Arc<Compiled>>,
    /// All policies after the change.
    policies: &'a Policies,
}

impl Changed<'_> {
    /// The policy that takes the place of `current`, unless that stays.
    fn replacement(
        &self,
        current: Option<Rank<'_>>,
        covers: impl Fn(&Compiled) -> bool,
    ) -> Option<Option<&Arc<Compiled>>> {
        if let Some(old) = current.filter(|(_, name)| *name == self.name) {
            // The other policies above the old one are known not to match.
            return Some(
                self.policies.find(|it| (it.policy.name == self.name || it.rank() > old) && covers(it)),
            );
        }
        self.new.as_ref().filter(|new| current.is_none_or(|rank| new.rank() < rank) && covers(new)).map(Some)
    }
}

impl Matching {
    /// The result is incomplete if the budget is spent afterwards.
    pub(crate) fn run(self, budget: &CpuBudget) -> Matched {
        let Self { change, mut policies, queues, exchanges } = self;
        let (name, new) = match change {
            Change::Add(Row::Queue(queue)) => {
                let applied = policies.for_queue(&queue, budget);
                return Matched(Effect::Queue(queue, applied));
            }
            Change::Add(Row::Exchange(exchange)) => {
                let policy = policies.for_exchange(&exchange.name, budget);
                return Matched(Effect::Exchange(exchange, policy));
            }
            Change::Add(Row::Policy(policy)) => (policy.name.clone(), policies.insert(policy)),
            Change::Remove(Row::Policy(Policy { name, .. })) => {
                policies.remove(&name);
                (name, None)
            }
            other => return Matched(Effect::Other(other)),
        };
        let changed = Changed { name: &name, new, policies: &policies };
        let queues = queues.iter().filter_map(|entry| {
            let queue = &entry.declared;
            let policy = changed.replacement(entry.applied.as_ref().map(Applied::rank), |it| {
                it.covers_queue(queue, budget)
            })?;
            Some((queue.name.clone(), policy.map(|it| it.applied_to(queue))))
        });
        let exchanges = exchanges.into_iter().filter_map(|(name, current)| {
            let policy = changed.replacement(current.as_deref().map(Compiled::rank), |it| {
                it.covers_exchange(&name, budget)
            })?;
            Some((name, policy.cloned()))
        });
        let queues = queues.collect();
        let exchanges = exchanges.collect();
        Matched(Effect::Policies(policies, queues, exchanges))
    }
}

fn is_of_policy(change: &Change) -> bool {
    matches!(change, Change::Add(Row::Policy(_)) | Change::Remove(Row::Policy(_)))
}

impl Topology {
    /// Whether [`Self::apply`] may run on a thread that serves clients.
    pub(crate) fn is_cheap(&self, change: &Change) -> bool {
        match change {
            Change::Add(Row::Queue(_) | Row::Exchange(_)) => self.policies.weight <= INLINE_WEIGHT_MAX,
            other => !is_of_policy(other),
        }
    }

    pub(crate) fn matching(&self, change: Change) -> Matching {
        let mut matching =
            Matching { change, policies: self.policies.clone(), queues: Vec::new(), exchanges: Vec::new() };
        if is_of_policy(&matching.change) {
            matching.queues.extend(self.queues.values().cloned());
            matching
                .exchanges
                .extend(self.exchanges.iter().map(|(name, entry)| (name.clone(), entry.policy.clone())));
        }
        matching
    }

    pub(crate) fn apply_matched(&mut self, Matched(effect): Matched) {
        match effect {
            Effect::Queue(queue, applied) => self.insert_queue(queue, applied),
            Effect::Exchange(exchange, policy) => self.insert_exchange(exchange, policy),
            Effect::Policies(policies, queues, exchanges) => {
                self.policies = policies;
                for (name, applied) in queues {
                    self.queues.entry(name).and_modify(|entry| *entry = entry.with_policy(applied));
                }
                for (name, policy) in exchanges {
                    self.exchanges.entry(name).and_modify(|entry| entry.set_policy(policy));
                }
            }
            Effect::Other(change) => self.apply(change),
        }
    }
}
