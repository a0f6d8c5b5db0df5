//! The assignors of the consumer protocol. Given its own result as the current assignment, each returns it
//! unchanged. A new coordinator relies on this, because target assignments are not stored.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use uuid::Uuid;

/// A topic id and a partition index.
pub(crate) type Partition = (Uuid, i32);
pub(crate) type Partitions = BTreeSet<Partition>;
/// Partition counts by topic id.
pub(crate) type Topics = BTreeMap<Uuid, u32>;

pub(crate) fn by_topic(partitions: &Partitions) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics = BTreeMap::<Uuid, Vec<i32>>::new();
    for (topic, index) in partitions {
        topics.entry(*topic).or_default().push(*index);
    }
    topics
}

/// All topics of several members. Where they have seen different partition counts, the highest is the newest.
pub(super) fn union<'a>(members: impl Iterator<Item = &'a Topics>) -> Topics {
    let mut all = Topics::new();
    for (id, count) in members.flatten() {
        let highest = all.entry(*id).or_default();
        *highest = (*highest).max(*count);
    }
    all
}

pub(super) struct Subscriber<'a> {
    pub(super) topics: &'a Topics,
    pub(super) current: &'a Partitions,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Assignor {
    /// Balances the members' partition counts, and moves few partitions.
    Uniform,
    /// Gives each member a range of each topic, so that topics of equal size are co-partitioned.
    Range,
    /// For share groups. Gives a partition to several members if there are more members than partitions.
    Simple,
}

impl Assignor {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|it| it.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
            Self::Simple => "simple",
        }
    }

    /// The partitions of each member, in the order of `members`.
    pub(super) fn assign(self, members: &[Subscriber<'_>]) -> Vec<Partitions> {
        let mut by_subscribers = BTreeMap::<Vec<usize>, Topics>::new();
        for (id, count) in union(members.iter().map(|it| it.topics)) {
            let subscribers = (0..members.len()).filter(|it| members[*it].topics.contains_key(&id));
            by_subscribers.entry(subscribers.collect()).or_default().insert(id, count);
        }
        match self {
            Self::Uniform => uniform(members, &by_subscribers),
            Self::Range => range(members.len(), &by_subscribers),
            Self::Simple => simple(members.len(), &by_subscribers),
        }
    }
}

fn range(members: usize, by_subscribers: &BTreeMap<Vec<usize>, Topics>) -> Vec<Partitions> {
    let mut result = vec![Partitions::new(); members];
    for (subscribers, topics) in by_subscribers {
        for (&id, &count) in topics {
            let each = count as usize / subscribers.len();
            let extra = count as usize % subscribers.len();
            let mut partitions = (0..count as i32).map(|index| (id, index));
            for (rank, member) in subscribers.iter().enumerate() {
                result[*member].extend(partitions.by_ref().take(each + usize::from(rank < extra)));
            }
        }
    }
    result
}

fn simple(members: usize, by_subscribers: &BTreeMap<Vec<usize>, Topics>) -> Vec<Partitions> {
    let mut result = vec![Partitions::new(); members];
    for (subscribers, topics) in by_subscribers {
        let mut turns = subscribers.iter().cycle();
        let total: usize = topics.values().map(|count| *count as usize).sum();
        for partition in topics.iter().flat_map(|(id, count)| (0..*count as i32).map(|index| (*id, index))) {
            for member in turns.by_ref().take(subscribers.len().div_ceil(total)) {
                result[*member].insert(partition);
            }
        }
    }
    result
}

fn uniform(members: &[Subscriber<'_>], by_subscribers: &BTreeMap<Vec<usize>, Topics>) -> Vec<Partitions> {
    let mut owners = HashMap::new();
    for (member, subscriber) in members.iter().enumerate() {
        owners.extend(subscriber.current.iter().map(|partition| (*partition, member)));
    }
    let mut loads = vec![0; members.len()];
    let mut pools: Vec<_> = by_subscribers
        .iter()
        .map(|(members, topics)| Pool::new(members, topics, &owners, &mut loads))
        .collect();
    // Partitions with few possible owners are placed first.
    pools.sort_by_key(|pool| pool.owned.len());
    for pool in &mut pools {
        pool.assign_free(&mut loads);
    }
    // Every move lowers the sum of the squared loads, so this ends.
    while pools.iter_mut().map(|pool| pool.balance(&mut loads)).sum::<usize>() > 0 {}
    let mut result = vec![Partitions::new(); members.len()];
    for (member, partitions) in pools.into_iter().flat_map(|pool| pool.owned) {
        result[member].extend(partitions);
    }
    result
}

/// The partitions of topics that have the same subscribers. `loads` counts each member's partitions in all pools.
struct Pool {
    /// Has an entry for every subscriber.
    owned: BTreeMap<usize, Vec<Partition>>,
    free: Vec<Partition>,
}

impl Pool {
    fn new(
        members: &[usize],
        topics: &Topics,
        owners: &HashMap<Partition, usize>,
        loads: &mut [usize],
    ) -> Self {
        let mut pool = Self { owned: members.iter().map(|it| (*it, Vec::new())).collect(), free: Vec::new() };
        for partition in topics.iter().flat_map(|(id, count)| (0..*count as i32).map(|index| (*id, index))) {
            let owner = owners.get(&partition).and_then(|member| pool.owned.get_mut(member));
            owner.unwrap_or(&mut pool.free).push(partition);
        }
        for (member, partitions) in &mut pool.owned {
            loads[*member] += partitions.len();
            // Moves take from the end, so this order spreads them over the topics.
            partitions.sort_by_key(|(_, index)| *index);
        }
        pool
    }

    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.owned.keys().map(|member| (loads[*member], *member)).collect()
    }

    fn give_to_lightest(
        &mut self,
        partition: Partition,
        by_load: &mut BTreeSet<(usize, usize)>,
        loads: &mut [usize],
    ) {
        let (_, member) = by_load.pop_first().expect("a pool has a subscriber");
        self.owned.entry(member).or_default().push(partition);
        loads[member] += 1;
        by_load.insert((loads[member], member));
    }

    fn assign_free(&mut self, loads: &mut [usize]) {
        let mut by_load = self.by_load(loads);
        for partition in std::mem::take(&mut self.free) {
            self.give_to_lightest(partition, &mut by_load, loads);
        }
    }

    /// Moves partitions from the most to the least loaded subscribers, and returns their number.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let mut by_load = self.by_load(loads);
        let mut moves = 0;
        while let Some((load, member)) = by_load.pop_last() {
            if by_load.first().is_none_or(|(lowest, _)| load <= lowest + 1) {
                break;
            }
            let Some(partition) = self.owned.get_mut(&member).and_then(Vec::pop) else { continue };
            self.give_to_lightest(partition, &mut by_load, loads);
            loads[member] -= 1;
            by_load.insert((loads[member], member));
            moves += 1;
        }
        moves
    }
}
