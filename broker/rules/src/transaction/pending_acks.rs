//! The acknowledgements of open transactions on one subscription, and the conflicts between them.
//!
//! As on the wire, a bit set has a set bit for each message of a batch that stays unacknowledged, and missing
//! words count as acknowledged. An empty set therefore stands for the whole entry.

use geminga_broker_storage::cursor::{AckState, Batch, CursorId};
use geminga_common::ids::{Position, TransactionId};
use std::collections::BTreeMap;

/// Identifies a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cursor {
    /// A durable subscription.
    Durable(CursorId),
    /// The incarnation of a subscription that ends with the topic's task, so that its claims are not stored.
    NonDurable(u64),
}

/// What one transaction has acknowledged on one subscription.
#[derive(Default, Debug)]
pub struct Claims {
    /// Individual acknowledgements.
    pub individual: BTreeMap<Position, Batch>,
    /// The cumulative acknowledgement.
    pub cumulative: Option<(Position, Batch)>,
}

/// A subscription's acknowledgements in open transactions.
#[derive(Default)]
pub struct PendingAcks {
    /// The acknowledgements of each transaction.
    pub by_transaction: BTreeMap<TransactionId, Claims>,
    /// The transactions with an individual claim on each entry.
    by_position: BTreeMap<Position, Vec<TransactionId>>,
    /// The one transaction that may acknowledge cumulatively.
    cumulative: Option<TransactionId>,
}

fn word(set: &[u64], index: usize) -> u64 {
    set.get(index).copied().unwrap_or(0)
}

fn intersect(set: &mut [u64], other: &[u64]) {
    set.iter_mut().enumerate().for_each(|(index, bits)| *bits &= word(other, index));
}

/// The messages of an entry with `size` messages that the subscription has not acknowledged.
fn unacked(acks: &AckState, position: Position, size: u32) -> Vec<u64> {
    let all = || (0..size.div_ceil(64)).map(|index| u64::MAX >> (64 - (size - index * 64).min(64))).collect();
    acks.remaining(position).map_or_else(all, <[u64]>::to_vec)
}

impl PendingAcks {
    fn individual_claims(&self, position: Position) -> impl Iterator<Item = (TransactionId, &[u64])> {
        let ids = self.by_position.get(&position).into_iter().flatten();
        ids.map(move |id| (*id, &*self.by_transaction[id].individual[&position].remaining))
    }

    fn claims(&self, position: Position) -> impl Iterator<Item = (TransactionId, &[u64])> {
        let cumulative = self.cumulative.and_then(|id| {
            let (last, batch) =
                self.by_transaction[&id].cumulative.as_ref().filter(|(last, _)| position <= *last)?;
            Some((id, if position == *last { &*batch.remaining } else { &[] }))
        });
        self.individual_claims(position).chain(cumulative)
    }

    /// Whether `id` may acknowledge these messages. At least one must be new, because a message that a
    /// transaction processes twice must fail it. The others may repeat, because the Go client's sets accumulate.
    pub(super) fn allows(
        &self,
        id: TransactionId,
        is_cumulative: bool,
        (position, batch): &(Position, Batch),
        acks: &AckState,
    ) -> bool {
        let mut earlier = self.by_position.range(..position).flat_map(|(_, ids)| ids).chain(&self.cumulative);
        if acks.is_acked(*position) || (is_cumulative && earlier.any(|other| *other != id)) {
            return false;
        }
        let words =
            self.claims(*position).map(|(_, set)| set.len()).fold(batch.remaining.len().max(1), usize::max);
        let mut new = unacked(acks, *position, if batch.size > 0 { batch.size } else { words as u32 * 64 });
        new.iter_mut().enumerate().for_each(|(index, bits)| *bits &= !word(&batch.remaining, index));
        for (other, set) in self.claims(*position) {
            if other == id {
                intersect(&mut new, set);
            } else if new.iter().enumerate().any(|(index, bits)| bits & !word(set, index) != 0) {
                return false;
            }
        }
        new.iter().any(|bits| *bits != 0)
    }

