//! The committed offsets of a group, and the pending offsets of open transactions.
//!
//! A transaction's commit writes each committed row before it deletes the pending one. After a crash between the
//! two, the partition is still unstable, and the transaction's coordinator repeats the request.

use super::rows::{Key, NamedPartition, OffsetRow};
use super::step::{GroupResult, Step};
use geminga_broker_rules::transaction::Outcome;
use geminga_common::ids::TransactionId;
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;

pub(crate) type OffsetMap = BTreeMap<NamedPartition, OffsetRow>;

#[derive(Default)]
pub(crate) struct Offsets {
    pub(crate) committed: OffsetMap,
    pub(crate) pending: BTreeMap<TransactionId, OffsetMap>,
    last_sequence: u64,
}

impl Offsets {
    pub(super) fn insert(
        &mut self,
        transaction: Option<TransactionId>,
        partition: NamedPartition,
        row: OffsetRow,
    ) {
        self.last_sequence = self.last_sequence.max(row.sequence);
        transaction
            .map_or(&mut self.committed, |id| self.pending.entry(id).or_default())
            .insert(partition, row);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.pending.is_empty()
    }

    /// Whether an open transaction has an offset for the partition.
    pub(crate) fn is_unstable(&self, partition: &NamedPartition) -> bool {
        self.pending.values().any(|offsets| offsets.contains_key(partition))
    }

    /// A full shard still takes offsets of known partitions, from one transaction at a time.
    pub(super) fn check_space(
        &self,
        transaction: Option<TransactionId>,
        offsets: &OffsetMap,
        step: &Step<'_>,
    ) -> GroupResult {
        let fits = |(partition, row): (&NamedPartition, &OffsetRow)| {
            let mut others = self.pending.iter().filter(|(id, _)| transaction.is_some_and(|own| own != **id));
            step.has_space(self.committed.get(partition).map(|it| it.metadata.len()), row.metadata.len())
                && !others.any(|(_, pending)| pending.contains_key(partition))
        };
        if !step.is_full || offsets.iter().all(fits) {
            Ok(())
        } else {
            Err(ResponseError::InvalidCommitOffsetSize)
        }
    }

    pub(super) fn commit(
        &mut self,
        transaction: Option<TransactionId>,
        offsets: OffsetMap,
        step: &mut Step<'_>,
    ) {
        let sequence = self.last_sequence + 1;
        for (partition, row) in offsets {
            let row = OffsetRow { sequence, commit_ms: step.wall_ms, ..row };
            step.put(Key::offset(transaction, &partition), &row);
            self.insert(transaction, partition, row);
        }
    }

    pub(crate) fn end_transaction(&mut self, id: TransactionId, outcome: Outcome, step: &mut Step<'_>) {
        for (partition, row) in self.pending.remove(&id).unwrap_or_default() {
            let is_newest = self.committed.get(&partition).is_none_or(|it| it.sequence < row.sequence);
            if outcome == Outcome::Commit && is_newest {
                step.put(Key::offset(None, &partition), &row);
                self.committed.insert(partition.clone(), row);
            }
            step.delete(Key::offset(Some(id), &partition));
        }
        step.confirm_ownership();
    }

    /// Deletes pending and committed offsets.
    pub(crate) fn delete_where(
        &mut self,
        is_deleted: impl Fn(&NamedPartition, &OffsetRow) -> bool,
        step: &mut Step<'_>,
    ) {
        let pending = self.pending.iter_mut().map(|(id, offsets)| (Some(*id), offsets));
        for (transaction, offsets) in pending.chain([(None, &mut self.committed)]) {
            offsets.retain(|partition, row| {
                let is_deleted = is_deleted(partition, row);
                if is_deleted {
                    step.delete(Key::offset(transaction, partition));
                }
                !is_deleted
            });
        }
        self.pending.retain(|_, offsets| !offsets.is_empty());
    }
}
