//! The metadata record `cl/{bundle}`, which lists the ledgers of a bundle's cursor log. That list is the
//! log's *chain*. This file defines the record's format and does no I/O.
//!
//! A rollover has four steps. A crash after any of them loses nothing:
//!
//! 1. [`Chain::rolled`]: one transaction closes the old ledger and opens the new one. Replay reads the old
//!    ledgers, then the empty new one.
//! 2. The snapshot is appended to the new ledger. Replay ignores an incomplete snapshot.
//! 3. [`Chain::dropped`]: one transaction replaces the closed ledgers with tombstones. Replay starts at the
//!    snapshot.
//! 4. Bookies confirm the deletion, and the tombstones are removed. Until then any broker's periodic
//!    tombstone sweep may finish it.
//!
//! Protobuf fields: 1 version (1), 2 op id, 3 log id, 4 next ordinal, 5 closed ledgers (each encoded by
//! [`ClosedLedger::encode`]), 6 open ledger id + 1.

use bytes::Bytes;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{LedgerId, TopicId};
use prost::Message;

const VERSION: u32 = 1;

/// Why the metadata record that lists a cursor log's ledgers cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChainError {
    /// Invalid protobuf.
    #[error("cursor log record is corrupt: {0}")]
    Damaged(#[from] prost::DecodeError),
    /// The record has a format version that this build does not know.
    #[error("unsupported cursor log record version {0}")]
    Version(u32),
    /// One of the closed ledgers in the record cannot be decoded.
    #[error("cannot decode a ledger in the cursor log record: {0}")]
    Ledger(#[from] geminga_bookie_client::record::DecodeError),
    /// Ledger ids are not in ascending order.
    #[error("cursor log record is corrupt: ledger ids are not ascending")]
    Order,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(fixed64, tag = "2")]
    op_id: u64,
    #[prost(uint64, tag = "3")]
    log_id: u64,
    #[prost(uint64, tag = "4")]
    next_ordinal: u64,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    closed: Vec<Bytes>,
    #[prost(uint64, tag = "6")]
    open_plus_one: u64,
}

/// The ledgers of a cursor log.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Chain {
    /// A random id of the metadata write that produced this version of the record. If a transaction's
    /// response is lost, reading this id back shows whether it committed.
    pub op_id: u64,
    /// The log's id, as stored in its ledgers' attributes. It equals the id of its first ledger.
    pub log_id: TopicId,
    /// The next ledger's sequence number within this log.
    pub next_ordinal: u64,
    /// The cursor log's closed ledgers, in the order in which they are replayed.
    pub closed: Vec<ClosedLedger>,
    /// The ledger being written, if any. It follows the closed ledgers.
    pub open: Option<LedgerId>,
}

impl Chain {
    /// The log's newest ledger. A new ledger needs a higher id.
    #[must_use]
    pub fn last(&self) -> Option<LedgerId> {
        self.open.or(self.closed.last().map(|ledger| ledger.id))
    }

    /// The ledger list after the open ledger was closed, by its writer or by recovery.
    ///
    /// # Panics
    /// If `ledger` is not the open ledger.
    #[must_use]
    pub fn closed(&self, ledger: ClosedLedger) -> Self {
        assert_eq!(self.open, Some(ledger.id), "only the open ledger can close");
        let mut next = self.clone();
        next.closed.push(ledger);
        next.open = None;
        next
    }

    /// The ledger list after ledger `new` was opened and `old`, if any, was closed.
    ///
    /// # Panics
    /// If another ledger would stay open, or `new` is not the highest id.
    #[must_use]
    pub fn rolled(&self, old: Option<ClosedLedger>, new: LedgerId) -> Self {
        assert!(self.last().is_none_or(|last| last < new), "ledger ids of a cursor log must increase");
        let mut next = old.map_or_else(|| self.clone(), |old| self.closed(old));
        assert!(next.open.is_none(), "one ledger is open at most");
        if next.next_ordinal == 0 {
            next.log_id = TopicId(new.0);
        }
        next.next_ordinal += 1;
        next.open = Some(new);
        next
    }