    pub(super) fn insert(
        &mut self,
        id: TransactionId,
        is_cumulative: bool,
        (position, batch): (Position, Batch),
    ) {
        let claims = self.by_transaction.entry(id).or_default();
        if is_cumulative {
            self.cumulative = Some(id);
            claims.cumulative = Some((position, batch));
        } else if let Some(earlier) = claims.individual.get_mut(&position) {
            intersect(&mut earlier.remaining, &batch.remaining);
        } else {
            claims.individual.insert(position, batch);
            self.by_position.entry(position).or_default().push(id);
        }
    }

    pub(super) fn remove(&mut self, id: TransactionId) -> Option<Claims> {
        let claims = self.by_transaction.remove(&id)?;
        self.cumulative.take_if(|other| *other == id);
        for position in claims.individual.keys() {
            match self.by_position.get_mut(position) {
                Some(ids) if ids.len() > 1 => ids.retain(|other| *other != id),
                _ => drop(self.by_position.remove(position)),
            }
        }
        Some(claims)
    }

    /// The messages of an entry that may be delivered; `None` if no transaction restricts them. Cumulative
    /// claims restrict nothing: the consumer's next cumulative acknowledgement would cover the gap.
    pub fn deliverable(&self, position: Position, size: u32, acks: &AckState) -> Option<Vec<u64>> {
        let mut left = self.by_position.contains_key(&position).then(|| unacked(acks, position, size))?;
        self.individual_claims(position).for_each(|(_, set)| intersect(&mut left, set));
        Some(left)
    }

    /// How many deliverable messages a bit set acknowledges.
    pub fn count_new(&self, position: Position, size: u32, set: &[u64], acks: &AckState) -> u32 {
        let left = self.deliverable(position, size, acks).unwrap_or_else(|| unacked(acks, position, size));
        left.iter().enumerate().map(|(index, bits)| (bits & !word(set, index)).count_ones()).sum()
    }

    /// A transaction that has acknowledged this message of an entry, or any of its messages.
    pub fn holder(&self, position: Position, index: Option<u32>) -> Option<TransactionId> {
        let covers =
            |set| index.is_none_or(|index| word(set, index as usize / 64) & (1 << (index % 64)) == 0);
        self.claims(position).find(|(_, set)| covers(set)).map(|(id, _)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_storage::cursor::Acked;
    use geminga_common::ids::{EntryId, LedgerId};

    fn at(entry: u64) -> Position {
        Position::new(LedgerId(1), EntryId(entry))
    }

    #[test]
    fn an_acknowledgement_needs_a_new_message_and_none_of_another_transaction() {
        let mut pending = PendingAcks::default();
        let acks = AckState::new(Acked::below(at(1)));
        // Transaction, cumulative, entry, batch size, bit set, allowed.
        let script: &[(u64, bool, u64, u32, &[u64], bool)] = &[
            (1, false, 0, 0, &[], false),
            (1, false, 5, 0, &[], true),
            (1, false, 5, 0, &[], false),
            (2, false, 5, 3, &[0b110], false),
            (1, false, 6, 3, &[0b110], true),
            (2, false, 6, 3, &[0b110], false),
            (2, false, 6, 3, &[0b101], true),
            (1, false, 6, 3, &[], false),
            (1, false, 7, 0, &[0b110], true),
            (1, false, 7, 0, &[0b100], true),
            (1, false, 7, 0, &[], true),
            (3, true, 8, 0, &[], false),
            (3, true, 2, 3, &[0b110], true),
            (3, true, 2, 3, &[0b100], true),
            (3, true, 1, 0, &[], false),
            (4, true, 3, 0, &[], false),
            (4, false, 1, 0, &[], false),
            (4, false, 2, 3, &[0b011], true),
        ];
        for step @ &(number, is_cumulative, entry, size, set, is_allowed) in script {
            let id = TransactionId { coordinator: 0, number };
            let claim = (at(entry), Batch { size, remaining: set.into() });
            assert_eq!(pending.allows(id, is_cumulative, &claim, &acks), is_allowed, "{step:?}");
            if is_allowed {
                pending.insert(id, is_cumulative, claim);
            }
        }
        assert_eq!(pending.deliverable(at(6), 3, &acks), Some(vec![0b100]));
        pending.remove(TransactionId { coordinator: 0, number: 1 });
        assert_eq!(pending.deliverable(at(6), 3, &acks), Some(vec![0b101]));
        assert_eq!(pending.deliverable(at(5), 1, &acks), None);
    }
}
