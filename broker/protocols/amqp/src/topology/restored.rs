//! Adapts the declarations from a backup, whose original may run on the same brokers.

use super::rows::{Change, Destination, Row};
use super::state::{QueueEntry, Topology};
use crate::names::topic_of;
use crate::queue::declared_ttl;
use geminga_broker_gateway::table::Rows;
use geminga_broker_rules::format::DeclaredTtl;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::rng::Rng;
use std::collections::BTreeSet;

/// Gives the queues new ids, and leaves out the exclusive ones with their bindings. `None` if a row is corrupt.
pub(crate) fn adapt_restored(rows: &mut Rows) -> Option<()> {
    let all: Vec<_> = rows.values().map(|value| Row::decode(value)).collect::<Option<_>>()?;
    let exclusive = |row: &Row| match row {
        Row::Queue(queue) if queue.owner.is_some() => Some(Destination::Queue(queue.name.clone())),
        _ => None,
    };
    let exclusive = all.iter().filter_map(exclusive).collect::<BTreeSet<_>>();
    let mut rng = Rng::from_system();
    rows.clear();
    for mut row in all {
        match &mut row {
            Row::Queue(queue) if queue.owner.is_some() => continue,
            Row::Binding(binding) if exclusive.contains(&binding.destination) => continue,
            Row::Queue(queue) => queue.id = rng.next_u64(),
            _ => {}
        }
        let (key, value) = Change::Add(row).encode();
        rows.insert(key, value?);
    }
    Some(())
}

/// The TTLs that arguments and policies give to the queues with a topic of their own.
pub(crate) fn queue_ttls(rows: &Rows, namespace: &NamespaceName) -> Vec<(TopicName, DeclaredTtl)> {
    let topology = Topology::new(rows.values().filter_map(|value| Row::decode(value)).collect());
    let with_ttl = |queue: &QueueEntry| {
        let ttl = declared_ttl(&queue.parsed().settings).filter(|_| queue.declared.is_stored())?;
        let topic = topic_of(namespace, &queue.declared.name);
        topic.partition_index().is_none().then_some((topic, ttl))
    };
    topology.queues.values().filter_map(|queue| with_ttl(queue)).collect()
}
