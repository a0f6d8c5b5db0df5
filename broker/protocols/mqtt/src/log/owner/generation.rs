//! The routing that a partition has entered last.

use crate::log::layout::Layout;
use crate::log::routing::Routing;
use geminga_broker_catalog::{NamespaceError, Namespaces};
use geminga_common::names::TopicName;

pub(super) const KEY: u8 = b'g';

/// A partition that has never been sealed has no such row.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Generation {
    #[prost(uint32, tag = "1")]
    pub(super) number: u32,
    /// The number of active partitions.
    #[prost(uint32, tag = "2")]
    pub(super) active: u32,
    /// The partition takes no entry, and may lack some of its retained messages.
    #[prost(bool, tag = "3")]
    pub(super) is_sealed: bool,
}

impl Generation {
    /// The change to repeat if the routing does not agree with this, as after a rollback of the metadata.
    fn repair(self, routing: &Routing, partitions: u32) -> Option<Routing> {
        if self.number > routing.generation {
            return Some(Routing::changing(self.number, self.active, partitions));
        }
        if self.number > 0 && self.number == routing.generation && self.active != routing.active {
            // The rolled-back metadata has used the number again, for another change.
            return Some(Routing::changing(self.number.saturating_add(1), routing.active, partitions));
        }
        let is_behind = self.number < routing.generation || self.is_sealed;
        (is_behind && !routing.is_changing)
            .then(|| Routing::changing(routing.generation, routing.active, partitions))
    }

    /// Call this before the partition serves requests. Returns how many partitions' limits it has.
    pub(super) async fn reconcile(
        self,
        namespaces: &Namespaces,
        topic: &TopicName,
    ) -> Result<usize, NamespaceError> {
        let Some((Layout { partitions, .. }, cached)) = Layout::with_routing(namespaces, topic) else {
            return Ok(1);
        };
        if self.repair(&cached, partitions).is_some() {
            // Usually only this broker's copy is outdated, and the stored routing needs no repair.
            let change = |properties: &mut _| {
                if let Some(routing) = self.repair(&Routing::of(properties, partitions), partitions) {
                    routing.store(properties);
                }
            };
            namespaces.change_partitioned_properties(topic, change).await?;
        }
        Ok(shares(partitions, cached.active))
    }
}

/// The active partitions share the limits of all.
pub(super) fn shares(partitions: u32, active: u32) -> usize {
    partitions.div_ceil(active.max(1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_routing_that_disagrees_is_repaired() {
        let own = Generation { number: 2, active: 4, is_sealed: false };
        for (generation, active, expected) in
            [(2, 4, None), (1, 1, Some((2, 4))), (2, 3, Some((3, 3))), (3, 1, Some((3, 1)))]
        {
            let routing = Routing { generation, ..Routing::first(active) };
            assert_eq!(own.repair(&routing, 4).map(|it| (it.generation, it.active)), expected);
        }
    }
}
