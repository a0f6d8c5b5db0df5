//! Lets a shard's reader of one partition wait for its readers of the others.
//!
//! A message follows only messages that were stored before it, so some reader can always continue. But each partition
//! of a backup ends at its own moment. A restored message can thus wait for one that is missing, or that came later.

use crate::log::Log;
use crate::message::Ends;
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// How often a waiting reader checks that its wait can end.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Fronts {
    /// For each partition, the first index that is not matched.
    pub(super) positions: watch::Sender<Vec<u64>>,
    /// For each partition, what its reader waits for.
    waits: Mutex<Vec<Ends>>,
}

/// The other partitions that have not reached `after`.
pub(super) fn behind(after: &Ends, own: usize, positions: &[u64]) -> impl Iterator<Item = usize> {
    after.unreached(move |partition| {
        positions.get(partition).copied().filter(|_| partition != own).unwrap_or(u64::MAX)
    })
}

/// Whether all readers on which one depends wait too, or are at their ends.
fn is_stuck(own: usize, positions: &[u64], waits: &[Ends], ends: &[u64]) -> bool {
    let mut involved = vec![own];
    let mut checked = 0;
    while let Some(&partition) = involved.get(checked) {
        checked += 1;
        let mut awaited: Vec<_> = behind(&waits[partition], partition, positions).collect();
        if awaited.is_empty() && positions[partition] < ends[partition] {
            return false;
        }
        awaited.retain(|other| !involved.contains(other));
        involved.append(&mut awaited);
    }
    true
}

impl Fronts {
    pub(super) fn new(positions: Vec<u64>) -> Self {
        let waits = Mutex::new(vec![Ends::default(); positions.len()]);
        Self { positions: watch::Sender::new(positions), waits }
    }

    /// Waits until `after` is reached. If it never will be, returns the index below which this partition's messages must
    /// be matched without waiting.
    pub(super) async fn wait(&self, log: &Log, own: usize, after: &Ends) -> Option<u64> {
        self.waits.lock()[own] = after.clone();
        let mut positions = self.positions.subscribe();
        let unordered_below = tokio::select! {
            biased;
            _ = positions.wait_for(|positions| behind(after, own, positions).next().is_none()) => None,
            end = self.until_stuck(log, own) => Some(end),
        };
        self.waits.lock()[own] = Ends::default();
        unordered_below
    }

    async fn until_stuck(&self, log: &Log, own: usize) -> u64 {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // The ends are read last, so they include all that these messages can follow.
            let waits = self.waits.lock().clone();
            let positions = self.positions.borrow().clone();
            let ends =
                Box::pin(try_join_all((0..log.partitions()).map(|partition| log.end(partition)))).await;
            if let Some(ends) = ends.ok().filter(|ends| is_stuck(own, &positions, &waits, ends)) {
                return ends[own];
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_message_or_a_cycle_makes_a_reader_stuck() {
        for (waits, ends, expected) in [
            ([[0, 7, 0], [0; 3], [0; 3]], [9, 7, 5], false),
            ([[0, 7, 0], [0; 3], [0; 3]], [9, 5, 9], true),
            ([[0, 7, 0], [0, 0, 7], [0; 3]], [9, 9, 9], false),
            ([[0, 7, 0], [7, 0, 0], [0; 3]], [9, 9, 9], true),
            ([[0, 5, 0], [7, 0, 0], [0; 3]], [9, 9, 9], false),
        ] {
            let waits = waits.map(|after| Ends::new(after.into_iter()));
            assert_eq!(is_stuck(0, &[5; 3], &waits, &ends), expected, "{waits:?} {ends:?}");
        }
    }
}