    /// Splits off the first `count` closed ledgers: returns the remaining list and those ledgers. Call it
    /// only after the snapshot of all cursors in the open ledger is durable.
    #[must_use]
    pub fn dropped(&self, count: usize) -> (Self, Vec<ClosedLedger>) {
        let mut next = self.clone();
        let gone = next.closed.drain(..count.min(self.closed.len())).collect();
        (next, gone)
    }

    /// Copies the ensembles and repair ranges (entries that lack a copy) of the closed ledgers from a
    /// repaired version of this record. If a stored ledger differs in any other way or is not in this list,
    /// changes nothing and returns false.
    #[must_use]
    pub fn adopt(&mut self, stored: &Self) -> bool {
        let at = |moved: &ClosedLedger| self.closed.iter().position(|own| own.differs_only_by_repair(moved));
        let places: Option<Vec<usize>> = stored.closed.iter().map(at).collect();
        let Some(places) = places else { return false };
        for (at, moved) in places.into_iter().zip(&stored.closed) {
            self.closed[at].clone_from(moved);
        }
        true
    }

    /// Encodes this ledger list as the value of its metadata record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Stored {
            version: VERSION,
            op_id: self.op_id,
            log_id: self.log_id.0,
            next_ordinal: self.next_ordinal,
            closed: self.closed.iter().map(ClosedLedger::encode).collect(),
            open_plus_one: self.open.map_or(0, |id| id.0 + 1),
        }
        .encode_to_vec()
        .into()
    }

    /// Decodes a ledger list from the value of its metadata record.
    ///
    /// # Errors
    /// The record is corrupt or has an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, ChainError> {
        let stored = Stored::decode(bytes)?;
        if stored.version != VERSION {
            return Err(ChainError::Version(stored.version));
        }
        let closed = stored.closed.iter().map(|bytes| ClosedLedger::decode(bytes));
        let closed = closed.collect::<Result<Vec<_>, _>>()?;
        let open = stored.open_plus_one.checked_sub(1).map(LedgerId);
        let ids: Vec<LedgerId> = closed.iter().map(|ledger| ledger.id).chain(open).collect();
        if !ids.is_sorted_by(|a, b| a < b) {
            return Err(ChainError::Order);
        }
        let log_id = TopicId(stored.log_id);
        let next_ordinal = stored.next_ordinal;
        Ok(Self { op_id: stored.op_id, log_id, next_ordinal, closed, open })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::quorum::QuorumSpec;
    use geminga_bookie_client::record::Fragment;
    use geminga_common::ids::{EntryId, Term};

    fn closed(id: u64) -> ClosedLedger {
        ClosedLedger {
            id: LedgerId(id),
            last: Some(EntryId(3)),
            length: 200,
            term: Term(1),
            quorum: QuorumSpec::new(1, 1, 1).unwrap(),
            fragments: vec![Fragment { first: EntryId(0), ensemble: vec![None] }],
            repair: Vec::new(),
            wal: None,
        }
    }

    #[test]
    fn a_chain_rolls_and_drops() {
        let chain = Chain::default().rolled(None, LedgerId(5)).rolled(Some(closed(5)), LedgerId(9));
        assert_eq!((chain.log_id, chain.next_ordinal, chain.last()), (TopicId(5), 2, Some(LedgerId(9))));
        assert_eq!(Chain::decode(&chain.encode()).unwrap(), chain);
        let (chain, gone) = chain.dropped(1);
        assert_eq!((gone, chain.closed.len(), chain.open), (vec![closed(5)], 0, Some(LedgerId(9))));
    }

    #[test]
    fn golden_bytes_and_refusals() {
        let chain =
            Chain { op_id: 2, log_id: TopicId(5), next_ordinal: 1, closed: vec![], open: Some(LedgerId(5)) };
        let golden = [8, 1, 17, 2, 0, 0, 0, 0, 0, 0, 0, 24, 5, 32, 1, 48, 6];
        assert_eq!(chain.encode()[..], golden);
        assert_eq!(Chain::decode(&[8, 2]), Err(ChainError::Version(2)));
        let falling = Chain { closed: vec![closed(5)], ..chain };
        assert_eq!(Chain::decode(&falling.encode()), Err(ChainError::Order));
    }
}
